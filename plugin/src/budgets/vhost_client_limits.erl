%% Closes the connections that take a virtual host over its tags `max-channels=N` and `max-consumers=N`, largest first.
%%
%% RabbitMQ's own limits cannot do this. Those per connection multiply to millions, `channel_max_per_node` is shared by all
%% teams, and a user's `max-channels` leaves out AMQP 1.0 and makes each channel.open wait for every node, even a lost one.
%%
%% Each node counts only what it holds itself. So a client that moves to another node is never counted twice.
-module(vhost_client_limits).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([create_table/0, start/0, enforce/0, close/2]).

%% Milliseconds to wait for a connection to close, and for this node's replica of a queue to answer.
-define(TIMEOUT, 10000).
-define(QUERY, 1000).
%% With an underscore, a quorum queue could take this name between two passes.
-define(PASS, 'client-limits').
%% The name comes last, because AMQP cuts a reply at 255 bytes.
-define(REASON, "this team is over max_~ts (~b on one node), and this connection holds ~b of them in virtual host '~ts'").

%% The connections that have been told to close. Their channels can take longer to end than the next pass to begin, and
%% another connection must not be closed for those. The caller owns the table.
-spec create_table() -> ets:table().
create_table() -> ets:new(?MODULE, [named_table, public]).

%% One pass at a time, in a process of its own, because a busy queue can keep it waiting.
start() ->
    spawn(fun() ->
                  try whereis(?PASS) =:= undefined andalso register(?PASS, self()) andalso enforce()
                  catch Class:Reason -> logger:warning("Could not check channels and consumers: ~0p", [{Class, Reason}])
                  end
          end).

enforce() ->
    [ets:delete(?MODULE, Pid) || {Pid} <- ets:tab2list(?MODULE), not is_alive_here(Pid)],
    enforce(channels, ets:info(channel_created, size) + length(rabbit_amqp_session:list_local())),
    enforce(consumers, ets:info(consumer_created, size)).

enforce(What, OfAllTeams) ->
    Tag = <<"max-", (atom_to_binary(What))/binary>>,
    Limits = maps:filter(fun(_, Limit) -> Limit < OfAllTeams end, vhost_budget:limits(Tag)),
    ByVHost = maps:groups_from_list(fun({VHost, _, _}) -> VHost end,
                                    [One || map_size(Limits) > 0, {_, Holder, _} = One <- listed(What, clients()),
                                            not ets:member(?MODULE, Holder)]),
    [evict(Pid, lists:flatten(io_lib:format(?REASON, [What, Limit, Count, vhost_budget:short_name(VHost)])))
     || VHost := Limit <- Limits, #{VHost := Listed} <- [ByVHost], length(Listed) > Limit,
        Holders <- [confirmed(What, Listed)], {Count, Pid} <- covering(length(Holders) - Limit, largest_first(Holders))].

%% {VHost, Holder, Key} for each channel or consumer. The holder is its connection, or its channel if that is on another
%% node: RabbitMQ lists a classic queue's consumers on the queue's node.
listed(channels, Clients) ->
    [{VHost, Connection, Pid} || Pid := #tracked_connection{vhost = VHost, pid = Connection} <- Clients, Pid =/= Connection];
listed(consumers, Clients) ->
    [{VHost, Holder, Key}
     || {#resource{virtual_host = VHost}, Pid, _} = Key <- ets:select(consumer_created, [{'$1', [], [{element, 1, '$1'}]}]),
        Holder <- holder(Pid, Clients)].

%% RabbitMQ keeps listing the consumers of a deleted quorum queue, for good if the queue is declared again.
confirmed(channels, Listed) -> [Holder || {_, Holder, _} <- Listed];
confirmed(consumers, Listed) ->
    [Holder || QName := Consumers <- maps:groups_from_list(fun({_, _, {QName, _, _}}) -> QName end, Listed),
               {ok, Q} <- [rabbit_amqqueue:lookup(QName)], Known <- [known(amqqueue:get_type(Q), amqqueue:get_pid(Q))],
               {_, Holder, {_, Pid, Tag}} <- Consumers, Known =:= all orelse is_map_key({Pid, Tag}, Known)].

known(rabbit_quorum_queue, {Ra, _}) ->
    case quorum_compat_queue:ask({Ra, node()}, query_consumers, [], ?QUERY) of
        {ok, _, Consumers} -> #{{element(1, One), element(2, One)} => true || _ := One <- Consumers};
        _ -> all
    end;
known(_, _) -> all.

holder(Pid, _) when node(Pid) =/= node() -> [Pid || lists:member(node(Pid), nodes())];
holder(Pid, Clients) -> [Connection || #{Pid := #tracked_connection{pid = Connection}} <- [Clients]].

%% This node's connections, by their own process and by those of their channels and AMQP 1.0 sessions.
clients() ->
    Connections = #{Pid => One || #tracked_connection{pid = Pid} = One <- rabbit_connection_tracking:list_on_node(node())},
    Channels = [{Pid, proplists:get_value(connection, Infos)} || {Pid, Infos} <- ets:tab2list(channel_created)],
    Sessions = [{Pid, Reader} || Pid <- rabbit_amqp_session:list_local(),
                                 {monitored_by, Watchers} <- [process_info(Pid, monitored_by)], Reader <- Watchers],
    All = maps:merge(Connections, #{Pid => One || {Pid, Connection} <- Channels ++ Sessions, #{Connection := One} <- [Connections]}),
    maps:filter(fun(Pid, _) -> is_alive_here(Pid) end, All).

is_alive_here(Pid) -> node(Pid) =:= node() andalso is_process_alive(Pid).

largest_first(Pids) ->
    lists:reverse(lists:sort([{length(Same), Pid} || Pid := Same <- maps:groups_from_list(fun(Pid) -> Pid end, Pids)])).

covering(Excess, [{Count, _} = One | Rest]) when Excess > 0 -> [One | covering(Excess - Count, Rest)];
covering(_, _) -> [].

%% A connection may be slow to answer, and its node may run a release without this module.
evict(Pid, Reason) ->
    ets:insert(?MODULE, {Pid}),
    spawn(fun() -> rpc:call(node(Pid), ?MODULE, close, [Pid, Reason], ?TIMEOUT) end).

close(Pid, Reason) ->
    [begin
         logger:warning("Closing connection ~ts of user '~ts': ~ts", [Name, User, Reason]),
         rabbit_connection_tracking:close_connections([Connection], Reason, 0)
     end || #{Pid := #tracked_connection{name = Name, username = User} = Connection} <- [clients()]].
