%% Counts due messages where a channel counts published ones (deliver_to_queues/3, rabbit_channel.erl), so that the
%% management API and Prometheus show them. RabbitMQ removes the calling process's rows after it has ended.
-module(delayed_exchange_stats).
-export([delivered/3, dropped/1, show_late/1]).

-spec delivered(rabbit_exchange:name(), rabbit_amqqueue:name(), non_neg_integer()) -> ok.
delivered(XName, QName, Count) ->
    case delayed_exchange_queue:is_delay_queue(QName) of
        true -> ok; % The worker has replaced a waiting message.
        false -> count(queue_exchange_stats, publish, {QName, XName}, Count)
    end.

%% A stored message does not say which version of MQTT or STOMP it came by, so all count for AMQP 0-9-1.
-spec dropped(rabbit_exchange:name()) -> ok.
dropped(XName) ->
    rabbit_global_counters:messages_unroutable_dropped(amqp091, 1),
    count(exchange_stats, drop_unroutable, XName, 1).

count(Table, Counter, Key, Count) ->
    case application:get_env(rabbit, collect_statistics) of
        {ok, fine} -> rabbit_core_metrics:channel_stats(Table, Counter, {self(), Key}, Count);
        _ -> ok
    end.

%% Publishes the delivery lateness as a gauge, if RabbitMQ's Prometheus plugin is enabled.
-spec show_late(non_neg_integer()) -> term().
show_late(Milliseconds) ->
    Name = rabbitmq_delayed_messages_late_milliseconds,
    try
        _ = prometheus_gauge:declare([{name, Name}, {help, "How late delayed messages were at most, in the last minute"},
                                      {duration_unit, false}]), % or the name's suffix would make it convert the value
        prometheus_gauge:set(Name, Milliseconds)
    catch _:_ -> ok
    end.
