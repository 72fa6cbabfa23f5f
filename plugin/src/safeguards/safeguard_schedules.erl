%% Lets a published message wait for its `x-opt-delivery-time` only where the wait can neither lose nor hide it. Any other
%% is ready at once, as on RabbitMQ 4.3 and in a classic queue.
%%
%% RabbitMQ copies that time into an annotation, which is all that the queue reads. The sender removes the annotation
%% before the message enters the log, so replicas with and without this guard agree, and consumers still get the header.
-module(safeguard_schedules).
-include_lib("rabbit_common/include/resource.hrl").
-export([enqueue/5, untracked_enqueue/3]).

%% ANN_DELIVERY_TIME, which the mc.hrl of RabbitMQ 4.3 lacks.
-define(DELIVERY_TIME, dt).
%% To reach a consumer, a due message must have half of its TTL left, and at least these milliseconds.
-define(SHORTEST_LIFE, 1000).
%% HOLDING_QUEUES and DISCARD, rabbitmq_ec2/cluster/limits.py
-define(OF_CLUSTER, [<<"dead-letter">>, <<"unroutable">>, <<"dead-letter.discard">>]).
%% Milliseconds between two log lines of one channel, session or worker.
-define(QUIET, 600000).

-spec enqueue(fun(), rabbit_amqqueue:name(), term(), term(), tuple()) -> term().
enqueue(Enqueue, QName, Correlation, {mc, _, _, #{?DELIVERY_TIME := Time}} = Msg, State) ->
    case waits(QName, Time, Msg) of
        true -> Enqueue(QName, Correlation, Msg, State);
        false -> Enqueue(QName, Correlation, ready(Msg), State)
    end;
enqueue(Enqueue, QName, Correlation, Msg, State) ->
    Enqueue(QName, Correlation, Msg, State).

%% Only the broker's own messages take this way, such as at-most-once dead letters.
-spec untracked_enqueue(fun(), list(), term()) -> ok.
untracked_enqueue(Enqueue, Servers, {mc, _, _, #{?DELIVERY_TIME := _}} = Msg) -> Enqueue(Servers, ready(Msg));
untracked_enqueue(Enqueue, Servers, Msg) -> Enqueue(Servers, Msg).

ready(Msg) -> element(2, mc:take_annotation(?DELIVERY_TIME, Msg)).

waits(QName, Time, Msg) ->
    Wait = Time - delayed_exchange_time:now(),
    case Wait > 0 andalso not is_passing_through(QName, Msg) andalso obstacle(QName, Wait, Msg) of
        false -> false;
        none -> true;
        Obstacle -> warn(QName, Time, Obstacle), false
    end.

%% The time was meant for another queue. Operators and the delayed exchange's worker can act only on a ready message.
is_passing_through(#resource{name = Name} = QName, Msg) ->
    IsDeadLetter = mc:get_annotation(deaths, Msg) =/= undefined,
    IsDeadLetter orelse lists:member(Name, ?OF_CLUSTER) orelse delayed_exchange_queue:is_delay_queue(QName).

obstacle(QName, Wait, Msg) ->
    Ttls = [Ttl || Ttl <- [mc:ttl(Msg), queue_ttl(QName)], is_integer(Ttl)],
    case {delayed_exchange_time:bounded(Wait), [Ttl || Ttl <- Ttls, Ttl < Wait + max(Wait, ?SHORTEST_LIFE)]} of
        {Wait, []} -> none;
        {Wait, [Ttl | _]} -> io_lib:format("its TTL of ~b ms runs during the wait: raise that to twice the wait, or use a delayed exchange", [Ttl]);
        _ -> "that is more than 100 years away: give milliseconds since 1970"
    end.

queue_ttl(QName) ->
    maybe
        {ok, Q} ?= rabbit_amqqueue:lookup(QName),
        rabbit_queue_type_util:args_policy_lookup(<<"message-ttl">>, fun erlang:min/2, Q)
    end.

warn(QName, Time, Obstacle) ->
    Now = erlang:monotonic_time(millisecond),
    case get(?MODULE) of
        Last when is_integer(Last), Now - Last < ?QUIET -> ok;
        _ ->
            put(?MODULE, Now),
            logger:warning("A message in ~ts does not wait for its x-opt-delivery-time ~b, because ~ts",
                           [rabbit_misc:rs(QName), Time, Obstacle])
    end.
