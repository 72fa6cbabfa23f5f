%% Lets a message that has exceeded the delivery limit continue in its application's retry loop.
%%
%% RabbitMQ holds or drops a dead letter that returns to a queue, unless a client rejected it on the way. Only a client
%% can exceed the delivery limit, so that counts as a rejection here. The message itself is not changed.
-module(safeguard_cycles).
-include_lib("rabbit/include/mc.hrl").
-export([detect_cycles/4]).

-guards([{rabbit_dead_letter, [detect_cycles/3], "A message that exceeds the delivery limit in a retry loop is stuck or dropped."}]).

detect_cycles(Detect, Reason, Msg, Queues) ->
    Deaths = latest_first(mc:is(Msg) andalso mc:get_annotation(deaths, Msg)),
    case lists:map(fun as_rejection/1, Deaths) of
        Deaths -> Detect(Reason, Msg, Queues);
        Counted -> Detect(Reason, mc:set_annotation(deaths, Counted, Msg), Queues)
    end.

as_rejection({{Queue, delivery_limit}, Death}) -> {{Queue, rejected}, Death};
as_rejection(Other) -> Other.

%% The older format has no order. Without one, a single early rejection would let a later cycle of TTLs spin forever.
latest_first({deaths, _First, _Last, #{} = Records}) ->
    [Death || {_, Death} <- lists:sort([{-Time, {Key, D}} || Key := #death{anns = #{last_time := Time}} = D <- Records])];
latest_first(Deaths) when is_list(Deaths) -> Deaths;
latest_first(_) -> [].
