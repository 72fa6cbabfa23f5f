%% Notes the quorum queues in which a message has used up half of the delivery limit. RabbitMQ shows that nowhere.
%%
%% A consumer that stops counts against every message that it holds. The broker cannot tell a deployment from a poison
%% message, because libraries close their channel in the same way after an exception.
-module(safeguard_redeliveries).
-include_lib("rabbit_common/include/resource.hrl").
-export([handle_event/4, recent/0]).

-define(TABLE, plugin_parts).
%% Seconds for which a queue is reported.
-define(SHOWN, 86400).

%% Noting fails while the application is not running, and must never affect the delivery.
handle_event(Handle, QName, Event, State) ->
    Result = safeguard_refusals:handle_event(Handle, QName, Event, State), % a function has only one guard
    try [note(QName, lists:max(Counts)) || [_ | _] = Counts <- [counts(QName, Result)]] catch error:_ -> [] end,
    Result.

%% A message that this queue has dead-lettered before is in a retry loop. It keeps its count, which then tells nothing.
counts(#resource{name = Name}, {ok, _, Actions}) ->
    [Count || {deliver, _, _, Messages} <- Actions, {_, _, _, true, Msg} <- Messages,
              Count <- [mc:get_annotation(<<"x-delivery-count">>, Msg)], is_integer(Count), Count > 0,
              not lists:member(Name, mc:death_queue_names(Msg))];
counts(_, _) -> [].

note(QName, Count) ->
    maybe
        {ok, Q} ?= quorum_compat_queue:lookup(QName),
        Limit = rabbit_queue_type_util:args_policy_lookup(<<"delivery-limit">>, fun lower/2, Q),
        true ?= is_integer(Limit) andalso Limit > 0 andalso 2 * Count >= Limit,
        ets:member(?TABLE, {?MODULE, QName}) orelse
            logger:warning("A message in ~ts has failed ~b deliveries, and its delivery limit is ~b",
                           [rabbit_misc:rs(QName), Count, Limit]),
        ets:insert(?TABLE, {{?MODULE, QName}, Count, Limit, os:system_time(second)})
    end.

%% A negative limit means none, and wins.
lower(One, Other) when One < 0; Other < 0 -> -1;
lower(One, Other) -> min(One, Other).

%% Also forgets the queues that are no longer reported.
recent() ->
    Since = os:system_time(second) - ?SHOWN,
    All = try ets:match_object(?TABLE, {{?MODULE, '_'}, '_', '_', '_'}) catch error:badarg -> [] end,
    {Recent, Old} = lists:partition(fun({{_, QName}, _, _, At}) -> At > Since andalso rabbit_amqqueue:exists(QName) end, All),
    [ets:delete_object(?TABLE, Row) || Row <- Old],
    [message_backup_text:escape(#{vhost => VHost, name => Name, count => Count, limit => Limit})
     || {{_, #resource{virtual_host = VHost, name = Name}}, Count, Limit, _} <- Recent].
