%% POST /api/delayed-messages/cancel takes `vhost`, `exchange`, `id` and optionally `dry_run`. See docs/delayed-messages.md.
%%
%% No outcome has the status 404, with which a node of an earlier release answers this request.
-module(delayed_exchange_cancel_api).
-behaviour(rabbit_mgmt_extension).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbitmq_management_agent/include/rabbit_mgmt_records.hrl").
-export([dispatcher/0, web_ui/0, init/2, allowed_methods/2, is_authorized/2, content_types_accepted/2, write/2]).

-define(REQUEST_BYTES, 16000).

-spec dispatcher() -> [{string(), module(), []}].
dispatcher() ->
    case plugin_parts:runs(?MODULE) andalso plugin_parts:runs(inspect_index) of
        true -> [{"/delayed-messages/cancel", ?MODULE, []}];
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
    try parse(Body) of
        {XName, Request} ->
            case inspect_access:check(cancel, XName, Req, Context) of
                ok -> reply(cancel(XName, Request#{actor => {User, Req}}), Request, Req, Context);
                {refused, Why} -> inspect_access:refuse(Why, Req, Context)
            end
    catch error:_ ->
        rabbit_mgmt_util:bad_request(<<"expected a JSON object with the strings vhost, exchange and id, and at most dry_run too">>,
                                     Req, Context)
    end.

%% An unknown field may be meant to narrow the request.
parse(Body) when byte_size(Body) < ?REQUEST_BYTES ->
    #{<<"vhost">> := <<_, _/binary>> = VHost, <<"exchange">> := <<_, _/binary>> = Name, <<"id">> := <<_, _/binary>> = Id} =
        Fields = message_backup_text:unescape(rabbit_json:decode(Body)),
    IsDryRun = maps:get(<<"dry_run">>, Fields, false),
    true = is_boolean(IsDryRun) andalso map_size(maps:remove(<<"dry_run">>, Fields)) =:= 3,
    {rabbit_misc:r(VHost, exchange, Name), #{id => Id, dry_run => IsDryRun}}.

%% The work goes on if the client disconnects, so a client cannot free its slot early.
cancel(XName, #{actor := {User, _}} = Request) ->
    Run = fun() ->
                  case inspect_slots:take(cancel, User) of
                      true -> delayed_exchange_cancel:cancel(XName, Request);
                      false -> #{error => busy}
                  end
          end,
    {_, Ref} = spawn_monitor(fun() -> exit({shutdown, Run()}) end),
    receive
        {'DOWN', Ref, _, _, {shutdown, Outcome}} -> Outcome;
        {'DOWN', Ref, _, _, _} -> #{error => unconfirmed}
    end.

reply(Outcome, #{dry_run := IsDryRun}, Req, Context) ->
    {Status, Document} = response(Outcome#{dry_run => IsDryRun}),
    {stop, cowboy_req:reply(Status, #{<<"content-type">> => <<"application/json">>}, rabbit_json:encode(Document), Req), Context}.

response(#{canceled := 0, too_late := 0} = Counts) -> {200, Counts#{outcome => not_found}};
response(#{too_late := 0} = Counts) -> {200, Counts#{outcome => canceled}};
response(#{too_late := _} = Counts) -> {200, Counts#{outcome => too_late}};
response(#{error := Why}) ->
    {Status, Reason} = error_of(Why),
    {Status, #{error => Why, reason => list_to_binary(Reason)}}.

error_of(no_exchange) -> {400, "there is no delayed exchange of this name in this virtual host"};
error_of(too_many) -> {400, "more than 10,000 waiting messages have this ID, and none was canceled"};
error_of(upgrading) -> {503, "a node runs an earlier release, so nothing was canceled; repeat the request after the upgrade"};
error_of(indexing) -> {503, "the broker is still reading the IDs of the exchange's messages; repeat the request"};
error_of(busy) -> {503, "the broker is busy with other cancellations or deliveries; repeat the request"};
error_of(unavailable) -> {503, "the exchange's queue does not answer, so nothing was canceled; repeat the request"};
error_of(unconfirmed) -> {503, "the message may or may not have been canceled; repeat the request"}.
