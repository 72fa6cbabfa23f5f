%% Lets a shovel wait for a full destination without using up its source's delivery limit.
%%
%% A refused message goes back to the source in the way that counts no failure. RabbitMQ before 4.3 has no such way, so
%% there the shovel keeps the message, and publishes it again.
%%
%% After a refusal, deliveries wait in line. A timer lets one through, and each confirm twice as many as the one before,
%% until the line is empty. A refused message comes last, so that it cannot block those that the destination would take.
%%
%% RabbitMQ's shovels can call these functions from one another, so each stores its state before it calls the original.
-module(safeguard_shovels).
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-include_lib("amqp10_common/include/amqp10_framing.hrl").
-export([init_source/2, forward/4, ack/4, nack/3, nack/4, handle_source/3, handle_dest/3, settle/5, is_active/0]).

%% Milliseconds between two attempts. The pause doubles until a message is confirmed.
-define(SHORTEST, 10).
-define(LONGEST, 1000).
%% Milliseconds after which a delivery in line goes back to the source, well before any consumer timeout.
-define(STALE, 20000).
%% In the process dictionary while the destination's objection to a message itself is handled, which does count.
-define(OBJECTION, {?MODULE, objection}).

-type shovel() :: map().
-type tag() :: non_neg_integer().

-record(wait, {%% Whether the source counts every return.
               keeps :: boolean(),
               %% Only if it keeps them: the unconfirmed messages, in the order of publishing.
               sent = queue:new() :: queue:queue({tag(), mc:state()}),
               %% Whether it has kept one, so that an acknowledgment of several could include that.
               has_kept = false :: boolean(),
               line = queue:new() :: queue:queue({tag(), mc:state(), Since :: integer()}),
               %% How many the next confirm lets through. `all` while the destination refuses nothing.
               burst = all :: all | pos_integer(),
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

%% Its source may be this cluster, which must count the rejections that follow an objection.
-spec init_source(fun(), shovel()) -> shovel().
init_source(Init, #{source := #{module := rabbit_amqp091_shovel, consumer_args := Arguments} = Source,
                    dest := #{module := rabbit_amqp10_shovel}} = Shovel) ->
    Init(Shovel#{source := Source#{consumer_args := [safeguard_remote_shovels:exemption() | Arguments]}});
init_source(Init, Shovel) ->
    Init(Shovel).

-spec forward(fun(), tag() | {?MODULE, tag()}, mc:state(), shovel()) -> shovel() | {stop, term()}.
forward(Forward, {?MODULE, Tag}, Msg, Shovel) -> % its turn has come
    publish(Forward, Tag, Msg, Shovel);
forward(Forward, Tag, Msg, #{ack_mode := on_confirm} = Shovel) ->
    case wait(Shovel) of
        #wait{burst = all} = Wait -> publish(Forward, Tag, Msg, Shovel#{?MODULE => Wait});
        Wait -> Shovel#{?MODULE => with_timer(line_up([{Tag, Msg}], Wait))}
    end;
forward(Forward, Tag, Msg, Shovel) ->
    Forward(Tag, Msg, Shovel).

-spec ack(fun(), tag(), boolean(), shovel()) -> shovel().
ack(Ack, Tag, Multiple, #{?MODULE := Wait} = Shovel) ->
    {Confirmed, Rest} = take_sent(Tag, Multiple, Wait),
    Next = Shovel#{?MODULE := speed_up(Rest)},
    case Multiple andalso Wait#wait.has_kept of
        true -> lists:foldl(fun({One, _}, Current) -> Ack(One, false, Current) end, Next, Confirmed);
        false -> Ack(Tag, Multiple, Next)
    end;
ack(Ack, Tag, Multiple, Shovel) ->
    Ack(Tag, Multiple, Shovel).

%% From RabbitMQ 4.3.7 on.
-spec nack(fun(), [tag()], shovel()) -> shovel().
nack(Nack, Tags, Shovel) ->
    case get(?OBJECTION) of
        true -> Nack(Tags, Shovel);
        undefined -> lists:foldl(fun(Tag, Current) -> refused(Tag, false, Current) end, Shovel, Tags)
    end.

%% Up to RabbitMQ 4.3.6.
-spec nack(fun(), tag(), boolean(), shovel()) -> shovel().
nack(Nack, Tag, Multiple, Shovel) ->
    case get(?OBJECTION) of
        true -> Nack(Tag, Multiple, Shovel);
        undefined -> refused(Tag, Multiple, Shovel)
    end.

-spec handle_source(fun(), term(), shovel()) -> not_handled | shovel() | {stop, term()}.
handle_source(_, {timeout, Timer, ?MODULE}, #{?MODULE := #wait{timer = Timer, pause = Pause} = Wait} = Shovel) ->
    Slower = Wait#wait{timer = none, pause = min(2 * Pause, ?LONGEST)},
    let_through(1, return_stale(Shovel#{?MODULE := Slower}));
handle_source(_, {timeout, _, ?MODULE}, Shovel) ->
    Shovel;
handle_source(_, {?MODULE, confirmed}, #{?MODULE := #wait{burst = Burst, line = Line} = Wait} = Shovel) ->
    case {Burst, queue:is_empty(Line)} of
        {all, _} -> Shovel;
        {_, true} -> Shovel#{?MODULE := Wait#wait{burst = all}};
        {_, false} -> let_through(Burst, Shovel#{?MODULE := Wait#wait{burst = 2 * min(Burst, queue:len(Line))}})
    end;
handle_source(Handle, Event, Shovel) ->
    Handle(Event, Shovel).

%% Only an AMQP 1.0 destination says why it does not take a message. RabbitMQ 4.3.6 ignores a refusal with a reason.
-spec handle_dest(fun(), term(), shovel()) -> not_handled | shovel() | {stop, term()}.
handle_dest(Handle, {amqp10_disposition, {Outcome, Tag}} = Event, Shovel) when Outcome =/= accepted ->
    case is_full(Outcome) of
        true ->
            Handle({amqp10_disposition, {rejected, Tag}}, Shovel);
        false ->
            put(?OBJECTION, true),
            try Handle(Event, Shovel) after erase(?OBJECTION) end
    end;
handle_dest(Handle, Event, Shovel) ->
    Handle(Event, Shovel).

is_full(rejected) -> true; % RabbitMQ before 4.3 gives no reason
is_full({rejected, #'v1_0.error'{condition = Condition}}) -> Condition =:= ?V_1_0_AMQP_ERROR_RESOURCE_LIMIT_EXCEEDED;
is_full(_) -> false.

%% ---- rabbit_local_shovel ----

-spec settle(fun(), term(), term(), term(), shovel()) -> shovel().
settle(Settle, {modify, true, false, _} = Failed, Ids, Unacknowledged, Shovel) ->
    case get(?OBJECTION) of
        true -> Settle(Failed, Ids, Unacknowledged, Shovel);
        undefined -> Settle(requeue, Ids, Unacknowledged, Shovel)
    end;
settle(Settle, Operation, Ids, Unacknowledged, Shovel) ->
    Settle(Operation, Ids, Unacknowledged, Shovel).

%% ---- The line ----

wait(#{?MODULE := Wait}) -> Wait;
wait(Shovel) -> #wait{keeps = must_keep(Shovel)}.

publish(Forward, Tag, Msg, #{?MODULE := #wait{keeps = true, sent = Sent} = Wait} = Shovel) ->
    Forward(Tag, Msg, Shovel#{?MODULE := Wait#wait{sent = queue:in({Tag, Msg}, Sent)}});
publish(Forward, Tag, Msg, Shovel) ->
    Forward(Tag, Msg, Shovel).

%% The messages that a confirm or a refusal is about.
take_sent(Tag, Multiple, #wait{sent = Sent} = Wait) -> take_sent(Tag, Multiple, queue:out(Sent), [], Wait).

take_sent(_, _, {empty, _}, _, Wait) ->
    {[], Wait};
take_sent(Tag, true, {{value, {Tag, _} = Own}, Later}, Earlier, Wait) ->
    {lists:reverse([Own | Earlier]), Wait#wait{sent = Later}};
take_sent(Tag, false, {{value, {Tag, _} = Own}, Later}, Earlier, Wait) ->
    {[Own], Wait#wait{sent = lists:foldl(fun queue:in_r/2, Later, Earlier)}};
take_sent(Tag, Multiple, {{value, Other}, Later}, Earlier, Wait) ->
    take_sent(Tag, Multiple, queue:out(Later), [Other | Earlier], Wait).

refused(Tag, Multiple, Shovel) ->
    case take_sent(Tag, Multiple, (wait(Shovel))#wait{burst = 1}) of
        {[], Wait} -> return(Tag, Multiple, Shovel#{?MODULE => Wait});
        {Kept, Wait} -> Shovel#{?MODULE => with_timer(line_up(Kept, Wait#wait{has_kept = true}))}
    end.

line_up(Messages, #wait{line = Line} = Wait) ->
    Now = erlang:monotonic_time(millisecond),
    Wait#wait{line = lists:foldl(fun({Tag, Msg}, Longer) -> queue:in({Tag, Msg, Now}, Longer) end, Line, Messages)}.

%% It publishes in a later step, because the caller is still in the middle of its confirms.
speed_up(#wait{burst = all} = Wait) ->
    Wait;
speed_up(#wait{timer = Timer} = Wait) ->
    self() ! {?MODULE, confirmed},
    case Timer of
        none -> ok;
        _ -> erlang:cancel_timer(Timer, [{async, true}, {info, false}])
    end,
    with_timer(Wait#wait{pause = ?SHORTEST, timer = none}).

with_timer(#wait{timer = Timer, line = Line, pause = Pause} = Wait) ->
    case Timer =:= none andalso not queue:is_empty(Line) of
        true -> Wait#wait{timer = erlang:start_timer(Pause, self(), ?MODULE)};
        false -> Wait
    end.

let_through(_, {stop, _} = Stop) ->
    Stop;
let_through(Count, #{?MODULE := #wait{line = Line} = Wait} = Shovel) ->
    case queue:out(Line) of
        {{value, {Tag, Msg, _}}, Rest} when Count > 0 ->
            Shorter = Shovel#{?MODULE := Wait#wait{line = Rest}},
            let_through(Count - 1, rabbit_shovel_behaviour:forward({?MODULE, Tag}, Msg, Shorter));
        _ ->
            Shovel#{?MODULE := with_timer(Wait)}
    end.

return_stale(#{?MODULE := #wait{keeps = true}} = Shovel) ->
    Shovel;
return_stale(#{?MODULE := #wait{line = Line} = Wait} = Shovel) ->
    Limit = erlang:monotonic_time(millisecond) - ?STALE,
    IsStale = fun({_, Msg, Since}) -> Since < Limit andalso not is_from_stream(Msg) end,
    {Stale, Fresh} = lists:partition(IsStale, queue:to_list(Line)),
    Shorter = Shovel#{?MODULE := Wait#wait{line = queue:from_list(Fresh)}},
    lists:foldl(fun({Tag, _, _}, Current) -> return(Tag, false, Current) end, Shorter, Stale).

%% ---- The source ----

%% A stream takes a return for an acknowledgment, and never delivers that message again.
is_from_stream(Msg) -> mc:x_header(<<"x-stream-offset">>, Msg) =/= undefined.

return(Tag, Multiple, #{source := #{module := rabbit_amqp091_shovel, current := {_, Channel, _}}} = Shovel) ->
    ok = amqp_channel:cast(Channel, #'basic.nack'{delivery_tag = Tag, multiple = Multiple, requeue = true}),
    Shovel;
return(Tag, Multiple, #{source := #{module := rabbit_amqp10_shovel, current := #{link := Link}} = Source} = Shovel) ->
    First = case Multiple of
                true -> min(Tag, map_get(last_acked_tag, Source) + 1);
                false -> Tag
            end,
    ok = amqp10_client_session:disposition(Link, First, Tag, true, released),
    Shovel;
return(Tag, Multiple, #{source := #{module := Local}} = Shovel) ->
    case erlang:function_exported(Local, nack, 2) of
        true -> Local:nack([Tag], Shovel); % see settle/5
        false -> Local:nack(Tag, Multiple, Shovel)
    end.

%% Keeping needs the confirms in the order of publishing, which only an AMQP 0-9-1 destination gives on every release.
must_keep(#{source := #{module := rabbit_amqp091_shovel, current := {Connection, _, _}},
            dest := #{module := rabbit_amqp091_shovel}}) ->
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
