%% The annotations with which messages return to their delay queue, to wait there.
%%
%% From RabbitMQ 4.4 on, a few messages at a time share a deferral token. A cancellation asks the queue for that token's
%% messages, instead of for all that are due before its own.
-module(delayed_exchange_parking).
-export([batches/2, time/1, token/1, per_token/0]).
-export_type([group/0]).

-define(TIME, <<"x-opt-delivery-time">>).
-define(TOKEN, <<"x-opt-deferral-token">>).
%% Messages that share a token. Fewer would cost more commands and memory, and more would slow each cancellation.
-define(PER_TOKEN, 64).
%% The state version of RabbitMQ 4.4. In earlier ones a token names one message, and each due message visits all tokens.
-define(SHARED_TOKENS, 9).

%% When the queue delivers them again, further annotations, and the IDs of their deliveries.
-type group() :: {Time :: integer(), map(), [non_neg_integer()]}.

%% Each batch is one `modify` command.
-spec batches(rabbit_amqqueue:name(), [group()]) -> [{Annotations :: map(), [non_neg_integer()]}].
batches(QName, Groups) ->
    Timed = [{Annotations#{?TIME => Time}, Ids} || {Time, Annotations, Ids} <- Groups],
    case has_shared_tokens(QName) of
        true -> with_tokens(Timed, <<>>, 0, []);
        false -> Timed
    end.

with_tokens([], _, _, Batches) ->
    lists:reverse(Batches);
with_tokens([{_, []} | Groups], Token, Room, Batches) ->
    with_tokens(Groups, Token, Room, Batches);
with_tokens(Groups, _, 0, Batches) ->
    with_tokens(Groups, base64:encode(rand:bytes(6)), ?PER_TOKEN, Batches);
with_tokens([{Annotations, Ids} | Groups], Token, Room, Batches) ->
    Now = lists:sublist(Ids, Room),
    Later = lists:nthtail(length(Now), Ids),
    with_tokens([{Annotations, Later} | Groups], Token, Room - length(Now), [{Annotations#{?TOKEN => Token}, Now} | Batches]).

has_shared_tokens(QName) ->
    maybe
        {ok, Q} ?= quorum_compat_queue:lookup(QName),
        {Ra, _} = amqqueue:get_pid(Q),
        #{effective_machine_version := Version} ?= ra_counters:counters({Ra, node()}, [effective_machine_version]),
        Version >= ?SHARED_TOKENS
    else
        _ -> false
    end.

-spec per_token() -> pos_integer().
per_token() -> ?PER_TOKEN.

%% These two take the header that the queue keeps for a message, and tell how it was last returned.
-spec time(term()) -> integer() | none.
time(#{anns := #{?TIME := Time}}) -> Time;
time(_) -> none.

-spec token(term()) -> binary() | none.
token(#{anns := #{?TOKEN := Token}}) -> Token;
token(_) -> none.
