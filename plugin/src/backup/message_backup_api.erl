%% Management API endpoints for backups, for administrators only. See rabbitmq_ec2/cluster/backup/archive.py for the format.
%%
%%   GET  /api/message-backup?rate=BYTES_PER_SECOND&format=2   streams all messages. Format 1 fails if one is unreadable
%%   GET  /api/message-backup-definitions                      all definitions, with the types of their arguments
%%   GET  /api/message-backup-users                            only their users, because 4.4 lists no password hashes
%%   POST /api/message-backup-definitions                      imports definitions
%%   GET  /api/message-restore?vhost=V&queue=Q                 the progress of restores into the queue
%%   PUT  /api/message-restore?vhost=V&queue=Q                 appends {"backup": KEY, "first": N, "messages": BASE64}.
%%        "running": true obeys the queue's limits. "via": DELAY_QUEUE puts them there, for delivery to Q only.
%%        "origins": see message_backup_delayed. "skip_unrouted": true leaves out delayed messages that no queue would get.
%%        "was_empty": true lifts the limits of a quorum queue that rejects publishes.
%%        "shares": the KEY under which requests with "via" restore the same delayed messages
%%   POST /api/message-restore-leases                          restarts expiry timers: see message_backup_leases
%%
%% /api/message-backup/VHOST/QUEUE is release 0.3's path for message-restore. Names are escaped as in message_backup_text.
-module(message_backup_api).
-behaviour(rabbit_mgmt_extension).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbitmq_management_agent/include/rabbit_mgmt_records.hrl").
-export([dispatcher/0, web_ui/0]).
-export([init/2, allowed_methods/2, is_authorized/2, resource_exists/2, content_types_provided/2,
         content_types_accepted/2, read/2, write/2]).

dispatcher() ->
    [{Path, ?MODULE, Resource}
     || plugin_parts:runs(?MODULE),
        {Path, Resource} <- [{"/message-backup", messages}, {"/message-backup-definitions", definitions},
                             {"/message-backup-users", users}, {"/message-restore-leases", leases},
                             {"/message-restore", queue}, {"/message-backup/:vhost/:queue", queue}]].
web_ui() -> [{javascript, []}].

init(Req, Resource) -> {cowboy_rest, Req#{?MODULE => Resource}, #context{}}.
allowed_methods(Req, Context) ->
    Writes = case resource(Req) of definitions -> [<<"POST">>]; leases -> [<<"POST">>]; {queue, _} -> [<<"PUT">>]; _ -> [] end,
    {[<<"GET">> | Writes], Req, Context}.
is_authorized(Req, Context) -> rabbit_mgmt_util:is_authorized_admin(Req, Context).
resource_exists(Req, Context) ->
    {case resource(Req) of {queue, QName} -> rabbit_amqqueue:exists(QName); _ -> true end, Req, Context}.
content_types_provided(Req, Context) -> {[{<<"application/json">>, read}], Req, Context}.
content_types_accepted(Req, Context) -> {[{'*', write}], Req, Context}.

read(Req0, #context{user = User} = Context) ->
    case resource(Req0) of
        messages ->
            #{rate := Rate, format := Format} = cowboy_req:match_qs([{rate, int}, {format, int, 1}], Req0),
            cowboy_req:cast({set_options, #{idle_timeout => infinity}}, Req0),
            Req = cowboy_req:stream_reply(200, #{<<"content-type">> => <<"application/octet-stream">>}, Req0),
            export(Rate, Format, User, Req),
            cowboy_req:stream_body(<<>>, fin, Req),
            {stop, Req, Context};
        definitions -> {message_backup_definitions:export(), Req0, Context};
        users -> {message_backup_definitions:users(), Req0, Context};
        {queue, QName} -> {rabbit_json:encode(message_backup_import:state(QName)), Req0, Context};
        _ -> {<<"{}">>, Req0, Context}
    end.

%% The audit trail also gets a copy that the client breaks off, which kills this process.
export(Rate, Format, User, Req) ->
    Count = counters:new(1, []),
    Request = self(),
    spawn(fun() ->
                  Ref = monitor(process, Request),
                  receive {'DOWN', Ref, _, _, _} -> ok end,
                  plugin_audit:record(read, {User, Req}, {backup, none, none}, #{count => counters:get(Count, 1)})
          end),

    Write = fun(Frame) ->
                    counters:add(Count, 1, message_backup_export:messages_in(Frame)),
                    cowboy_req:stream_body(Frame, nofin, Req)
            end,
    message_backup_export:run(Write, Rate, Format).

write(Req0, #context{user = #user{username = Username} = User} = Context) ->
    {Body, Req} = body(Req0, []),
    Result = case resource(Req) of
                 definitions -> message_backup_definitions:import(Body, Username);
                 leases -> message_backup_leases:renew(Body);
                 {queue, QName} -> message_backup_import:append(QName, Body, {User, Req})
             end,
    case Result of
        ok -> {true, Req, Context};
        {error, Reason} -> rabbit_mgmt_util:bad_request(rabbit_data_coercion:to_binary(Reason), Req, Context)
    end.

%% The management plugin's body reader is not used, because its limit is below the largest message.
body(Req0, Parts) ->
    case cowboy_req:read_body(Req0) of
        {more, Part, Req} -> body(Req, [Parts, Part]);
        {ok, Part, Req} -> {iolist_to_binary([Parts, Part]), Req}
    end.

resource(#{?MODULE := queue} = Req) ->
    case {cowboy_req:bindings(Req), maps:from_list(cowboy_req:parse_qs(Req))} of
        {#{vhost := VHost, queue := Name}, _} -> {queue, rabbit_misc:r(VHost, queue, Name)};
        {_, #{<<"vhost">> := <<VHost/binary>>, <<"queue">> := <<Name/binary>>}} ->
            {queue, rabbit_misc:r(message_backup_text:unescape(VHost), queue, message_backup_text:unescape(Name))};
        _ -> no_queue
    end;
resource(#{?MODULE := Resource}) -> Resource.
