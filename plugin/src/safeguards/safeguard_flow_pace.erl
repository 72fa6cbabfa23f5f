%% Notices that a team sends more than its quorum queues keep up with, and slows it down on this node (safeguard_flow).
%%
%% Bytes in transit beyond what the storage takes in a moment add nothing to a team's rate, and other teams wait behind them.
%% The signs are a late answer and a burst of small messages. A queue without a leader gives neither, nor does a distant
%% publisher.
-module(safeguard_flow_pace).
-include_lib("rabbit_common/include/resource.hrl").
-export([is_slow/1, seen/3, sent/3, answered/2]).

%% Milliseconds from which an answer is late, many times what a write to EFS takes.
-define(LATE, 250).
%% Milliseconds for which a team then counts as slow. They outlast the pause in which the log is flushed.
-define(LASTS, 5000).
%% Bytes a millisecond. A burst is what takes longer than a late answer at that rate, which is 1 MiB at once.
-define(RATE, 4096).
-define(TABLE, plugin_parts).

%% A publisher times one command for each queue at a time. Its dictionary has them by queue.
-record(timed, {seq :: non_neg_integer(), since :: integer()}).

-spec is_slow(term()) -> boolean().
is_slow(Team) -> remaining(Team) > 0.

%% Takes bytes of small messages. A flood's connections would otherwise read all that RabbitMQ allows before the first late
%% answer. Each place that a message passes has a sum of its own.
-spec seen(atom(), safeguard_flow_turns:team(), pos_integer()) -> term().
seen(_, unknown, _) ->
    ok;
seen(Place, Team, Bytes) ->
    case remaining({Place, Team}) + Bytes div ?RATE of
        Behind when Behind < ?LATE -> last({Place, Team}, Behind);
        _ -> slow_down(Team)
    end.

%% Takes the queue's client before and after a message.
-spec sent(rabbit_amqqueue:name(), tuple(), tuple()) -> term().
sent(QName, Before, After) ->
    maybe
        false ?= is_map_key(QName, timed()),
        {ok, Seq} ?= safeguard_client_state:sent_between(Before, After),
        put(?MODULE, (timed())#{QName => #timed{seq = Seq, since = now_ms()}})
    end.

%% Takes the queue's client after an event.
-spec answered(rabbit_amqqueue:name(), tuple() | deleted) -> term().
answered(#resource{virtual_host = Team} = QName, Client) ->
    maybe
        #{QName := #timed{seq = Seq, since = Since}} ?= timed(),
        false ?= Client =/= deleted andalso safeguard_client_state:is_pending(Seq, Client),
        put(?MODULE, maps:remove(QName, timed())),

        true ?= now_ms() - Since >= ?LATE,
        slow_down(Team)
    end.

%% A new slow period removes the rows that have ended, such as a deleted virtual host's.
slow_down(Team) ->
    _ = is_slow(Team) orelse in_table(fun() -> ets:select_delete(?TABLE, [{{{?MODULE, '_'}, '$1'}, [{'=<', '$1', now_ms()}], [true]}]) end),
    last(Team, ?LASTS).

last(Key, Milliseconds) -> in_table(fun() -> ets:insert(?TABLE, {{?MODULE, Key}, now_ms() + Milliseconds}) end).

remaining(Key) ->
    case in_table(fun() -> ets:lookup(?TABLE, {?MODULE, Key}) end) of
        [{_, Until}] -> max(0, Until - now_ms());
        _ -> 0
    end.

%% The table is missing while the application is not running.
in_table(Use) -> try Use() catch error:badarg -> false end.

timed() -> case get(?MODULE) of undefined -> #{}; ByQueue -> ByQueue end.

now_ms() -> erlang:monotonic_time(millisecond).
