%% Bounds the bytes that are on their way from a quorum queue to one consumer's socket.
%%
%% The queue assigns a whole prefetch at once, and RabbitMQ reads all of it into memory, however slow the client is. Here a
%% delivery waits, without its bodies, while the consumer's window is full. The window opens when the socket takes data,
%% so it never depends on the client's acknowledgments. Only a shovel, which has no socket here, opens it by settling.
%%
%% All of this happens in the consumer's channel, session or connection, which never waits for the socket or a replica.
%% For the queue, a waiting message is delivered, and its consumer timeout runs, as it does in stock RabbitMQ.
-module(safeguard_deliveries).
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-export([is_active/0, start_counting/0, is_counting/1, handle_ra_event/5, handle_method/4, cancel/4, settle/6]).

%% Bytes in a full window, which the last delivery may exceed. That is several times a socket's buffer, so it stays busy.
-define(WINDOW, (8 bsl 20)).
%% Bytes between two checks of the socket. At most WINDOW, so that a full window always has a check under way.
-define(CHECK, (2 bsl 20)).
%% Bytes in a shovel's window. A full destination lets it move by that much in 20 s (safeguard_shovels), which must pass a
%% default prefetch of 1,000 messages of 16 MiB within the default consumer timeout of 30 minutes.
-define(SHOVEL_WINDOW, (256 bsl 20)).
%% Bytes of a message that a prefetch bounds well enough: an unlimited one, of 2,000, fills one window.
-define(TINY, (4 bsl 10)).
%% Bytes up to which a waiting message keeps its body. An unlimited prefetch of those takes 32 MiB.
-define(SMALL, (16 bsl 10)).
%% Bytes up to which successive messages without bodies are fetched together. Their replica does nothing else meanwhile.
-define(BATCH, (512 bsl 10)).
%% Milliseconds until a queue that did not answer is asked again.
-define(RETRY, 250).

-type state() :: tuple().
-type id() :: non_neg_integer().
-type waiting() :: {delivery, From :: term(), [id()], Bytes :: non_neg_integer(), Content :: tuple() | none}
                 | {gone, [id()]}
                 | {event, From :: term(), tuple()}.

-record(window, {ref :: integer(), % higher for a later window
                 queue :: tuple(),
                 tag :: binary(),
                 %% Bytes since the consumer's start.
                 sent = 0 :: non_neg_integer(),
                 checked = 0 :: non_neg_integer(),
                 passed = 0 :: non_neg_integer(),
                 %% Only for a shovel: the bytes of each message.
                 unsettled = #{} :: #{id() => non_neg_integer()},
                 waiting = queue:new() :: queue:queue(waiting()),
                 %% Why the first of them cannot be sent yet.
                 pause = none :: none | fetching | retrying | behind,
                 timed_out = false :: boolean(),
                 %% RabbitMQ's record of a canceled consumer, and any reply that follows its last delivery.
                 canceled = false :: false | {tuple(), tuple() | undefined}}).

%% No delivery may wait unless its consumer's cancellation is guarded too. Without the other guard, our events would crash.
-spec is_active() -> boolean().
is_active() ->
    IsNeeded = fun(#{name := <<"rabbit_quorum_queue:cancel/3", _/binary>>}) -> true;
                  (#{name := <<"rabbit_fifo_client:handle_ra_event/4", _/binary>>}) -> true;
                  (_) -> false
               end,
    not lists:any(IsNeeded, plugin_optional:left_out()).

%% A process has no windows, and so almost no cost, until it gets a larger message or a consumer that no prefetch bounds.
-spec start_counting() -> ok.
start_counting() ->
    put(?MODULE, counts),
    ok.

-spec is_counting(pid()) -> boolean().
is_counting(Pid) -> process_info(Pid, {dictionary, ?MODULE}) =:= {{dictionary, ?MODULE}, counts}.

%% Part of the guard in safeguard_client_state.
-spec handle_ra_event(fun(), tuple(), term(), term(), state()) -> tuple().
handle_ra_event(Handle, QName, safeguard_handovers, {Deadline, Answer}, State) ->
    case hand_over(Handle, [Window#window{pause = none} || Window <- windows(State)], Deadline, State, []) of
        {protocol_error, _, _, _} = Error ->
            Error;
        {Outcome, Next, Actions} ->
            safeguard_handovers:set_waiting(QName, Outcome =:= unsent),
            Answer(Outcome),
            {ok, Next, lists:append(lists:reverse(Actions))}
    end;
handle_ra_event(Handle, QName, From, Event, State) ->
    case get(?MODULE) of
        counts ->
            event(Handle, QName, From, Event, State);
        undefined ->
            case safeguard_checkouts:outlet() =/= none andalso is_large(Event) of
                true ->
                    start_counting(),
                    event(Handle, QName, From, Event, State);
                false ->
                    Handle(QName, From, Event, State)
            end
    end.

is_large({machine, Delivery}) when element(1, Delivery) =:= delivery, is_list(element(tuple_size(Delivery), Delivery)) ->
    Messages = element(tuple_size(Delivery), Delivery),
    bytes(Delivery, Messages, 0) > ?TINY * length(Messages);
is_large(_) ->
    false.

%% Part of the guard in safeguard_transactions.
-spec handle_method(fun(), tuple(), term(), tuple()) -> term().
handle_method(Handle, #'queue.delete'{queue = Name, if_unused = false, if_empty = false} = Delete, Content, Channel) ->
    Handle(Delete, Content, safeguard_handovers:hand_over_own(Name, Channel));
handle_method(Handle, Method, Content, Channel) ->
    case requeues_all(Method) of
        true ->
            put({?MODULE, recovers}, true),
            try Handle(Method, Content, Channel) after erase({?MODULE, recovers}) end;
        false ->
            Handle(Method, Content, Channel)
    end.

%% Such a method requeues the waiting messages too, or they would overtake the sent ones.
requeues_all(#'basic.nack'{delivery_tag = 0, multiple = true, requeue = true}) -> true;
requeues_all(Method) -> is_record(Method, 'basic.recover') orelse is_record(Method, 'basic.recover_async').

%% ---- Guards of rabbit_quorum_queue ----

%% A client of AMQP 0-9-1 still gets its waiting messages, before any basic.cancel-ok. If they went back to the queue, the
%% next single active consumer would have newer ones by then. Nobody else would take them, so those do go back.
-spec cancel(fun(), tuple(), map(), state()) -> tuple().
cancel(Cancel, Q, #{consumer_tag := Tag} = Spec, Before) ->
    Forget = fun(State) -> forget(Tag, State) end,
    Reply = maps:get(ok_msg, Spec, undefined),

    case {safeguard_checkouts:outlet(), waiting_window(Tag, Before)} of
        {_, none} ->
            then(Cancel(Q, Spec, Before), Forget);
        {{channel, _}, #window{timed_out = TimedOut} = Window} when not TimedOut; Reply =/= undefined ->
            Canceled = Window#window{canceled = {map_get(Tag, safeguard_checkouts:consumers(Before)), Reply}},
            then(Cancel(Q, Spec#{ok_msg => undefined}, Before), fun(State) -> store(Canceled, Forget(State)) end);
        {_, Window} ->
            %% A removal returns everything in one step. With automatic acknowledgments, that is only what was not sent.
            case maps:get(reason, Spec, cancel) =:= remove orelse not safeguard_checkouts:acknowledges(Tag, Before) of
                true ->
                    then(Cancel(Q, Spec#{reason => remove}, Before), Forget);
                false ->
                    Ids = unsent_ids(Window, Before),
                    then(Cancel(Q, Spec, Before), fun(State) -> safeguard_checkouts:give_back(Tag, Ids, Forget(State)) end)
            end
    end;
cancel(Cancel, Q, Spec, State) ->
    Cancel(Q, Spec, State).

-spec settle(fun(), tuple(), term(), term(), [id()], state()) -> tuple().
settle(Settle, QName, requeue, Tag, Ids, Before) ->
    {State, Actions} = open_and_settle(Settle, QName, requeue, Tag, Ids, Before),

    case get({?MODULE, recovers}) =:= true andalso get(?MODULE) =:= counts of
        true ->
            Windows = [Window || Window <- windows(State), Window#window.tag =:= Tag],
            {lists:foldl(fun requeue_waiting/2, State, Windows), Actions};
        false ->
            {State, Actions}
    end;
settle(Settle, QName, Outcome, Tag, Ids, State) ->
    open_and_settle(Settle, QName, Outcome, Tag, Ids, State).

requeue_waiting(#window{canceled = {_, _}} = Window, State) ->
    finish(Window, State);
requeue_waiting(#window{tag = Tag} = Window, State) ->
    Emptied = store(Window#window{waiting = queue:new()}, State),

    case unsent_ids(Window, State) of
        [] -> Emptied;
        Ids -> safeguard_checkouts:skip(Tag, Ids, Emptied)
    end.

open_and_settle(Settle, QName, Outcome, Tag, Ids, State) ->
    case get(?MODULE) =:= counts andalso safeguard_checkouts:outlet() =:= shovel andalso find(Tag, State) of
        #window{passed = Passed, unsettled = Unsettled} = Window ->
            Bytes = lists:sum(maps:values(maps:with(Ids, Unsettled))),
            Opened = Window#window{passed = Passed + Bytes, unsettled = maps:without(Ids, Unsettled)},
            case is_waiting(Window) of
                true -> notify(self(), message(Window, {passed, 0}));
                false -> ok
            end,
            Settle(QName, Outcome, Tag, Ids, store(Opened, State));
        _ ->
            Settle(QName, Outcome, Tag, Ids, State)
    end.

then({ok, State}, Change) -> {ok, Change(State)};
then(Error, _) -> Error.

%% ---- Events ----

event(Handle, QName, From, {machine, {delivery, _, [_ | _]} = Delivery}, State) ->
    delivery(Handle, QName, From, Delivery, State);
event(Handle, QName, From, {machine, {delivery, _, _Plan, [_ | _]} = Delivery}, State) ->
    delivery(Handle, QName, From, Delivery, State);
%% A session takes a credit reply to mean that it has all earlier deliveries.
event(Handle, QName, From, {machine, Reply} = Event, State) when element(1, Reply) =:= credit_reply ->
    case waiting_window(element(2, Reply), State) of
        none -> Handle(QName, From, Event, State);
        Window -> {ok, store(line_up({event, From, Reply}, Window), State), []}
    end;
event(Handle, _, ?MODULE, {Tag, Ref, Step}, State) ->
    case {find(Tag, State), find(Ref, State)} of
        {#window{ref = Ref} = Window, _} -> step(Handle, Step, Window, State);
        {_, #window{} = Canceled} -> step(Handle, Step, Canceled, State);
        _ -> {ok, State, []}
    end;
event(Handle, QName, From, {machine, eol} = Deleted, State) ->
    lists:foreach(fun reply/1, windows(State)),
    safeguard_handovers:set_waiting(QName, false),
    Handle(QName, From, Deleted, State);
event(Handle, QName, From, {machine, {released, _, Tag, _, timeout}} = Event, State) ->
    case waiting_window(Tag, State) of
        none -> Handle(QName, From, Event, State);
        Window -> Handle(QName, From, Event, store(Window#window{timed_out = true}, State))
    end;
event(Handle, QName, From, Event, State) ->
    Handle(QName, From, Event, State).

delivery(Handle, QName, From, Delivery, State) ->
    Tag = element(2, Delivery),

    case safeguard_checkouts:consumers(State) of
        #{{?MODULE, Tag} := Window} -> send_or_wait(Handle, From, Delivery, Window, State);
        #{Tag := _} -> send_or_wait(Handle, From, Delivery, new_window(QName, Tag, State), State);
        _ -> Handle(QName, From, {machine, Delivery}, State)
    end.

new_window(QName, Tag, State) -> take_turn(#window{ref = erlang:unique_integer([monotonic]), queue = QName, tag = Tag}, State).

%% A consumer's messages follow those of the channel's canceled ones.
take_turn(#window{ref = Ref} = Window, State) ->
    case [Earlier || #window{ref = Earlier, canceled = {_, _}} <- windows(State), Earlier < Ref] of
        [] -> Window#window{pause = none};
        _ -> Window#window{pause = behind}
    end.

send_or_wait(Handle, From, Delivery, #window{queue = QName} = Window, State) ->
    Messages = element(tuple_size(Delivery), Delivery),
    Bytes = bytes(Delivery, Messages, 0),

    case is_full(Window) orelse is_waiting(Window) orelse Window#window.pause =:= behind of
        true ->
            Waiting = {delivery, From, [Id || {Id, _} <- Messages], Bytes, content(Delivery, Bytes div length(Messages))},
            {ok, store(line_up(Waiting, Window), State), []};
        false ->
            case Handle(QName, From, {machine, Delivery}, State) of
                {ok, Next, Actions} -> {ok, store(count(Bytes, Actions, Window), Next), Actions};
                Other -> Other
            end
    end.

%% A delivery has either its messages, or a plan to read them from the log.
bytes(_, [], Sum) ->
    Sum;
bytes({delivery, _, _} = Delivery, [{_, {Header, _}} | Rest], Sum) ->
    bytes(Delivery, Rest, Sum + rabbit_fifo:get_header(size, Header));
bytes(Delivery, [{_, Entry} | Rest], Sum) ->
    bytes(Delivery, Rest, Sum + rabbit_fifo:get_header(size, rabbit_fifo:get_msg_header(Entry))).

%% A plan includes the bodies that are not yet in a segment file.
content(Delivery, AverageBytes) when AverageBytes =< ?SMALL ->
    Delivery;
content({delivery, _, Plan, _} = Delivery, _) ->
    case ra_log_read_plan:info(Plan) of
        #{num_read := 0} -> Delivery;
        _ -> none
    end;
content(_, _) ->
    none.

%% A check is an event of its own, because the deliveries that it covers are sent only after their event.
step(_, {check, Sent}, #window{tag = Tag} = Window, State) ->
    Self = self(),
    Passed = message(Window, {passed, Sent}),
    {ok, State, safeguard_outlets:after_sending(safeguard_checkouts:outlet(), Tag, fun() -> notify(Self, Passed) end)};
step(Handle, {passed, Bytes}, #window{passed = Passed} = Window, State) ->
    resume(Handle, Window#window{passed = max(Passed, Bytes)}, State);
%% The result goes in front of the delivery that lacked it, which then counts as a repetition.
step(Handle, {fetched, From, Ids, {ok, Messages}}, #window{tag = Tag} = Window, State) ->
    Delivery = {delivery, Tag, Messages},
    resume(Handle, put_first({delivery, From, Ids, bytes(Delivery, Messages, 0), Delivery}, Window), State);
step(Handle, {fetched, _, Ids, gone}, Window, State) ->
    resume(Handle, put_first({gone, Ids}, Window), State);
step(Handle, {fetched, _, _, unavailable}, Window, State) ->
    erlang:send_after(?RETRY, self(), message(Window, retry)),
    resume(Handle, Window#window{pause = retrying}, State);
step(Handle, retry, Window, State) ->
    resume(Handle, Window#window{pause = none}, State);
step(Handle, turn, #window{pause = behind} = Window, State) ->
    resume(Handle, take_turn(Window, State), State);
step(_, turn, _, State) ->
    {ok, State, []}.

message(#window{queue = QName, tag = Tag, ref = Ref}, Step) -> {'$gen_cast', {queue_event, QName, {?MODULE, {Tag, Ref, Step}}}}.

notify(Pid, Event) ->
    Pid ! Event,
    ok.

%% ---- The window ----

is_full(#window{sent = Sent, passed = Passed}) when Sent - Passed < ?WINDOW -> false;
is_full(#window{sent = Sent, passed = Passed}) -> safeguard_checkouts:outlet() =/= shovel orelse Sent - Passed >= ?SHOVEL_WINDOW.

is_waiting(#window{waiting = Waiting}) -> not queue:is_empty(Waiting).

line_up(Item, #window{waiting = Waiting} = Window) ->
    case join(queue:peek_r(Waiting), Item) of
        {ok, Both} -> Window#window{waiting = queue:in(Both, queue:drop_r(Waiting))};
        none -> Window#window{waiting = queue:in(Item, Waiting)}
    end.

%% RabbitMQ notices a gap only between two deliveries.
join({value, {delivery, From, Earlier, Before, none}}, {delivery, From, [First | _] = Ids, Bytes, none})
  when Before + Bytes =< ?BATCH ->
    case lists:last(Earlier) + 1 of
        First -> {ok, {delivery, From, Earlier ++ Ids, Before + Bytes, none}};
        _ -> none
    end;
join(_, _) ->
    none.

put_first(Item, #window{waiting = Waiting} = Window) -> Window#window{waiting = queue:in_r(Item, Waiting), pause = none}.

count(Bytes, Actions, #window{sent = Before, checked = Checked} = Window) ->
    Sent = Before + Bytes,

    case safeguard_checkouts:outlet() of
        shovel ->
            lists:foldl(fun count_unsettled/2, Window, [Message || {deliver, _, _Ack = true, All} <- Actions, Message <- All]);
        _ when Sent - Checked >= ?CHECK ->
            notify(self(), message(Window, {check, Sent})),
            Window#window{sent = Sent, checked = Sent};
        _ ->
            Window#window{sent = Sent}
    end.

count_unsettled({_, _, Id, _, Message}, #window{sent = Sent, unsettled = Unsettled} = Window) ->
    {_, Bytes} = mc:size(Message),
    Window#window{sent = Sent + Bytes - maps:get(Id, Unsettled, 0), unsettled = Unsettled#{Id => Bytes}}.

%% ---- Waiting deliveries ----

resume(Handle, #window{canceled = false} = Window, State) ->
    case release(Handle, Window, State, undefined, []) of
        {ok, Rest, Next, Actions} -> {ok, store(Rest, Next), Actions};
        Error -> Error
    end;
resume(Handle, #window{tag = Tag, canceled = {_, Reply}} = Window, State) ->
    maybe
        {ok, Rest, Next, Actions} ?= release(Handle, Window, revive(Window, State), undefined, []),
        Canceled = Rest#window{canceled = {map_get(Tag, safeguard_checkouts:consumers(Next)), Reply}},
        Restored = safeguard_checkouts:set_consumers(safeguard_checkouts:consumers(State), Next),

        case is_waiting(Rest) andalso Rest#window.pause =/= retrying of
            true -> {ok, store(Canceled, Restored), Actions};
            false -> {ok, finish(Canceled, Restored), Actions}
        end
    end.

%% RabbitMQ has forgotten a canceled consumer, and may have a successor under its tag. The caller restores that.
revive(#window{tag = Tag, canceled = {Consumer, _}}, State) ->
    safeguard_checkouts:set_consumers((safeguard_checkouts:consumers(State))#{Tag => Consumer}, State).

%% Ends a canceled consumer's window, and returns what is left in it.
finish(#window{tag = Tag, ref = Ref} = Window, State) ->
    Revived = revive(Window, State),
    Returned = safeguard_checkouts:give_back(Tag, unsent_ids(Window, Revived), Revived),
    reply(Window),

    Behind = [Later || #window{pause = behind} = Later <- windows(State)],
    lists:foreach(fun(Later) -> notify(self(), message(Later, turn)) end, Behind),
    forget(Ref, safeguard_checkouts:set_consumers(safeguard_checkouts:consumers(State), Returned)).

reply(#window{canceled = {_, Reply}}) when Reply =/= undefined -> rabbit_channel:send_command(self(), Reply);
reply(_) -> ok.

%% A delivery stays in line after its fetched messages have filled the window, and a new leader repeats deliveries.
unsent_ids(#window{tag = Tag, waiting = Waiting}, State) ->
    safeguard_checkouts:unseen(Tag, lists:usort([Id || {delivery, _, Ids, _, _} <- queue:to_list(Waiting), Id <- Ids]), State).

%% Files holds the open segment file, and Done the actions so far, the latest first.
release(Handle, #window{queue = QName, waiting = Waiting} = Window, State, Files, Done) ->
    case is_full(Window) orelse Window#window.pause =/= none orelse queue:out(Waiting) of
        {{value, Item}, Rest} ->
            case load(Item, Window, State, Files) of
                {ok, From, Event, Bytes, Open} ->
                    case Handle(QName, From, {machine, Event}, State) of
                        {ok, Next, Actions} ->
                            release(Handle, count(Bytes, Actions, Window#window{waiting = Rest}), Next, Open, [Actions | Done]);
                        Error ->
                            close(Open),
                            Error
                    end;
                {skipped, Next} ->
                    release(Handle, Window#window{waiting = Rest}, Next, undefined, Done);
                {fetching, Bodiless} ->
                    Paused = Window#window{waiting = queue:in_r(Bodiless, Rest), pause = fetching},
                    release(Handle, Paused, State, undefined, Done);
                {protocol_error, _, _, _} = Error ->
                    Error
            end;
        _ ->
            close(Files),
            {ok, Window, State, lists:append(lists:reverse(Done))}
    end.

%% Only `ok` leaves a file open. A plan fails once its segment has been compacted or deleted.
load({event, From, Event}, _, _, Files) ->
    {ok, From, Event, 0, Files};
load({delivery, From, _, Bytes, {delivery, _, _} = Delivery}, _, _, Files) ->
    {ok, From, Delivery, Bytes, Files};
load({delivery, From, Ids, Bytes, {delivery, Tag, Plan, Entries}}, Window, State, Files) ->
    try rabbit_fifo:exec_read(Files, Plan, Entries) of
        {Messages, Open} -> {ok, From, {delivery, Tag, Messages}, Bytes, Open}
    catch _:_ -> load({delivery, From, Ids, Bytes, none}, Window, State, Files)
    end;
load({delivery, From, Ids, _, none} = Bodiless, #window{tag = Tag} = Window, State, Files) ->
    close(Files),

    case safeguard_checkouts:unseen(Tag, Ids, State) of
        [] ->
            {skipped, State};
        Unseen ->
            Self = self(),
            Address = Window#window{waiting = queue:new(), unsettled = #{}}, % the other process gets a copy
            Done = fun(Result) -> notify(Self, message(Address, {fetched, From, Unseen, Result})) end,
            safeguard_checkouts:fetch(Tag, Unseen, State, Done),
            {fetching, Bodiless}
    end;
load({gone, Ids}, #window{tag = Tag} = Window, State, Files) ->
    close(Files),

    case safeguard_checkouts:unseen(Tag, Ids, State) of
        [] -> {skipped, State}; % requeued during the fetch
        Unseen -> skip(safeguard_checkouts:outlet(), Unseen, Window, State)
    end.

%% A session or local shovel counts its credit, and would wait forever for messages that have used that up at the queue.
skip(Outlet, _, #window{queue = QName}, _) when Outlet =:= shovel; element(1, Outlet) =:= session ->
    {protocol_error, internal_error,
     "~ts took messages back before they were sent, as after a consumer timeout; "
     "connect again with less link credit or a smaller prefetch", [rabbit_misc:rs(QName)]};
skip(_, Ids, #window{tag = Tag}, State) ->
    {skipped, safeguard_checkouts:skip(Tag, Ids, State)}.

close(undefined) -> ok;
close(Files) -> _ = ra_flru:evict_all(Files), ok.

%% ---- Before a deletion (safeguard_handovers) ----

%% Opens each window again and again, while all that waits in it would fit into memory. Only here does the process wait for
%% a fetch. The result of an earlier one may be beyond a `receive`, in gen_server2's own queue, so the caller resets pauses.
hand_over(_, [], _, State, Done) ->
    {sent, State, Done};
hand_over(Handle, [Window | Others], Deadline, State, Done) ->
    case is_waiting(Window) andalso open_early(Handle, Window, Deadline - erlang:monotonic_time(millisecond), State) of
        false ->
            hand_over(Handle, Others, Deadline, State, Done);
        {ok, Next, Actions} ->
            Rest = [Left || #window{} = Left <- [find(key(Window), Next)], Left#window.pause =/= retrying],
            hand_over(Handle, Rest ++ Others, Deadline, Next, [Actions | Done]);
        unsent ->
            {unsent, State, Done};
        Error ->
            Error
    end.

open_early(_, _, Milliseconds, _) when Milliseconds =< 0 ->
    unsent;
open_early(Handle, #window{pause = fetching, ref = Ref} = Window, Milliseconds, State) ->
    receive
        {'$gen_cast', {queue_event, _, {?MODULE, {_, Ref, {fetched, _, _, _} = Step}}}} -> step(Handle, Step, Window, State)
    after Milliseconds -> unsent
    end;
%% Small messages do not count, because they may wait in memory anyway.
open_early(Handle, #window{sent = Sent, waiting = Waiting} = Window, _, State) ->
    Large = [Bytes || {delivery, _, Ids, Bytes, _} <- queue:to_list(Waiting), Bytes div length(Ids) > ?SMALL],

    case safeguard_handovers:fits(lists:sum(Large)) of
        true -> resume(Handle, Window#window{passed = Sent, unsettled = #{}}, State);
        false -> unsent
    end.

%% ---- Storage ----

%% A window is filed under its consumer's tag, and after a cancellation under its reference.
key(#window{tag = Tag, canceled = false}) -> Tag;
key(#window{ref = Ref}) -> Ref.

find(Key, State) -> maps:get({?MODULE, Key}, safeguard_checkouts:consumers(State), none).

%% The oldest first.
windows(State) -> lists:keysort(#window.ref, [Window || {?MODULE, _} := Window <- safeguard_checkouts:consumers(State)]).

waiting_window(Tag, State) ->
    maybe
        true ?= safeguard_checkouts:outlet() =/= none,
        #window{} = Window ?= find(Tag, State),
        true ?= is_waiting(Window),
        Window
    else _ -> none
    end.

store(#window{queue = QName} = Window, State) ->
    Next = safeguard_checkouts:set_consumers((safeguard_checkouts:consumers(State))#{{?MODULE, key(Window)} => Window}, State),

    case {is_waiting(Window), find(key(Window), State)} of
        {true, _} -> safeguard_handovers:set_waiting(QName, true);
        {false, Old} -> note_end_of_wait(Old, Next)
    end,
    Next.

forget(Key, State) ->
    case safeguard_checkouts:outlet() of
        none ->
            State;
        _ ->
            Next = safeguard_checkouts:set_consumers(maps:remove({?MODULE, Key}, safeguard_checkouts:consumers(State)), State),
            note_end_of_wait(find(Key, State), Next),
            Next
    end.

note_end_of_wait(Old, State) ->
    case Old =/= none andalso is_waiting(Old) of
        true -> safeguard_handovers:set_waiting(Old#window.queue, lists:any(fun is_waiting/1, windows(State)));
        false -> ok
    end.
