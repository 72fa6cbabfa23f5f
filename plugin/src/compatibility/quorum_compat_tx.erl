%% Fails a transaction that publishes to a full quorum queue before it stores anything. safeguard_transactions catches
%% the refusals that this does not foresee. The queues of the open transaction are kept in the channel's process dictionary.
-module(quorum_compat_tx).
-export([select/0, published/2, rollback/0, commit/0, is_full/1]).

%% A queue that was full refuses its publishers until it has drained to this share of its cap (LOW_LIMIT,
%% rabbit_fifo.hrl). An interceptor cannot see whether its channel is being refused, so everything above counts as full.
-define(LOW_LIMIT, 0.8).

select() -> get(?MODULE) =:= undefined andalso put(?MODULE, #{}).

published(Msg, VHost) ->
    maybe
        #{} = Queues ?= get(?MODULE),
        {ok, X} ?= rabbit_exchange:lookup(rabbit_misc:r(VHost, exchange, mc:exchange(Msg))),
        put(?MODULE, maps:merge(Queues, maps:from_keys(rabbit_exchange:route(X, Msg), true)))
    end.

rollback() -> take_queues().

%% Closes the channel before any publish or acknowledgment of the transaction takes effect.
commit() ->
    [rabbit_misc:precondition_failed("transaction rolled back: ~ts is above 80% of its length limit",
                                     [rabbit_misc:rs(QName)])
     || QName <- take_queues(),
        {ok, Overview} <- [quorum_compat_queue:insist(QName, fun(Q) -> quorum_compat_queue:query(Q, overview) end)],
        is_full(Overview)].

take_queues() ->
    case get(?MODULE) of
        undefined -> [];
        _ -> maps:keys(put(?MODULE, #{}))
    end.

is_full(#{config := #{overflow_strategy := reject_publish, max_length := Length, max_bytes := Bytes}} = Overview) ->
    #{<<"max-length">> := Messages, <<"max-length-bytes">> := Size} = queue_settings:sizes(Overview),
    exceeds(Length, Messages) orelse exceeds(Bytes, Size);
is_full(_) -> false.

exceeds(undefined, _) -> false;
exceeds(Cap, Amount) -> Amount > trunc(Cap * ?LOW_LIMIT).
