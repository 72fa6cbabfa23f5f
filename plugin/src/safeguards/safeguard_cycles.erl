%% Lets a message that has exceeded the delivery limit continue in its application's retry loop.
%%
%% RabbitMQ holds or drops a dead letter that returns to a queue, unless a client rejected it on the way. Here it may
%% return to one such queue if it has exceeded the limit since it left, and only one lap makes copies. A loop
%% without a wait queue ends after a few laps. The message itself is not changed.
-module(safeguard_cycles).
-include_lib("rabbit/include/mc.hrl").
-include_lib("rabbit_common/include/resource.hrl").
-export([detect_cycles/4, preview/3, settle_skipped/2]).

%% Laps without a wait. A valid message can exceed the limit while its consumers restart, but a poison message would spin.
-define(IMMEDIATE_LAPS, 10).

-spec detect_cycles(fun(), atom(), term(), list()) -> {Cycles :: list(), Targets :: list()}.
detect_cycles(Detect, Reason, Msg, Queues) ->
    erase(?MODULE),

    case Detect(Reason, Msg, Queues) of
        {[_ | _], Passed} = Detected ->
            Deaths = latest_first(mc:is(Msg) andalso mc:get_annotation(deaths, Msg)),
            Lap = lists:sum([Count || {{_, delivery_limit}, #death{count = Count}} <- Deaths]),
            case next_in_loop(Deaths, Queues -- Passed, [], Lap) of
                %% Other subscribers get one copy, as without this guard. In a loop without a wait, it comes at the end.
                {ok, Next} when Lap =:= 1, Reason =/= delivery_limit -> continue([Next | Passed], Queues);
                {ok, Next} -> continue([Next], Queues);
                none -> safeguard_unrouted:targets(Detected)
            end;
        NoCycle ->
            safeguard_unrouted:targets(NoCycle)
    end.

%% Of the refused queues that the message may return to, the one that it left last.
next_in_loop([], _, _, _) ->
    none;
next_in_loop([{{Name, Reason}, _} | Earlier], Refused, LaterReasons, Lap) ->
    Reasons = lists:usort([Reason | LaterReasons]),
    HasWaited = Reasons =/= [delivery_limit],
    MayReturn = lists:member(delivery_limit, Reasons) andalso (HasWaited orelse Lap =< ?IMMEDIATE_LAPS),

    case lists:partition(fun(Queue) -> (resource(Queue))#resource.name =:= Name end, Refused) of
        {[Next | _], _} when MayReturn -> {ok, Next};
        {_, Others} -> next_in_loop(Earlier, Others, Reasons, Lap)
    end.

continue(Targets, Queues) ->
    put(?MODULE, [resource(Queue) || Queue <- Queues -- Targets]),
    {[], Targets}.

%% As RabbitMQ's function with this guard, for a caller whose next delivery is not that of this letter's worker.
-spec preview(atom(), mc:state(), list()) -> {Cycles :: list(), Targets :: list()}.
preview(Reason, Msg, Queues) ->
    try rabbit_dead_letter:detect_cycles(Reason, Msg, Queues)
    catch error:undef -> {[], Queues} % this guard is left out then, but those of the callers are not
    after erase(?MODULE)
    end.

%% Takes the result of the delivery that follows detect_cycles/4. If the dead-letter worker has to repeat it, it waits
%% for a confirm from every routed queue (redeliver0/5, rabbit_fifo_dlx_worker.erl), so the skipped ones confirm here.
-spec settle_skipped(Result, map()) -> Result.
settle_skipped(Result, Options) ->
    case {erase(?MODULE), Result, Options} of
        {[_ | _] = Skipped, {ok, State, Actions}, #{correlation := Id}} ->
            {ok, State, [{settled, QName, [Id]} || QName <- Skipped] ++ Actions};
        _ ->
            Result
    end.

resource({QName, _RouteInfos}) -> QName;
resource(QName) -> QName.

%% The older format has no order. Without one, a single early rejection would let a later cycle of TTLs spin forever.
latest_first({deaths, _First, _Last, #{} = Records}) ->
    [Death || {_, Death} <- lists:sort([{-Time, {Key, D}} || Key := #death{anns = #{last_time := Time}} = D <- Records])];
latest_first(Deaths) when is_list(Deaths) -> Deaths;
latest_first(_) -> [].
