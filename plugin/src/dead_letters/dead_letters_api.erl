%% POST /api/dead-letters looks at, replays or deletes a quorum queue's dead letters. A user needs the permissions that
%% the same work takes over AMQP. A virtual host's read-only user can only look.
%%
%% A request with `ids` goes to /api/dead-letters/by-id, because a node of an earlier release would ignore that filter.
%%
%% The request is a JSON object with the fields of request() in dead_letters_sweep. The response has a space for each
%% second of work, which keeps a load balancer waiting, and then the outcome. The work stops if the client disconnects.
-module(dead_letters_api).
-behaviour(rabbit_mgmt_extension).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbitmq_management_agent/include/rabbit_mgmt_records.hrl").
-export([dispatcher/0, web_ui/0, init/2, allowed_methods/2, is_authorized/2, content_types_accepted/2, write/2]).

-spec dispatcher() -> [{string(), module(), [all | by_id]}].
dispatcher() ->
    case plugin_parts:runs(?MODULE) of
        true -> [{"/dead-letters", ?MODULE, [all]}, {"/dead-letters/by-id", ?MODULE, [by_id]}];
        false -> []
    end.

-spec web_ui() -> [{javascript, []}].
web_ui() -> [{javascript, []}].

-spec init(map(), [all | by_id]) -> {cowboy_rest, map(), #context{}}.
init(Req, [Scope]) -> {cowboy_rest, Req#{?MODULE => Scope}, #context{}}.

-spec allowed_methods(map(), #context{}) -> {[binary()], map(), #context{}}.
allowed_methods(Req, Context) -> {[<<"POST">>], Req, Context}.

-spec is_authorized(map(), #context{}) -> {term(), map(), #context{}}.
is_authorized(Req, Context) -> inspect_access:authenticate(Req, Context).

-spec content_types_accepted(map(), #context{}) -> {list(), map(), #context{}}.
content_types_accepted(Req, Context) -> {[{{<<"application">>, <<"json">>, '*'}, write}], Req, Context}.

-spec write(map(), #context{}) -> {term(), map(), #context{}}.
write(Req0, #context{user = User} = Context) ->
    {_, Body, Req} = cowboy_req:read_body(Req0),
    try parse(Body, map_get(?MODULE, Req)) of
        Request ->
            case check_access(Request, Req, Context) of
                ok -> {stop, serve(Request#{user => User, actor => {User, Req}}, Req), Context};
                {refused, Why} -> inspect_access:refuse(Why, Req, Context)
            end
    catch error:_ ->
        rabbit_mgmt_util:bad_request(<<"expected vhost, queue, act, apply, force, origin, reason, limit and expect">>, Req, Context)
    end.

%% No field has a default, so that a misspelled filter cannot select everything.
parse(Body, Scope) ->
    #{<<"vhost">> := <<VHost/binary>>, <<"queue">> := <<Name/binary>>, <<"act">> := Act, <<"apply">> := Apply,
      <<"force">> := Force, <<"origin">> := <<From/binary>>, <<"reason">> := <<Reason/binary>>, <<"limit">> := Limit,
      <<"expect">> := <<Expect/binary>>} = Fields = message_backup_text:unescape(rabbit_json:decode(Body)),
    true = is_boolean(Apply) andalso is_boolean(Force),
    true = Limit =:= null orelse (is_integer(Limit) andalso Limit > 0),

    #{queue => rabbit_misc:r(VHost, queue, Name),
      act => map_get(Act, #{<<"look">> => look, <<"replay">> => replay, <<"delete">> => delete}),
      apply => Apply, force => Force, origin => From, reason => Reason, limit => Limit, expect => Expect,
      ids => ids(Scope, Fields)}.

ids(by_id, #{<<"ids">> := [_ | _] = Ids}) -> lists:map(fun(<<_, _/binary>> = Id) -> Id end, Ids);
ids(all, Fields) -> [] = maps:get(<<"ids">>, Fields, []).

check_access(#{queue := QName, act := look}, Req, Context) ->
    inspect_access:check(look, QName, Req, Context);
check_access(#{queue := QName, act := delete}, Req, Context) ->
    inspect_access:check(change, QName, Req, Context);
check_access(#{queue := QName, act := replay}, Req, Context) ->
    maybe
        ok ?= inspect_access:check(change, QName, Req, Context),
        inspect_access:check(publish, rabbit_misc:r(QName, exchange, <<>>), Req, Context)
    end.

serve(#{user := User} = Request, Req0) ->
    cowboy_req:cast({set_options, #{idle_timeout => infinity}}, Req0),
    Req = cowboy_req:stream_reply(200, #{<<"content-type">> => <<"application/json">>}, Req0),

    Client = self(),
    Run = fun() ->
                  case inspect_slots:take(dead_letters, User) of
                      true -> dead_letters_sweep:run(Request, Client);
                      false -> #{error => busy}
                  end
          end,
    {Sweep, _} = spawn_monitor(fun() -> Client ! {self(), Run()} end),
    cowboy_req:stream_body(rabbit_json:encode(message_backup_text:escape(await(Sweep, Req))), fin, Req),
    Req.

await(Sweep, Req) ->
    receive
        {Sweep, Outcome} -> Outcome;
        {'DOWN', _, process, Sweep, _} -> #{error => failed}
    after 1000 ->
        cowboy_req:stream_body(<<" ">>, nofin, Req),
        await(Sweep, Req)
    end.
