%% Keeps a dead letter in `dead-letter` if its exchange is missing, has no route for it, or leads only into a cycle.
%%
%% This moves at-most-once letters, which no queue could hold meanwhile. safeguard_held_letters moves the others.
%% They are stored whatever the limit of `dead-letter`, so those that their queue meant to drop get only half of it.
-module(safeguard_unrouted).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([dead_letter_publish/6, with_dlx/4, publish/3, targets/1, last_resort/1, has_room/2, is_will/1]).

%% DEAD_LETTER, DISCARD and QUORUM_QUEUES, rabbitmq_ec2/cluster/limits.py
-define(DEAD_LETTER, <<"dead-letter">>).
-define(DISCARD, <<"dead-letter.discard">>).
-define(DEFAULT_POLICY, <<"quorum-queues">>).
%% Keys of the process dictionary, because RabbitMQ passes neither a letter's queue nor its exchange to detect_cycles/3.
-define(SOURCE, {?MODULE, source}).
-define(IS_MISSING, unrouted_exchange_is_missing).
%% DISCARD_REASONS, and the share of `dead-letter` that they may fill.
-define(DISCARD_REASONS, [expired, maxlen]).
-define(SHARE, 0.5).

-type targets() :: {Cycles :: list(), Targets :: list()}.

%% For a quorum queue.
-spec dead_letter_publish(fun(), rabbit_exchange:name(), term(), rabbit_amqqueue:name(), atom(), list()) -> term().
dead_letter_publish(Publish, XName, Key, QName, Reason, Msgs) -> Publish(present(XName), Key, QName, Reason, Msgs).

%% For a classic queue.
-spec with_dlx(fun(), rabbit_exchange:name() | undefined, fun(), fun()) -> term().
with_dlx(With, XName, Found, Missing) -> With(present(XName), Found, Missing).

%% RabbitMQ drops a letter at once if its exchange is missing.
present(#resource{} = XName) ->
    case rabbit_exchange:lookup(XName) of
        {ok, _} -> put(?IS_MISSING, false), XName;
        _ -> put(?IS_MISSING, true), XName#resource{name = keeper(XName)}
    end;
present(None) ->
    None.

%% Runs Publish() for an at-most-once dead letter of this queue.
-spec publish(fun(() -> ok), rabbit_amqqueue:name(), atom()) -> ok.
publish(Publish, QName, Reason) ->
    put(?SOURCE, {QName, Reason}),
    try Publish() after erase(?SOURCE) end.

%% Takes the result of detect_cycles/3. The default exchange also routes to a queue that does not exist.
-spec targets(targets()) -> targets().
targets({_, Targets} = Detected) ->
    maybe
        {QName, Reason} ?= get(?SOURCE),
        true ?= get(?IS_MISSING) =:= true orelse rabbit_db_queue:get_targets(Targets) =:= [],
        {[], keeping(last_resort(QName), QName, Reason)}
    else
        _ -> Detected
    end.

keeping(#resource{name = ?DISCARD}, _, _) ->
    [];
keeping(Keeper, QName, Reason) ->
    case has_room(Keeper, Reason) of
        true -> [Keeper];
        false -> safeguard_dropped:count(QName), []
    end.

%% Whether a last resort takes a letter with this reason. Its other half is for rejected and poison messages.
-spec has_room(rabbit_amqqueue:name(), atom()) -> boolean().
has_room(#resource{name = ?DISCARD}, _) -> true;
has_room(Keeper, Reason) -> not lists:member(Reason, ?DISCARD_REASONS) orelse queue_fullness:without_waiting(Keeper) < ?SHARE.

%% The queue for this one's letters without a route.
-spec last_resort(rabbit_amqqueue:name()) -> rabbit_amqqueue:name().
last_resort(QName) ->
    case is_will(QName) orelse (keeper(QName) =:= ?DISCARD andalso not asks_to_keep(QName)) of
        true -> QName#resource{name = ?DISCARD};
        false -> QName#resource{name = ?DEAD_LETTER}
    end.

%% `dead_lettering: false` is a default, which a queue's own exchange and strategy override. A queue of an earlier release
%% may hold letters under the cluster's strategy, and its upgrade must not delete them.
asks_to_keep(QName) ->
    maybe
        {ok, Q} ?= rabbit_amqqueue:lookup(QName),
        true ?= queue_settings:has_own_exchange(Q),
        IsNew = quorum_compat_marks:origin(Q) =:= declared,
        Own = case queue_settings:of_policy(<<"dead-letter-exchange">>, Q) of
                  ?DISCARD when IsNew -> amqqueue:set_policy(Q, undefined); % the cluster's, or a copy of it
                  _ -> Q
              end,
        queue_settings:own(<<"dead-letter-strategy">>, Own) =:= <<"at-least-once">>
    else
        _ -> false
    end.

%% A delayed MQTT will is a dead letter of such a queue, and is only for the subscribers of that moment.
-spec is_will(rabbit_amqqueue:name()) -> boolean().
is_will(#resource{name = <<"mqtt-will-", _/binary>>}) -> true;
is_will(_) -> false.

%% The name of an exchange and its queue. `dead_lettering: false` puts the second into the cluster's policy.
keeper(#resource{virtual_host = VHost}) ->
    maybe
        [_ | _] = Policy ?= rabbit_policy:lookup(VHost, ?DEFAULT_POLICY),
        #{<<"dead-letter-exchange">> := ?DISCARD} ?= rabbit_data_coercion:to_map(proplists:get_value(definition, Policy)),
        ?DISCARD
    else
        _ -> ?DEAD_LETTER
    end.
