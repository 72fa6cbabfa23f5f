%% Sends replayed messages to all of their queues, or to none. A message that stays a dead letter for the sake of one queue
%% would reach the others again with the next replay.
-module(dead_letters_fanout).
-export([admit/2, send/2]).

-type targets() :: #{Queue :: binary() => dead_letters_target:target()}.
%% With the queue that is in the way, or else the first.
-type fate() :: {Queue :: binary(), done | dead_letters_target:obstacle()}.

%% Reserves space for the messages, and returns their fates. Those that fit come first.
-spec admit([mc:state()], targets()) -> {[fate()], targets()}.
admit(Messages, Targets) -> lists:mapfoldl(fun admit_one/2, Targets, Messages).

admit_one(Msg, Targets) ->
    Answers = #{Queue => dead_letters_target:admit(Msg, Target) || Queue := Target <- Targets},
    case combined([{Queue, Fate} || Queue := {Fate, _} <- Answers]) of
        {_, done} = Done -> {Done, #{Queue => Target || Queue := {_, Target} <- Answers}};
        {Queue, Obstacle} = Refusal -> {Refusal, Targets#{Queue := Obstacle}}
    end.

-spec send([mc:state()], targets()) -> {[fate()], targets()}.
send(Messages, Targets) ->
    {Planned, Reserved} = admit(Messages, Targets),
    Admitted = [Msg || {Msg, {_, done}} <- lists:zip(Messages, Planned)],

    Results = #{Queue => dead_letters_target:send(Admitted, Target) || Queue := Target <- Targets},
    ByQueue = [[{Queue, Fate} || Fate <- Fates] || Queue := {Fates, _} <- Results],
    Failed = #{Queue => Obstacle || Queue := {_, Obstacle} <- Results, is_atom(Obstacle)},

    {by_message(ByQueue) ++ lists:nthtail(length(Admitted), Planned), maps:merge(Reserved, Failed)}.

by_message([[] | _]) -> [];
by_message(ByQueue) -> [sent([hd(Fates) || Fates <- ByQueue]) | by_message([tl(Fates) || Fates <- ByQueue])].

%% A queue can still refuse after another has confirmed.
sent(Fates) ->
    case {combined(Fates), lists:keymember(done, 2, Fates)} of
        {{Queue, Obstacle}, true} when Obstacle =/= done -> {Queue, uncertain};
        {Fate, _} -> Fate
    end.

combined(Fates) ->
    Sorted = lists:sort(Fates),
    hd([Refusal || {_, Fate} = Refusal <- Sorted, Fate =/= done] ++ Sorted).
