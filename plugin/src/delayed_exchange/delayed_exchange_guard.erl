%% Reserves a delay queue for its exchange and worker where delayed_exchange_access cannot, because RabbitMQ checks no
%% permission on the queue: in routing, and for shovels and federation links without a user.
-module(delayed_exchange_guard).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-export([check_method/1, check_message/2, check_topics/3, check_binding/1, remove_bindings/0]).

-define(REFUSAL, "queue '~ts' belongs to its delayed exchange").

check_method(#'basic.consume'{queue = Name}) -> check_name(Name);
check_method(#'basic.get'{queue = Name}) -> check_name(Name);
check_method(#'queue.purge'{queue = Name}) -> check_name(Name);
check_method(#'queue.bind'{queue = Name}) -> check_name(Name);
check_method(#'queue.declare'{arguments = Args}) ->
    [check_name(Name) || lists:member({<<"x-dead-letter-exchange">>, longstr, <<>>}, Args),
                         {<<"x-dead-letter-routing-key">>, longstr, Name} <- Args];
check_method(_) -> ok.

%% The default exchange reaches any queue: by routing key, by CC or BCC header, or by AMQP 1.0 address.
check_message(Msg, Protocol) ->
    [refuse(Protocol, ?REFUSAL, [Key]) || mc:exchange(Msg) =:= <<>>, Key <- mc:routing_keys(Msg),
                                          delayed_exchange_queue:is_delay_queue(Key)].

check_topics(XName, Msg, #{protocol := Protocol} = Context) ->
    maybe
        {error, #amqp_error{explanation = Text}} ?= delayed_exchange_access:check_publish(XName, mc:routing_keys(Msg), Context),
        refuse(Protocol, "~ts", [Text])
    end.

%% Refuses a binding from a delayed exchange to a delay queue, however it is created.
check_binding(#binding{destination = To}) ->
    case delayed_exchange_queue:is_delay_queue(To) of
        true -> {error, {binding_invalid, ?REFUSAL, [To#resource.name]}};
        false -> ok
    end.

%% RabbitMQ has no hook to refuse a binding from another exchange type in a definition import.
remove_bindings() ->
    [begin
         logger:warning("Removing the binding from ~ts: " ?REFUSAL, [rabbit_misc:rs(From), QName#resource.name]),
         rabbit_binding:remove(Binding, ?INTERNAL_USER)
     end || #binding{source = From, destination = QName} = Binding <- rabbit_binding:list_explicit(),
            delayed_exchange_queue:is_delay_queue(QName)].

%% RabbitMQ strips line breaks from names after the interceptors have run.
check_name(Name) ->
    delayed_exchange_queue:is_delay_queue(<< <<C>> || <<C>> <= Name, C =/= $\n, C =/= $\r >>) andalso
        refuse(amqp091, ?REFUSAL, [Name]).

refuse(amqp10, Format, Args) -> rabbit_amqp_util:protocol_error({symbol, <<"amqp:unauthorized-access">>}, Format, Args);
refuse(_, Format, Args) -> rabbit_misc:protocol_error(access_refused, Format, Args).
