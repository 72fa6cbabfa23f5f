%% Checks and prepares what clients send, as a message interceptor (rabbit_msg_interceptor.erl) and a channel interceptor
%% (rabbit_channel_interceptor.erl).
-module(delayed_exchange_interceptor).
-behaviour(rabbit_msg_interceptor).
-behaviour(rabbit_channel_interceptor).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([register/0, unregister/0, description/0, intercept/4, intercept/3, init/1, applies_to/0]).

%% Its key in the registry, on which the order of the channel interceptors depends.
-define(NAME, <<"delayed_exchange_broker">>).

-spec register() -> ok.
register() ->
    ok = rabbit_registry:register(channel_interceptor, ?NAME, ?MODULE),
    rabbit_msg_interceptor:add([{?MODULE, #{}}]).

-spec unregister() -> ok.
unregister() ->
    ok = rabbit_msg_interceptor:remove([{?MODULE, #{}}]),
    rabbit_registry:unregister(channel_interceptor, ?NAME).

-spec description() -> [{atom(), binary()}].
description() -> [{description, <<"Delayed messages, replicated">>}].

%% A message's TTL starts when it reaches its target queues, so it is paused during the delay.
-spec intercept(mc:state(), map(), atom(), map()) -> mc:state().
intercept(Published, #{vhost := VHost, protocol := Protocol} = Context, incoming, _) ->
    Msg = delayed_exchange_message:with_delay_annotation(Protocol, Published),
    delayed_exchange_guard:check_message(Msg, Protocol),
    case mc:exchange(Msg) =/= <<>> andalso rabbit_exchange:lookup(rabbit_misc:r(VHost, exchange, mc:exchange(Msg))) of
        {ok, #exchange{name = XName, type = 'x-delayed-message'} = X} ->
            delayed_exchange_broker:inner_type(X) =:= <<"topic">> andalso
                delayed_exchange_guard:check_topics(XName, Msg, Context),
            with_fate(Protocol, X, with_ttl_paused(Msg));
        {ok, X} -> with_fate(Protocol, X, Msg);
        _ -> Msg
    end;
intercept(Msg, _, _, _) -> Msg.

-spec intercept(tuple(), Content, undefined) -> {tuple(), Content}.
intercept(Method, Content, _) ->
    delayed_exchange_guard:check_method(Method),
    delayed_exchange_unroutable:note_method(Method),
    {Method, Content}.

with_ttl_paused(Msg) ->
    case delayed_exchange_message:expires(Msg) andalso delayed_exchange_message:is_delayed(Msg) of
        true -> delayed_exchange_message:set_aside_ttl(Msg);
        false -> Msg
    end.

%% A binding can lead to a delayed exchange from any other but the default one.
with_fate(Protocol, X, Msg) ->
    case try delayed_exchange_message:is_delayed(Msg) catch error:_ -> false end of
        true -> delayed_exchange_unroutable:mark(Protocol, X, Msg);
        false -> Msg
    end.

-spec init(term()) -> undefined.
init(_) -> undefined.

%% RabbitMQ uses this list to find interceptors that change the same method. This one changes none.
-spec applies_to() -> [].
applies_to() -> [].
