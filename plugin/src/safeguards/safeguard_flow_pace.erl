%% Notices that a team's quorum queues answer slowly, which tightens its flow control on this node (safeguard_flow).
%%
%% Bytes in transit beyond what the storage takes in a moment add nothing to a team's rate, and other teams wait behind them.
%% Only an answer is slow, so a queue without a leader changes nothing. A publisher's distance is no part of the time.
-module(safeguard_flow_pace).
-include_lib("rabbit_common/include/resource.hrl").
-export([is_slow/1, sent/3, answered/2]).

%% Milliseconds from which an answer is slow, many times what a write to EFS takes.
-define(SLOW, 250).
%% Milliseconds for which a team then counts as slow. They outlast the pause in which the log is flushed.
-define(LASTS, 5000).
-define(TABLE, plugin_parts).

%% A publisher times one command for each queue at a time. Its dictionary has them by queue.
-record(timed, {seq :: non_neg_integer(), since :: integer()}).

%% The table is missing while the application is not running.
-spec is_slow(term()) -> boolean().
is_slow(Team) ->
    try ets:lookup(?TABLE, {?MODULE, Team}) of
        [{_, Until}] -> now_ms() < Until;
        [] -> false
    catch error:badarg -> false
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

        Now = now_ms(),
        true ?= Now - Since >= ?SLOW,
        set_slow(Team, Now)
    end.

%% A new slow period removes the rows of those that have ended, such as a deleted virtual host's.
set_slow(Team, Now) ->
    try
        _ = is_slow(Team) orelse ets:select_delete(?TABLE, [{{{?MODULE, '_'}, '$1'}, [{'=<', '$1', Now}], [true]}]),
        ets:insert(?TABLE, {{?MODULE, Team}, Now + ?LASTS})
    catch error:badarg -> false
    end.

timed() -> case get(?MODULE) of undefined -> #{}; ByQueue -> ByQueue end.

now_ms() -> erlang:monotonic_time(millisecond).
