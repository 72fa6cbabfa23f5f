%% Whether a stored message is one that a request asks for, and what the response says about it.
-module(inspect_message).
-include_lib("rabbit_common/include/resource.hrl").
-export([is_wanted/2, has_own_id/2, key/1, identifiers/1, describe/5]).

%% Bytes: of a body that is shown, of encoded properties in Base64, and of a name.
-define(BODY, 4096).
-define(PROPERTIES, 32768).
-define(NAME, 255).
-define(KEYS, 10).

-spec is_wanted(mc:state(), inspect_messages:request()) -> boolean().
is_wanted(_, #{id := null}) -> true;
is_wanted(Msg, #{id := Id}) -> lists:member(canonical(Id), lists:flatmap(fun forms/1, identifiers(Msg))).

%% For requests that remove messages. Many can share a correlation ID, so it counts only where there is no message ID.
-spec has_own_id(mc:state(), Id :: binary()) -> boolean().
has_own_id(Msg, Id) ->
    case identifiers(Msg) of
        [<<>>, CorrelationId] -> canonical(CorrelationId) =:= canonical(Id);
        [MessageId, _] -> canonical(MessageId) =:= canonical(Id)
    end.

%% The same for an ID and for each form in which a request can name it.
-spec key(Id :: binary()) -> binary().
key(Id) -> canonical(short(Id)).

%% A long ID is also found as a response shows it.
forms(Id) when byte_size(Id) > ?NAME -> [Id, short(Id)];
forms(Id) -> [canonical(Id)].

%% RabbitMQ gives AMQP 0-9-1 and MQTT consumers a UUID as a URN, and client libraries differ in its case.
canonical(<<"urn:uuid:", Uuid:36/binary>>) -> canonical(Uuid);
canonical(<<_:64, $-, _:32, $-, _:32, $-, _:32, $-, _:96>> = Uuid) -> list_to_binary(string:to_lower(binary_to_list(Uuid)));
canonical(Id) -> Id.

%% Celery has a task's ID only as the correlation ID.
-spec identifiers(mc:state()) -> [binary()].
identifiers(Stored) ->
    try mc:prepare(read, Stored) of
        Msg -> [identifier(fun mc:message_id/1, Msg), identifier(fun mc:correlation_id/1, Msg)]
    catch _:_ -> [<<>>, <<>>]
    end.

identifier(Property, Msg) ->
    try Property(Msg) of
        {uuid, Uuid} -> list_to_binary(rabbit_guid:to_string(Uuid));
        {_, Number} when is_integer(Number) -> integer_to_binary(Number);
        {_, <<Text/binary>>} -> Text;
        _ -> <<>>
    catch _:_ -> <<>>
    end.

%% `Message` in rabbitmq_ec2/operations/messages/answer.py describes the fields. Their size is bounded.
-spec describe(amqqueue:amqqueue(), inspect_state:state(), non_neg_integer(), mc:state(), inspect_messages:request()) -> map().
describe(Q, State, Until, Msg, #{bodies := WithBody}) ->
    #resource{virtual_host = VHost, name = Name} = QName = amqqueue:get_name(Q),
    [MessageId, CorrelationId] = identifiers(Msg),
    {From, Reason} = dead_letters_message:origin(Msg),

    Timing = case delayed_exchange_queue:is_delay_queue(QName) of
                 true -> #{state => delayed, due => delayed_exchange_message:due(Msg)};
                 false when State =:= delayed -> #{state => delayed, due => Until};
                 false when State =:= ready, Until > 0 -> #{state => ready, due => null, expiry => expiry(Q, Until)};
                 false -> #{state => State, due => null}
             end,

    Facts = Timing#{vhost => VHost, queue => Name, size => element(2, mc:size(Msg)),
                    received => case mc:received_timestamp(Msg) of undefined -> null; Time -> Time end,
                    message_id => short(MessageId), correlation_id => short(CorrelationId),
                    exchange => short(mc:exchange(Msg)),
                    routing_keys => [short(Key) || Key <- lists:sublist(mc:routing_keys(Msg), ?KEYS)],
                    source_queue => short(From), reason => short(Reason)},
    maps:merge(Facts, content(Msg, WithBody)).

%% An expired message stays among the ready ones until it is the first. This node's clock decides, not the client's.
expiry(Q, Time) ->
    Exchange = case rabbit_queue_type_util:args_policy_lookup(<<"dead-letter-exchange">>, fun(_Policy, Own) -> Own end, Q) of
                   <<Name/binary>> -> short(Name);
                   _ -> null
               end,
    #{time => Time, has_passed => Time =< os:system_time(millisecond), exchange => Exchange}.

content(Msg, WithBody) ->
    try dead_letters_message:preview(Msg, case WithBody of true -> ?BODY; false -> 0 end) of
        #{properties := Properties} = Content when byte_size(Properties) > ?PROPERTIES -> Content#{properties := null};
        Content -> Content
    catch _:_ -> #{properties => null, payload => <<>>}
    end.

%% A copy, or it would keep the whole message in memory.
short(<<Text/binary>>) -> binary:copy(binary_part(Text, 0, min(?NAME, byte_size(Text))));
short(_) -> <<>>.
