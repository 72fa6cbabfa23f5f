%% Removes chosen messages from a quorum queue, which can remove only what it has delivered.
%%
%% The calling process consumes until it holds them, and keeps only the fingerprints of the others. It is no client, so it
%% does not count toward `max_consumers`. Whatever it has not removed returns to the queue, however the process ends.
-module(dead_letters_hold).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([open/1, take/2, remove/2, close/1]).
-export_type([hold/0]).

-define(TAG, <<"rabbitmq-ec2 dead-letters">>).
%% Messages and bytes that are asked for at once.
-define(MESSAGES, 64).
-define(BYTES, 4000000).
%% Milliseconds, longer than a failover. Another consumer can get a message first, so the queue is then asked again.
-define(SILENCE, 20000).
-define(SILENCES, 3).
-define(DAY, 86400000).

-record(hold, {queue :: rabbit_amqqueue:name(),
               client :: rabbit_queue_type:state(),
               received = 0 :: non_neg_integer(),
               ids = #{} :: #{dead_letters_message:fingerprint() => [non_neg_integer()]}}).
-opaque hold() :: #hold{}.

-spec open(amqqueue:amqqueue()) -> hold().
open(Q) ->
    Spec = #{no_ack => false, channel_pid => self(), limiter_pid => none, limiter_active => false, mode => {credited, 0},
             consumer_tag => ?TAG, exclusive_consume => false, args => [{<<"x-consumer-timeout">>, long, ?DAY}],
             ok_msg => undefined, acting_user => ?INTERNAL_USER},
    {ok, Client} = rabbit_queue_type:consume(Q, Spec, delayed_exchange_broker:client()),
    #hold{queue = amqqueue:get_name(Q), client = Client}.

%% The ID for remove/2, or `elsewhere` if another consumer has or had the message.
-spec take(dead_letters_message:fingerprint(), hold()) -> {non_neg_integer() | elsewhere, hold()}.
take(Fingerprint, Hold) -> take(Fingerprint, Hold, 0).

take(_, _, ?SILENCES) -> error(queue_delivers_nothing);
take(Fingerprint, #hold{ids = Ids, received = Received} = Hold, Silences) ->
    case Ids of
        #{Fingerprint := [Id]} -> {Id, Hold#hold{ids = maps:remove(Fingerprint, Ids)}};
        #{Fingerprint := [Id | Twins]} -> {Id, Hold#hold{ids = Ids#{Fingerprint := Twins}}};
        _ ->
            case fetch(Hold) of
                empty -> {elsewhere, Hold};
                #hold{received = Received} = Same -> take(Fingerprint, Same, Silences + 1);
                More -> take(Fingerprint, More, 0)
            end
    end.

%% Returns once a majority has stored the removal.
-spec remove([non_neg_integer()], hold()) -> ok.
remove([], _) -> ok;
remove(Ids, #hold{queue = QName}) -> command(QName, {settle, {?TAG, self()}, Ids}).

%% Returns the other messages without counting a failed delivery.
-spec close(hold()) -> ok.
close(#hold{queue = QName}) -> command(QName, {remove, {?TAG, self()}}).

command(QName, Command) ->
    {ok, _} = quorum_compat_queue:insist(QName, fun(Q) -> quorum_compat_queue:command(Q, Command) end),
    ok.

fetch(#hold{queue = QName, client = Client0, received = Received} = Hold) ->
    case quorum_compat_queue:insist(QName, fun(Q) -> quorum_compat_queue:query(Q, overview) end) of
        {ok, #{num_ready_messages := 0}} -> empty;
        {ok, #{num_ready_messages := Ready, enqueue_message_bytes := Bytes}} ->
            Count = lists:min([Ready, ?MESSAGES, 1 + Ready * ?BYTES div max(1, Bytes)]),
            {ok, Client, _} = rabbit_queue_type:credit(QName, ?TAG, Received, Count, false, Client0),
            await(Received + Count, Hold#hold{client = Client})
    end.

await(Total, #hold{received = Received} = Hold) when Received >= Total -> Hold;
await(Total, #hold{client = Client0} = Hold) ->
    receive
        {'$gen_cast', {queue_event, _, _} = Event} ->
            {ok, Client, News} = delayed_exchange_broker:hear(Event, Client0),
            await(Total, lists:foldl(fun note/2, Hold#hold{client = Client}, News))
    after ?SILENCE -> Hold
    end.

note({message, Id, Msg}, #hold{ids = Ids, received = Received} = Hold) ->
    Fingerprint = dead_letters_message:fingerprint(Msg),
    Hold#hold{ids = Ids#{Fingerprint => [Id | maps:get(Fingerprint, Ids, [])]}, received = Received + 1}.
