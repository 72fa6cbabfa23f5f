%% Computes delays, redelivery times and retry times. All values are in milliseconds, and times are Unix times.
-module(delayed_exchange_time).
-compile({no_auto_import, [now/0]}).
-export([now/0, bounded/1, deadline/1, delay/1, other_delay/1, return/1, due_by/1, near/1, retry/1, paced_retry/2]).
-export([is_cancelable/1, too_late_until/0, was_ever_cancelable/1]).

%% The delay queue redelivers a message at the last full second that is at least EARLY before its due time. So one command
%% covers all that are due within a second, and none is late. The worker holds them for the remaining time.
%% EARLY covers reading them from storage, and a snapshot of a large queue.
-define(EARLY, 2500).
-define(TOGETHER, 1000).
%% A message that is due sooner stays in the worker. This exceeds EARLY, TOGETHER and the worker's RETURN_AFTER combined.
-define(NEAR, 5000).
%% A message can be canceled until this long before it is due. That is NEAR, the LEASE after which a busy worker asks again
%% whether it is a consumer, and CLOCKS, by which two nodes' clocks may differ.
-define(LEASE, 2000).
-define(CLOCKS, 3000).
-define(CANCELABLE, (?NEAR + ?LEASE + ?CLOCKS)).
%% Ten years. Erlang timers have a limit, so a message with a longer delay is returned again after this time.
-define(LONGEST_HOLD, 315360000000).
%% A hundred years stand for "never". The limit of Erlang's timers is about 292.
-define(NEVER, 3155760000000).
%% The longest delay whose negative fits into the header that consumers receive.
-define(LONGEST_DELAY, (1 bsl 63 - 1)).
-define(LONGEST_BACKOFF, 32000).
%% Between retries of long-overdue messages for the same queues: 500 a second, however large the backlog.
-define(PACE, 2).

now() -> os:system_time(millisecond).

%% A duration that a timer accepts. Values of other types are unchanged.
bounded(Duration) when is_integer(Duration) -> min(Duration, ?NEVER);
bounded(Other) -> Other.

deadline(Time) -> Now = now(), Now + bounded(Time - Now).

%% The value of `x-delay` as the archived plugin read it: strings and floats count too. 0 means no delay.
delay(Value) when is_integer(Value), Value > 0 -> min(Value, ?LONGEST_DELAY);
delay(Value) when is_float(Value) -> delay(trunc(Value));
delay(Value) when is_binary(Value) -> try delay(binary_to_integer(Value)) catch error:_ -> 0 end;
delay(_) -> 0.

%% The numbers that delay/1 does not read, with their AMQP type: decimals, strings with a fraction, and infinity.
other_delay({_, <<"Infinity">>}) -> ?LONGEST_DELAY;
other_delay({_, Text}) when is_binary(Text) ->
    case re:run(Text, "^([+]?[0-9]+)([.][0-9]*)?$", [{capture, [1], binary}]) of
        {match, [Whole]} -> delay(Whole);
        nomatch -> 0
    end;
other_delay(Typed) ->
    case plugin_decimal:text(Typed) of error -> 0; Text -> other_delay({utf8, Text}) end.

near(Due) -> Due - now() < ?NEAR.

-spec is_cancelable(Due :: integer()) -> boolean().
is_cancelable(Due) -> Due - now() > ?CANCELABLE.

%% No node cancels a message any more that is due by then.
-spec too_late_until() -> integer().
too_late_until() -> now() + ?CANCELABLE - ?CLOCKS.

-spec was_ever_cancelable(Delay :: non_neg_integer()) -> boolean().
was_ever_cancelable(Delay) -> Delay > ?CANCELABLE - ?CLOCKS.

return(Due) -> (min(Due, now() + ?LONGEST_HOLD) - ?EARLY) div ?TOGETHER * ?TOGETHER.

%% By when the messages that return at this time are due. A queue that holds none has no such time.
due_by(Return) when is_integer(Return), Return > 0 -> Return + ?EARLY + ?TOGETHER;
due_by(None) -> None.

%% When to retry a queue that refused a message: after 1, 2, 4 ... 32 s, counted from the message's due time.
retry(Due) ->
    Now = now(),
    (Now + min(max(Now - Due, 1000), ?LONGEST_BACKOFF)) div ?TOGETHER * ?TOGETHER + ?TOGETHER.

%% As retry/1, but spreads out a backlog so that its retries do not use up the node's CPU. Turn is the last time slot
%% assigned. Returns the time of the retry and the new Turn.
paced_retry(Due, Turn0) ->
    case now() - Due > ?LONGEST_BACKOFF of
        true -> Turn = max(retry(Due), Turn0 + ?PACE), {Turn div ?TOGETHER * ?TOGETHER, Turn};
        false -> {retry(Due), Turn0}
    end.
