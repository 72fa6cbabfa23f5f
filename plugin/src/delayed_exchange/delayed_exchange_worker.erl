%% Delivers the delayed messages of one exchange. It runs on the node that leads the exchange's delay queue.
%%
%% The queue delivers each message twice: when it is new, and shortly before it is due. A new message is returned with its
%% delivery time, unless that is near. A due message goes to all queues that are bound at that moment, and is settled once
%% each of them has confirmed it. A crash at any point loses nothing, because unsettled messages are redelivered.
-module(delayed_exchange_worker).
-behaviour(gen_server).
-export([start_link/1, leave/1]).
-export([init/1, handle_continue/2, handle_call/3, handle_cast/2, handle_info/2, terminate/2]).

%% Milliseconds for which settlements and returns are batched, into one command each.
-define(SETTLE_AFTER, 20).
-define(RETURN_AFTER, 1000).
%% Bytes of messages in memory, above which no more are read from the queue: for one worker, and for all on a node.
-define(MOST, 64000000).
-define(MOST_OF_ALL, 256000000).
%% Messages in flight, not counting those for silent queues. After a crash these may arrive twice.
-define(MOST_GOING, 5000).
%% Milliseconds without an answer after which a target queue gets no more messages (SILENT), and after which its
%% unconfirmed messages are returned for a retry (LOST). These may then reach it twice. SILENT outlasts an election and a
%% saturated node's confirms, because retries are paced and let younger messages go first.
-define(SILENT, 15000).
-define(LOST, 60000).
%% Milliseconds for a worker to finish its deliveries in flight after a leader change.
-define(LEAVE, 1500).
%% Milliseconds after which the queue of a deleted exchange may be removed. By then its last publishers are done.
-define(ABANDONED, 5000).

-record(state, {queue,
                exchange,
                client,                 % of the delay queue
                reader,
                lease = delayed_exchange_lease:new(),
                unread = queue:new(),   % deliveries of that queue, for the reader
                is_reading = false,
                most = ?MOST,
                held = gb_trees:empty(),% {due, id} => message: not due yet
                going = #{},            % id => #going{}
                bytes = 0,              % of held and going
                targets = #{},          % queue name => #target{}
                stuck = 0,              % number of messages in flight to silent queues
                settle = [],            % ids
                return = #{},           % {time, queues left} => ids
                turns = #{},            % queues left => time of their last paced retry
                strays = 0,             % messages dropped since the last check
                timers = #{},           % name => timer
                late = {0, 0, 0},       % minute, highest lateness in it, and in the one before
                alone,                  % since when the exchange has been missing
                leaving}).              % the caller of leave/1

-record(going, {due, size, open, left = [], % open: queues yet to answer; left: queues that refused
                is_routed = true}).         % false on its way to `unroutable`
-record(target, {sender, out = 0, heard, is_silent = false}). % out: number of messages without an answer

start_link(QName) -> gen_server:start_link(?MODULE, QName, []).

%% Asks an earlier worker to finish its deliveries and stop. The call times out, because it may be dead or partitioned.
leave(Pid) -> try gen_server:call(Pid, leave, ?LEAVE) catch exit:_ -> ok end.

init(QName) ->
    process_flag(trap_exit, true),
    delayed_exchange_topic:keep_index(),
    {ok, #state{queue = QName, exchange = delayed_exchange_queue:exchange_of(QName)}, {continue, consume}}.

handle_continue(consume, #state{queue = QName} = S) ->
    erlang:send_after(1000, self(), look),
    {ok, Reader} = delayed_exchange_reader:start_link(self(), QName),
    {noreply, S#state{reader = Reader, client = delayed_exchange_client:consume(QName)}}.

handle_call(leave, From, S) -> next(S#state{leaving = From}).

handle_cast({queue_event, _, _} = Event, #state{unread = Unread} = S) ->
    case delayed_exchange_reader:is_delivery(Event) of
        true -> next(S#state{unread = queue:in({erlang:monotonic_time(millisecond), Event}, Unread)});
        false -> hear([Event], S)
    end.

handle_info({read, Events}, S) -> hear(Events, S#state{is_reading = false});
handle_info(stale, #state{leaving = undefined} = S) -> next(S#state{leaving = {self(), stale}}); % for a new worker
handle_info({sent, QName, News}, S) -> next(lists:foldl(fun(New, A) -> sent(QName, New, A) end, S, News));
handle_info({gone, QName}, S) -> next(give_up(QName, taken, S));
handle_info(due, S) -> next(fired(due, S));
handle_info(settle, S) -> next(settle(fired(settle, S)));
handle_info(return, S) -> next(return(fired(return, S)));
handle_info(look, S) ->
    case is_replaced(S) of
        true -> {stop, normal, S#state{client = undefined}};
        false -> look(S)
    end;
handle_info({'EXIT', Reader, Reason}, #state{reader = Reader} = S) -> {stop, Reason, S};
handle_info({'EXIT', Pid, Reason}, #state{targets = Targets} = S) ->
    case [QName || QName := #target{sender = Sender} <- Targets, Sender =:= Pid] of
        [QName] -> next(give_up(QName, refused, S)); % its sender crashed
        [] when Reason =:= normal; Reason =:= killed -> {noreply, S};
        [] -> {stop, Reason, S}
    end;
handle_info(_, S) -> {noreply, S}.

terminate(_, #state{client = undefined}) -> ok;
terminate(_, S) -> _ = settle(return(S)), ok.

%% ---- Receiving from the delay queue ----

hear([], S) -> next(S);
hear([Event | Events], #state{client = Client0} = S) ->
    case delayed_exchange_client:hear(Event, Client0) of
        {ok, Client, News} -> hear(Events, news(News, S#state{client = Client}));
        {gone, _} -> {stop, normal, S#state{client = undefined}}
    end.

news(News, S) ->
    lists:foldl(fun({message, Id, Msg}, A) -> arrived(Id, Msg, A); (_, A) -> A end, S, News).

%% Routing a stray would duplicate it, or publish it to an exchange that its sender may not write to.
arrived(Id, Msg, #state{settle = Settle, strays = Strays} = S) ->
    case delayed_exchange_message:is_stray(Msg) of
        true -> start(settle, ?SETTLE_AFTER, S#state{settle = [Id | Settle], strays = Strays + 1});
        false -> schedule(Id, Msg, S)
    end.

schedule(Id, Msg, S) ->
    Due = delayed_exchange_message:due(Msg),
    case delayed_exchange_time:near(Due) of
        true ->
            hold(Due, Id, Msg, S);
        false ->
            case delayed_exchange_message:expires(Msg) of
                true -> replace(Id, Msg, S);
                false -> return(delayed_exchange_time:return(Due), delayed_exchange_message:left(Msg), Id, S)
            end
    end.

hold(Due, Id, Msg, #state{queue = QName, held = Held, bytes = Bytes} = S) ->
    case delayed_exchange_lease:covers(QName, Msg, S#state.lease) of
        {true, Lease} ->
            S#state{lease = Lease, held = gb_trees:insert({Due, Id}, Msg, Held),
                    bytes = Bytes + delayed_exchange_message:size(Msg)};
        {false, Lease} ->
            return(delayed_exchange_time:return(Due), delayed_exchange_message:left(Msg), Id, S#state{lease = Lease})
    end.

%% A message that came through another exchange has a running TTL. It is replaced by a copy whose TTL is paused.
replace(Id, Msg, #state{queue = QName, going = Going, bytes = Bytes} = S) ->
    Size = delayed_exchange_message:size(Msg),
    New = #going{due = delayed_exchange_time:now(), size = Size, open = [{QName, #{}}]},
    Copy = delayed_exchange_message:set_aside_ttl(Msg),
    send({QName, #{}}, Id, Copy, S#state{going = Going#{Id => New}, bytes = Bytes + Size}).

%% ---- Delivering ----

%% Pending returns are sent before stopping, because they record which queues still need each message.
next(#state{leaving = From, going = Going} = S0) when From =/= undefined, map_size(Going) =:= 0 ->
    S = settle(return(S0)),
    _ = delayed_exchange_client:stop_consuming(S#state.queue, S#state.client),
    gen_server:reply(From, ok),
    {stop, normal, S#state{client = undefined}};
next(#state{leaving = From} = S) when From =/= undefined -> {noreply, S};
next(S0) ->
    #state{bytes = Bytes, most = Most, unread = Unread} = S = send_due(S0),
    case S#state.is_reading orelse Bytes >= Most orelse is_behind(S) orelse queue:is_empty(Unread) of
        true -> {noreply, S};
        false ->
            Rest = delayed_exchange_reader:read(S#state.reader, Unread, Most - Bytes),
            {noreply, S#state{unread = Rest, is_reading = true}}
    end.

%% A backlog stays in the queue, where a small message takes far less memory than here.
is_behind(#state{held = Held}) ->
    gb_trees:size(Held) >= ?MOST_GOING andalso element(1, element(1, gb_trees:smallest(Held))) < delayed_exchange_time:now().

send_due(#state{held = Held, going = Going, stuck = Stuck} = S) ->
    case gb_trees:is_empty(Held) orelse map_size(Going) >= ?MOST_GOING + Stuck of
        true -> S;
        false ->
            {{Due, Id}, Msg, Rest} = gb_trees:take_smallest(Held),
            case Due - delayed_exchange_time:now() of
                Early when Early > 0 -> start(due, Early, S);
                _ -> send_due(go(Due, Id, Msg, S#state{held = Rest}))
            end
    end.

go(Due, Id, Msg0, #state{queue = QName, exchange = XName} = S) ->
    Msg = delayed_exchange_message:released(Msg0),
    Fate = case delayed_exchange_message:left(Msg0) of
               all -> delayed_exchange_unroutable:fate(QName, Msg0, delayed_exchange_message:targets(XName, Msg));
               Left -> {deliver, Left}
           end,
    New = #going{due = Due, size = delayed_exchange_message:size(Msg0)},

    case Fate of
        {deliver, Targets} ->
            send_to_all(Id, Msg, New#going{open = Targets}, S);
        {keep, Target} ->
            send_to_all(Id, delayed_exchange_unroutable:letter(QName, Msg), New#going{open = [Target], is_routed = false}, S);
        wait ->
            answered_by_all(Id, New#going{left = all}, S);
        drop ->
            delayed_exchange_stats:dropped(XName),
            answered_by_all(Id, New, S);
        unknown ->
            return(delayed_exchange_time:retry(Due), all, Id, S#state{bytes = S#state.bytes - New#going.size})
    end.

send_to_all(Id, Msg, #going{open = Targets} = New, #state{going = Going} = S) ->
    lists:foldl(fun(Target, A) -> send(Target, Id, Msg, A) end, S#state{going = Going#{Id => New}}, Targets).

send({QName, _} = Target, Id, Msg, #state{targets = Targets} = S0) ->
    Now = delayed_exchange_time:now(),
    case Targets of
        #{QName := #target{is_silent = true}} -> answered(QName, refused, Id, S0);
        #{QName := #target{sender = Sender, out = Out, heard = Heard0} = T} ->
            delayed_exchange_sender:send(Sender, Target, Msg, Id),
            Heard = case Out of 0 -> Now; _ -> Heard0 end,
            S0#state{targets = Targets#{QName := T#target{out = Out + 1, heard = Heard}}};
        _ ->
            {ok, Sender} = delayed_exchange_sender:start_link(self(), QName),
            send(Target, Id, Msg, S0#state{targets = Targets#{QName => #target{sender = Sender, heard = Now}}})
    end.

sent(QName, {Answer, Ids}, #state{exchange = XName, targets = Targets0} = S) ->
    case Answer of
        taken -> delayed_exchange_stats:delivered(XName, QName, length(Ids));
        refused -> ok
    end,

    Targets = case Targets0 of
                  #{QName := #target{out = Out} = T} ->
                      Targets0#{QName := T#target{out = Out - length(Ids), heard = delayed_exchange_time:now(),
                                                  is_silent = false}};
                  _ -> Targets0 % given up meanwhile
              end,
    lists:foldl(fun(Id, A) -> answered(QName, Answer, Id, A) end, S#state{targets = Targets}, Ids).

answered(QName, Answer, Id, #state{going = Going} = S) ->
    case Going of
        #{Id := #going{open = Open, left = Left} = G0} ->
            case lists:keytake(QName, 1, Open) of
                false -> S;
                {value, Target, Rest} ->
                    G = G0#going{open = Rest, left = case Answer of taken -> Left; refused -> [Target | Left] end},
                    case Rest of
                        [] -> answered_by_all(Id, G, S#state{going = maps:remove(Id, Going)});
                        _ -> S#state{going = Going#{Id := G}}
                    end
            end;
        _ -> S
    end.

%% Queues that refused the message, because they are full or unavailable, get a retry. The others do not get it again.
%% A message that `unroutable` refused is routed anew, because a queue may be bound by then.
answered_by_all(Id, #going{is_routed = false, left = [_]} = G, S) ->
    answered_by_all(Id, G#going{left = all}, S);
answered_by_all(Id, #going{due = Due, size = Size, left = Left}, #state{queue = QName, bytes = Bytes} = S0) ->
    {Minute, Most, Last} = S0#state.late,
    Late = max(Most, delayed_exchange_time:now() - Due),
    S = S0#state{bytes = Bytes - Size, late = {Minute, Late, Last}},
    case Left of
        [] -> start(settle, ?SETTLE_AFTER, S#state{settle = [Id | S#state.settle]});
        [{QName, _}] -> return(delayed_exchange_time:retry(Due), all, Id, S); % see replace/3
        _ ->
            {Time, Turn} = delayed_exchange_time:paced_retry(Due, maps:get(Left, S#state.turns, 0)),
            return(Time, Left, Id, S#state{turns = (S#state.turns)#{Left => Turn}})
    end.

%% Stops a target queue's sender, and records Answer for all of its unconfirmed messages.
give_up(QName, Answer, #state{targets = Targets, going = Going} = S) ->
    case Targets of
        #{QName := #target{sender = Sender}} -> exit(Sender, kill);
        _ -> ok
    end,
    Ids = [Id || Id := #going{open = Open} <- Going, lists:keymember(QName, 1, Open)],
    lists:foldl(fun(Id, A) -> answered(QName, Answer, Id, A) end, S#state{targets = maps:remove(QName, Targets)}, Ids).

%% ---- Settling and returning to the delay queue ----

settle(#state{settle = []} = S) -> S;
settle(#state{queue = QName, client = Client0, settle = Ids} = S) ->
    {ok, Client, News} = delayed_exchange_client:settle(QName, complete, lists:reverse(Ids), Client0),
    news(News, S#state{client = Client, settle = []}).

return(Time, Left, Id, #state{return = Return} = S) ->
    Key = {Time, Left},
    start(return, ?RETURN_AFTER, S#state{return = Return#{Key => [Id | maps:get(Key, Return, [])]}}).

return(#state{queue = QName, return = Return} = S0) ->
    lists:foldl(fun({Outcome, Ids}, #state{client = Client0} = S) ->
                        {ok, Client, News} = delayed_exchange_client:settle(QName, Outcome, Ids, Client0),
                        news(News, S#state{client = Client})
                end, S0#state{return = #{}}, delayed_exchange_client:batches(QName, Return)).

%% ---- Once a second ----

%% Another node's worker takes over by asking this one to leave. A partitioned node misses that request, and its manager
%% starts no other worker while this one lives. So an idle worker checks that it is still a consumer. A busy one need not:
%% either it still receives messages, or it is soon idle.
is_replaced(#state{queue = QName, held = Held, going = Going}) ->
    gb_trees:is_empty(Held) andalso map_size(Going) =:= 0 andalso not delayed_exchange_client:is_consumer(QName).

%% A silent queue's messages are not kept until LOST if they leave no memory for those of other queues.
look_at(QName, #target{out = Out, heard = Heard} = T, #state{targets = Targets, bytes = Bytes, most = Most} = S) ->
    case delayed_exchange_time:now() - Heard of
        Silence when Out =:= 0, Silence > ?LOST -> give_up(QName, taken, S);
        Silence when Out =:= 0; Silence =< ?SILENT -> S;
        Silence when Silence > ?LOST; Bytes > Most -> give_up(QName, refused, S);
        _ -> S#state{stuck = S#state.stuck + Out, targets = Targets#{QName := T#target{is_silent = true}}}
    end.

look(#state{queue = QName, exchange = XName, late = {Minute0, Most, Last}, going = Going} = S0) ->
    erlang:send_after(1000, self(), look),
    Now = delayed_exchange_time:now(),
    Oldest = lists:min([Now | [Due || _ := #going{due = Due} <- Going]]),
    delayed_exchange_manager:tell_late(QName, lists:max([Most, Last, Now - Oldest])),
    S0#state.strays > 0 andalso
        logger:warning("Dropped ~b messages that reached ~ts without passing its delayed exchange",
                       [S0#state.strays, rabbit_misc:rs(QName)]),
    Turns = #{Left => Turn || Left := Turn <- S0#state.turns, Turn > Now},
    S1 = case Now div 60000 of Minute0 -> S0; Minute -> S0#state{late = {Minute, 0, Most}} end,
    Share = min(?MOST, ?MOST_OF_ALL div max(1, delayed_exchange_manager:workers())),
    S = maps:fold(fun look_at/3, S1#state{stuck = 0, strays = 0, turns = Turns, most = Share}, S1#state.targets),
    %% RabbitMQ's health checks report a probe's queue while it exists, because it has one replica.
    Alone = case quorum_compat_queue:is_of_probe(QName) of true -> 0; false -> S#state.alone end,
    case {delayed_exchange_queue:exists(XName), Alone} of
        {true, _} -> next(S#state{alone = undefined});
        {false, undefined} -> next(S#state{alone = Now});
        {false, Since} when Now - Since > ?ABANDONED, map_size(Going) =:= 0 ->
            _ = delayed_exchange_queue:remove_if_unused(QName),
            next(S#state{alone = Now});
        _ -> next(S)
    end.

%% ---- Timers ----

%% Keeps one timer for each name: the earliest that was requested.
start(Name, After, #state{timers = Timers} = S) ->
    At = erlang:monotonic_time(millisecond) + After,
    case Timers of
        #{Name := {Earlier, _}} when Earlier =< At -> S;
        #{Name := {_, Later}} -> _ = erlang:cancel_timer(Later), start_at(Name, At, S);
        _ -> start_at(Name, At, S)
    end.

start_at(Name, At, #state{timers = Timers} = S) ->
    S#state{timers = Timers#{Name => {At, erlang:send_after(At, self(), Name, [{abs, true}])}}}.

fired(Name, #state{timers = Timers} = S) -> S#state{timers = maps:remove(Name, Timers)}.
