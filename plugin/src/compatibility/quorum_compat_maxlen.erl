%% Lets a queue with its own length limit and dead-letter exchange dead-letter its overflow, as on stock RabbitMQ. The
%% cluster's `reject-publish` would discard what a publisher without confirms sends to it.
%%
%% Only a mark in the queue's record is stored, and the guard of args_policy_lookup/3 does the rest. A leader of release
%% 0.12 ignores the mark and nacks. An operator policy would be removed by that release, or given to a later queue.
-module(quorum_compat_maxlen).
-export([check/1, mark/1, is_marked/1, overflow/1, exchange/1]).

-define(MARK, dead_letters_overflow).
-define(LIMITS, [<<"max-length">>, <<"max-length-bytes">>]).
-define(EXCHANGE, <<"dead-letter-exchange">>).
-define(STRATEGY, <<"dead-letter-strategy">>).
%% FILTER and DISCARD of rabbitmq_ec2/cluster/limits.py, which both discard a queue's overflow.
-define(OF_CLUSTER, [<<"dead-letter.filter">>, <<"dead-letter.discard">>]).

%% Refuses a new quorum queue that expects refused messages in its dead-letter exchange. AMQP cuts a reply at 255 bytes.
-spec check(amqqueue:amqqueue()) -> ok | {protocol_error, precondition_failed, string(), list()}.
check(Q) ->
    IsQuorum = amqqueue:get_type(Q) =:= rabbit_quorum_queue,
    case IsQuorum andalso argument(<<"overflow">>, Q) =:= <<"reject-publish-dlx">> andalso has_own_exchange(Q) of
        true ->
            {protocol_error, precondition_failed,
             "a quorum queue cannot do x-overflow reject-publish-dlx; leave it out to dead-letter the oldest messages, "
             "or use reject-publish with publisher confirms, or x-queue-type classic: ~ts",
             [rabbit_misc:rs(amqqueue:get_name(Q))]};
        false -> ok
    end.

%% Marks a new queue. One from an earlier release has no mark, and keeps its nacks.
-spec mark(amqqueue:amqqueue()) -> amqqueue:amqqueue().
mark(Q) ->
    case lists:member(amqqueue:get_type(Q), [rabbit_quorum_queue, rabbit_classic_queue]) of
        true -> amqqueue:set_options(Q, (amqqueue:get_options(Q))#{?MARK => true});
        false -> Q
    end.

-spec is_marked(amqqueue:amqqueue()) -> boolean().
is_marked(Q) -> is_map_key(?MARK, amqqueue:get_options(Q)).

%% The value that replaces `overflow` in the cluster's operator policy, in a list of at most one.
-spec overflow(amqqueue:amqqueue()) -> [binary()].
overflow(Q) ->
    Applies = is_marked(Q) andalso has_own_exchange(Q) andalso has_own_limit(Q) andalso not asks_for_nacks(Q),

    case Applies andalso plugin_parts:runs(?MODULE) of
        true -> [on_stock(amqqueue:get_type(Q), of_policy(<<"overflow">>, Q))];
        false -> []
    end.

on_stock(rabbit_classic_queue, <<"reject-publish-dlx">> = Overflow) -> Overflow;
on_stock(_, _) -> <<"drop-head">>.

has_own_limit(Q) ->
    Limits = [argument(Key, Q) || Key <- ?LIMITS] ++ [of_policy(Key, Q) || counts_policy(Q), Key <- ?LIMITS],
    lists:any(fun is_integer/1, Limits).

%% A team's general limit alone must not end the at-least-once dead-lettering of a retry queue. A classic queue has none.
counts_policy(Q) ->
    IsClassic = amqqueue:get_type(Q) =:= rabbit_classic_queue,
    IsClassic orelse is_own(of_policy(?EXCHANGE, Q)) orelse of_policy(<<"overflow">>, Q) =/= undefined.

has_own_exchange(Q) -> is_own(exchange(Q)).

%% The dead-letter exchange in the queue's arguments or regular policy.
-spec exchange(amqqueue:amqqueue()) -> term().
exchange(Q) -> setting(?EXCHANGE, Q).

is_own(Exchange) -> is_binary(Exchange) andalso not lists:member(Exchange, ?OF_CLUSTER).

%% At-least-once dead-lettering needs `reject-publish`. The strategy that comes with the cluster's exchange is no request.
asks_for_nacks(Q) ->
    Strategy = case lists:member(of_policy(?EXCHANGE, Q), ?OF_CLUSTER) of
                   true -> argument(?STRATEGY, Q);
                   false -> setting(?STRATEGY, Q)
               end,
    Overflows = [argument(<<"overflow">>, Q), of_policy(<<"overflow">>, Q)],
    Strategy =:= <<"at-least-once">> orelse lists:member(<<"reject-publish">>, Overflows).

setting(Key, Q) ->
    case argument(Key, Q) of
        undefined -> of_policy(Key, Q);
        Value -> Value
    end.

argument(Key, Q) ->
    case rabbit_misc:table_lookup(amqqueue:get_arguments(Q), <<"x-", Key/binary>>) of
        {_, Value} -> Value;
        undefined -> undefined
    end.

of_policy(Key, Q) -> rabbit_policy:get(Key, amqqueue:set_operator_policy(Q, undefined)).
