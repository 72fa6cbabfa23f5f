%% What becomes of a delayed message that has no route when it is due.
%%
%% Its publisher was confirmed long ago, so it cannot be returned. It is kept as a dead letter of its delay queue, unless
%% it is marked as one that had no route to a durable queue when it was published either. Such a message is dropped,
%% or if it is `mandatory`, kept while that leaves room for the others.
-module(delayed_exchange_unroutable).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-export([note_method/1, mark/3, is_returned/2, unmark/1, fate/3, letter/2, is_origin/1, routes/2]).

%% UNROUTABLE, rabbitmq_ec2/cluster/limits.py
-define(UNROUTABLE, <<"unroutable">>).
%% An annotation that no client receives, and a reason in `x-death`. RabbitMQ itself has both atoms, so every release can
%% restore a backup that contains them.
-define(MANDATORY, mandatory).
-define(REASON, no_route).

%% The shares of its limits above which `unroutable` gets no message that never had a route. It is returned if it is
%% published then, and dropped if it was accepted earlier.
-define(RETURN_ABOVE, 0.5).
-define(DROP_ABOVE, 0.8).

-type target() :: {rabbit_amqqueue:name(), map()}.

%% ---- At the publish ----

%% A message interceptor does not see the flag, but runs next in the same process.
-spec note_method(tuple()) -> term().
note_method(#'basic.publish'{mandatory = IsMandatory}) -> put(?MODULE, IsMandatory);
note_method(_) -> ok.

%% AMQP 1.0 has no such flag, and tells every publisher that awaits an outcome if a message had no route.
-spec mark(atom(), rabbit_types:exchange(), mc:state()) -> mc:state().
mark(Protocol, X, Msg) ->
    case {has_durable_route(X, Msg), Protocol =:= amqp10 orelse get(?MODULE) =:= true} of
        {true, _} -> Msg;
        {false, true} -> mc:set_annotation(?MANDATORY, ?REASON, Msg);
        {false, false} -> mc:set_annotation(?MANDATORY, false, Msg)
    end.

%% Behind another exchange, only the queues count that the message reaches through a delayed one. If it reaches none of
%% those, it can get there later only as a dead letter.
has_durable_route(#exchange{type = 'x-delayed-message'} = X, Msg) ->
    lists:any(fun is_durable/1, exact_topic_routes(X, Msg)) orelse lists:any(fun is_durable/1, routes_when_due(X, Msg));
has_durable_route(X, Msg) ->
    AtOnce = rabbit_exchange:route(X, Msg),
    not lists:any(fun delayed_exchange_queue:is_delay_queue/1, AtOnce) orelse
        lists:any(fun is_durable/1, routes_when_due(X, Msg) -- AtOnce).

%% A channel compares a topic with every binding, but RabbitMQ has an index of those that equal it.
exact_topic_routes(#exchange{arguments = Arguments} = X, Msg) ->
    case rabbit_misc:table_lookup(Arguments, <<"x-delayed-type">>) of
        {_, <<"topic">>} -> rabbit_exchange_type_direct:route(X, Msg, #{});
        _ -> []
    end.

%% Routing fails while the plugin of the exchange's inner type is missing, and the message waits for that.
routes_when_due(X, Msg) ->
    try rabbit_exchange:route(X, delayed_exchange_message:released(Msg))
    catch _:_ -> [unknown]
    end.

is_durable(unknown) ->
    true;
is_durable(#resource{name = ?UNROUTABLE}) ->
    false;
is_durable(QName) ->
    case [amqqueue:get_type(Target) || Target <- rabbit_db_queue:get_targets([QName])] of
        [rabbit_classic_queue] -> is_lasting(rabbit_amqqueue:lookup(QName));
        [Type] -> Type =:= rabbit_quorum_queue orelse Type =:= rabbit_stream_queue;
        [] -> false
    end.

is_lasting({ok, Q}) -> amqqueue:is_durable(Q) andalso not amqqueue:is_auto_delete(Q) andalso amqqueue:get_exclusive_owner(Q) =:= none;
is_lasting(_) -> false.

%% Whether the message is to have no route to its delay queue, so that its publisher gets it back.
-spec is_returned(rabbit_amqqueue:name(), mc:state()) -> boolean().
is_returned(DelayQueue, Msg) ->
    mc:get_annotation(?MANDATORY, Msg) =:= ?REASON andalso used_share(DelayQueue) >= ?RETURN_ABOVE.

used_share(DelayQueue) -> queue_fullness:recent(DelayQueue#resource{name = ?UNROUTABLE}).

-spec unmark(mc:state()) -> mc:state().
unmark(Msg) -> element(2, mc:take_annotation(?MANDATORY, Msg)).

%% ---- When it is due ----

%% Takes the stored message, and the queues that routing has found for it. One that the alternate exchange sends to
%% `unroutable` becomes a dead letter too, so that it can be replayed.
-spec fate(rabbit_amqqueue:name(), mc:state(), [target()] | unknown) ->
          {deliver, [target()]} | {keep, target()} | wait | drop | unknown.
fate(_, _, unknown) ->
    unknown;
fate(_, _, [{#resource{name = ?UNROUTABLE}, _} = Target]) ->
    {keep, Target};
fate(_, _, [_ | _] = Targets) ->
    {deliver, Targets};
fate(DelayQueue, Msg, []) ->
    Unroutable = DelayQueue#resource{name = ?UNROUTABLE},
    MayDrop = case mc:get_annotation(?MANDATORY, Msg) of
                  false -> true;
                  ?REASON -> used_share(DelayQueue) >= ?DROP_ABOVE;
                  _ -> false
              end,

    case {MayDrop orelse quorum_compat_queue:is_of_probe(DelayQueue), rabbit_amqqueue:exists(Unroutable)} of
        {true, _} -> drop;
        {false, true} -> {keep, {Unroutable, #{}}};
        {false, false} -> wait
    end.

%% Takes the released message. As with any dead letter, its TTL ends.
-spec letter(rabbit_amqqueue:name(), mc:state()) -> mc:state().
letter(#resource{name = DelayQueue}, Msg) -> mc:set_ttl(undefined, mc:record_death(?REASON, DelayQueue, Msg)).

%% ---- At a replay ----

-spec is_origin({Queue :: binary(), Reason :: binary()}) -> boolean().
is_origin({Queue, Reason}) -> Reason =:= atom_to_binary(?REASON) andalso delayed_exchange_queue:is_delay_queue(Queue).

%% The queues to which the delayed exchange would send a released message now.
-spec routes(rabbit_amqqueue:name(), mc:state()) -> [binary()] | unknown.
routes(DelayQueue, Msg) ->
    case delayed_exchange_message:targets(delayed_exchange_queue:exchange_of(DelayQueue), Msg) of
        unknown -> unknown;
        Targets -> lists:usort([Name || {#resource{name = Name}, _} <- Targets, Name =/= ?UNROUTABLE])
    end.
