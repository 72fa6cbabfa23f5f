%% Turns a backup's bytes into messages. A backup comes from a bucket, and is trusted no more than a client: decoding
%% creates no atom and no function, and takes memory only in proportion to the input.
-module(message_backup_terms).
-export([messages/1, check/1, routing_keys/1]).

-define(VERSION, 131).
-define(SMALL_TUPLE, 104).
%% The applications whose modules define the atoms of a stored message.
-define(APPLICATIONS, [rabbit, rabbit_common, amqp10_common, rabbitmq_mqtt, rabbitmq_quorum_delayed_exchange]).

%% Decodes size-prefixed messages, and raises if one is invalid. The tuple tag rules out a compressed term.
messages(<<>>) -> [];
messages(<<Size:32, Bytes:Size/binary, Rest/binary>>) ->
    <<?VERSION, ?SMALL_TUPLE, _/binary>> = Bytes,
    {Message, Size} = decode(Bytes),
    [check(Message) | messages(Rest)].

%% A node loads a module, and with it the atoms, only when it first needs it.
decode(Bytes) ->
    try binary_to_term(Bytes, [safe, used])
    catch error:badarg ->
        _ = code:ensure_modules_loaded([Module || Application <- ?APPLICATIONS,
                                                  {ok, Modules} <- [application:get_key(Application, modules)],
                                                  Module <- Modules]),
        binary_to_term(Bytes, [safe, used])
    end.

%% What a queue's state machine would crash on must fail here. Times are kept within the range of its timers.
check({stream_entry, Entry} = Saved) -> true = message_backup_stream:check(Entry), Saved;
check({mc, Protocol, Data, #{} = Annotations}) ->
    Message = {mc, Protocol, Data, maps:map(fun bounded/2, Annotations)},
    true = lists:member(Protocol, [mc_amqpl, mc_amqp, mc_mqtt]) andalso is_data(Message),
    true = lists:all(fun(N) -> N =:= undefined orelse is_integer(N) end,
                     [delayed_exchange_message:size(Message), mc:ttl(Message), mc:priority(Message),
                      mc:get_annotation(rts, Message), mc:get_annotation(dt, Message)]),
    Message.

%% The second and third become a message's TTL later.
bounded(Name, Duration) when Name =:= ttl; Name =:= dead_letter_ttl; Name =:= delayed_exchange_ttl ->
    true = Duration =:= undefined orelse is_integer(Duration),
    delayed_exchange_time:bounded(Duration);
bounded(dt, Time) when is_integer(Time) -> delayed_exchange_time:deadline(Time);
bounded(rk, Keys) -> routing_keys(Keys);
bounded(_, Value) -> Value.

%% A message needs one, but a stream's entry can have none, or values of any type.
routing_keys(Keys) ->
    case [Key || <<Key/binary>> <- Keys] of [] -> [<<>>]; Valid -> Valid end.

is_data([Head | Tail]) -> is_data(Head) andalso is_data(Tail);
is_data(Tuple) when is_tuple(Tuple) -> is_data(tuple_to_list(Tuple));
is_data(#{} = Map) -> is_data(maps:to_list(Map));
is_data(Term) -> is_binary(Term) orelse is_atom(Term) orelse is_number(Term) orelse Term =:= [].
