%% Ends the loop in which a drop-head queue drops messages until it is within its limit. Delayed messages count toward
%% that limit, and RabbitMQ 4.3 cannot drop them, so it would loop forever once they alone exceed it.
%%
%% This runs in the replicated state machine. It acts only after a pass of the loop that changed nothing, so every
%% command that a replica without the guard finishes has the same result here.
-module(safeguard_limits).
-export([evaluate_limit/5, drop_head/3]).

-type result() :: {State :: tuple(), Effects :: list()}.

-spec evaluate_limit(fun(), non_neg_integer(), tuple(), tuple(), list()) -> result().
evaluate_limit(Evaluate, Index, Before, State, Effects) ->
    try
        Evaluate(Index, Before, State, Effects)
    catch throw:{?MODULE, Next, LatestFirst} ->
        {Next, Effects ++ lists:reverse(LatestFirst)}
    end.

-spec drop_head(fun(), tuple(), list()) -> result().
drop_head(Drop, State, Effects) ->
    case Drop(State, Effects) of
        {State, Effects} -> throw({?MODULE, State, Effects});
        {Next, More} -> {Next, safeguard_dropped_delays:keep(State, More)}
    end.
