%% POST /api/migration-connection with the `vhost` and `name` of a migration's shovel, for administrators. Each node connects
%% to that shovel's source once, and the answer says why any could not. The shovel itself reports only that it failed.
-module(source_connection_api).
-behaviour(rabbit_mgmt_extension).
-include_lib("rabbitmq_management_agent/include/rabbit_mgmt_records.hrl").
-export([dispatcher/0, web_ui/0, init/2, is_authorized/2, allowed_methods/2, content_types_accepted/2,
         content_types_provided/2, accept/2, connect/2]).

%% Milliseconds for one node. All three must answer within the load balancer's idle timeout.
-define(TIMEOUT, 12000).

-type result(Value) :: {Value, cowboy_req:req(), #context{}}.

-spec dispatcher() -> [{string(), module(), []}].
dispatcher() ->
    case plugin_optional:is_left_out(?MODULE) of
        true -> [];
        false -> [{"/migration-connection", ?MODULE, []}]
    end.

-spec web_ui() -> [{javascript, []}].
web_ui() -> [{javascript, []}].

-spec init(cowboy_req:req(), term()) -> result(cowboy_rest).
init(Req, _) -> {cowboy_rest, Req, #context{}}.

-spec is_authorized(cowboy_req:req(), #context{}) -> result(term()).
is_authorized(Req, Context) -> rabbit_mgmt_util:is_authorized_admin(Req, Context).

-spec allowed_methods(cowboy_req:req(), #context{}) -> result([binary()]).
allowed_methods(Req, Context) -> {[<<"POST">>], Req, Context}.

-spec content_types_accepted(cowboy_req:req(), #context{}) -> result([{'*', accept}]).
content_types_accepted(Req, Context) -> {[{'*', accept}], Req, Context}.

-spec content_types_provided(cowboy_req:req(), #context{}) -> result([{binary(), accept}]).
content_types_provided(Req, Context) -> {[{<<"application/json">>, accept}], Req, Context}.

-spec accept(cowboy_req:req(), #context{}) -> result(term()).
accept(Req, Context) ->
    Answer = fun([VHost, <<"migration ", _/binary>> = Name], _, Read) when is_binary(VHost) ->
                     Body = rabbit_json:encode(#{failures => failures(VHost, Name)}),
                     {true, cowboy_req:set_resp_body(Body, Read), Context};
                (_, _, Read) ->
                     rabbit_mgmt_util:bad_request(<<"name a shovel of a migration">>, Read, Context)
             end,
    rabbit_mgmt_util:with_decode([vhost, name], Req, Context, Answer).

%% One node at a time, because the source may have few connections to spare.
failures(VHost, Name) ->
    #{Node => Text || Node <- rabbit_nodes:list_running(), {error, Text} <- [ask(Node, VHost, Name)]}.

ask(Node, VHost, Name) ->
    try erpc:call(Node, ?MODULE, connect, [VHost, Name], ?TIMEOUT)
    catch
        error:{erpc, timeout} -> {error, <<"timeout">>};
        _:_ -> unknown % it has left, runs an earlier release, or does not have the shovel yet
    end.

-spec connect(binary(), binary()) -> ok | {error, binary()}.
connect(VHost, Name) ->
    #{<<"src-uri">> := Uri} = rabbit_data_coercion:to_map(rabbit_runtime_parameters:value(VHost, <<"shovel">>, Name)),
    {ok, Parameters} = amqp_uri:parse(Uri),

    case amqp_connection:start(Parameters, Name) of
        {ok, Connection} ->
            _ = amqp_connection:close(Connection),
            ok;
        {error, Reason} ->
            {error, rabbit_data_coercion:to_utf8_binary(text(Reason))}
    end.

%% Only names and an alert's description pass, because any other term can contain a password.
text({tls_alert, {_, Description}}) -> Description;
text({options, {Option, _, {error, Reason}}}) -> text({Option, Reason});
text({File, Reason}) when File =:= cacertfile; File =:= certfile; File =:= keyfile ->
    text(File) ++ " cannot be read: " ++ text(Reason);
text({options, Option}) -> "invalid TLS option " ++ text(Option);
text(Reason) when is_atom(Reason) -> atom_to_list(Reason);
text(Reason) when tuple_size(Reason) > 0 -> text(element(1, Reason));
text(_) -> "an error that is in the target's log".
