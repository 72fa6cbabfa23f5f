%% Cancels a consumer that has exceeded the consumer timeout. RabbitMQ only tells the client so, and a late
%% acknowledgment would make the queue deliver to a consumer that the client has forgotten.
%%
%% As after any cancellation, the client can still acknowledge the deliveries that have not timed out.
%% safeguard_reconnects looks after a client that does not consume again.
-module(safeguard_timeouts).
-export([handle_queue_actions/3, consumer_monitor/3, i/3, held/2]).

-internals([cancel_consumer/4, i/2, {ch, consumer_mapping}, {ch, queue_consumers}, {ch, unacked_message_q}, {ch, tx},
            {pending_ack, queue}, {pending_ack, tag}, {pending_ack, msg_id}, {pending_ack, delivery_tag}]).

%% No consumer has the empty tag, so a queue ignores its acknowledgments.
-define(NOBODY, <<>>).

-type channel() :: tuple().

%% A timeout is an event of its own, with no other action (handle_ra_event/4, rabbit_fifo_client.erl).
-spec handle_queue_actions(fun(), list(), channel()) -> channel().
handle_queue_actions(Handle, [{released, QName, Tag, Ids, timeout}] = Actions, Before) ->
    Channel = disown(QName, Tag, Ids, Before),
    Key = {?MODULE, QName, Tag},

    case {consumes(QName, Tag, Channel), get(Key)} of
        {true, _} ->
            put(Key, canceled),
            quorum_compat_lease:hold(QName),
            safeguard_timeout_reports:note(QName, Tag, info(name, Channel), info(user, Channel)),
            safeguard_reconnects:watch(info(connection, Channel), QName, Tag),
            cancel(Tag, Handle(Actions, Channel));
        %% More of its deliveries have timed out. RabbitMQ would close the channel, with the consumer's successor.
        {false, canceled} ->
            Channel;
        {false, undefined} ->
            case is_map_key(Tag, field(consumer_mapping, Channel)) of
                true -> Channel; % RabbitMQ would send basic.cancel to the successor.
                false -> Handle(Actions, Channel)
            end
    end;
handle_queue_actions(Handle, Actions, Channel) ->
    Handle(Actions, Channel).

%% Called with each consume-ok.
-spec consumer_monitor(fun(), binary(), channel()) -> channel().
consumer_monitor(Monitor, Tag, Channel) ->
    case field(consumer_mapping, Channel) of
        #{Tag := {Q, _}} -> safeguard_reconnects:consumed(info(connection, Channel), amqqueue:get_name(Q));
        _ -> ok
    end,

    Monitor(Tag, Channel).

%% The oldest and newest delivery tag that a channel's client has not settled, of all consumers or of a canceled one.
-spec held(pid(), all | {tuple(), binary()}) -> {pos_integer(), pos_integer()} | none | unknown.
held(Pid, Whose) ->
    try rabbit_channel:info(Pid, [{?MODULE, Whose}]) of
        [{_, Range}] -> Range
    catch _:_ -> unknown % The channel has ended, or waits for a queue.
    end.

%% Answers held/2, as one more info item of the channel.
-spec i(fun(), term(), channel()) -> term().
i(_, {?MODULE, Whose}, Channel) ->
    Pending = case field(tx, Channel) of
                  {_, Acks} -> Acks;
                  _ -> []
              end,
    Uncommitted = [Delivery || {_, Deliveries} <- Pending ++ safeguard_transactions:deferred(), Delivery <- Deliveries],
    Held = Uncommitted ++ lqueue:to_list(field(unacked_message_q, Channel)),

    %% Nothing shows when a consumer with automatic acknowledgments has processed what it was sent.
    Automatic = [Q || _ := {Q, {_NoAck = true, _, _, _}} <- field(consumer_mapping, Channel), amqqueue:is_durable(Q)],

    case [field(delivery_tag, Delivery) || Delivery <- Held, belongs_to(Whose, Delivery)] of
        _ when Whose =:= all, Automatic =/= [] -> unknown;
        [] -> none;
        Tags -> {lists:min(Tags), lists:max(Tags)}
    end;
i(Info, Item, Channel) ->
    Info(Item, Channel).

belongs_to(all, _) -> true;
belongs_to({QName, Tag}, Delivery) -> field(queue, Delivery) =:= QName andalso lists:member(field(tag, Delivery), [Tag, ?NOBODY]).

%% A consumer is listed here from its consume-ok on. An earlier timeout is that of a predecessor with the same tag, and
%% canceling then would leave basic.consume without an answer.
consumes(QName, Tag, Channel) ->
    gb_sets:is_member(Tag, maps:get(QName, field(queue_consumers, Channel), gb_sets:empty())).

cancel(Tag, Channel) ->
    Cancel = safeguard_code:internal(rabbit_channel, {cancel_consumer, 4}),
    {noreply, Canceled} = Cancel(Tag, _NoWait = true, _Reply = undefined, Channel),
    Canceled.

%% A successor with the same tag numbers its deliveries from 0 again, so a late acknowledgment would settle one of those.
disown(QName, Tag, Ids, Channel) ->
    Released = #{{QName, Tag, Id} => true || Id <- Ids},
    Disown = fun(Deliveries) -> [disown(Delivery, Released) || Delivery <- Deliveries] end,

    Unacked = lqueue:from_list(Disown(lqueue:to_list(field(unacked_message_q, Channel)))),
    Tx = case field(tx, Channel) of
             {Publishes, Acks} -> {Publishes, [{Outcome, Disown(Deliveries)} || {Outcome, Deliveries} <- Acks]};
             Other -> Other
         end,

    set_field(tx, Tx, set_field(unacked_message_q, Unacked, Channel)).

disown(Delivery, Released) ->
    case is_map_key({field(queue, Delivery), field(tag, Delivery), field(msg_id, Delivery)}, Released) of
        true -> set_field(tag, ?NOBODY, Delivery);
        false -> Delivery
    end.

info(Item, Channel) -> (safeguard_code:internal(rabbit_channel, {i, 2}))(Item, Channel).

field(Name, Record) -> element(position(Name, Record), Record).

set_field(Name, Value, Record) -> setelement(position(Name, Record), Record, Value).

position(Name, Record) -> safeguard_code:internal(rabbit_channel, {element(1, Record), Name}).
