%% Makes every message that RabbitMQ has accepted readable and convertible. RabbitMQ converts a message for a stream or
%% for a consumer of another protocol, long after it confirmed it, and a failure then crashes whichever process holds it.
-module(safeguard_messages).
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-include_lib("amqp10_common/include/amqp10_framing.hrl").
-export([convert/4, x_header/3, from_091/3, infer_type/2, get_property/3, init_from_stream/3,
         encode_described/4, decode_annotations/2, decode_map/2, basic_get/6, build_simple_method_frame/3]).

%% Bytes: the longest name in an AMQP 0-9-1 method, and the longest string in MQTT.
-define(SHORT_STRING, 255).
-define(MQTT_STRING, 65535).

%% If the message does not convert, its fields that do not are turned into text or left out. The stored one is unchanged.
%% If that does not help, the result or error is RabbitMQ's own.
convert(Convert, Protocol, {mc, Source, _, _} = Msg, Env) when Source =/= Protocol ->
    Checked = fun(Candidate) -> encodable(Protocol, Convert(Protocol, Candidate, Env)) end,
    try Checked(Msg)
    catch _:_ ->
        try true = plugin_parts:runs(safeguard_fields), safeguard_fields:salvage(Checked, Msg)
        catch _:_ -> Convert(Protocol, Msg, Env)
        end
    end;
convert(Convert, Protocol, Msg, Env) -> Convert(Protocol, Msg, Env).

%% Some conversions succeed with values that only the connection's writer fails on.
encodable(mc_mqtt, Msg) ->
    true = fits_mqtt([Properties || #{} = Properties <- tuple_to_list(mc:protocol_state(Msg))]),
    mc:set_annotation(rk, [cut(Key, ?MQTT_STRING) || Key <- mc:routing_keys(Msg)], Msg);
encodable(Protocol, Msg) ->
    State = mc:protocol_state(Msg),
    Protocol =:= mc_amqpl andalso rabbit_binary_generator:ensure_content_encoded(State),
    Msg.

fits_mqtt(#{} = Properties) -> fits_mqtt(maps:values(Properties));
fits_mqtt({Name, Value}) -> fits_mqtt([Name, Value]);
fits_mqtt(Values) when is_list(Values) -> lists:all(fun fits_mqtt/1, Values);
fits_mqtt(Value) -> not is_binary(Value) orelse byte_size(Value) =< ?MQTT_STRING.

%% Other protocols allow longer routing keys, and a stream's entry can claim any exchange.
build_simple_method_frame(Build, Channel, #'basic.deliver'{exchange = Exchange, routing_key = Key} = Method) ->
    Build(Channel, Method#'basic.deliver'{exchange = cut(Exchange, ?SHORT_STRING), routing_key = cut(Key, ?SHORT_STRING)});
build_simple_method_frame(Build, Channel, #'basic.get_ok'{exchange = Exchange, routing_key = Key} = Method) ->
    Build(Channel, Method#'basic.get_ok'{exchange = cut(Exchange, ?SHORT_STRING), routing_key = cut(Key, ?SHORT_STRING)});
build_simple_method_frame(Build, Channel, Method) -> Build(Channel, Method).

%% UTF-8 stays valid.
cut(Text, Limit) when byte_size(Text) > Limit ->
    Start = binary_part(Text, 0, Limit),
    case unicode:characters_to_binary(Start) of {incomplete, Whole, _} -> Whole; _ -> Start end;
cut(Text, _) -> Text.

%% Only a string can be a filter value. A message with another type counts as having none.
x_header(Read, <<"x-stream-filter-value">> = Name, Msg) ->
    case Read(Name, Msg) of {utf8, _} = Value -> Value; _ -> undefined end;
x_header(Read, Name, Msg) -> Read(Name, Msg).

%% Text is exact, and unlike AMQP 1.0's decimals, every client can decode it.
from_091(_, decimal, {Scale, Digits} = Value) when is_integer(Scale), is_integer(Digits) ->
    {utf8, plugin_decimal:text({decimal, Value})};
from_091(Convert, Type, Value) -> Convert(Type, Value).

%% The annotations of a `modified` outcome have lost their types.
infer_type(Infer, Value) ->
    try Infer(Value)
    catch error:function_clause when is_float(Value) -> {double, Value};
          error:function_clause when Value =:= null -> null
    end.

%% These two fall back to annotations, which a client can set to anything.
get_property(Get, ttl, Msg) -> try Get(ttl, Msg) catch error:{badmatch, _} -> undefined end;
get_property(Get, priority, Msg) ->
    case Get(priority, Msg) of Priority when is_integer(Priority), Priority >= 0, Priority =< 255 -> Priority; _ -> undefined end;
get_property(Get, Name, Msg) -> Get(Name, Msg).

%% Stream protocol clients can store any bytes. A consumer of another protocol gets those as a message's body.
init_from_stream(Init, Entry, #{<<"x-stream-offset">> := _} = Annotations) ->
    try with_routing_key(Init(Entry, Annotations))
    catch _:_ -> Init(iolist_to_binary(amqp10_framing:encode_bin(#'v1_0.data'{content = Entry})), Annotations)
    end;
init_from_stream(Init, Entry, Annotations) -> Init(Entry, Annotations).

%% The entry's `x-cc` annotation replaces the routing keys, whatever it holds.
with_routing_key(Msg) -> mc:set_annotation(rk, message_backup_terms:routing_keys(mc:routing_keys(Msg)), Msg).

%% A null in annotations is decoded as `undefined`, which cannot be encoded again.
encode_described(Encode, Kind, Code, Section) ->
    case Encode(Kind, Code, Section) of
        {described, Descriptor, {map, Pairs}} when is_list(Pairs) ->
            {described, Descriptor, {map, [case Pair of {Name, undefined} -> {Name, null}; _ -> Pair end || Pair <- Pairs]}};
        Described -> Described
    end.

%% A described value is the application's. RabbitMQ takes it for one of AMQP's own records, which it cannot encode again.
decode_annotations(Decode, Pairs) -> decode_map(Decode, Pairs).

decode_map(Decode, Pairs) when is_list(Pairs) ->
    Hidden = [case Pair of {Name, {described, _, _}} -> {Name, null}; _ -> Pair end || Pair <- Pairs],
    case Decode(Hidden) of
        Decoded when Hidden =/= Pairs, length(Decoded) =:= length(Pairs) ->
            lists:zipwith(fun({_, {described, _, _} = Value}, {Checked, _}) -> {Checked, Value}; (_, Pair) -> Pair end,
                          Pairs, Decoded);
        Result -> Result
    end;
decode_map(Decode, Other) -> Decode(Other).

%% The HTTP API acknowledges the messages before it encodes them as JSON, which fails on bytes that are not UTF-8.
basic_get(Get, Channel, Queue, Mode, Encoding, Truncate) ->
    case Get(Channel, Queue, Mode, Encoding, Truncate) of
        Fields when is_list(Fields) -> lists:map(fun as_json/1, Fields);
        Result -> Result
    end.

as_json({Name, Value}) when Name =/= payload -> {Name, message_backup_text:escape(Value, 1 bsl 32)};
as_json(Field) -> Field.
