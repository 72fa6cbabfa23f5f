%% Reports consumer timeouts in the log and the plugin's status. RabbitMQ logs only those that close a channel.
-module(safeguard_timeout_reports).
-include_lib("rabbit_common/include/resource.hrl").
-export([note/4, recent/0]).

-define(TABLE, plugin_parts).
%% Seconds for which a queue is reported: twice the default timeout, so that a job that keeps repeating stays visible.
-define(SHOWN, 3600).

%% A channel's name is that of its connection, followed by its number.
-spec note(tuple(), binary(), binary(), binary()) -> boolean().
note(QName, Tag, ChannelName, User) ->
    logger:warning("Consumer ~0tp of ~ts exceeded the consumer timeout and is canceled, on connection ~ts of user '~ts'",
                   [Tag, rabbit_misc:rs(QName), ChannelName, User]),

    try ets:insert(?TABLE, {{?MODULE, QName}, erlang:monotonic_time(second)})
    catch error:badarg -> false % the application is not running
    end.

%% Also forgets the queues that are no longer reported.
-spec recent() -> [map()].
recent() ->
    Since = erlang:monotonic_time(second) - ?SHOWN,
    All = try ets:match_object(?TABLE, {{?MODULE, '_'}, '_'}) catch error:badarg -> [] end,
    {Recent, Old} = lists:partition(fun({{_, QName}, At}) -> At > Since andalso rabbit_amqqueue:exists(QName) end, All),
    lists:foreach(fun(Row) -> ets:delete_object(?TABLE, Row) end, Old),

    Waiting = safeguard_reconnects:waiting(),
    Queues = lists:usort(Waiting ++ [QName || {{_, QName}, _} <- Recent]),
    [message_backup_text:escape(#{vhost => VHost, name => Name, waiting => lists:member(QName, Waiting)})
     || #resource{virtual_host = VHost, name = Name} = QName <- Queues].
