%% Sends replayed messages to their queue, but only those that it neither drops nor lets expire.
%%
%% The free space is taken once, so that a replay does what its dry run said, and does not keep a queue at its limit.
%% After the first message that stays, all later ones for that queue stay too, which keeps their order.
-module(dead_letters_target).
-include_lib("rabbit_common/include/resource.hrl").
-export([open/2, admit/2, is_paced/1, send/2, is_consumed/1]).
-export_type([target/0, obstacle/0]).

%% Milliseconds: the wait for a free consumer, and the shortest TTL at which a delivery can be told from an expiry.
-define(PATIENCE, 10000).
-define(SHORTEST_TTL, 1000).
-define(POLL, 5).

-record(target, {queue :: amqqueue:amqqueue(), room :: {integer(), integer(), boolean()}, ttl :: integer() | undefined}).
%% `Obstacle` in messaging/replay_target.py puts these into words.
-type obstacle() :: no_origin | missing | unavailable | alarm | full | expiring | busy | uncertain.
-type target() :: #target{} | obstacle().

-spec open(rabbit_amqqueue:name(), Force :: boolean()) -> target().
open(#resource{name = <<>>}, _) -> no_origin;
open(QName, Force) ->
    case {delayed_exchange_queue:is_delay_queue(QName), rabbit_amqqueue:lookup(QName)} of
        {true, _} -> no_origin;
        {_, {ok, Q}} -> try inspect(Q, Force) catch _:_ -> unavailable end;
        _ -> missing
    end.

inspect(Q, Force) ->
    [Ttl, Lease] = case Force of
                       true -> [undefined, undefined];
                       false -> [setting(<<"message-ttl">>, Q), setting(<<"expires">>, Q)]
                   end,
    IsConsumed = is_consumed(Q),
    MayDrop = not message_backup_import:rejects(Q),
    {Messages, Bytes, _} = Room = room(Q),

    if is_integer(Ttl), Ttl < ?SHORTEST_TTL -> expiring;
       is_integer(Ttl) orelse is_integer(Lease), not IsConsumed -> expiring;
       %% The other half is for what the running application publishes or requeues meanwhile.
       MayDrop, IsConsumed -> #target{queue = Q, ttl = Ttl, room = {(Messages + 1) div 2, Bytes div 2, false}};
       true -> #target{queue = Q, ttl = Ttl, room = Room}
    end.

%% Reserves space for a message.
-spec admit(mc:state(), target()) -> {done | obstacle(), target()}.
admit(Msg, #target{room = {Messages, Bytes, TakesAnySize}} = Target) ->
    case delayed_exchange_message:size(Msg) of
        Size when Messages > 0, Size =< Bytes orelse TakesAnySize -> {done, Target#target{room = {Messages - 1, Bytes - Size, false}}};
        _ -> {full, full}
    end;
admit(_, Obstacle) -> {Obstacle, Obstacle}.

%% Whether send/2 takes only one message at a time, and waits until a consumer has it.
-spec is_paced(target()) -> boolean().
is_paced(#target{ttl = Ttl}) -> is_integer(Ttl);
is_paced(_) -> false.

%% Returns each message's fate.
-spec send([mc:state()], target()) -> {[done | obstacle()], target()}.
send(Messages, Target0) ->
    {Planned, Target} = lists:mapfoldl(fun admit/2, Target0, Messages),
    Admitted = [Msg || {Msg, done} <- lists:zip(Messages, Planned)],
    Fates = deliver_apart(Admitted, Target0) ++ lists:nthtail(length(Admitted), Planned),
    {Fates, hd([Fate || Fate <- Fates, Fate =/= done] ++ [Target])}.

%% In a process of its own, because the caller receives the events of the dead-letter queue.
deliver_apart([], _) -> [];
deliver_apart(Messages, Target) ->
    Caller = self(),
    Deliver = fun() ->
                      case rabbit_alarm:get_alarms() of
                          [] -> deliver(Messages, Target);
                          _ -> [alarm || _ <- Messages]
                      end
              end,
    Sender = spawn_link(fun() -> Caller ! {self(), try Deliver() catch _:_ -> [uncertain || _ <- Messages] end} end),
    receive {Sender, Fates} -> Fates end.

deliver(Messages, #target{ttl = undefined} = Target) -> publish(Messages, Target);
deliver([Msg], #target{queue = Q, ttl = Ttl} = Target) ->
    maybe
        [done] ?= await(fun() -> has_free_consumer(Q) end, clock() + ?PATIENCE, busy),
        Deadline = clock() + min(Ttl, ?PATIENCE),
        [done] ?= publish([Msg], Target),
        %% If the queue is empty before the TTL is over, the message has not expired.
        await(fun() -> element(1, counts(Q)) =:= 0 end, Deadline, uncertain)
    end.

%% Publishers may have used some of the reserved space.
publish(Messages, #target{queue = Known} = Target) ->
    {ok, Q} = rabbit_amqqueue:lookup(amqqueue:get_name(Known)),
    {Planned, _} = lists:mapfoldl(fun admit/2, Target#target{room = room(Q)}, Messages),
    Fitting = [Msg || {Msg, done} <- lists:zip(Messages, Planned)],

    {Refused, Unconfirmed} = message_backup_import:publish(Q, lists:enumerate(Fitting), true),
    Failed = maps:merge(maps:from_keys(Refused, full), maps:from_keys(Unconfirmed, uncertain)),
    [maps:get(Number, Failed, Fate) || {Number, Fate} <- lists:enumerate(Planned)].

await(Condition, Deadline, Obstacle) ->
    Holds = Condition(),
    case clock() < Deadline of
        false -> [Obstacle];
        true when Holds -> [done];
        true -> timer:sleep(?POLL), await(Condition, Deadline, Obstacle)
    end.

clock() -> erlang:monotonic_time(millisecond).

%% ---- The queue's state ----

-spec is_consumed(amqqueue:amqqueue()) -> boolean().
is_consumed(Q) -> prefetches(Q) =/= [].

setting(Name, Q) -> rabbit_queue_type_util:args_policy_lookup(Name, fun erlang:min/2, Q).

room(Q) ->
    case amqqueue:get_type(Q) of
        rabbit_stream_queue -> {1 bsl 62, 1 bsl 62, true};
        _ ->
            {Messages, Bytes, IsEmpty} = message_backup_import:room(Q),
            {Messages, Bytes, IsEmpty andalso message_backup_import:rejects(Q)}
    end.

has_free_consumer(Q) ->
    {Ready, Unacknowledged} = counts(Q),
    Prefetches = prefetches(Q),
    Ready =:= 0 andalso (lists:member(0, Prefetches) orelse Unacknowledged < lists:sum(Prefetches)).

prefetches(Q) ->
    Consumers = case amqqueue:get_type(Q) of
                    rabbit_quorum_queue ->
                        {ok, Found} = quorum_compat_queue:query(Q, query_consumers),
                        maps:values(Found);
                    _ -> rabbit_amqqueue:consumers(Q)
                end,
    [Prefetch || {_, _, _, Prefetch, true, Status, _, _} <- Consumers, Status =:= up orelse Status =:= single_active].

counts(Q) ->
    case amqqueue:get_type(Q) of
        rabbit_quorum_queue ->
            {ok, #{num_ready_messages := Ready, num_checked_out := Unacknowledged}} = quorum_compat_queue:query(Q, overview),
            {Ready, Unacknowledged};
        _ ->
            [{_, Ready}, {_, Unacknowledged}] = rabbit_amqqueue:info(Q, [messages_ready, messages_unacknowledged]),
            {Ready, Unacknowledged}
    end.
