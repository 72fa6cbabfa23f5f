%% Gives a stream or another protocol a decimal, UUID or character as text. RabbitMQ fails on such a header, or leaves it out.
%% Only the converted copy changes.
-module(safeguard_texts).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-include_lib("amqp10_common/include/amqp10_framing.hrl").
-export([convert_to/4, convert_from/4]).

-spec convert_to(fun(), module(), term(), map()) -> term().
convert_to(Convert, mc_amqp, Content, Env) -> Convert(mc_amqp, content(Content), Env);
convert_to(Convert, Target, Content, Env) -> Convert(Target, Content, Env).

-spec convert_from(fun(), module(), term(), map()) -> term().
convert_from(Convert, mc_amqpl, Content, Env) -> Convert(mc_amqpl, content(Content), Env);
convert_from(Convert, mc_amqp, Sections, Env) when is_list(Sections) -> Convert(mc_amqp, lists:map(fun section/1, Sections), Env);
convert_from(Convert, Source, Data, Env) -> Convert(Source, Data, Env).

%% ---- From AMQP 0-9-1 ----

content(#content{properties = #'P_basic'{headers = [_ | _] = Headers} = Properties} = Content) ->
    case lists:map(fun field/1, Headers) of
        Headers -> Content;
        Changed -> Content#content{properties = Properties#'P_basic'{headers = Changed}, properties_bin = none}
    end;
content(Other) ->
    Other.

%% A table's field has a name, and an array's has none.
field({Name, Type, Value}) when Type =:= decimal; Type =:= table; Type =:= array ->
    erlang:insert_element(1, field({Type, Value}), Name);
field({decimal, {_, _}} = Decimal) -> {longstr, plugin_decimal:text(Decimal)};
field({Type, Fields}) when (Type =:= table orelse Type =:= array), is_list(Fields) -> {Type, lists:map(fun field/1, Fields)};
field(Other) -> Other.

%% ---- From AMQP 1.0 ----

section(#'v1_0.message_annotations'{content = [_ | _] = Pairs}) ->
    #'v1_0.message_annotations'{content = lists:map(fun pair/1, Pairs)};
section(#'v1_0.application_properties'{content = [_ | _] = Pairs}) ->
    #'v1_0.application_properties'{content = lists:map(fun pair/1, Pairs)};
section(Other) ->
    Other.

pair({Name, Value} = Pair) ->
    case text(Value) of
        <<Text/binary>> -> {Name, {utf8, Text}};
        _ -> Pair
    end;
pair(Other) ->
    Other.

text({uuid, <<_:128>> = Uuid}) -> mc_util:uuid_to_urn_string(Uuid);
text({char, Code}) when is_integer(Code) -> unicode:characters_to_binary([Code]);
text({as_is, _, _} = Number) -> plugin_decimal:text(Number);
text(_) -> error.
