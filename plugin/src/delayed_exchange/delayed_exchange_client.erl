%% Consumes from a delay queue and publishes to other queues, with RabbitMQ's queue client (rabbit_queue_type.erl, as
%% rabbit_channel.erl uses it). A quorum queue holds a returned message until its `x-opt-delivery-time` (should_delay/5,
%% rabbit_fifo.erl).
-module(delayed_exchange_client).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([client/0, consume/1, evict/1, is_consumer/1, stop_consuming/2, hear/2, batches/2, settle/4, deliver/4]).

-define(TAG, <<"delayed_exchange">>).
%% Far above the number of nearly due messages that a worker holds, so that it always receives new ones.
-define(PREFETCH, 50000).
-define(DAY, 86400000).

-type client() :: rabbit_queue_type:state().
-type id() :: non_neg_integer().
-type news() :: [{message, id(), mc:state()} | {taken | refused, Refs :: [term()]}].

-spec client() -> client().
client() -> rabbit_queue_type:init().

%% Starts consuming, and removes earlier workers' consumers so that their messages are requeued. Otherwise the queue would
%% wait for a worker on a dead node until Erlang disconnects the node, and a minute more (consumer-disconnected-timeout).
%% That also happens if the queue's state is unreadable: messages are then late, not lost.
-spec consume(rabbit_amqqueue:name()) -> client().
consume(QName) ->
    Q = case rabbit_amqqueue:lookup(QName) of
            {ok, Known} -> Known;
            {error, not_found} -> exit({shutdown, no_queue})
        end,
    case delayed_exchange_purge:unless_purging(QName, fun() -> take_over(Q) end) of
        {ok, Client} -> Client;
        aborted -> exit({shutdown, purging}); % the manager starts another worker
        unavailable -> exit({shutdown, no_leader});
        {error, internal_error, _, _} -> exit({shutdown, no_leader}) % it has stopped or timed out since
    end.

take_over(Q) ->
    Spec = #{no_ack => false, channel_pid => self(), limiter_pid => none, limiter_active => false,
             mode => {simple_prefetch, ?PREFETCH}, consumer_tag => ?TAG, exclusive_consume => false, args => [],
             ok_msg => undefined, acting_user => ?INTERNAL_USER, timeout => ?DAY},
    maybe
        {ok, _} ?= evict(Q),
        rabbit_queue_type:consume(Q, Spec, client())
    end.

%% Asks the workers to leave, and requeues what they or a cancellation still hold. Returns their processes.
-spec evict(amqqueue:amqqueue()) -> {ok, [pid()]} | unavailable.
evict(Q) ->
    maybe
        {ok, Consumers} ?= case quorum_compat_queue:query(Q, query_consumers) of unreadable -> {ok, #{}}; Other -> Other end,
        Pids = [element(1, Consumer) || _ := Consumer <- Consumers, element(2, Consumer) =:= ?TAG],
        true ?= lists:all(fun(Pid) -> is_evicted(Q, Pid) end, Pids),
        {ok, Pids}
    else
        _ -> unavailable
    end.

is_evicted(Q, Pid) ->
    delayed_exchange_worker:leave(Pid),
    quorum_compat_queue:command(Q, {remove, {?TAG, Pid}}) =/= unavailable.

%% Whether the calling process is still a consumer; true if that is unknown. The local member answers at once but may lag
%% behind, so a no is confirmed with a consistent query.
-spec is_consumer(rabbit_amqqueue:name()) -> boolean().
is_consumer(QName) ->
    maybe
        {ok, Q} ?= rabbit_amqqueue:lookup(QName),
        {Ra, _} = amqqueue:get_pid(Q),
        {ok, _, Known} ?= quorum_compat_queue:ask({Ra, node()}, query_consumers, [], 5000),
        false ?= is_among(Known),
        {ok, Consumers} ?= quorum_compat_queue:query(Q, query_consumers),
        is_among(Consumers)
    else
        _ -> true
    end.

is_among(Consumers) -> lists:any(fun(Consumer) -> element(1, Consumer) =:= self() end, maps:values(Consumers)).

%% Unsettled messages are requeued.
-spec stop_consuming(rabbit_amqqueue:name(), client()) -> {ok, client()} | {error, term()}.
stop_consuming(QName, Client) ->
    maybe
        {ok, Q} ?= rabbit_amqqueue:lookup(QName),
        rabbit_queue_type:cancel(Q, #{consumer_tag => ?TAG, reason => remove, user => ?INTERNAL_USER}, Client)
    end.

%% Handles an event from a queue. Returns {ok, Client, News}, or {gone, News} if that queue was deleted.
-spec hear(tuple(), client()) -> {ok, client(), news()} | {gone, news()}.
hear({queue_event, QName, Event}, Client) -> heard(rabbit_queue_type:handle_event(QName, Event, Client));
hear({{'DOWN', QName}, _, process, Pid, Reason}, Client) -> % a classic queue's process
    heard(rabbit_queue_type:handle_down(Pid, QName, Reason, Client)).

heard({ok, Client, Actions}) -> {ok, Client, news(Actions)};
heard({eol, Actions}) -> {gone, news(Actions)};
heard({eol, _, _}) -> {gone, []}.

news(Actions) -> lists:flatmap(fun news_of/1, Actions).

news_of({deliver, _, _, Messages}) -> [{message, Id, Msg} || {_, _, Id, _, Msg} <- Messages];
news_of({settled, _, Refs}) -> [{taken, Refs}];
news_of({rejected, _, _, Refs}) -> [{refused, Refs}];
news_of(_) -> [].

%% The outcomes that make the queue redeliver messages at Time. Left lists the queues that still need them, or is `all`.
-spec batches(rabbit_amqqueue:name(), #{{Time :: integer(), Left :: all | list()} => [id()]}) -> [{tuple(), [id()]}].
batches(QName, Returns) ->
    Groups = [{Time, delayed_exchange_message:left_annotations(Left), lists:reverse(Ids)}
              || {Time, Left} := Ids <- Returns],
    [{{modify, false, false, Annotations}, Ids} || {Annotations, Ids} <- delayed_exchange_parking:batches(QName, Groups)].

-spec settle(rabbit_amqqueue:name(), complete | tuple(), [id()], client()) -> {ok, client(), news()}.
settle(QName, How, Ids, Client0) ->
    {ok, Client, Actions} = rabbit_queue_type:settle(QName, How, ?TAG, Ids, Client0),
    {ok, Client, news(Actions)}.

%% Sends a message to one queue. For a deleted queue, it counts as delivered.
-spec deliver({rabbit_amqqueue:name(), map()}, mc:state(), Ref :: term(), client()) -> {ok, client(), news()}.
deliver(Target, Msg, Ref, Client0) ->
    case rabbit_db_queue:get_targets([Target]) of
        [] ->
            case plugin_lookups:knows_what_exists() of
                true -> {ok, Client0, [{taken, [Ref]}]};
                look_again -> deliver(Target, Msg, Ref, Client0);
                false -> {ok, Client0, [{refused, [Ref]}]}
            end;
        Queue ->
            case rabbit_queue_type:deliver(Queue, Msg, #{correlation => Ref}, Client0) of
                {ok, Client, Actions} -> {ok, Client, news(Actions)};
                {error, _} -> {ok, Client0, [{refused, [Ref]}]}
            end
    end.
