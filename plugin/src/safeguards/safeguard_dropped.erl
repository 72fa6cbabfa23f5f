%% Counts the messages without a confirm that each full queue has refused and nothing has kept, for the plugin's status.
-module(safeguard_dropped).
-include_lib("rabbit_common/include/resource.hrl").
-export([count/1, recent/0]).

-define(TABLE, plugin_parts).
%% Minutes for which `status` shows them, and for which an alarm counts them.
-define(SHOWN, 60).
-define(ALARMED, 5).

-spec count(rabbit_amqqueue:name()) -> ok.
count(QName) ->
    Key = {?MODULE, QName, minute()},
    try ets:update_counter(?TABLE, Key, 1, {Key, 0}) of
        _ -> ok
    catch error:badarg -> ok % the application is not running
    end.

%% Those of this node's publishers. Also forgets the counts that are no longer reported.
-spec recent() -> [map()].
recent() ->
    Now = minute(),
    All = try ets:match_object(?TABLE, {{?MODULE, '_', '_'}, '_'}) catch error:badarg -> [] end,
    {Recent, Old} = lists:partition(fun({{_, _, Minute}, _}) -> Now - Minute < ?SHOWN end, All),
    lists:foreach(fun({Key, _}) -> ets:delete(?TABLE, Key) end, Old),

    ByQueue = maps:groups_from_list(fun({{_, QName, _}, _}) -> QName end, fun({{_, _, At}, N}) -> {Now - At, N} end, Recent),
    [message_backup_text:escape(#{vhost => VHost, name => Name, last_hour => sum(Counts, ?SHOWN),
                                  last_minutes => sum(Counts, ?ALARMED)})
     || #resource{virtual_host = VHost, name = Name} = QName := Counts <- ByQueue,
        not quorum_compat_queue:is_of_probe(QName)].

sum(Counts, Minutes) -> lists:sum([Count || {Age, Count} <- Counts, Age < Minutes]).

minute() -> erlang:system_time(second) div 60.
