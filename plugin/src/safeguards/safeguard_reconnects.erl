%% Closes the connection of a client that does not consume again after a consumer timeout. Many libraries ignore
%% basic.cancel and a closed channel, but every application has to reconnect.
%%
%% Each canceled consumer gets a watcher, which is in the process group {Connection, Queue} until that connection
%% consumes from that queue again. A watcher that has lost its group, channel or queue closes nothing.
-module(safeguard_reconnects).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([start_link/0, watch/3, consumed/2, waiting/0]).

%% Milliseconds between two looks at a channel.
-define(POLL, 1000).
%% Milliseconds that a client has to consume again after its last job. A blocking client sees basic.cancel only then.
-define(GRACE, 10000).
%% Milliseconds for which the queue does not expire after the close, so that the client finds its backlog.
-define(RECONNECT, 60000).
%% Milliseconds to wait for the connection's other jobs if the node has no consumer timeout.
-define(OTHER_JOBS, 1800000).
-define(REASON, "a consumer timed out and did not consume again from queue '~ts'").
%% Characters of that name. A reply above 255 bytes crashes the connection, and RabbitMQ cuts it by characters.
-define(NAME_LENGTH, 43).

-record(watch, {connection :: pid(), channel :: pid(), queue :: tuple(), tag :: binary()}).

-spec start_link() -> {ok, pid()} | {error, term()}.
start_link() -> pg:start_link(?MODULE).

%% The channel calls this before it sends basic.cancel, so that no answer to that is missed.
-spec watch(pid(), tuple(), binary()) -> ok.
watch(Connection, QName, Tag) ->
    Watch = #watch{connection = Connection, channel = self(), queue = QName, tag = Tag},
    Watcher = spawn(fun() -> run(Watch) end),
    while_running(fun() -> pg:join(?MODULE, {Connection, QName}, Watcher) end).

-spec consumed(pid(), tuple()) -> ok.
consumed(Connection, QName) ->
    case watchers({Connection, QName}) of
        [] -> ok;
        Watchers -> while_running(fun() -> pg:leave(?MODULE, {Connection, QName}, Watchers) end)
    end.

%% The queue of each consumer on this node that has timed out and has no successor.
-spec waiting() -> [tuple()].
waiting() ->
    try [QName || {_, QName} = Group <- pg:which_groups(?MODULE), _ <- watchers(Group)]
    catch error:badarg -> []
    end.

watchers(Group) -> pg:get_local_members(?MODULE, Group).

%% The guards also run while this part of the plugin is stopped.
while_running(Call) ->
    try Call() of _ -> ok
    catch exit:_ -> ok
    end.

run(Watch) ->
    maybe
        ok ?= await_own_jobs(Watch),
        ok ?= pause(?GRACE, Watch),
        ok ?= await_other_jobs(Watch),
        close(Watch)
    end.

%% Without a limit, because a job that hangs looks like one that runs. `status` names the queue meanwhile.
await_own_jobs(#watch{channel = Channel, queue = QName, tag = Tag} = Watch) ->
    maybe
        ok ?= pause(?POLL, Watch),
        case safeguard_timeouts:held(Channel, {QName, Tag}) of
            none -> ok;
            _ -> await_own_jobs(Watch)
        end
    end.

%% Waits only for what has been delivered so far, because a busy connection is never idle.
await_other_jobs(#watch{connection = Connection} = Watch) ->
    Limit = case application:get_env(rabbit, consumer_timeout) of
                {ok, Timeout} when is_integer(Timeout) -> Timeout;
                _ -> ?OTHER_JOBS
            end,
    Channels = [{Pid, unknown} || {Pid, Infos} <- ets:tab2list(channel_created), lists:member({connection, Connection}, Infos)],

    await_channels(Channels, erlang:monotonic_time(millisecond) + Limit, Watch).

await_channels(Channels, Deadline, Watch) ->
    Busy = lists:filtermap(fun still_busy/1, Channels),

    case Busy =:= [] orelse erlang:monotonic_time(millisecond) > Deadline of
        true ->
            check(Watch);
        false ->
            maybe
                ok ?= pause(?POLL, Watch),
                await_channels(Busy, Deadline, Watch)
            end
    end.

%% Last is the last delivery tag to wait for, which the channel's first answer sets.
still_busy({Channel, Last}) ->
    case safeguard_timeouts:held(Channel, all) of
        none -> false;
        unknown -> is_process_alive(Channel);
        {_, Newest} when Last =:= unknown -> {true, {Channel, Newest}};
        {Oldest, _} -> Oldest =< Last
    end.

pause(Milliseconds, Watch) ->
    timer:sleep(Milliseconds),
    check(Watch).

check(#watch{connection = Connection, channel = Channel, queue = QName}) ->
    IsWaiting = lists:member(self(), watchers({Connection, QName})),

    case IsWaiting andalso is_process_alive(Channel) andalso rabbit_amqqueue:exists(QName) of
        true -> ok;
        false -> stop
    end.

close(#watch{connection = Connection, queue = QName}) ->
    quorum_compat_lease:hold(QName),
    consumed(Connection, QName),

    Name = lists:sublist(rabbit_misc:format("~ts", [QName#resource.name]), ?NAME_LENGTH),
    Reason = rabbit_misc:format(?REASON, [Name]),
    Tracked = [One || #tracked_connection{pid = Pid} = One <- rabbit_connection_tracking:list_on_node(node()), Pid =:= Connection],
    rabbit_connection_tracking:close_connections(Tracked, Reason, 0),

    timer:sleep(?RECONNECT).
