%% Keeps the at-least-once dead letters that can never be confirmed from holding up their queue's others.
%%
%% A queue's worker forwards 32 letters at once. RabbitMQ lets one keep its place forever if it has no route, is in a
%% cycle, or awaits a target that was deleted or unbound. Here the first two move to `dead-letter`, and the third is
%% settled. A letter whose target is full or has no leader still waits. All of this runs in the worker's process.
-module(safeguard_held_letters).
-export([forward/7, handle_cast/3]).

-internals([{redeliver_and_ack, 1}, {deliver_to_queues, 4}, {ack, 1},
            {state, queue_ref}, {state, exchange_ref}, {state, routing_key}, {state, pendings}, {state, settled_ids},
            {state, next_out_seq},
            {pending, consumed_msg_id}, {pending, delivery}, {pending, reason}, {pending, original_routing_keys},
            {pending, unsettled}, {pending, rejected}, {pending, settled}, {pending, publish_count},
            {pending, last_published_at}, {pending, consumed_at}]).

-include_lib("rabbit/include/mc.hrl").

%% Milliseconds between two looks at the letters, and for which one without a route waits for a binding.
-define(EVERY, 1000).
-define(GRACE, 10000).
%% Once a letter has waited that long in vain, only this many wait at a time, so that the others get through.
-define(MOST_WAITING, 16).

%% Keys of the process dictionary: when the next look is due; by letter, since when it has had no route; and since when
%% there has always been such a letter.
-define(NEXT, {?MODULE, next}).
-define(UNROUTED, {?MODULE, unrouted}).
-define(SINCE, {?MODULE, since}).

-type worker() :: tuple().

-spec forward(fun(), mc:state(), non_neg_integer(), rabbit_amqqueue:name(), term(), atom(), worker()) -> worker().
forward(Forward, Msg, Id, QName, Exchange, Reason, Before) ->
    Worker = Forward(Msg, Id, QName, Exchange, Reason, Before),
    Number = read(next_out_seq, Before),

    case read(pendings, Worker) of
        #{Number := Letter} -> look_after(case read(publish_count, Letter) of 0 -> 0; _ -> ?EVERY end);
        _ -> ok
    end,
    Worker.

-spec handle_cast(fun(), term(), worker()) -> term().
handle_cast(_, {?MODULE, Due}, Worker) ->
    case get(?NEXT) of
        Due -> erase(?NEXT), {noreply, look(Worker)};
        _ -> {noreply, Worker} % an earlier look has replaced this one
    end;
handle_cast(Handle, Request, Worker) ->
    Handle(Request, Worker).

look_after(Milliseconds) ->
    Due = erlang:monotonic_time(millisecond) + Milliseconds,
    case get(?NEXT) of
        Earlier when is_integer(Earlier), Earlier =< Due -> ok;
        _ ->
            put(?NEXT, Due),
            _ = erlang:send_after(Milliseconds, self(), {'$gen_cast', {?MODULE, Due}}),
            ok
    end.

%% RabbitMQ first sends the letters that have got a route. Incomplete metadata would show none for any letter.
look(Before) ->
    {noreply, Retried} = (internal({redeliver_and_ack, 1}))(Before),
    Fates = [{fate(Letter, Retried), Number} || Number := Letter <- read(pendings, Retried), is_overdue(Letter)],

    IsIdle = lists:all(fun({Fate, _}) -> Fate =:= waits end, Fates),
    Worker = case IsIdle orelse plugin_lookups:knows_what_exists() of
                 true -> (internal({ack, 1}))(resolve(Fates, Retried));
                 _ -> Retried
             end,

    case map_size(read(pendings, Worker)) of
        0 -> given_up([], false), Worker;
        _ -> look_after(?EVERY), Worker
    end.

is_overdue(Letter) ->
    read(publish_count, Letter) =:= 0 orelse os:system_time(millisecond) - read(consumed_at, Letter) >= ?EVERY.

fate(Letter, Worker) ->
    {Cycles, Targets} = targets(Letter, Worker),
    Settled = read(settled, Letter),
    Source = read(queue_ref, Worker),
    IsMoving = lists:member(safeguard_unrouted:last_resort(Source), read(unsettled, Letter)),
    MayGetRoute = Cycles =:= [] andalso not safeguard_unrouted:is_will(Source),

    case Targets -- Settled of
        [_ | _] -> waits;
        [] when Settled =/= [] -> delivered;
        [] when IsMoving -> moving;
        [] when MayGetRoute -> unrouted;
        [] -> undeliverable
    end.

%% By the bindings of this moment, as in redeliver/4.
targets(Letter, Worker) ->
    Keys = case read(routing_key, Worker) of
               undefined -> read(original_routing_keys, Letter);
               Key -> [Key]
           end,
    Msg = mc:set_annotation(?ANN_ROUTING_KEYS, Keys, read(delivery, Letter)),

    Routed = case rabbit_exchange:lookup(read(exchange_ref, Worker)) of
                 {ok, Exchange} -> rabbit_amqqueue:queue_names(rabbit_db_queue:get_targets(rabbit_exchange:route(Exchange, Msg)));
                 _ -> []
             end,
    safeguard_cycles:preview(read(reason, Letter), Msg, Routed).

resolve(Fates, Worker) ->
    Settled = lists:foldl(fun settle/2, Worker, [Number || {delivered, Number} <- Fates]),
    GivenUp = given_up([Number || {unrouted, Number} <- Fates], lists:keymember(moving, 1, Fates)),
    lists:foldl(fun move/2, Settled, lists:sort(GivenUp ++ [Number || {undeliverable, Number} <- Fates])).

%% Of the letters without a route, those that wait no longer.
given_up([], false = _IsAnyMoving) ->
    erase(?UNROUTED),
    erase(?SINCE),
    [];
given_up(Numbers, _) ->
    Now = erlang:monotonic_time(millisecond),
    Known = case get(?UNROUTED) of undefined -> #{}; Found -> Found end,
    Unrouted = #{Number => maps:get(Number, Known, Now) || Number <- Numbers},
    Since = case get(?SINCE) of undefined -> Now; Earlier -> Earlier end,
    put(?UNROUTED, Unrouted),
    put(?SINCE, Since),

    Expired = [Number || Number := At <- Unrouted, Now - At >= ?GRACE],
    Waiting = lists:sort(Numbers -- Expired),
    case Now - Since >= ?GRACE of
        true -> Expired ++ lists:sublist(Waiting, max(0, length(Waiting) - ?MOST_WAITING));
        false -> Expired
    end.

settle(Number, Worker) ->
    {Letter, Others} = maps:take(Number, read(pendings, Worker)),
    write(#{pendings => Others, settled_ids => [read(consumed_msg_id, Letter) | read(settled_ids, Worker)]}, Worker).

%% The confirm settles the letter. After a refusal, or while that queue is missing or has no room, the next look tries again.
move(Number, Worker) ->
    QName = safeguard_unrouted:last_resort(read(queue_ref, Worker)),

    maybe
        #{Number := Letter} = Letters ?= read(pendings, Worker),
        [_] = Targets ?= rabbit_db_queue:get_targets([QName]),
        true ?= safeguard_unrouted:has_room(QName, read(reason, Letter)),

        Sent = write(#{unsettled => [QName], rejected => [], publish_count => read(publish_count, Letter) + 1,
                       last_published_at => os:system_time(millisecond)}, Letter),
        Deliver = internal({deliver_to_queues, 4}),
        Deliver(read(delivery, Letter), #{correlation => Number}, Targets, write(#{pendings => Letters#{Number := Sent}}, Worker))
    else
        _ -> Worker
    end.

%% ---- RabbitMQ's records ----

read(Field, Record) -> element(internal({element(1, Record), Field}), Record).

write(Fields, Record) ->
    maps:fold(fun(Field, Value, Old) -> setelement(internal({element(1, Old), Field}), Old, Value) end, Record, Fields).

internal(Name) -> safeguard_code:internal(rabbit_fifo_dlx_worker, Name).
