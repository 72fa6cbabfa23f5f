%% GET /api/migration-shovels: why a migration's shovels do not run, for administrators.
%% POST with `vhost` and `name` drains a shovel that the caller deletes next.
%%
%% The fields are named as in /api/shovels, whose plugin stays disabled (rabbitmq_ec2/cluster/migration_plugins.py).
-module(migration_shovels_api).
-behaviour(rabbit_mgmt_extension).
-include_lib("rabbitmq_management_agent/include/rabbit_mgmt_records.hrl").
-export([dispatcher/0, web_ui/0, init/2, is_authorized/2, allowed_methods/2, content_types_provided/2,
         content_types_accepted/2, read/2, drain/2]).

-type result(Value) :: {Value, cowboy_req:req(), #context{}}.

-spec dispatcher() -> [{string(), module(), []}].
dispatcher() -> [{"/migration-shovels", ?MODULE, []}].

-spec web_ui() -> [{javascript, []}].
web_ui() -> [{javascript, []}].

-spec init(cowboy_req:req(), term()) -> result(cowboy_rest).
init(Req, _) -> {cowboy_rest, Req, #context{}}.

-spec is_authorized(cowboy_req:req(), #context{}) -> result(term()).
is_authorized(Req, Context) -> rabbit_mgmt_util:is_authorized_admin(Req, Context).

-spec allowed_methods(cowboy_req:req(), #context{}) -> result([binary()]).
allowed_methods(Req, Context) -> {[<<"GET">>, <<"POST">>], Req, Context}.

-spec content_types_accepted(cowboy_req:req(), #context{}) -> result([{'*', drain}]).
content_types_accepted(Req, Context) -> {[{'*', drain}], Req, Context}.

-spec content_types_provided(cowboy_req:req(), #context{}) -> result([{binary(), read}]).
content_types_provided(Req, Context) -> {[{<<"application/json">>, read}], Req, Context}.

-spec read(cowboy_req:req(), #context{}) -> result(iodata()).
read(Req, Context) ->
    Items = [#{vhost => VHost, name => Name, reason => reason(State)}
             || {VHost, Name} := State <- migration_shovels:states()],
    {rabbit_json:encode(Items), Req, Context}.

-spec drain(cowboy_req:req(), #context{}) -> result(term()).
drain(Req, Context) ->
    Drain = fun([VHost, Name], _, Read) ->
                    ok = migration_shovels:drain({VHost, Name}),
                    {true, Read, Context}
            end,
    rabbit_mgmt_util:with_decode([vhost, name], Req, Context, Drain).

reason({running, Details}) ->
    case proplists:get_value(blocked_status, Details) of
        blocked -> <<"a memory or disk alarm at the destination blocks it, or the team's budget (max_bytes) there">>;
        _ -> null
    end;
reason({terminated, Reason}) ->
    text(Reason).

%% Only texts pass, because any other term can contain a password or a message.
text({shutdown, Reason}) -> text(Reason);
text({server_initiated_close, _, Text}) -> text(Text);
text(Reason) when is_atom(Reason) -> atom_to_binary(Reason);
text(Reason) when is_binary(Reason) -> text(unicode:characters_to_list(Reason));
text(Reason) ->
    case io_lib:printable_unicode_list(Reason) of
        true -> unicode:characters_to_binary(Reason);
        false -> <<"an error that is in the target's log">>
    end.
