%% The exchange type `x-delayed-message` (rabbit_exchange_type.erl), and the boot step that registers it.
%%
%% The module's name must stay, because nodes of every release call figures/1 on each other.
-module(delayed_exchange_broker).
-behaviour(rabbit_exchange_type).
-include_lib("rabbit_common/include/rabbit.hrl").

-export([description/0, serialise_events/0, validate/1, validate_binding/2, create/2, delete/2, policy_changed/2,
         add_binding/3, remove_bindings/3, assert_args_equivalence/2, route/2, route/3, info/1, info/2]).
%% For the boot step, and for other nodes
-export([register/0, unregister/0, figures/1]).
%% For the interceptor
-export([inner_type/1]).

-rabbit_boot_step({?MODULE, [{description, "exchange type x-delayed-message, on quorum queues"},
                             {mfa, {?MODULE, register, []}},
                             {cleanup, {?MODULE, unregister, []}},
                             {requires, rabbit_registry},
                             {enables, recovery}]}).

-define(TYPE, <<"x-delayed-message">>).

register() ->
    ok = rabbit_registry:register(exchange, ?TYPE, ?MODULE),
    ok = delayed_exchange_access:register(),
    delayed_exchange_interceptor:register().

unregister() ->
    ok = delayed_exchange_interceptor:unregister(),
    ok = delayed_exchange_access:unregister(),
    rabbit_registry:unregister(exchange, ?TYPE).

description() -> [{name, ?TYPE}, {description, <<"Delayed messages, replicated">>}].
serialise_events() -> false.

%% The delay queue is declared before the exchange is recorded, so that a refusal leaves nothing behind. If the exchange
%% then fails, its worker deletes the queue.
validate(#exchange{name = Name} = X) ->
    case inner_type(X) of
        T when T =:= undefined; T =:= ?TYPE ->
            rabbit_misc:protocol_error(precondition_failed, "Invalid argument, 'x-delayed-type' must be an existing "
                                       "exchange type other than x-delayed-message", []);
        T ->
            _ = rabbit_exchange:check_type(T),
            ok = (inner(X)):validate(X),
            delayed_exchange_queue:has_queue(Name) orelse delayed_exchange_queue:ensure_queue(Name),
            ok
    end.

%% The queue that validate/1 found may have been deleted as unused since. A virtual host also calls this when it starts,
%% and stays down if it fails. The first delayed publish declares a queue that is still missing, or is refused.
create(Serial, #exchange{name = Name} = X) ->
    try (inner(X)):create(Serial, X), delayed_exchange_queue:ensure_queue(Name), ok
    catch _:Reason -> logger:warning("Could not prepare ~0p for delayed messages: ~0p", [Name, Reason])
    end.

validate_binding(X, B) ->
    maybe
        ok ?= delayed_exchange_guard:check_binding(B),
        ok ?= case inner_type(X) of <<"topic">> -> delayed_exchange_access:check_binding(B); _ -> ok end,
        (inner(X)):validate_binding(X, B)
    end.

delete(Serial, X) -> (inner(X)):delete(Serial, X). % the delay queue stays until it is empty: see delayed_exchange_queue
policy_changed(X1, X2) -> (inner(X1)):policy_changed(X1, X2).
add_binding(Serial, X, B) -> (inner(X)):add_binding(Serial, X, B).
remove_bindings(Serial, X, Bs) -> (inner(X)):remove_bindings(Serial, X, Bs).
assert_args_equivalence(X, Args) -> (inner(X)):assert_args_equivalence(X, Args).

route(X, Msg) -> route(X, Msg, #{}).

route(#exchange{name = Name} = X, Msg, Options) ->
    case delayed_exchange_message:is_delayed(Msg) of
        false -> route_now(inner_type(X), X, Msg, Options);
        true ->
            delayed_exchange_queue:has_queue(Name) orelse delayed_exchange_queue:ensure_queue(Name),
            [QName || QName <- [delayed_exchange_queue:queue_of(Name)], not delayed_exchange_unroutable:is_returned(QName, Msg)]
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
                        {ok, Q} = rabbit_amqqueue:lookup(delayed_exchange_queue:queue_of(Name)),
                        {Ra, _} = amqqueue:get_pid(Q),
                        {_, Node} = ra_leaderboard:lookup_leader(Ra),
                        erpc:call(Node, ?MODULE, figures, [delayed_exchange_queue:queue_of(Name)], 1000)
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
