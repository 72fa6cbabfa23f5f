%% Names, declares and removes the quorum queue in which a delayed exchange's messages wait.
-module(delayed_exchange_queue).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([queue_of/1, exchange_of/1, is_delay_queue/1, has_queue/1, ensure_queue/1, led_queues/0]).
-export([leads/1, exists/1, remove_if_unused/1]).

%% Clients cannot declare queues with this prefix: AMQP reserves `amq.` for the server.
-define(PREFIX, "amq.delayed.").

-spec queue_of(rabbit_exchange:name()) -> rabbit_amqqueue:name().
queue_of(#resource{name = Name} = X) -> X#resource{kind = queue, name = <<?PREFIX, Name/binary>>}.

-spec exchange_of(rabbit_amqqueue:name()) -> rabbit_exchange:name().
exchange_of(#resource{name = <<?PREFIX, Name/binary>>} = Q) -> Q#resource{kind = exchange, name = Name}.

%% Takes a name, a resource or a routing result.
-spec is_delay_queue(term()) -> boolean().
is_delay_queue(<<?PREFIX, _/binary>>) -> true;
is_delay_queue(#resource{kind = queue, name = Name}) -> is_delay_queue(Name);
is_delay_queue({QName, _Details}) -> is_delay_queue(QName);
is_delay_queue(_) -> false.

-spec has_queue(rabbit_exchange:name()) -> boolean().
has_queue(XName) -> rabbit_amqqueue:exists(queue_of(XName)).

%% Takes the lock even if the queue exists, because remove_if_unused/1 may be deleting it. Raises an AMQP error.
-spec ensure_queue(rabbit_exchange:name()) -> term().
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
-spec led_queues() -> [rabbit_amqqueue:name()].
led_queues() ->
    [Name || #resource{name = <<?PREFIX, _/binary>>} = Name <- rabbit_db_queue:list(), leads(Name),
             not quorum_names:is_shared(Name)].

-spec leads(rabbit_amqqueue:name()) -> boolean().
leads(QName) ->
    case rabbit_amqqueue:lookup(QName) of
        {ok, Q} ->
            {Ra, _} = amqqueue:get_pid(Q),
            case ets:lookup(ra_state, Ra) of [{_, leader, _}] -> true; _ -> false end;
        _ -> false
    end.

%% Whether the exchange exists and is still a delayed exchange.
-spec exists(rabbit_exchange:name()) -> boolean().
exists(XName) ->
    case rabbit_exchange:lookup(XName) of
        {ok, #exchange{type = 'x-delayed-message'}} -> true;
        _ -> false
    end.

%% Deletes the delay queue of a deleted exchange once it is empty.
%% If the exchange is declared again meanwhile, ensure_queue/1 waits for the same lock and then declares a new queue.
-spec remove_if_unused(rabbit_amqqueue:name()) -> removed | kept.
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

%% Nodes of earlier releases take this lock too.
locked(XName, Fun) -> global:trans({{delayed_exchange_broker, XName}, self()}, Fun, rabbit_nodes:list_running()).
