%% Converts a message that has headers or properties which the target protocol cannot express.
-module(safeguard_fields).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-include_lib("amqp10_common/include/amqp10_framing.hrl").
-export([salvage/2]).

%% Convert raises for a message that it cannot convert. Each field is tried alone, as it is and then as text.
%% A field is {Section, Name, Value}. A field of a record has its position as its name.
salvage(Convert, {mc, Protocol, Data, Annotations}) ->
    {Fields, Body} = split(Protocol, Data, Annotations),
    With = fun(Some, Content) -> Convert({mc, Protocol, join(Protocol, Some, Content), Annotations}) end,
    Fits = fun(Field) -> try With([Field], trial(Protocol, Field, Body)) of _ -> true catch _:_ -> false end end,
    Tried = [{Field, lists:search(Fits, [Field | as_text(Field)])} || Field <- Fields],
    warn([Field || {Field, false} <- Tried]),
    With([Field || {_, {value, Field}} <- Tried], Body).

split(mc_amqpl, Content, _) ->
    #content{properties = Properties} = Decoded = rabbit_binary_parser:ensure_content_decoded(Content),
    Headers = case Properties#'P_basic'.headers of undefined -> []; Table -> Table end,
    {[{header, Name, {Type, Value}} || {Name, Type, Value} <- Headers]
     ++ fields(property, Properties#'P_basic'{headers = undefined}), Decoded};
split(mc_mqtt, Msg, _) ->
    Properties = element(mqtt_properties(Msg), Msg),
    {[{header, Name, Value} || {Name, Value} <- maps:get('User-Property', Properties, [])]
     ++ [{property, Name, Value} || Name := Value <- Properties, Name =/= 'User-Property'], Msg};
%% RabbitMQ accepts a message without parsing its body. One that is malformed is passed on whole, as bytes.
split(mc_amqp, Data, Annotations) ->
    Encoded = iolist_to_binary(mc_amqp:protocol_state(Data, maps:with([d, p, ttl], Annotations))),
    try
        Sections = amqp10_framing:decode_bin(Encoded),
        _ = join(mc_amqp, [], Sections),
        {[{annotation, Name, Value} || #'v1_0.message_annotations'{content = Map} <- Sections, {Name, Value} <- Map]
         ++ [{header, Name, Value} || #'v1_0.application_properties'{content = Map} <- Sections, {Name, Value} <- Map]
         ++ [Field || #'v1_0.properties'{} = Properties <- Sections, Field <- fields(property, Properties)]
         ++ [Field || #'v1_0.header'{} = Header <- Sections, Field <- fields(delivery, Header)],
         Sections}
    catch _:_ -> {[], [#'v1_0.data'{content = Encoded}]}
    end.

%% The record belongs to a plugin that may not be enabled.
mqtt_properties(Msg) -> hd([Position || {Position, #{}} <- lists:enumerate(tuple_to_list(Msg))]).

fields(Section, Record) ->
    [{Section, Position, Value} || {Position, Value} <- tl(lists:enumerate(tuple_to_list(Record))), Value =/= undefined].

join(mc_amqpl, Fields, Content) ->
    Headers = [{Name, Type, Value} || {header, Name, {Type, Value}} <- Fields],
    Content#content{properties = set(property, #'P_basic'{headers = Headers}, Fields), properties_bin = none};
join(mc_mqtt, Fields, Msg) ->
    Users = [{Name, Value} || {header, Name, Value} <- Fields],
    Properties = [{'User-Property', Users} || Users =/= []] ++ [{Name, Value} || {property, Name, Value} <- Fields],
    setelement(mqtt_properties(Msg), Msg, maps:from_list(Properties));
%% A later section replaces an earlier one of its kind.
join(mc_amqp, Fields, Sections) ->
    Own = [#'v1_0.message_annotations'{content = [{Name, Value} || {annotation, Name, Value} <- Fields]},
           #'v1_0.application_properties'{content = [{Name, Value} || {header, Name, Value} <- Fields]},
           set(property, #'v1_0.properties'{}, Fields), set(delivery, #'v1_0.header'{}, Fields)],
    mc_amqp:convert_from(mc_amqp, Sections ++ Own, #{}).

set(Section, Record, Fields) ->
    lists:foldl(fun({Position, Value}, R) -> setelement(Position, R, Value) end, Record,
                [{Position, Value} || {Of, Position, Value} <- Fields, Of =:= Section]).

%% An AMQP 1.0 body would be encoded again for each field. In AMQP 0-9-1, `type` says how to read the body.
trial(mc_amqp, _, _) -> [#'v1_0.data'{content = <<>>}];
trial(_, _, Content) -> Content.

as_text({_, _, <<_/binary>>}) -> [];
as_text({Section, Name, {uuid, Uuid}}) -> [{Section, Name, {utf8, mc_util:uuid_to_urn_string(Uuid)}}];
as_text({Section, Name, {char, Code}}) -> [{Section, Name, {utf8, Text}} || <<Text/binary>> <- [unicode:characters_to_binary([Code])]];
as_text({header, Name, {decimal, _} = Decimal}) -> [{header, Name, {longstr, plugin_decimal:text(Decimal)}}];
as_text({Section, Name, Value}) -> [{Section, Name, {utf8, Text}} || <<Text/binary>> <- [plugin_decimal:text(Value)]].

%% Once for each channel, session or worker. Values are left out, because they are the application's data.
warn(Fields) ->
    Fields =/= [] andalso put(?MODULE, warned) =:= undefined andalso
        logger:warning("A message was converted for a stream or another protocol without these fields: ~0P",
                       [[{Section, Name} || {Section, Name, _} <- Fields], 20]).
