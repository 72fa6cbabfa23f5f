%% POST /api/messages lists a queue's first messages, or searches for an ID. It changes nothing.
%%
%% The request has `vhost`, `queue` and the fields of request() in inspect_messages. A search without `queue` covers the
%% virtual host, and without `vhost` all that the user can see. `refused` counts their queues that the user may not read.
-module(inspect_messages_api).
-behaviour(rabbit_mgmt_extension).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbitmq_management_agent/include/rabbit_mgmt_records.hrl").
-export([dispatcher/0, web_ui/0, init/2, allowed_methods/2, is_authorized/2, content_types_accepted/2, write/2]).

%% MOST, rabbitmq_ec2/operations/messages/command.py
-define(MOST, 100).
-define(REQUEST_BYTES, 16000).

-spec dispatcher() -> [{string(), module(), []}].
dispatcher() ->
    case plugin_parts:runs(?MODULE) of
        true -> [{"/messages", ?MODULE, []}];
        false -> []
    end.

-spec web_ui() -> [{javascript, []}].
web_ui() -> [{javascript, []}].

-spec init(map(), []) -> {cowboy_rest, map(), #context{}}.
init(Req, _) -> {cowboy_rest, Req, #context{}}.

-spec allowed_methods(map(), #context{}) -> {[binary()], map(), #context{}}.
allowed_methods(Req, Context) -> {[<<"POST">>], Req, Context}.

-spec is_authorized(map(), #context{}) -> {term(), map(), #context{}}.
is_authorized(Req, Context) -> inspect_access:authenticate(Req, Context).

-spec content_types_accepted(map(), #context{}) -> {list(), map(), #context{}}.
content_types_accepted(Req, Context) -> {[{{<<"application">>, <<"json">>, '*'}, write}], Req, Context}.

-spec write(map(), #context{}) -> {term(), map(), #context{}}.
write(Req0, #context{user = User} = Context) ->
    {_, Body, Req} = cowboy_req:read_body(Req0, #{length => ?REQUEST_BYTES}),
    Check = fun(Right, Resource) -> inspect_access:check(Right, Resource, Req, Context) end,
    try parse(Body) of
        {VHost, Name, Request} ->
            case queues(VHost, Name, Check) of
                {ok, Queues, Refused} -> reply((look(Queues, Request#{user => User}, Req))#{refused => Refused}, Req, Context);
                not_found -> reply(#{error => not_found}, Req, Context);
                {refused, Why} -> inspect_access:refuse(Why, Req, Context)
            end
    catch error:_ ->
        rabbit_mgmt_util:bad_request(<<"expected vhost, queue, id, limit, skip and bodies">>, Req, Context)
    end.

parse(Body) when byte_size(Body) < ?REQUEST_BYTES ->
    #{<<"vhost">> := VHost, <<"queue">> := Name, <<"id">> := Id, <<"limit">> := Limit, <<"skip">> := Skip,
      <<"bodies">> := Bodies} = message_backup_text:unescape(rabbit_json:decode(Body)),
    true = lists:all(fun(Text) -> Text =:= null orelse (is_binary(Text) andalso Text =/= <<>>) end, [VHost, Name, Id]),
    true = is_integer(Limit) andalso Limit > 0 andalso Limit =< ?MOST,
    true = is_integer(Skip) andalso Skip >= 0 andalso is_boolean(Bodies),
    true = case Name of null -> Id =/= null andalso Skip =:= 0; _ -> VHost =/= null end,

    {VHost, Name, #{id => Id, limit => Limit, skip => Skip, bodies => Bodies}}.

queues(null, null, Check) ->
    VHosts = [VHost || VHost <- rabbit_vhost:list_names(), Check(observe, VHost) =:= ok,
                       not quorum_compat_queue:is_of_probe(rabbit_misc:r(VHost, queue, <<>>))],
    readable(lists:flatmap(fun rabbit_db_queue:get_all/1, VHosts), Check);
queues(VHost, null, Check) ->
    maybe
        ok ?= Check(observe, VHost),
        readable(rabbit_db_queue:get_all(VHost), Check)
    end;
queues(VHost, Name, Check) ->
    QName = rabbit_misc:r(VHost, queue, Name),
    maybe
        ok ?= Check(look, guarded_by(QName)),
        case rabbit_amqqueue:lookup(QName) of
            {ok, Q} -> {ok, [Q], 0};
            _ -> not_found
        end
    end.

readable(All, Check) ->
    Queues = [Q || Q <- All, Check(look, guarded_by(amqqueue:get_name(Q))) =:= ok],
    {ok, Queues, length(All) - length(Queues)}.

guarded_by(QName) ->
    case delayed_exchange_queue:is_delay_queue(QName) of
        true -> delayed_exchange_queue:exchange_of(QName);
        false -> QName
    end.

%% The work goes on if the client disconnects, so a client cannot free its slot early.
look(Queues, Request, Req) ->
    Run = fun() ->
                  try audited(inspect_messages:run(Queues, Request), Request, Req)
                  catch _:Reason:Stack ->
                      logger:warning("Cannot look at messages: ~0p", [message_backup_reader:cause(Reason, Stack)]),
                      #{error => failed}
                  end
          end,
    {_, Ref} = spawn_monitor(fun() -> exit({shutdown, Run()}) end),
    receive {'DOWN', Ref, _, _, {shutdown, Outcome}} -> Outcome end.

audited(#{messages := Messages} = Outcome, #{bodies := true, user := User}, Req) ->
    ByQueue = maps:groups_from_list(fun(#{vhost := VHost, queue := Name}) -> rabbit_misc:r(VHost, queue, Name) end, Messages),
    maps:foreach(fun(QName, Shown) -> plugin_audit:record(read, {User, Req}, guarded_by(QName), #{count => length(Shown)}) end, ByQueue),
    Outcome;
audited(Outcome, _, _) ->
    Outcome.

reply(Outcome, Req, Context) ->
    Json = rabbit_json:encode(message_backup_text:escape(Outcome)),
    {stop, cowboy_req:reply(200, #{<<"content-type">> => <<"application/json">>}, Json, Req), Context}.
