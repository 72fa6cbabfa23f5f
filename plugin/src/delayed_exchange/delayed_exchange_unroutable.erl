%% What becomes of a delayed message that has no route when it is due.
%%
%% Its publisher was confirmed long ago, so it cannot be returned. It is kept as a dead letter of its delay queue, unless
%% it is known to have been published without `mandatory`. So a message that an earlier release stored is kept too.
-module(delayed_exchange_unroutable).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-export([note_method/1, mark/2, unmark/1, fate/3, letter/2, is_origin/1, routes/2]).

%% UNROUTABLE, rabbitmq_ec2/cluster/limits.py
-define(UNROUTABLE, <<"unroutable">>).
%% An annotation that no client receives, and a reason in `x-death`. RabbitMQ itself has both atoms, so every release can
%% restore a backup that contains them.
-define(MANDATORY, mandatory).
-define(REASON, no_route).

-type target() :: {rabbit_amqqueue:name(), map()}.

%% ---- At the publish ----

%% A message interceptor does not see the flag, but runs next in the same process.
-spec note_method(tuple()) -> term().
note_method(#'basic.publish'{mandatory = IsMandatory}) -> put(?MODULE, IsMandatory);
note_method(_) -> ok.

%% AMQP 1.0 has no such flag, and tells every publisher that awaits an outcome if a message had no route.
-spec mark(atom(), mc:state()) -> mc:state().
mark(Protocol, Msg) ->
    case Protocol =:= amqp10 orelse get(?MODULE) =:= true of
        true -> Msg;
        false -> mc:set_annotation(?MANDATORY, false, Msg)
    end.

-spec unmark(mc:state()) -> mc:state().
unmark(Msg) -> element(2, mc:take_annotation(?MANDATORY, Msg)).

%% ---- When it is due ----

%% Takes the stored message, and the queues that routing has found for it. One that the alternate exchange sends to
%% `unroutable` becomes a dead letter too, so that it can be replayed.
-spec fate(rabbit_amqqueue:name(), mc:state(), [target()] | unknown) ->
          {deliver, [target()]} | {keep, target()} | wait | drop | unknown.
fate(_, _, unknown) ->
    unknown;
fate(_, _, [{#resource{name = ?UNROUTABLE}, _} = Target]) ->
    {keep, Target};
fate(_, _, [_ | _] = Targets) ->
    {deliver, Targets};
fate(DelayQueue, Msg, []) ->
    Unroutable = DelayQueue#resource{name = ?UNROUTABLE},
    MayDrop = mc:get_annotation(?MANDATORY, Msg) =:= false orelse quorum_compat_queue:is_of_probe(DelayQueue),

    case {MayDrop, rabbit_amqqueue:exists(Unroutable)} of
        {true, _} -> drop;
        {false, true} -> {keep, {Unroutable, #{}}};
        {false, false} -> wait
    end.

%% Takes the released message. As with any dead letter, its TTL ends.
-spec letter(rabbit_amqqueue:name(), mc:state()) -> mc:state().
letter(#resource{name = DelayQueue}, Msg) -> mc:set_ttl(undefined, mc:record_death(?REASON, DelayQueue, Msg)).

%% ---- At a replay ----

-spec is_origin({Queue :: binary(), Reason :: binary()}) -> boolean().
is_origin({Queue, Reason}) -> Reason =:= atom_to_binary(?REASON) andalso delayed_exchange_broker:is_delay_queue(Queue).

%% The queues to which the delayed exchange would send a released message now.
-spec routes(rabbit_amqqueue:name(), mc:state()) -> [binary()] | unknown.
routes(DelayQueue, Msg) ->
    case delayed_exchange_broker:targets(delayed_exchange_broker:exchange_of(DelayQueue), Msg) of
        unknown -> unknown;
        Targets -> lists:usort([Name || {#resource{name = Name}, _} <- Targets, Name =/= ?UNROUTABLE])
    end.
