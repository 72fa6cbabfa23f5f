%% The exchange type `x-delayed-message`, and the RabbitMQ internals that its manager, workers and senders use.
%%
%% It relies on these in rabbitmq-server v4.3.x, deps/rabbit/src: the callbacks of exchange types (rabbit_exchange_type.erl),
%% message interceptors (rabbit_msg_interceptor.erl) and channel interceptors (rabbit_channel_interceptor.erl); the
%% queue client (rabbit_queue_type.erl, as rabbit_channel.erl uses it); and `x-opt-delivery-time`, the time until which a
%% quorum queue holds a returned message (should_delay/5, rabbit_fifo.erl).
%% tests/lab/delayed_messages/test_delayed_*.py test each of these against a real broker.
-module(delayed_exchange_broker).
-behaviour(rabbit_exchange_type).
-behaviour(rabbit_msg_interceptor).
-behaviour(rabbit_channel_interceptor).
-compile(nowarn_conflicting_behaviours). % two of them define description/0
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-include_lib("rabbit/include/mc.hrl").

%% Exchange type
-export([description/0, serialise_events/0, validate/1, validate_binding/2, create/2, delete/2, policy_changed/2,
         add_binding/3, remove_bindings/3, assert_args_equivalence/2, route/2, route/3, info/1, info/2]).
%% Interceptors
-export([intercept/4, applies_to/0, init/1, intercept/3]).
-export([knows_what_exists/0]).
%% For the boot step, and for other nodes
-export([register/0, unregister/0, figures/1]).
%% For the other modules
-export([is_delay_queue/1, led_queues/0, leads/1, queue_of/1, exchange_of/1, exists/1, remove_if_unused/1, show_late/1]).
-export([client/0, consume/1, evict/1, is_consumer/1, stop_consuming/2, hear/2, settle/4, batches/2, deliver/4]).
-export([is_stray/1, delay/1, due/1, size/1, left/1, released/1, expires/1, set_aside_ttl/1, targets/2]).

-rabbit_boot_step({?MODULE, [{description, "exchange type x-delayed-message, on quorum queues"},
                             {mfa, {?MODULE, register, []}},
                             {cleanup, {?MODULE, unregister, []}},
                             {requires, rabbit_registry},
                             {enables, recovery}]}).

-define(TYPE, <<"x-delayed-message">>).
%% Clients cannot declare queues with this prefix: AMQP reserves `amq.` for the server.
-define(PREFIX, "amq.delayed.").
-define(TAG, <<"delayed_exchange">>).
%% Far above the number of nearly due messages that a worker holds, so that it always receives new ones.
-define(PREFETCH, 50000).
-define(DAY, 86400000).
%% Annotations with atom keys are not sent to clients.
-define(TTL, delayed_exchange_ttl).
-define(LEFT, delayed_exchange_left).

register() ->
    ok = rabbit_registry:register(exchange, ?TYPE, ?MODULE),
    ok = delayed_exchange_access:register(),
    ok = rabbit_registry:register(channel_interceptor, atom_to_binary(?MODULE), ?MODULE),
    rabbit_msg_interceptor:add([{?MODULE, #{}}]).

unregister() ->
    ok = rabbit_msg_interceptor:remove([{?MODULE, #{}}]),
    ok = rabbit_registry:unregister(channel_interceptor, atom_to_binary(?MODULE)),
    ok = delayed_exchange_access:unregister(),
    rabbit_registry:unregister(exchange, ?TYPE).

%% ---- Exchange type ----

%% Also the description of the channel interceptor.
description() -> [{name, ?TYPE}, {description, <<"Delayed messages, replicated">>}].
serialise_events() -> false.

%% The delay queue is declared before the exchange is recorded, so that a refusal leaves nothing behind. If the exchange
%% then fails, remove_if_unused/1 deletes the queue.
validate(#exchange{name = Name} = X) ->
    case inner_type(X) of
        T when T =:= undefined; T =:= ?TYPE ->
            rabbit_misc:protocol_error(precondition_failed, "Invalid argument, 'x-delayed-type' must be an existing "
                                       "exchange type other than x-delayed-message", []);
        T ->
            _ = rabbit_exchange:check_type(T),
            ok = (inner(X)):validate(X),
            has_queue(Name) orelse ensure_queue(Name),
            ok
    end.

%% The queue that validate/1 found may have been deleted as unused since. A virtual host also calls this when it starts,
%% and stays down if it fails. The first delayed publish declares a queue that is still missing, or is refused.
create(Serial, #exchange{name = Name} = X) ->
    try (inner(X)):create(Serial, X), ensure_queue(Name), ok
    catch _:Reason -> logger:warning("Could not prepare ~0p for delayed messages: ~0p", [Name, Reason])
    end.

validate_binding(X, B) ->
    maybe
        ok ?= delayed_exchange_guard:check_binding(B),
        ok ?= case inner_type(X) of <<"topic">> -> delayed_exchange_access:check_binding(B); _ -> ok end,
        (inner(X)):validate_binding(X, B)
    end.

delete(Serial, X) -> (inner(X)):delete(Serial, X). % the delay queue stays until it is empty: see remove_if_unused/1
policy_changed(X1, X2) -> (inner(X1)):policy_changed(X1, X2).
add_binding(Serial, X, B) -> (inner(X)):add_binding(Serial, X, B).
remove_bindings(Serial, X, Bs) -> (inner(X)):remove_bindings(Serial, X, Bs).
assert_args_equivalence(X, Args) -> (inner(X)):assert_args_equivalence(X, Args).

route(X, Msg) -> route(X, Msg, #{}).

route(#exchange{name = Name} = X, Msg, Options) ->
    case is_delayed(Msg) of
        false -> route_now(inner_type(X), X, Msg, Options);
        true ->
            has_queue(Name) orelse ensure_queue(Name),
            [QName || QName <- [queue_of(Name)], not delayed_exchange_unroutable:is_returned(QName, Msg)]
    end.

route_now(<<"topic">>, #exchange{name = Name}, Msg, _) -> delayed_exchange_topic:route(Name, mc:routing_keys(Msg));
route_now(Type, X, Msg, Options) ->
    case inner(X) of
        rabbit_exchange_type_invalid -> rabbit_exchange_type_invalid:route(X#exchange{type = Type}, Msg, Options); % names it
        Module -> Module:route(X, Msg, Options)
    end.

inner_type(#exchange{arguments = Args}) ->
    case rabbit_misc:table_lookup(Args, <<"x-delayed-type">>) of
        {_, T} when is_binary(T) -> T;
        _ -> undefined
    end.

%% The type's plugin may have been removed. RabbitMQ's stand-in for that case accepts everything but a message.
inner(X) ->
    try {ok, Module} = rabbit_registry:lookup_module(exchange, rabbit_registry:binary_to_type(inner_type(X))), Module
    catch error:_ -> rabbit_exchange_type_invalid
    end.

%% The management API shows these with the exchange. `messages_delayed` is named as in the archived plugin.
info(X) -> info(X, [messages_delayed, last_delayed_at, delayed_late_ms]).

info(#exchange{name = Name}, Items) ->
    case [I || I <- Items, lists:member(I, [messages_delayed, last_delayed_at, delayed_late_ms])] of
        [] -> [];
        Wanted ->
            Found = try
                        {ok, Q} = rabbit_amqqueue:lookup(queue_of(Name)),
                        {Ra, _} = amqqueue:get_pid(Q),
                        {_, Node} = ra_leaderboard:lookup_leader(Ra),
                        erpc:call(Node, ?MODULE, figures, [queue_of(Name)], 1000)
                    catch _:_ -> #{}
                    end,
            [{I, maps:get(I, Found, 0)} || I <- Wanted]
    end.

%% A delay queue's metrics. Runs on the node that leads the queue.
figures(QName) ->
    Messages = ets:lookup_element(queue_coarse_metrics, QName, 4, 0),
    Infos = ets:lookup_element(queue_metrics, QName, 2, []),
    #{messages_delayed => Messages,
      last_delayed_at => delayed_exchange_time:due_by(proplists:get_value(last_delayed_at, Infos, 0)),
      delayed_late_ms => delayed_exchange_manager:late(QName)}.

%% Publishes the delivery lateness as a gauge, if RabbitMQ's Prometheus plugin is enabled.
show_late(Milliseconds) ->
    Name = rabbitmq_delayed_messages_late_milliseconds,
    try
        _ = prometheus_gauge:declare([{name, Name}, {help, "How late delayed messages were at most, in the last minute"},
                                      {duration_unit, false}]), % or the name's suffix would make it convert the value
        prometheus_gauge:set(Name, Milliseconds)
    catch _:_ -> ok
    end.

%% ---- Interceptors ----

%% A message's TTL starts when it reaches its target queues, so it is paused during the delay.
intercept(Published, #{vhost := VHost, protocol := Protocol} = Context, incoming, _) ->
    Msg = with_delay_annotation(Protocol, Published),
    delayed_exchange_guard:check_message(Msg, Protocol),
    case mc:exchange(Msg) =/= <<>> andalso rabbit_exchange:lookup(rabbit_misc:r(VHost, exchange, mc:exchange(Msg))) of
        {ok, #exchange{name = XName, type = 'x-delayed-message'} = X} ->
            inner_type(X) =:= <<"topic">> andalso delayed_exchange_guard:check_topics(XName, Msg, Context),
            with_fate(Protocol, X, case expires(Msg) andalso is_delayed(Msg) of true -> set_aside_ttl(Msg); false -> Msg end);
        {ok, X} -> with_fate(Protocol, X, Msg);
        _ -> Msg
    end;
intercept(Msg, _, _, _) -> Msg.

intercept(Method, Content, _) ->
    delayed_exchange_guard:check_method(Method),
    delayed_exchange_unroutable:note_method(Method),
    {Method, Content}.

%% A binding can lead to a delayed exchange from any other but the default one.
with_fate(Protocol, X, Msg) ->
    case try is_delayed(Msg) catch error:_ -> false end of
        true -> delayed_exchange_unroutable:mark(Protocol, X, Msg);
        false -> Msg
    end.

init(_) -> undefined.
%% RabbitMQ uses this list to find interceptors that change the same method. This one changes none.
applies_to() -> [].

%% ---- An exchange's delay queue ----

queue_of(#resource{name = Name} = X) -> X#resource{kind = queue, name = <<?PREFIX, Name/binary>>}.
exchange_of(#resource{name = <<?PREFIX, Name/binary>>} = Q) -> Q#resource{kind = exchange, name = Name}.

%% Takes a name, a resource or a routing result.
is_delay_queue(<<?PREFIX, _/binary>>) -> true;
is_delay_queue(#resource{kind = queue, name = Name}) -> is_delay_queue(Name);
is_delay_queue({QName, _Details}) -> is_delay_queue(QName);
is_delay_queue(_) -> false.

has_queue(XName) -> rabbit_amqqueue:exists(queue_of(XName)).

%% Takes the lock even if the queue exists, because remove_if_unused/1 may be deleting it. Raises an AMQP error.
ensure_queue(XName) -> locked(XName, fun() -> has_queue(XName) orelse declare_queue(XName) end).

declare_queue(#resource{virtual_host = VHost} = XName) ->
    Args = [{<<"x-queue-type">>, longstr, <<"quorum">>},
            {<<"x-overflow">>, longstr, <<"reject-publish">>},
            {<<"x-delivery-limit">>, long, -1} | probe_arguments(XName)],
    Q = amqqueue:new(queue_of(XName), none, true, false, none, Args, VHost, #{user => ?INTERNAL_USER},
                     rabbit_quorum_queue),
    Declare = fun() -> rabbit_queue_type:declare(amqqueue:make_internal(Q, XName), node()) end,
    Result = case plugin_parts:is_on(safeguards) of
                 true -> Declare(); % its guard checks the name
                 false -> quorum_names:declare(queue_of(XName), Declare)
             end,
    case Result of
        {New, _} when New =:= new; New =:= existing -> delayed_exchange_manager:look();
        {error, queue_limit_exceeded, Format, Values} -> rabbit_misc:precondition_failed(Format, Values);
        {protocol_error, precondition_failed, Format, Values} ->
            plugin_parts:report("~ts cannot get its queue for delayed messages; " ++ Format, [rabbit_misc:rs(XName) | Values]),
            rabbit_misc:precondition_failed(Format, Values);
        Other -> rabbit_misc:protocol_error(resource_error, "~ts has no queue for delayed messages: ~0p",
                                            [rabbit_misc:rs(XName), Other])
    end.

%% A probe tests the worker of its own node, and must not pile up messages while that one fails.
probe_arguments(XName) ->
    [Argument || quorum_compat_queue:is_of_probe(XName),
                 Argument <- [{<<"x-quorum-initial-group-size">>, long, 1},
                              {<<"x-queue-leader-locator">>, longstr, <<"client-local">>},
                              {<<"x-max-length">>, long, 10}]].

%% The delay queues whose leader is on this node. Under a shared name, the messages may be another team's.
led_queues() ->
    [Name || #resource{name = <<?PREFIX, _/binary>>} = Name <- rabbit_db_queue:list(), leads(Name),
             not quorum_names:is_shared(Name)].

leads(QName) ->
    case rabbit_amqqueue:lookup(QName) of
        {ok, Q} ->
            {Ra, _} = amqqueue:get_pid(Q),
            case ets:lookup(ra_state, Ra) of [{_, leader, _}] -> true; _ -> false end;
        _ -> false
    end.

%% Whether the exchange exists and is still a delayed exchange.
exists(XName) ->
    case rabbit_exchange:lookup(XName) of
        {ok, #exchange{type = 'x-delayed-message'}} -> true;
        _ -> false
    end.

%% Deletes the delay queue of a deleted exchange once it is empty.
%% If the exchange is declared again meanwhile, create/2 waits for the same lock and then declares a new queue.
remove_if_unused(QName) ->
    XName = exchange_of(QName),
    locked(XName, fun() ->
        maybe
            ok ?= plugin_metadata:catch_up(5000),
            {ok, Q} ?= rabbit_amqqueue:lookup(QName),
            {ok, 0} ?= quorum_compat_queue:query(Q, query_messages_total),
            false ?= exists(XName) orelse quorum_names:is_shared(QName),
            {ok, _} ?= rabbit_amqqueue:delete(Q, false, false, ?INTERNAL_USER),
            removed
        else
            _ -> kept
        end
    end).

locked(XName, Fun) -> global:trans({{?MODULE, XName}, self()}, Fun, rabbit_nodes:list_running()).

%% ---- Queue client ----

client() -> rabbit_queue_type:init().

%% Starts consuming, and removes earlier workers' consumers so that their messages are requeued. Otherwise the queue would
%% wait for a worker on a dead node until Erlang disconnects the node, and a minute more (consumer-disconnected-timeout).
%% That also happens if the queue's state is unreadable: messages are then late, not lost.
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
stop_consuming(QName, Client) ->
    maybe
        {ok, Q} ?= rabbit_amqqueue:lookup(QName),
        rabbit_queue_type:cancel(Q, #{consumer_tag => ?TAG, reason => remove, user => ?INTERNAL_USER}, Client)
    end.

%% Handles an event from a queue. Returns {ok, Client, News}, or {gone, News} if that queue was deleted.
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
%% The queue keeps the annotations in memory for each message, so `all` is left out.
batches(QName, Returns) ->
    Groups = [{Time, #{?LEFT => Left || Left =/= all}, lists:reverse(Ids)} || {Time, Left} := Ids <- Returns],
    [{{modify, false, false, Annotations}, Ids} || {Annotations, Ids} <- delayed_exchange_parking:batches(QName, Groups)].

settle(QName, How, Ids, Client0) ->
    {ok, Client, Actions} = rabbit_queue_type:settle(QName, How, ?TAG, Ids, Client0),
    {ok, Client, news(Actions)}.

%% Sends a message to one queue. For a deleted queue, it counts as delivered.
deliver(Target, Msg, Ref, Client0) ->
    case rabbit_db_queue:get_targets([Target]) of
        [] ->
            case knows_what_exists() of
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

%% ---- Messages ----

%% A message's delay in milliseconds; 0 if `x-delay` is missing or not a positive number.
delay(Msg) -> delay_in(delay_header(Msg)).

delay_in(Header) ->
    case plain_delay(Header) of 0 -> delayed_exchange_time:other_delay(Header); Delay -> Delay end.

plain_delay({_, Value}) -> delayed_exchange_time:delay(Value);
plain_delay(_) -> 0.

%% Spring's AMQP 1.0 client sends `x-delay` as an application property. It is copied once, so that all else reads only the
%% annotation: a property cannot be negated on delivery, and a worker of release 0.11 drops a message without the
%% annotation. That happens at any exchange, because a binding may lead to a delayed one, and routing changes no message.
with_delay_annotation(amqp10, Msg) ->
    maybe
        #{<<"x-delay">> := Value} ?= mc:routing_headers(Msg, []),
        undefined ?= delay_header(Msg),
        true ?= delay_in({untyped, Value}) > 0,
        mc:set_annotation(<<"x-delay">>, annotation_value(Value), Msg)
    else
        _ -> Msg
    end;
with_delay_annotation(_, Msg) -> Msg.

%% A headers exchange and the consumers of other protocols get the annotation in place of the property, so it has the same
%% value. RabbitMQ can infer only the type of a string or a signed integer.
annotation_value(Property) when is_float(Property) -> {double, Property};
annotation_value(Property) when is_integer(Property), Property >= 1 bsl 63 -> {ulong, Property};
annotation_value(Property) -> Property.

%% RabbitMQ hides a decimal. Without the safeguards, 4.3.6 fails on one, and on the float of a `modified` outcome.
delay_header(Msg) ->
    try mc:x_header(<<"x-delay">>, Msg) of
        undefined -> decimal_delay(Msg);
        Header -> Header
    catch error:_ ->
        case mc:routing_headers(Msg, [x_headers]) of
            #{<<"x-delay">> := {_, _} = Decimal} -> {decimal, Decimal};
            #{<<"x-delay">> := Value} -> {double, Value}
        end
    end.

decimal_delay({mc, mc_amqpl, Content, _}) ->
    case rabbit_binary_parser:ensure_content_decoded(Content) of
        #content{properties = #'P_basic'{headers = [_ | _] = Headers}} ->
            case rabbit_misc:table_lookup(Headers, <<"x-delay">>) of {decimal, _} = Decimal -> Decimal; _ -> undefined end;
        _ -> undefined
    end;
decimal_delay(_) -> undefined.

%% A worker of release 0.4 drops a message whose delay it cannot read. While one may run, such a message is not delayed.
is_delayed(Msg) ->
    Header = delay_header(Msg),
    plain_delay(Header) > 0 orelse (delayed_exchange_time:other_delay(Header) > 0 andalso all_nodes_read_decimals()).

%% Checked once for each set of nodes.
all_nodes_read_decimals() ->
    Peers = lists:sort(nodes()),
    get({?MODULE, checked}) =:= Peers orelse
        (not lists:member({ok, non_existing}, erpc:multicall(Peers, code, which, [plugin_decimal], 1000))
         andalso put({?MODULE, checked}, Peers) =/= Peers).

%% Whether a message in a delay queue cannot have been put there by that exchange.
is_stray(Msg) -> delay(Msg) =:= 0 orelse mc:exchange(Msg) =:= <<>>.

%% A message's due time. The delay counts from when it was published or, for a dead letter, from when it was dead-lettered.
due(Msg) ->
    Died = case mc:get_annotation(deaths, Msg) of
               [{_, #death{anns = #{last_time := Time}}} | _] -> Time;
               _ -> 0
           end,
    max(mc:received_timestamp(Msg), Died) + delay(Msg).

size(Msg) -> {Metadata, Payload} = mc:size(Msg), Metadata + Payload.

expires(Msg) -> mc:ttl(Msg) =/= undefined.
set_aside_ttl(Msg) -> mc:set_ttl(undefined, mc:set_annotation(?TTL, mc:ttl(Msg), Msg)).

left(Msg) ->
    case mc:get_annotation(?LEFT, Msg) of undefined -> all; Left -> Left end.

%% The message as its target queues receive it, without the annotations of the delay. As in the archived plugin, a negative
%% `x-delay` tells consumers that it was delayed, and exchanges that the delay is over.
released(Msg0) ->
    Msg = lists:foldl(fun(Key, M) -> element(2, mc:take_annotation(Key, M)) end, delayed_exchange_unroutable:unmark(Msg0),
                      [delivery_count, acquired_count, <<"x-delivery-count">>, <<"x-acquired-count">>,
                       <<"x-opt-delivery-time">>, <<"x-opt-deferral-token">>, ?LEFT, ?TTL]),
    Delayed = case delay(Msg) of 0 -> Msg; Delay -> mc:set_annotation(<<"x-delay">>, -Delay, Msg) end,
    case mc:get_annotation(?TTL, Msg0) of
        undefined -> Delayed;
        Ttl -> mc:set_ttl(Ttl, Delayed)
    end.

%% A message's target queues under the current bindings, including the alternate exchange: [{Name, Details}]. `unknown`
%% while this node's metadata may be incomplete.
targets(XName, Msg) ->
    Found = case rabbit_exchange:lookup(XName) of
                {ok, X} -> rabbit_exchange:route(X, Msg, #{return_binding_keys => true});
                _ -> []
            end,
    case knows_what_exists() of
        true -> [Target || Target <- Found, not is_delay_queue(Target)];
        look_again -> targets(XName, Msg);
        false -> unknown
    end.

%% Whether the preceding lookup was complete. Exchanges, bindings and queues are in ETS tables of the local metadata
%% store's process. If it exits, as after a failed write, the tables vanish and its successor fills new ones. After a
%% fence they are complete for as long as that process lives. Its name stays registered while its tables are being
%% deleted, so this also checks that it is alive.
knows_what_exists() ->
    Store = whereis(rabbit_khepri:get_store_id()),
    case is_pid(Store) andalso is_process_alive(Store) of
        true -> get(store) =:= Store orelse fenced(Store);
        false -> false
    end.

%% A failed fence is not retried for a second, or the worker would do nothing else.
fenced(Store) ->
    Now = erlang:monotonic_time(millisecond),
    case get(failed) of
        At when is_integer(At), Now - At < 1000 -> false;
        _ ->
            case plugin_metadata:catch_up(1000) of
                ok -> put(store, Store), look_again;
                _ -> put(failed, erlang:monotonic_time(millisecond)), false
            end
    end.
