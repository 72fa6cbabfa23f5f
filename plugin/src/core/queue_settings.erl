%% What a queue has asked for in its arguments or its regular policy, without the cluster's operator policies.
-module(queue_settings).
-export([argument/2, of_policy/2, own/2, has_own_exchange/1, own_limits/1, asks_for/2, sizes/1]).

-define(LIMITS, [<<"max-length">>, <<"max-length-bytes">>]).
%% FILTER and DISCARD, rabbitmq_ec2/cluster/limits.py
-define(OF_CLUSTER, [<<"dead-letter.filter">>, <<"dead-letter.discard">>]).

%% By the name of a length limit.
-type sizes() :: #{binary() => integer()}.
-export_type([sizes/0]).

-spec argument(binary(), amqqueue:amqqueue()) -> term().
argument(Key, Q) ->
    case rabbit_misc:table_lookup(amqqueue:get_arguments(Q), <<"x-", Key/binary>>) of
        {_, Value} -> Value;
        undefined -> undefined
    end.

-spec of_policy(binary(), amqqueue:amqqueue()) -> term().
of_policy(Key, Q) -> rabbit_policy:get(Key, amqqueue:set_operator_policy(Q, undefined)).

%% For the keys in which an argument overrides a policy.
-spec own(binary(), amqqueue:amqqueue()) -> term().
own(Key, Q) ->
    case argument(Key, Q) of
        undefined -> of_policy(Key, Q);
        Value -> Value
    end.

-spec has_own_exchange(amqqueue:amqqueue()) -> boolean().
has_own_exchange(Q) ->
    Exchange = own(<<"dead-letter-exchange">>, Q),
    is_binary(Exchange) andalso not lists:member(Exchange, ?OF_CLUSTER).

%% The length limits that are the queue's own choice. One above the operator's is never reached.
-spec own_limits(amqqueue:amqqueue()) -> sizes().
own_limits(Q) ->
    OfOperator = amqqueue:set_policy(Q, undefined),

    %% Every number is less than `undefined`.
    #{Key => Limit || Key <- ?LIMITS, Limit <- [min(argument(Key, Q), of_policy(Key, Q))], is_integer(Limit),
                      Limit =< rabbit_policy:get(Key, OfOperator)}.

%% Whether an argument or the regular policy has this overflow.
-spec asks_for(binary(), amqqueue:amqqueue()) -> boolean().
asks_for(Overflow, Q) -> lists:member(Overflow, [argument(<<"overflow">>, Q), of_policy(<<"overflow">>, Q)]).

%% What a quorum queue counts toward its limits, from its overview (is_over_limit/1, rabbit_fifo.erl).
-spec sizes(map()) -> sizes().
sizes(Overview) ->
    Sum = fun(Keys) -> lists:sum(maps:values(maps:with(Keys, Overview))) end,
    #{<<"max-length">> => Sum([num_ready_messages, num_delayed_messages, num_discarded, num_discard_checked_out]),
      <<"max-length-bytes">> => Sum([enqueue_message_bytes, discard_message_bytes, discard_checkout_message_bytes])}.
