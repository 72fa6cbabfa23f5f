%% Keeps arguments, policies and annotations within what a queue can handle, where they enter it on any protocol. Above
%% all, no duration exceeds the range of Erlang's timers.
-module(safeguard_values).
-export([args_policy_lookup/4, consume/4, settle/6]).

-define(DURATIONS, [<<"message-ttl">>, <<"expires">>, <<"consumer-timeout">>, <<"consumer-disconnected-timeout">>,
                    <<"delayed-retry-min">>, <<"delayed-retry-max">>]).
-define(DELIVERY_TIME, <<"x-opt-delivery-time">>).
%% Bytes: the minimum of RabbitMQ 4.3.8. Before that, a stream with segments smaller than their header confirms nothing.
-define(SMALLEST_SEGMENT, 4096).
-define(LONG_MAX, (1 bsl 63 - 1)).

%% The queue keeps its arguments and policies as they were given, so a redeclaration still matches.
args_policy_lookup(Lookup, Name, Resolve, Q)
  when Name =:= <<"overflow">>; Name =:= <<"max-length">>; Name =:= <<"max-length-bytes">> ->
    Lookup(Name, Resolve, quorum_compat_overflow:as_asked(Name, Q));
args_policy_lookup(Lookup, <<"stream-max-segment-size-bytes">> = Name, Resolve, Q) ->
    quorum_compat_stream:fitted(setting(Name, Lookup(Name, Resolve, Q)), Lookup(<<"max-length-bytes">>, Resolve, Q));
args_policy_lookup(Lookup, Name, Resolve, Q) when Name =:= <<"dead-letter-exchange">>; Name =:= <<"dead-letter-strategy">> ->
    case Lookup(Name, Resolve, Q) of
        undefined -> safeguard_inheritance:setting(Name, Q);
        Value -> Value
    end;
args_policy_lookup(Lookup, Name, Resolve, Q) -> setting(Name, Lookup(Name, Resolve, Q)).

setting(<<"stream-max-segment-size-bytes">>, Size) when is_integer(Size) -> max(Size, ?SMALLEST_SEGMENT);
%% The stream protocol does not validate it, and the error would become part of the stream's retention.
setting(<<"max-age">>, <<Age/binary>>) ->
    case rabbit_amqqueue:check_max_age(Age) of {error, _} -> undefined; _ -> Age end;
setting(Name, Value) ->
    case lists:member(Name, ?DURATIONS) of true -> delayed_exchange_time:bounded(Value); false -> Value end.

consume(Consume, Q, #{args := Args} = Spec, State) when is_list(Args) ->
    Consume(Q, Spec#{args := lists:map(fun argument/1, safeguard_stomp:consumer_arguments(Q, Args))}, State);
consume(Consume, Q, Spec, State) -> Consume(Q, Spec, State).

argument({<<"x-consumer-timeout">> = Name, Type, Value}) -> {Name, Type, delayed_exchange_time:bounded(Value)};
argument(Argument) -> Argument.

%% The `modified` outcome of AMQP 1.0. A refusal ends the session, which returns its messages to the queue.
settle(Settle, QName, {modify, Failed, Undeliverable, #{} = Annotations}, Tag, Ids, State) ->
    Settle(QName, {modify, Failed, Undeliverable, maps:map(fun annotation/2, Annotations)}, Tag, Ids, State);
settle(Settle, QName, Operation, Tag, Ids, State) -> Settle(QName, Operation, Tag, Ids, State).

%% Any other distant time is in the wrong unit, and would hide the message for good.
annotation(?DELIVERY_TIME, Time) when is_integer(Time), Time >= ?LONG_MAX -> delayed_exchange_time:deadline(Time);
annotation(?DELIVERY_TIME, Time) when is_integer(Time) ->
    delayed_exchange_time:deadline(Time) =:= Time orelse
        refuse("~ts ~b is more than 100 years away: give milliseconds since 1970", [?DELIVERY_TIME, Time]),
    Time;
%% It would become a header that cannot be sent to AMQP 0-9-1 consumers.
annotation(Name, _) when byte_size(Name) > 255 -> refuse("the annotation name ~0P is longer than 255 bytes", [Name, 10]);
annotation(_, Value) -> Value.

refuse(Format, Args) -> rabbit_amqp_util:protocol_error({symbol, <<"amqp:invalid-field">>}, Format, Args).
