%% Decides what becomes of a backup's delayed messages. The live delay queue may still hold those that are not due, and a
%% restore of one queue must not deliver them to the others.
-module(message_backup_delayed).
-include_lib("rabbit_common/include/resource.hrl").
-export([mark/2, last_index/1, waiting_after/2, fate/5, reaches/3]).

%% [Mark] for a copy up to a Raft index. Its ID distinguishes this delay queue from a later one of the same name.
mark(QName, Index) ->
    Add = fun(Q) -> amqqueue:set_options(Q, maps:merge(#{mark => base64:encode(rabbit_guid:gen())}, amqqueue:get_options(Q))) end,
    try
        {ok, Q} = rabbit_amqqueue:lookup(QName),
        Marked = case amqqueue:get_options(Q) of #{mark := _} -> Q; _ -> rabbit_amqqueue:update(QName, Add) end,
        [<<(map_get(mark, amqqueue:get_options(Marked)))/binary, "@", (integer_to_binary(Index))/binary>>]
    catch error:_ -> [] % it was deleted
    end.

%% The last Raft index that a delay queue has applied; -1 for another queue, or if it does not answer.
last_index(Q) ->
    try
        true = delayed_exchange_queue:is_delay_queue(amqqueue:get_name(Q)),
        {ok, Leader} = quorum_compat_queue:confirm_leader(amqqueue:get_pid(Q), 5000),
        quorum_compat_queue:applied(Leader, 5000)
    catch _:_ -> -1
    end.

%% The time after which the backup's messages come due from the live queue anyway, or `never`. Origins has the backup's
%% mark, and the key under which it would have been restored into this queue. Either gives the index of the backup's last
%% message here. A queue that holds nothing that old was purged, or has delivered them all.
waiting_after(Q, Origins) ->
    Options = amqqueue:get_options(Q),
    Indexes = [binary_to_integer(Index) || #{mark := Mark} <- [Options], <<Origin/binary>> <- Origins,
                                           [Same, Index] <- [binary:split(Origin, <<"@">>)], Same =:= Mark]
              ++ [Index || Key := #{last_index := Index} <- maps:get(restores, Options, #{}), lists:member(Key, Origins)],
    Last = lists:max([-1 | Indexes]),
    case Last >= 0 andalso quorum_compat_queue:query(Q, overview) of
        {ok, #{smallest_raft_index := Oldest}} when is_integer(Oldest), Oldest =< Last -> delayed_exchange_time:now();
        unavailable -> throw(queue_is_full_or_unavailable);
        _ -> never
    end.

%% {add, Message}; `waiting`; `unrouted` if no queue would get it; or `elsewhere` if only others would.
%% For is the one queue that may get the message, `routed` for any queue, or `all` to add it even without a route.
%% Served are the queues that have it from another restore. It is `served` if it is for no other.
fate(Message, DelayQueue, For, WaitingAfter, Served) ->
    Left = left(Message, DelayQueue),
    IsWaiting = WaitingAfter =/= never andalso delayed_exchange_message:due(Message) > WaitingAfter,
    Add = fun(_) when IsWaiting -> waiting; (Targets) -> {add, only_for(Targets, Message)} end,
    case For =:= all orelse targets(Left, Message, DelayQueue) of
        unknown -> throw(queue_is_full_or_unavailable);
        [] when IsWaiting -> waiting;
        [] -> unrouted;
        [_ | _] = Found when Served =/= [] ->
            case [Target || {QName, _} = Target <- Found, not lists:member(QName, Served)] of [] -> served; Rest -> Add(Rest) end;
        _ when is_atom(For) -> Add(Left);
        Found -> case [Target || {QName, _} = Target <- Found, QName =:= For] of [] -> elsewhere; Own -> Add(Own) end
    end.

reaches(Message, DelayQueue, QName) ->
    Targets = targets(left(Message, DelayQueue), Message, DelayQueue),
    is_list(Targets) andalso lists:keymember(QName, 1, Targets).

%% An earlier restore may have chosen a message's queues. They are named with the virtual host that they had then.
left(Message, #resource{virtual_host = VHost}) ->
    case delayed_exchange_message:left(Message) of
        all -> all;
        Left -> [{QName#resource{virtual_host = VHost}, Details} || {QName, Details} <- Left]
    end.

targets(all, Message, DelayQueue) ->
    delayed_exchange_message:targets(delayed_exchange_queue:exchange_of(DelayQueue), delayed_exchange_message:released(Message));
targets(Left, _, _) -> [Target || {QName, _} = Target <- Left, rabbit_amqqueue:exists(QName)].

%% Sets the annotation that delayed_exchange_message:left/1 reads. The TTL is paused here, because a worker that paused it
%% would drop the annotation.
only_for(all, Message) -> Message;
only_for(Targets, Message) ->
    Paused = case delayed_exchange_message:expires(Message) of
                 true -> delayed_exchange_message:set_aside_ttl(Message);
                 false -> Message
             end,
    Restricted = mc:set_annotation(delayed_exchange_left, Targets, Paused),
    Targets = delayed_exchange_message:left(Restricted),
    Restricted.
