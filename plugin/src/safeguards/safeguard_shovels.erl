%% Lets a shovel wait for a full destination without using up its source's delivery limit.
%%
%% Every delivery is published at once, and one that is refused waits in line. A timer tries one of those again, for each
%% routing key in turn, and each that is confirmed lets two more follow. Nothing else waits, except while the destination's
%% team is over its budget: that refusal closes the channel or link, so the shovel opens another, and keeps its source.
%%
%% Before it could reach a consumer timeout, a waiting delivery goes back to the source in the way that counts no failure,
%% and joins the line again when it is redelivered. RabbitMQ before 4.3 has no such way, so there the shovel keeps it.
%%
%% RabbitMQ's shovels can call these functions from one another, so each stores its state before it calls the original.
-module(safeguard_shovels).
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-include_lib("amqp10_common/include/amqp10_framing.hrl").
-export([init_source/2, forward/4, ack/4, nack/3, nack/4, handle_source/3, handle_dest/3, status/2, settle/5, is_active/0]).

%% Milliseconds between two attempts. The pause doubles until one is confirmed.
-define(SHORTEST, 10).
-define(LONGEST, 1000).
%% The same for a team that is over its budget, which is judged no more often (vhost_budget).
-define(BUDGET_PAUSE, 2000).
-define(BUDGET_REFUSAL, "this team is over its budget").
%% Milliseconds after which a delivery in line goes back to the source, well before any consumer timeout.
-define(STALE, 20000).
%% Milliseconds for which a failed publish waits for the event that says why the destination has closed.
-define(EXPLANATION, 500).
%% In the process dictionary while the destination's objection to a message itself is handled, which does count.
-define(OBJECTION, {?MODULE, objection}).

-type shovel() :: map().
-type tag() :: non_neg_integer().
%% What the destination takes for the source's tag: see publish/3.
-type attempt() :: non_neg_integer().

-record(delivery, {tag :: tag(),
                   %% In a fun, because a shovel that crashes logs its state.
                   msg :: fun(() -> mc:state()),
                   keys :: [binary()],
                   since :: integer(),
                   is_from_stream :: boolean(),
                   has_waited = false :: boolean()}).

-record(wait, {%% Whether the source counts every return.
               keeps :: boolean(),
               attempts = 0 :: attempt(),
               sent = gb_trees:empty() :: gb_trees:tree(attempt(), #delivery{}),
               line = queue:new() :: queue:queue(#delivery{}),
               %% Whether an acknowledgment of several could include one that is not confirmed.
               is_reordered = false :: boolean(),
               %% Why new deliveries wait too.
               closed = false :: false | budget | unexplained,
               %% How many of each route have last gone back to the source.
               returned = #{} :: #{term() => pos_integer()},
               highest_offset = -1 :: integer(),
               pause = ?SHORTEST :: pos_integer(),
               timer = none :: none | reference()}).

%% Whether this node's shovels have all of these guards, even if their plugin is enabled later.
-spec is_active() -> boolean().
is_active() ->
    Names = [list_to_binary(Name) || #{owner := Owner, name := Name} <- safeguard_code:guards(),
                                     Owner =:= ?MODULE orelse Owner =:= safeguard_plugins],
    plugin_parts:runs(?MODULE) andalso Names =/= []
        andalso not lists:any(fun(#{name := Name}) -> lists:member(Name, Names) end, plugin_optional:left_out()).

%% ---- rabbit_shovel_behaviour ----

%% The guards work only together, because each translates attempts into tags.
-spec init_source(fun(), shovel()) -> shovel().
init_source(Init, #{ack_mode := AckMode} = Shovel) ->
    case AckMode =:= on_confirm andalso is_active() of
        true -> Init(with_exemption(Shovel#{?MODULE => #wait{keeps = must_keep(Shovel)}}));
        false -> Init(Shovel)
    end.

-spec forward(fun(), tag() | #delivery{}, mc:state() | none, shovel()) -> shovel() | {stop, term()}.
forward(Forward, #delivery{} = Delivery, none, Shovel) -> % its turn has come
    publish(Forward, Delivery, Shovel);
forward(Forward, Tag, Msg, #{?MODULE := Before} = Shovel) ->
    {Delivery, Wait} = delivery(Tag, Msg, Before),
    case take_returned(Delivery, Wait) of
        {false, #wait{closed = false}} -> publish(Forward, Delivery, Shovel#{?MODULE := Wait});
        {_, Rest} -> line_up([Delivery], Shovel#{?MODULE := Rest})
    end;
forward(Forward, Tag, Msg, Shovel) ->
    Forward(Tag, Msg, Shovel).

-spec ack(fun(), attempt(), boolean(), shovel()) -> shovel().
ack(Ack, Attempt, Multiple, #{?MODULE := #wait{is_reordered = IsReordered} = Wait} = Shovel) ->
    {Confirmed, Rest} = take_sent(Attempt, Multiple, Wait),
    Next = Shovel#{?MODULE := after_confirm(Confirmed, Rest)},
    case [Tag || #delivery{tag = Tag} <- Confirmed] of
        [_, _ | _] = Tags when not IsReordered -> Ack(lists:last(Tags), true, Next);
        Tags -> lists:foldl(fun(Tag, Current) -> Ack(Tag, false, Current) end, Next, Tags)
    end;
ack(Ack, Tag, Multiple, Shovel) ->
    Ack(Tag, Multiple, Shovel).

%% From RabbitMQ 4.3.7 on.
-spec nack(fun(), [attempt()], shovel()) -> shovel().
nack(Nack, Attempts, #{?MODULE := Wait} = Shovel) ->
    {Deliveries, Rest} = lists:mapfoldl(fun(Attempt, Current) -> take_sent(Attempt, false, Current) end, Wait, Attempts),
    case get(?OBJECTION) of
        true -> fail(Nack, [Tag || [#delivery{tag = Tag}] <- Deliveries], Shovel#{?MODULE := Rest});
        undefined -> refused(lists:append(Deliveries), Shovel#{?MODULE := Rest})
    end;
nack(Nack, Tags, Shovel) ->
    Nack(Tags, Shovel).

%% Up to RabbitMQ 4.3.6, which ignores objections.
-spec nack(fun(), attempt(), boolean(), shovel()) -> shovel().
nack(_, Attempt, Multiple, #{?MODULE := Wait} = Shovel) ->
    {Deliveries, Rest} = take_sent(Attempt, Multiple, Wait),
    refused(Deliveries, Shovel#{?MODULE := Rest});
nack(Nack, Tag, Multiple, Shovel) ->
    Nack(Tag, Multiple, Shovel).

%% A shovel offers each event to this function first, also those of its destination.
-spec handle_source(fun(), term(), shovel()) -> not_handled | shovel() | {stop, term()}.
handle_source(_, {timeout, Timer, ?MODULE}, #{?MODULE := #wait{timer = Timer, pause = Pause} = Wait} = Shovel) ->
    Slower = Wait#wait{timer = none, pause = max(Pause, min(2 * Pause, ?LONGEST))},
    try_next_key(return_stale(Shovel#{?MODULE := Slower}));
handle_source(_, {timeout, _, ?MODULE}, Shovel) ->
    Shovel;
handle_source(_, {?MODULE, confirmed, _, Count}, #{?MODULE := #wait{closed = budget}} = Shovel) ->
    let_through(2 * Count, Shovel);
handle_source(_, {?MODULE, confirmed, Keys, Count}, #{?MODULE := #wait{line = Line}} = Shovel) ->
    {Same, Others} = with_keys(Keys, queue:to_list(Line)),
    let_through(2 * Count, Same ++ Others, Shovel);
handle_source(_, {?MODULE, failed, Connection, Fail}, Shovel) ->
    case Shovel of
        #{dest := #{current := Connection}} -> Fail();
        _ -> Shovel % reopened since
    end;
handle_source(Handle, Event, #{?MODULE := _, dest := Destination} = Shovel) ->
    case is_budget_refusal(Event, Destination) of
        true -> await_budget(Shovel);
        false -> Handle(Event, Shovel)
    end;
handle_source(Handle, Event, Shovel) ->
    Handle(Event, Shovel).

%% Only an AMQP 1.0 destination says why it does not take a message. RabbitMQ 4.3.6 ignores a refusal with a reason.
-spec handle_dest(fun(), term(), shovel()) -> not_handled | shovel() | {stop, term()}.
handle_dest(Handle, {amqp10_disposition, {Outcome, Tag}} = Event, #{?MODULE := _} = Shovel) when Outcome =/= accepted ->
    case is_full(Outcome) of
        true ->
            Handle({amqp10_disposition, {rejected, Tag}}, Shovel);
        false ->
            put(?OBJECTION, true),
            try Handle(Event, Shovel) after erase(?OBJECTION) end
    end;
handle_dest(Handle, {amqp10_event, _} = Event, #{?MODULE := _} = Shovel) ->
    case Handle(Event, Shovel) of
        not_handled -> Shovel; % of a connection that reopen/1 has closed
        Result -> Result
    end;
handle_dest(Handle, Event, Shovel) ->
    Handle(Event, Shovel).

-spec status(fun(), shovel()) -> {atom(), map()}.
status(Status, #{?MODULE := #wait{closed = budget}} = Shovel) -> setelement(1, Status(Shovel), blocked);
status(Status, Shovel) -> Status(Shovel).

%% ---- rabbit_local_shovel ----

-spec settle(fun(), term(), term(), term(), shovel()) -> shovel().
settle(Settle, {modify, true, false, _} = Failed, Ids, Unacknowledged, #{?MODULE := _} = Shovel) ->
    case get(?OBJECTION) of
        true -> Settle(Failed, Ids, Unacknowledged, Shovel);
        undefined -> Settle(requeue, Ids, Unacknowledged, Shovel)
    end;
settle(Settle, Operation, Ids, Unacknowledged, Shovel) ->
    Settle(Operation, Ids, Unacknowledged, Shovel).

%% ---- Attempts ----

%% A queue's message can have an offset too, if it was once in a stream. That shows when it comes again.
delivery(Tag, Msg, #wait{highest_offset = Highest} = Wait) ->
    Offset = case mc:x_header(<<"x-stream-offset">>, Msg) of
                 {_, Number} when is_integer(Number) -> Number;
                 _ -> -1
             end,
    {#delivery{tag = Tag, msg = fun() -> Msg end, keys = mc:routing_keys(Msg), is_from_stream = Offset > Highest,
               since = erlang:monotonic_time(millisecond)},
     Wait#wait{highest_offset = max(Offset, Highest)}}.

%% Attempts are numbered, so that a confirm of several covers the lower numbers. An AMQP 1.0 destination confirms each
%% alone, and gets the tag, with which it rejects a message that is too large (from RabbitMQ 4.4.1 on).
publish(Forward, #delivery{tag = Tag} = Delivery, #{dest := #{module := rabbit_amqp10_shovel}} = Shovel) ->
    #{?MODULE := Wait, dest := #{unacked := Unconfirmed}} = Next = publish(Forward, Tag, Delivery, Shovel),
    case is_map_key(integer_to_binary(Tag), Unconfirmed) of
        true -> Next;
        false -> Next#{?MODULE := element(2, take_sent(Tag, false, Wait))}
    end;
publish(Forward, Delivery, #{?MODULE := #wait{attempts = Attempts} = Wait} = Shovel) ->
    publish(Forward, Attempts + 1, Delivery, Shovel#{?MODULE := Wait#wait{attempts = Attempts + 1}}).

publish(Forward, Attempt, #delivery{msg = Msg} = Delivery, #{?MODULE := #wait{sent = Sent} = Wait} = Shovel) ->
    CanClose = map_get(module, map_get(dest, Shovel)) =/= rabbit_local_shovel,
    try Forward(Attempt, Msg(), Shovel#{?MODULE := Wait#wait{sent = gb_trees:enter(Attempt, Delivery, Sent)}}) of
        {stop, _} = Stop -> await_explanation(fun() -> Stop end, Delivery, Shovel);
        Next -> Next
    catch Class:Reason:Stack when CanClose, Reason =/= {shutdown, autodelete} ->
        await_explanation(fun() -> erlang:raise(Class, Reason, Stack) end, Delivery, Shovel)
    end.

%% The shovel still fails in the same way, unless a budget turns out to be the cause.
await_explanation(Fail, Delivery, #{?MODULE := Wait, dest := #{current := Connection}} = Shovel) ->
    erlang:send_after(?EXPLANATION, self(), {?MODULE, failed, Connection, Fail}),
    line_up([Delivery], Shovel#{?MODULE := Wait#wait{closed = unexplained}}).

%% The deliveries that a confirm or a refusal is about.
take_sent(Attempt, false, #wait{sent = Sent} = Wait) ->
    case gb_trees:take_any(Attempt, Sent) of
        {Delivery, Rest} -> {[Delivery], Wait#wait{sent = Rest}};
        error -> {[], Wait}
    end;
take_sent(Attempt, true, #wait{sent = Sent} = Wait) ->
    case gb_trees:is_empty(Sent) orelse gb_trees:take_smallest(Sent) of
        {Earliest, Delivery, Later} when Earliest =< Attempt ->
            {More, Rest} = take_sent(Attempt, true, Wait#wait{sent = Later}),
            {[Delivery | More], Rest};
        _ ->
            {[], Wait}
    end.

%% It publishes in a later step, because the caller is still in the middle of its confirms.
after_confirm(Confirmed, #wait{line = Line, sent = Sent} = Wait) ->
    Waited = [Keys || #delivery{has_waited = true, keys = Keys} <- Confirmed],
    case {queue:is_empty(Line), Waited} of
        {true, _} ->
            faster(Wait#wait{closed = false, is_reordered = Wait#wait.is_reordered andalso not gb_trees:is_empty(Sent)});
        {false, []} ->
            Wait;
        {false, _} ->
            self() ! {?MODULE, confirmed, lists:last(Waited), length(Waited)},
            faster(Wait)
    end.

%% A stream has no delivery limit, and never delivers a message again. Waiting would only hold up the other queues.
refused(Deliveries, #{?MODULE := Wait} = Shovel) ->
    {Skipped, Kept} = lists:partition(fun(#delivery{is_from_stream = IsFromStream}) -> IsFromStream end, Deliveries),
    Open = case Wait of
               #wait{closed = budget, pause = Pause} -> Wait#wait{closed = false, pause = min(Pause, ?LONGEST)};
               _ -> Wait
           end,
    lists:foldl(fun return/2, line_up(Kept, Shovel#{?MODULE := Open}), Skipped).

%% ---- The line ----

line_up([], Shovel) ->
    Shovel;
line_up(Deliveries, #{?MODULE := #wait{line = Line, is_reordered = IsReordered} = Wait} = Shovel) ->
    case IsReordered of
        true -> ok;
        false -> keep_credit_flowing(Shovel)
    end,
    Longer = lists:foldl(fun(Delivery, Current) -> queue:in(Delivery#delivery{has_waited = true}, Current) end, Line, Deliveries),
    Shovel#{?MODULE := with_timer(Wait#wait{line = Longer, is_reordered = true})}.

try_next_key(#{?MODULE := #wait{closed = budget}} = Shovel) -> % it refuses every key, so the order can stay
    let_through(1, Shovel);
try_next_key(#{?MODULE := #wait{line = Line}} = Shovel) ->
    case queue:to_list(Line) of
        [] ->
            Shovel;
        [#delivery{keys = Keys} = First | Rest] ->
            {Same, Others} = with_keys(Keys, Rest),
            let_through(1, [First | Others] ++ Same, Shovel)
    end.

with_keys(Keys, Deliveries) -> lists:partition(fun(Delivery) -> Delivery#delivery.keys =:= Keys end, Deliveries).

%% Publishes the first of the rearranged line. Each stays in it until then, because a confirm can come at once.
let_through(Count, Line, #{?MODULE := Wait} = Shovel) ->
    let_through(Count, Shovel#{?MODULE := Wait#wait{line = queue:from_list(Line)}}).

let_through(Count, #{?MODULE := #wait{line = Line, closed = Closed} = Wait} = Shovel) ->
    case queue:out(Line) of
        {{value, Delivery}, Rest} when Count > 0, Closed =/= unexplained ->
            Shorter = Shovel#{?MODULE := Wait#wait{line = Rest}},
            let_through(Count - 1, rabbit_shovel_behaviour:forward(Delivery, none, Shorter));
        _ ->
            Shovel#{?MODULE := with_timer(Wait)}
    end.

faster(#wait{pause = ?SHORTEST} = Wait) -> Wait;
faster(Wait) -> with_timer(Wait#wait{pause = ?SHORTEST, timer = none}).

with_timer(#wait{timer = Timer, line = Line, pause = Pause} = Wait) ->
    case Timer =:= none andalso not queue:is_empty(Line) of
        true -> Wait#wait{timer = erlang:start_timer(Pause, self(), ?MODULE)};
        false -> Wait
    end.

return_stale(#{?MODULE := #wait{keeps = true}} = Shovel) ->
    Shovel;
return_stale(#{?MODULE := #wait{line = Line} = Wait} = Shovel) ->
    Limit = erlang:monotonic_time(millisecond) - ?STALE,
    IsStale = fun(#delivery{since = Since, is_from_stream = IsFromStream}) -> Since < Limit andalso not IsFromStream end,
    case lists:partition(IsStale, queue:to_list(Line)) of
        {[], _} ->
            Shovel;
        {Stale, Fresh} ->
            %% The first of each route is published when it comes again, or it would wait a second for each that is ahead of it.
            Returned = #{Route => length(More) || Route := [_ | [_ | _] = More] <- maps:groups_from_list(fun route/1, Stale)},
            lists:foldl(fun return/2, Shovel#{?MODULE := Wait#wait{line = queue:from_list(Fresh), returned = Returned}}, Stale)
    end.

%% A queue delivers returned messages first, so the next of that route are taken for them.
take_returned(_, #wait{returned = Returned} = Wait) when map_size(Returned) =:= 0 ->
    {false, Wait};
take_returned(Delivery, #wait{returned = Returned} = Wait) ->
    Route = route(Delivery),
    case Returned of
        #{Route := 1} -> {true, Wait#wait{returned = maps:remove(Route, Returned)}};
        #{Route := Count} -> {true, Wait#wait{returned = Returned#{Route := Count - 1}}};
        _ -> {false, Wait}
    end.

%% A hash, because headers do not belong in a crash report either.
route(#delivery{msg = Msg, keys = Keys}) -> erlang:phash2({mc:exchange(Msg()), Keys, mc:routing_headers(Msg(), [])}).

%% ---- The destination ----

is_full(rejected) -> true; % RabbitMQ before 4.3 gives no reason
is_full({rejected, #'v1_0.error'{condition = Condition}}) -> Condition =:= ?V_1_0_AMQP_ERROR_RESOURCE_LIMIT_EXCEEDED;
is_full(_) -> false.

is_budget_refusal({'EXIT', Channel, {shutdown, {server_initiated_close, _, Text}}}, #{current := {_, Channel, _}}) ->
    names_budget(Text);
is_budget_refusal({amqp10_event, {link, Link, {detached, #'v1_0.error'{description = {utf8, Text}}}}},
                  #{current := #{link := Link}}) ->
    names_budget(Text);
is_budget_refusal(_, _) ->
    false.

names_budget(<<"PRECONDITION_FAILED - ", Text/binary>>) -> names_budget(Text);
names_budget(<<?BUDGET_REFUSAL, _/binary>>) -> true;
names_budget(_) -> false.

%% What was not confirmed waits again, and no longer counts toward src-delete-after.
await_budget(#{?MODULE := #wait{sent = Sent, line = Line} = Wait, source := #{remaining := Remaining} = Source} = Shovel) ->
    Paused = Wait#wait{sent = gb_trees:empty(), line = queue:new(), closed = budget, pause = ?BUDGET_PAUSE, timer = none},
    Reopened = reopen(Shovel#{?MODULE := Paused, source := Source#{remaining_unacked := Remaining}}),
    line_up(lists:keysort(#delivery.tag, gb_trees:values(Sent) ++ queue:to_list(Line)), Reopened).

reopen(#{dest := #{module := rabbit_amqp091_shovel, current := {Connection, _, Uri}} = Destination} = Shovel) ->
    {ok, Channel} = amqp_connection:open_channel(Connection),
    link(Channel),
    #'confirm.select_ok'{} = amqp_channel:call(Channel, #'confirm.select'{}),
    ok = amqp_channel:register_confirm_handler(Channel, self()),
    Shovel#{dest := maps:remove(pending, Destination#{current := {Connection, Channel, Uri}, unacked := #{}})};
%% A new link would not do, because messages that were under way to the detached one end its session.
reopen(#{dest := #{module := rabbit_amqp10_shovel, current := #{conn := Connection}} = Destination} = Shovel) ->
    unlink(Connection),
    ok = rabbit_shovel_behaviour:close_dest(Shovel),
    rabbit_shovel_behaviour:connect_dest(Shovel#{dest := Destination#{unacked := #{}}}).

%% ---- The source ----

return(#delivery{tag = Tag}, #{source := #{module := rabbit_amqp091_shovel, current := {_, Channel, _}}} = Shovel) ->
    ok = amqp_channel:cast(Channel, #'basic.nack'{delivery_tag = Tag, multiple = false, requeue = true}),
    Shovel;
return(#delivery{tag = Tag}, #{source := #{module := rabbit_amqp10_shovel, current := #{link := Link}}} = Shovel) ->
    ok = amqp10_client_session:disposition(Link, Tag, Tag, true, released),
    Shovel;
return(#delivery{tag = Tag}, #{source := #{module := Local}} = Shovel) ->
    case erlang:function_exported(Local, nack, 2) of
        true -> Local:nack([Tag], Shovel); % see settle/5
        false -> Local:nack(Tag, false, Shovel)
    end.

%% The source may be this cluster, which must count the returns that follow an objection.
with_exemption(#{source := #{module := rabbit_amqp091_shovel, consumer_args := Arguments} = Source,
                 dest := #{module := rabbit_amqp10_shovel}} = Shovel) ->
    Shovel#{source := Source#{consumer_args := [safeguard_remote_shovels:exemption() | Arguments]}};
with_exemption(Shovel) ->
    Shovel.

fail(_, Tags, #{source := #{module := rabbit_amqp10_shovel, current := #{link := Link}}} = Shovel) ->
    Outcome = {modified, true, undefined, #{}}, % see safeguard_remote_amqp10_shovels
    lists:foreach(fun(Tag) -> ok = amqp10_client_session:disposition(Link, Tag, Tag, true, Outcome) end, Tags),
    Shovel;
fail(Nack, Tags, Shovel) ->
    Nack(Tags, Shovel).

%% An AMQP 1.0 source would get no more credit while a tenth of the prefetch waits in line.
keep_credit_flowing(#{source := #{module := rabbit_amqp10_shovel, current := #{link := Link}, prefetch_count := Prefetch}}) ->
    amqp10_client:flow_link_credit(Link, Prefetch, Prefetch);
keep_credit_flowing(_) ->
    ok.

must_keep(#{source := #{module := rabbit_amqp091_shovel, current := {Connection, _, _}}}) ->
    [{server_properties, Properties}] = amqp_connection:info(Connection, [server_properties]),
    maybe
        {longstr, <<"RabbitMQ">>} ?= rabbit_misc:table_lookup(Properties, <<"product">>),
        {longstr, Version} ?= rabbit_misc:table_lookup(Properties, <<"version">>),
        {match, Series} ?= re:run(Version, "^([0-9]+)\\.([0-9]+)", [{capture, all_but_first, binary}]),
        lists:map(fun binary_to_integer/1, Series) < [4, 3]
    else
        _ -> false
    end;
must_keep(_) ->
    false.
