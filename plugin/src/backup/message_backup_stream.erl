%% Saves and restores a stream's entries byte for byte. Stream protocol clients can store anything, also in compressed
%% batches, which RabbitMQ never opens. What would not survive as a message is saved as {stream_entry, Entry}.
-module(message_backup_stream).
-export([saved/1, check/1, as_message/1, append/3]).

saved({batch, 0, _, _, _}) -> [];
saved({batch, Count, Compression, _, Data} = Batch) ->
    Records = [Record || Compression =:= 0, <<0:1, Size:31, Record:Size/binary>> <= Data],
    case {length(Records), 4 * Count + iolist_size(Records)} =:= {Count, byte_size(Data)} of
        true -> lists:flatmap(fun saved/1, Records);
        false -> [{stream_entry, Batch}]
    end;
saved(Record) ->
    try
        Message = decode(Record),
        Record = iolist_to_binary(mc:protocol_state(Message)),
        [Message]
    catch _:_ -> [{stream_entry, Record}]
    end.

decode(Record) -> message_backup_terms:check(mc:prepare(store, mc_amqp:init_from_stream(Record, #{x => <<>>, rk => [<<>>]}))).

%% The fields must fit into a sub-batch's header (osiris_log.erl).
check(<<_/binary>>) -> true;
check({batch, Count, Compression, Size, <<_/binary>>}) ->
    Fits = fun(Number, Bits) -> is_integer(Number) andalso Number >= 0 andalso Number < 1 bsl Bits end,
    Count =/= 0 andalso Fits(Count, 16) andalso Fits(Compression, 3) andalso Fits(Size, 32).

%% For a queue of another type. Bytes that are not AMQP become the body, as they do for a stream's AMQP consumers.
as_message({stream_entry, <<Record/binary>>}) ->
    try decode(Record) catch _:_ -> decode(<<0, 16#53, 16#75, 16#b0, (byte_size(Record)):32, Record/binary>>) end;
as_message({stream_entry, _}) -> throw(invalid_messages);
as_message(Message) -> Message.

%% Takes {Number, Message} pairs, and returns the numbers that the stream has not confirmed after Silence milliseconds.
append(Q, Numbered, Silence) ->
    [ok = osiris:write(amqqueue:get_pid(Q), undefined, Number, data(Message)) || {Number, Message} <- Numbered],
    confirms(maps:from_list(Numbered), Silence).

%% As stream_message/1 in rabbit_stream_queue.erl.
data({stream_entry, <<Record/binary>>}) -> try filtered(decode(Record), Record) catch _:_ -> Record end;
data({stream_entry, Batch}) -> Batch;
data(Message) -> Converted = mc:convert(mc_amqp, Message), filtered(Converted, mc:protocol_state(Converted)).

filtered(Message, Data) ->
    case mc:x_header(<<"x-stream-filter-value">>, Message) of {utf8, Value} -> {Value, Data}; _ -> Data end.

confirms(Open, _) when map_size(Open) =:= 0 -> [];
confirms(Open, Silence) ->
    receive
        {'$gen_cast', {queue_event, _, {osiris_written, _, _, Numbers}}} -> confirms(maps:without(Numbers, Open), Silence)
    after Silence -> maps:keys(Open)
    end.
