%% Decides what becomes of a message that a full queue refuses, if its publisher awaits no confirm. RabbitMQ discards it.
%%
%% It goes to the queue's own dead-letter exchange, unless the cluster's limit would thus end its TTL early. If no queue has
%% taken it, its publisher is told, unless each one has accepted the loss.
%%
%% All of this runs in the publisher's channel, session or connection, whose queue clients see to the targets' limits and
%% flow control. A quorum queue's client refuses at once, and a classic queue answers later.
-module(safeguard_refusals).
-include_lib("rabbit_common/include/resource.hrl").
-export([enqueue/4, deliver/5, handle_event/4, report/5, tell_by/1, take_verdict/0]).

-internals([{state, queue_status}]).

%% It travels to a classic queue as the delivery's `mandatory` flag, which no version reads. For a message that is on its
%% way to a dead-letter exchange, `origin` has the queue that refused it first.
-record(ticket, {id :: integer(), targets :: non_neg_integer(), way :: way(), origin = none :: none | {refusal(), #ticket{}}}).
%% `sizes` are those of a classic queue.
-record(refusal, {queue :: rabbit_amqqueue:name(), message :: mc:state() | undefined,
                  sizes = unknown :: queue_settings:sizes() | unknown}).

%% Keys of the process dictionary.
-define(WAY, refusals_way).
-define(FULL, refusals_full).
-define(VERDICT, refusals_verdict).
-define(OPEN, refusals_open).
-define(LIMITS, refusals_limits).

%% Messages of which only some targets have refused so far. Flow control keeps a classic queue within fewer.
-define(MOST_OPEN, 2000).
%% Milliseconds for a queue's answer, and for which that counts.
-define(TIMEOUT, 1000).
%% A quorum queue refuses until it has drained to this share of its limit (LOW_LIMIT, rabbit_fifo.hrl).
-define(LOW_LIMIT, 0.8).

-type refusal() :: #refusal{}.
%% How a publisher is told. The AMQP 1.0 link is one whose message is settled already.
-type way() :: return | close | {link, non_neg_integer()}.
-type verdict() :: {return, mc:state()} | {close | {link, non_neg_integer()}, binary()}.

%% ---- Guards ----

%% It also refuses the first message for a queue that it cannot reach.
-spec enqueue(fun(), rabbit_amqqueue:name(), term(), tuple()) -> term().
enqueue(Enqueue, QName, Msg, State) ->
    case Enqueue(QName, Msg, State) of
        {reject_publish, Client} = Refusal ->
            note_full(QName, element(safeguard_code:internal(rabbit_fifo_client, {state, queue_status}), Client)),
            Refusal;
        Taken ->
            Taken
    end.

note_full(QName, reject_publish) -> put(?FULL, [QName | take_full()]);
note_full(_, _) -> ok.

take_full() -> case erase(?FULL) of undefined -> []; Queues -> Queues end.

-spec deliver(fun(), list(), mc:state(), map(), term()) -> term().
deliver(Deliver, Targets, Msg, Options, State) ->
    case ticket(Targets, Options, State) of
        none ->
            Deliver(Targets, Msg, Options, State);
        Ticket ->
            Result = Deliver(Targets, Msg, Options#{mandatory => Ticket}, State),
            Full = take_full() ++ rejecting(Result),
            lists:foldl(fun(QName, Sofar) -> refused(#refusal{queue = QName, message = Msg}, Ticket, Sofar) end, Result, Full)
    end.

%% A settled message of AMQP 1.0 is confirmed all the same, for the link's flow control.
rejecting({ok, _, Actions}) when is_list(Actions) -> [QName || {rejected, QName, maxlen, _} <- Actions];
rejecting(_) -> [].

ticket(Targets, Options, State) when State =:= stateless; not is_list(Targets); not is_map(Options) ->
    none;
ticket(_, #{mandatory := #ticket{} = Ticket}, _) ->
    Ticket;
ticket(Targets, Options, _) ->
    case {get(?WAY), Options} of
        {{link, _} = Link, _} -> new_ticket(Targets, Link);
        {_, #{correlation := _}} -> none;
        {return, _} -> new_ticket(Targets, return);
        _ -> new_ticket(Targets, close)
    end.

new_ticket(Targets, Way) -> #ticket{id = erlang:unique_integer([monotonic]), targets = length(Targets), way = Way}.

-spec handle_event(fun(), term(), term(), term()) -> term().
handle_event(_, _, {?MODULE, Refusal, Ticket}, State) -> refused(Refusal, Ticket, {ok, State, []});
handle_event(Handle, QName, Event, State) -> Handle(QName, Event, State).

%% In a classic queue's process. Returns false if the sender takes no report, as one of release 0.13 does not.
-spec report(pid(), term(), rabbit_amqqueue:name(), mc:state(), queue_settings:sizes()) -> boolean().
report(Sender, #ticket{} = Ticket, QName, Msg, Sizes) ->
    gen_server:cast(Sender, {queue_event, QName, {?MODULE, #refusal{queue = QName, message = Msg, sizes = Sizes}, Ticket}}),
    true;
report(_, _, _, _, _) ->
    false.

%% ---- For the guards of the protocols ----

%% Applies to the calling process's next messages.
-spec tell_by(way()) -> term().
tell_by(Way) -> put(?WAY, Way).

%% What the publisher is to be told after a delivery or an event.
-spec take_verdict() -> verdict() | undefined.
take_verdict() -> erase(?VERDICT).

%% ---- One refusal ----

refused(#refusal{queue = QName, message = Msg} = Refusal, #ticket{origin = none} = Ticket, {ok, State, Actions} = Result) ->
    maybe
        {ok, Letter, [_ | _] = Targets} ?= safeguard_spills:route(QName, Msg),
        true ?= not safeguard_spills:has_ttl(QName, Msg) orelse limit(Refusal) =/= of_cluster,

        Next = (new_ticket(Targets, Ticket#ticket.way))#ticket{origin = {Refusal, Ticket}},
        {ok, After, More} ?= rabbit_queue_type:deliver(Targets, Letter, #{mandatory => Next}, State),
        {ok, After, Actions ++ More}
    else
        _ -> lost(Refusal, Ticket), Result
    end;
refused(#refusal{queue = QName} = Refusal, #ticket{origin = {First, Original}} = Ticket, Result) ->
    case by_all(Refusal, Ticket) of
        [] -> safeguard_dropped:count(QName);
        _ -> lost(First, Original)
    end,
    Result;
refused(_, _, Error) ->
    Error.

lost(#refusal{queue = QName, message = Msg} = Refusal, #ticket{way = Way} = Ticket) ->
    case {by_all(Refusal, Ticket), Way} of
        {[_ | _], return} ->
            put(?VERDICT, {return, Msg});
        {Refusals, _} ->
            safeguard_dropped:count(QName),
            close(Way, lists:search(fun(One) -> limit(One) =/= accepted end, Refusals))
    end.

%% The message's refusals if this is that of its last target, and otherwise none.
by_all(Refusal, #ticket{targets = 1}) ->
    [Refusal];
by_all(#refusal{queue = QName, sizes = Sizes}, #ticket{id = Id, targets = Count}) ->
    Open = case get(?OPEN) of undefined -> gb_trees:empty(); Found -> Found end,
    Earlier = case gb_trees:lookup(Id, Open) of {value, Some} -> Some; none -> [] end,

    case [{QName, Sizes} | Earlier] of
        All when length(All) >= Count ->
            put(?OPEN, gb_trees:delete_any(Id, Open)),
            [#refusal{queue = Name, sizes = Held} || {Name, Held} <- All];
        Sofar ->
            put(?OPEN, bounded(gb_trees:enter(Id, Sofar, Open))),
            []
    end.

bounded(Open) ->
    case gb_trees:size(Open) > ?MOST_OPEN of
        true -> element(3, gb_trees:take_smallest(Open));
        false -> Open
    end.

close(_, false) ->
    ok;
close(Way, {value, #refusal{queue = #resource{name = Name}}}) ->
    Text = <<"a full queue refused a message; consume or purge queue '", (vhost_budget:short_name(Name))/binary, "'">>,
    case safeguard_flow:is_feeder_and_publisher() of
        true -> self() ! {shutdown, Text};
        false -> put(?VERDICT, {Way, Text})
    end.

%% ---- Which limit a queue has reached ----

%% That `of_cluster`, or its `own`, or its own at which it has `accepted` the loss. A flood asks once a second.
limit(#refusal{queue = QName} = Refusal) ->
    Now = erlang:monotonic_time(millisecond),
    Known = case get(?LIMITS) of {At, Recent} when Now - At < ?TIMEOUT -> {At, Recent}; _ -> {Now, #{}} end,

    case Known of
        {_, #{QName := Limit}} ->
            Limit;
        {Since, Others} ->
            Limit = case rabbit_amqqueue:lookup(QName) of {ok, Q} -> limit(Q, Refusal); _ -> accepted end,
            put(?LIMITS, {Since, Others#{QName => Limit}}),
            Limit
    end.

limit(Q, Refusal) ->
    HasNoUseForIt = not queue_settings:has_own_exchange(Q) orelse queue_settings:asks_for(<<"reject-publish">>, Q),
    Own = queue_settings:own_limits(Q),

    case Own =:= #{} orelse is_at_other_limit(Q, maps:without(maps:keys(Own), sizes(Q, Refusal))) of
        true -> of_cluster;
        false when HasNoUseForIt -> accepted;
        false -> own
    end.

is_at_other_limit(Q, Sizes) ->
    IsReached = fun({Key, Size}) -> Limit = rabbit_policy:get(Key, Q), is_integer(Limit) andalso Size > Limit * ?LOW_LIMIT end,
    lists:any(IsReached, maps:to_list(Sizes)).

sizes(_, #refusal{sizes = #{} = Sizes}) ->
    Sizes;
sizes(Q, _) ->
    maybe
        rabbit_quorum_queue ?= amqqueue:get_type(Q),
        {ok, _, Overview} ?= quorum_compat_queue:ask(quorum_compat_queue:leader(Q), overview, [], ?TIMEOUT),
        queue_settings:sizes(Overview)
    else
        _ -> #{}
    end.
