%% Reads a message's delay and destinations, and changes it for the wait and for its delivery.
-module(delayed_exchange_message).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-include_lib("rabbit/include/mc.hrl").
-export([delay/1, with_delay_annotation/2, is_delayed/1, is_stray/1, due/1, size/1]).
-export([expires/1, set_aside_ttl/1, left/1, left_annotations/1, released/1, targets/2]).

%% Annotations with atom keys are not sent to clients.
-define(TTL, delayed_exchange_ttl).
-define(LEFT, delayed_exchange_left).

-type targets() :: [{rabbit_amqqueue:name(), Details :: map()}].

%% A message's delay in milliseconds; 0 if `x-delay` is missing or not a positive number.
-spec delay(mc:state()) -> non_neg_integer().
delay(Msg) -> delay_in(delay_header(Msg)).

delay_in(Header) ->
    case plain_delay(Header) of 0 -> delayed_exchange_time:other_delay(Header); Delay -> Delay end.

plain_delay({_, Value}) -> delayed_exchange_time:delay(Value);
plain_delay(_) -> 0.

%% Spring's AMQP 1.0 client sends `x-delay` as an application property. It is copied once, so that all else reads only the
%% annotation: a property cannot be negated on delivery, and a worker of release 0.11 drops a message without the
%% annotation. That happens at any exchange, because a binding may lead to a delayed one, and routing changes no message.
-spec with_delay_annotation(Protocol :: atom(), mc:state()) -> mc:state().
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
-spec is_delayed(mc:state()) -> boolean().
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
-spec is_stray(mc:state()) -> boolean().
is_stray(Msg) -> delay(Msg) =:= 0 orelse mc:exchange(Msg) =:= <<>>.

%% A message's due time. The delay counts from when it was published or, for a dead letter, from when it was dead-lettered.
-spec due(mc:state()) -> integer().
due(Msg) ->
    Died = case mc:get_annotation(deaths, Msg) of
               [{_, #death{anns = #{last_time := Time}}} | _] -> Time;
               _ -> 0
           end,
    max(mc:received_timestamp(Msg), Died) + delay(Msg).

-spec size(mc:state()) -> non_neg_integer().
size(Msg) -> {Metadata, Payload} = mc:size(Msg), Metadata + Payload.

-spec expires(mc:state()) -> boolean().
expires(Msg) -> mc:ttl(Msg) =/= undefined.

-spec set_aside_ttl(mc:state()) -> mc:state().
set_aside_ttl(Msg) -> mc:set_ttl(undefined, mc:set_annotation(?TTL, mc:ttl(Msg), Msg)).

-spec left(mc:state()) -> all | targets().
left(Msg) ->
    case mc:get_annotation(?LEFT, Msg) of undefined -> all; Left -> Left end.

%% What left/1 reads. The queue keeps the annotations in memory for each message, so `all` is left out.
-spec left_annotations(all | targets()) -> map().
left_annotations(Left) -> #{?LEFT => Left || Left =/= all}.

%% The message as its target queues receive it, without the annotations of the delay. As in the archived plugin, a negative
%% `x-delay` tells consumers that it was delayed, and exchanges that the delay is over.
-spec released(mc:state()) -> mc:state().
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
-spec targets(rabbit_exchange:name(), mc:state()) -> targets() | unknown.
targets(XName, Msg) ->
    Found = case rabbit_exchange:lookup(XName) of
                {ok, X} -> rabbit_exchange:route(X, Msg, #{return_binding_keys => true});
                _ -> []
            end,
    case plugin_lookups:knows_what_exists() of
        true -> [Target || Target <- Found, not delayed_exchange_queue:is_delay_queue(Target)];
        look_again -> targets(XName, Msg);
        false -> unknown
    end.
