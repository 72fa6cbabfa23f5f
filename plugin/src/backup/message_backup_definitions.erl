%% Exports and imports definitions in RabbitMQ's format (rabbit_definitions.erl), without its two flaws: JSON drops the
%% types of arguments, and one object that JSON cannot carry fails the whole export.
-module(message_backup_definitions).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([export/0, users/0, import/2]).

%% Encoding a table costs the square of its depth, and one AMQP frame can hold 20,000 levels.
-define(TABLE_DEPTH, 100).
%% A queue's field for the marks of quorum_compat_marks. RabbitMQ's own import and releases before 0.13 ignore it.
-define(MARK, <<"dead_letters_overflow">>).

%% Returns all definitions as JSON. `findings` names the objects that are left out.
export() ->
    Sections = [{vhosts, rabbit_definitions:list_vhosts()},
                {users, rabbit_definitions:list_users()},
                {exchanges, [exchange(X) || X <- rabbit_exchange:list(), (X#exchange.name)#resource.name =/= <<>>]},
                {queues, [queue(Q) || Q <- rabbit_amqqueue:list_durable(), amqqueue:get_exclusive_owner(Q) =:= none]},
                {bindings, [binding(B) || B <- in_ring_order(rabbit_binding:list_explicit())]},
                {policies, rabbit_definitions:list_policies()},
                {parameters, rabbit_definitions:list_runtime_parameters()},
                {global_parameters, rabbit_definitions:list_global_runtime_parameters()},
                {topic_permissions, rabbit_definitions:list_topic_permissions()},
                {permissions, rabbit_definitions:list_permissions()}],
    Encoded = [{Section, [encode(Section, Item) || Item <- Items]} || {Section, Items} <- Sections],
    Findings = {findings, [{ok, Json} || {_, Items} <- Encoded, {missing, Json} <- Items]},
    [<<"{\"rabbitmq_version\":">>, rabbit_json:encode(rabbit_data_coercion:to_binary(rabbit:base_product_version())),
     [[<<",\"">>, atom_to_binary(Section), <<"\":[">>, lists:join($,, [Json || {ok, Json} <- Items]), $]]
      || {Section, Items} <- [Findings | Encoded]], $}].

%% Returns that export's users as a JSON list. The node agent reads it twice a minute.
-spec users() -> iodata().
users() ->
    [$[, lists:join($,, [Json || User <- rabbit_definitions:list_users(), {ok, Json} <- [encode(users, User)]]), $]].

exchange(#exchange{name = Name, type = Type, durable = Durable, auto_delete = AutoDelete, internal = Internal} = X) ->
    Item = named(Name, Type, Durable, AutoDelete, X#exchange.arguments),
    case Internal of true -> Item#{<<"internal">> => true}; false -> Item end.

queue(Q) ->
    Type = case rabbit_registry:lookup_type_name(queue, amqqueue:get_type(Q)) of {ok, Name} -> Name; _ -> unknown end,
    Item = named(amqqueue:get_name(Q), Type, amqqueue:is_durable(Q), amqqueue:is_auto_delete(Q), amqqueue:get_arguments(Q)),
    case quorum_compat_marks:saved(Q) of
        false -> Item;
        Marks -> Item#{?MARK => Marks}
    end.

named(#resource{virtual_host = VHost, name = Name}, Type, Durable, AutoDelete, Arguments) ->
    #{<<"vhost">> => VHost, <<"name">> => Name, <<"type">> => Type, <<"durable">> => Durable,
      <<"auto_delete">> => AutoDelete, <<"arguments">> => Arguments}.

binding(#binding{source = Source, key = Key, destination = Destination, args = Arguments}) ->
    #{<<"vhost">> => Source#resource.virtual_host, <<"source">> => Source#resource.name, <<"routing_key">> => Key,
      <<"destination">> => Destination#resource.name, <<"destination_type">> => Destination#resource.kind,
      <<"arguments">> => Arguments}.

%% A consistent-hash exchange assigns its buckets in the order of binding, so a restore in this order builds the same ring.
in_ring_order(Bindings) ->
    BySource = maps:groups_from_list(fun(#binding{source = Source}) -> Source end, Bindings),
    Ranked = [{rank(B, Buckets), B} || Source := Own <- BySource, Buckets <- [buckets(Source)], B <- Own],
    [B || {_, B} <- lists:sort(Ranked)].

%% Of several bindings to one destination, only the first has set its weight.
rank(#binding{destination = Destination, key = Weight}, Buckets) ->
    case Buckets of
        #{Destination := Own} -> {lists:min(Own), Weight =/= integer_to_binary(length(Own))};
        _ -> none
    end.

%% The bucket numbers by destination. Empty for any other exchange, and if the type's plugin is not enabled.
buckets(#resource{virtual_host = VHost, name = Name}) ->
    try
        {ok, Type} = rabbit_registry:lookup_module(exchange, 'x-consistent-hash'),
        {ok, {chx_hash_ring, _, Ring, _}} = Type:ring_state(VHost, Name),
        maps:groups_from_list(fun(Bucket) -> map_get(Bucket, Ring) end, maps:keys(Ring))
    catch error:_ -> #{}
    end.

encode(Section, Item) ->
    try {ok, rabbit_json:encode(message_backup_text:escape(with_table(Item)))}
    catch Class:Reason ->
        Names = [Name || Field <- [<<"component">>, <<"name">>, <<"user">>, <<"source">>, <<"destination">>],
                         #{Field := Name} <- [Item]],
        Finding = #{kind => definition, vhost => maps:get(<<"vhost">>, Item, <<>>),
                    name => iolist_to_binary([atom_to_binary(Section), $:, [[$\s, rabbit_data_coercion:to_binary(Name)] || Name <- Names]]),
                    reason => case Class of throw when is_binary(Reason) -> Reason; _ -> <<"JSON cannot carry it">> end},
        {missing, rabbit_json:encode(message_backup_text:escape(Finding))}
    end.

%% Beside a `table`, `arguments` is only for display and for comparing with an export that has none. Arguments that were
%% given as JSON may not fit a field table, such as a name of over 255 bytes. JSON then carries them unchanged.
with_table(#{<<"arguments">> := Arguments} = Item) ->
    Untyped = rabbit_misc:amqp_table(Arguments),
    _ = message_backup_text:escape(Untyped, ?TABLE_DEPTH),
    try
        <<_, _/binary>> = Table = rabbit_binary_generator:generate_table(Arguments),
        Arguments = rabbit_binary_parser:parse_table(Table),
        Shown = try message_backup_text:escape([Untyped]) of _ -> Untyped catch throw:_ -> #{} end,
        Item#{<<"arguments">> := Shown, <<"table">> => base64:encode(Table)}
    catch _:_ -> Item#{<<"arguments">> := Untyped}
    end;
with_table(Item) -> Item.

%% Returns ok, or {error, Text} for the first object that is refused. Queues and exchanges that exist are kept.
import(Json, User) ->
    try
        _ = [add(Section, Items, User) || Section := Items <- message_backup_text:unescape(rabbit_json:decode(Json))],
        ok
    catch
        exit:#amqp_error{explanation = Text} -> refusal("~ts", [Text]);
        throw:{refused, Format, Arguments} -> refusal(Format, Arguments);
        _:_ -> refusal("invalid definitions", [])
    end.

refusal(Format, Arguments) ->
    {error, unicode:characters_to_binary(io_lib:format(Format, Arguments, [{chars_limit, 1000}]))}.

add(<<"exchanges">>, Items, User) -> [add_exchange(Item, User) || Item <- Items];
add(<<"queues">>, Items, User) -> [add_queue(Item, User) || Item <- Items];
add(<<"bindings">>, Items, User) -> [add_binding(Item, User) || Item <- Items];
add(Section, Items, User) ->
    Import = fun() -> rabbit_definitions:apply_defs(#{binary_to_existing_atom(Section) => Items}, User) end,
    case quorum_compat_imports:restoring(Import) of
        ok -> ok;
        {error, Text} -> throw({refused, "~ts", [Text]})
    end.

add_exchange(#{<<"type">> := Type, <<"durable">> := Durable, <<"auto_delete">> := AutoDelete} = Item, User)
  when is_boolean(Durable), is_boolean(AutoDelete) ->
    Name = new_name(exchange, Item),
    rabbit_exchange:exists(Name) orelse
        done(rabbit_exchange:declare(Name, rabbit_exchange:check_type(Type), Durable, AutoDelete,
                                     maps:get(<<"internal">>, Item, false) =:= true, arguments(Item), User)).

add_queue(#{<<"durable">> := Durable, <<"auto_delete">> := AutoDelete} = Item, User)
  when is_boolean(Durable), is_boolean(AutoDelete) ->
    #resource{virtual_host = VHost} = Name = new_name(queue, Item),
    Arguments = rabbit_amqqueue:augment_declare_args(VHost, Durable, false, AutoDelete, lists:filter(fun is_valid/1, arguments(Item))),
    Declare = fun() -> rabbit_amqqueue:declare(Name, Durable, AutoDelete, Arguments, none, User) end,
    rabbit_amqqueue:exists(Name) orelse done(safeguard_declarations:restore(maps:get(?MARK, Item, false), Declare)).

%% The stream protocol accepts a maximum age without a unit, and negative sizes. A declaration refuses them.
is_valid({Key, _, Size}) when is_integer(Size), Size < 0 ->
    not lists:member(Key, [<<"x-stream-max-segment-size-bytes">>, <<"x-max-length-bytes">>]);
is_valid({<<"x-max-age">>, longstr, Age}) -> is_integer(rabbit_amqqueue:check_max_age(Age));
is_valid(_) -> true.

add_binding(#{<<"vhost">> := VHost, <<"source">> := <<_, _/binary>> = Source, <<"routing_key">> := <<Key/binary>>,
              <<"destination">> := Destination, <<"destination_type">> := Kind} = Item, User)
  when Kind =:= <<"queue">>; Kind =:= <<"exchange">> ->
    Binding = #binding{source = rabbit_misc:r(VHost, exchange, Source), key = Key, args = arguments(Item),
                       destination = rabbit_misc:r(VHost, binary_to_atom(Kind), Destination)},
    done(rabbit_binding:add(Binding, User)).

new_name(_, #{<<"name">> := <<"amq.", _/binary>>}) -> throw({refused, "the prefix amq. is reserved", []});
new_name(Kind, #{<<"vhost">> := VHost, <<"name">> := <<Name/binary>>}) ->
    rabbit_vhost:exists(VHost) orelse throw({refused, "its virtual host does not exist", []}),
    rabbit_misc:r(VHost, Kind, Name).

arguments(#{<<"table">> := Table}) -> rabbit_binary_parser:parse_table(base64:decode(Table));
arguments(#{<<"arguments">> := #{} = Arguments}) -> rabbit_misc:to_amqp_table(Arguments);
arguments(#{<<"arguments">> := []}) -> [].

done(ok) -> ok;
done({Result, _}) when Result =:= ok; Result =:= new; Result =:= existing -> ok;
done({protocol_error, _, Format, Arguments}) -> throw({refused, Format, Arguments});
done({error, _, Format, Arguments}) -> throw({refused, Format, Arguments});
done({error, {resources_missing, _}}) -> throw({refused, "its source or destination does not exist", []});
done(Other) -> throw({refused, "~0P", [Other, 8]}).
