%% Takes a channel or session that missed the deletion of a quorum queue to the new queue of that name.
%%
%% Its state addresses the old replicas, and the new queue may have another internal name (safeguard_incarnations).
%% An idle state is replaced unnoticed. Any other ends as at a deletion, and the request that found it is refused.
-module(safeguard_stale_clients).
-export([deliver/4, consume/4, dequeue/7]).

-define(REPLACED, "~ts was deleted and declared again while this channel used it; connect again").

-spec deliver(fun(), [{tuple(), term()}], term(), map()) -> {list(), list()}.
deliver(Deliver, Targets, Message, Options) ->
    case lists:partition(fun({Q, State}) -> is_current(Q, State) end, Targets) of
        {_, []} ->
            Deliver(Targets, Message, Options);
        {Current, Stale} ->
            Outcomes = [{Q, renew(Q, State)} || {Q, State} <- Stale],
            Renewed = [{Q, State} || {Q, {ok, State}} <- Outcomes],
            Ending = [{Q, State} || {Q, {ending, State}} <- Outcomes],

            {States, Actions} = Deliver(Renewed ++ Current, Message, Options),
            Refusals = [{rejected, amqqueue:get_name(Q), down, [Id]} || #{correlation := Id} <- [Options], {Q, _} <- Ending],
            {Ending ++ States, Refusals ++ Actions}
    end.

-spec consume(fun(), tuple(), map(), term()) -> tuple().
consume(Consume, Q, Spec, State) ->
    case current(Q, State) of
        {ok, Current} -> Consume(Q, Spec, Current);
        {ending, _} -> {error, internal_error, ?REPLACED, [rabbit_misc:rs(amqqueue:get_name(Q))]}
    end.

-spec dequeue(fun(), tuple(), boolean(), term(), term(), term(), term()) -> tuple().
dequeue(Dequeue, Q, NoAck, Limiter, Tag, Timeout, State) ->
    case current(Q, State) of
        {ok, Current} -> Dequeue(Q, NoAck, Limiter, Tag, Timeout, Current);
        {ending, _} -> {protocol_error, internal_error, ?REPLACED, [rabbit_misc:rs(amqqueue:get_name(Q))]}
    end.

current(Q, State) ->
    case is_current(Q, State) of
        true -> {ok, State};
        false -> renew(Q, State)
    end.

is_current(_, stateless) ->
    true;
is_current(Q, State) ->
    case {amqqueue:get_pid(Q), safeguard_client_state:name(State)} of
        {{Name, _}, Known} when Known =/= Name, Known =/= unknown -> false;
        _ -> true
    end.

%% The state of a queue that still exists must stay. The queue would take a new one's first messages for duplicates.
renew(Q, State) ->
    QName = amqqueue:get_name(Q),
    Name = safeguard_client_state:name(State),

    maybe
        {ok, Record} ?= quorum_compat_queue:lookup(QName),
        {exists, false} ?= {exists, quorum_names:is_name_of(Record, Name, [node() | nodes()])},
        true ?= safeguard_client_state:is_idle(State),
        ok = rabbit_fifo_client:close(State),
        {ok, _} = rabbit_quorum_queue:init(Record)
    else
        {exists, true} ->
            {ok, State};
        none ->
            {ending, State};
        false ->
            safeguard_client_state:tell_deleted(self(), QName, Name),
            {ending, State}
    end.
