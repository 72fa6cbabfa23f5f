%% Measures what virtual hosts do on this node, by reading RabbitMQ's counters and the sockets' twice.
%%
%% The management API's rates are averages that lag by up to a minute, and it waits for a node that hangs. Nothing here
%% waits for a queue or a connection.
-module(inspect_activity).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([measure/2]).

%% Milliseconds between the two readings.
-define(INTERVAL, 1000).

%% `counts` has numbers that add up over the nodes, by {VirtualHost | QueueName, Field}. `queues` has the statistics of the
%% queues that this node leads. `connections` is empty unless ListsConnections.
-spec measure([binary()], boolean()) -> #{counts := map(), queues := map(), connections := [map()], alarms := [map()]}.
measure(Names, ListsConnections) ->
    true = rabbit:is_running(),
    VHosts = maps:from_keys(Names, true),
    Alarms = [#{node => Node, resource => Resource} || {{resource_limit, Resource, Node}, _} <- rabbit_alarm:get_alarms()],
    Opened = connections(VHosts),
    Channels = channels(VHosts),

    Began = erlang:monotonic_time(millisecond),
    Before = maps:merge(message_counters(VHosts), byte_counters(Opened)),
    Questions = ask_states(Opened, Alarms),
    Owners = #{Channel => Pid || #{pid := Channel, connection := Pid} <- Channels},
    WithFirstReading = [Connection || #{pid := Pid} = Connection <- Opened, is_map_key({Pid, recv_oct}, Before)],
    {New, LastBytes} = inspect_churn:observe(VHosts, WithFirstReading, Owners, erlang:monotonic_time(millisecond) + ?INTERVAL),
    Seconds = (erlang:monotonic_time(millisecond) - Began) / 1000,
    StillOpen = case New of [] -> Opened; _ -> connections(VHosts) end,
    After = maps:merge(LastBytes, maps:merge(message_counters(VHosts), byte_counters(StillOpen))),
    Rates = #{Key => max(0, Count - maps:get(Key, Before, 0)) / Seconds || Key := Count <- After},

    lists:foreach(fun(Question) -> exit(Question, kill) end, Questions),
    States = answered_states(#{}),
    Connections = [described(Connection, state(Connection, States, Alarms), Rates) || Connection <- Opened],
    Counts = [{Key, Rate} || {Owner, _} = Key := Rate <- Rates, not is_pid(Owner), Rate > 0]
        ++ unroutable(VHosts) ++ lists:flatmap(fun connection_counts/1, Connections)
        ++ [{{VHost, channels}, 1} || #{vhost := VHost} <- Channels]
        ++ [Count || Connection <- New, Count <- new_connection_counts(Connection, Seconds, Rates)]
        ++ [{{VHost, unmeasured_connections}, 1} || #{vhost := VHost} = Connection <- Opened ++ New, is_missed(Connection, Rates)],
    #{counts => summed(Counts), queues => led_queues(VHosts), alarms => Alarms,
      connections => [Connection || ListsConnections, Connection <- Connections]}.

summed(Pairs) ->
    lists:foldl(fun({Key, N}, Sums) -> maps:update_with(Key, fun(Sum) -> Sum + N end, N, Sums) end, #{}, Pairs).

%% The rows of a table in rabbit_core_metrics whose key matches, with '$1' as the virtual host.
rows(Table, Key, Size, VHosts) ->
    Row = erlang:make_tuple(Size, '_', [{1, Key}]),
    ets:select(Table, [{Row, [{is_map_key, '$1', {const, VHosts}}], ['$_']}]).

%% ---- Messages ----

%% Only channels count these, so AMQP 1.0, MQTT and the stream protocol are missing.
message_counters(VHosts) ->
    Queue = rabbit_misc:r('$1', queue, '_'),
    Published = [{{VHost, publish_rate}, N} || {#resource{virtual_host = VHost}, N, _, _, _, _} <- exchanges(VHosts)],
    Routed = [{{QName, publish_rate}, N} || {{QName, _}, N, _} <- rows(queue_exchange_metrics, {Queue, '_'}, 3, VHosts)],
    Delivered = [{{Owner, deliver_rate}, Got + GotNoAck + Sent + SentNoAck}
                 || {QName, Got, GotNoAck, Sent, SentNoAck, _, _, _, _} <- rows(queue_delivery_metrics, Queue, 9, VHosts),
                    Owner <- [QName, QName#resource.virtual_host]],
    summed(Published ++ Routed ++ Delivered).

unroutable(VHosts) ->
    [{{VHost, Field}, N} || {#resource{virtual_host = VHost}, _, _, Returned, Dropped, _} <- exchanges(VHosts),
                            {Field, N} <- [{unroutable_returned, Returned}, {unroutable_dropped, Dropped}]].

exchanges(VHosts) -> rows(exchange_metrics, rabbit_misc:r('$1', exchange, '_'), 6, VHosts).

%% A former leader keeps its last statistics for a while.
led_queues(VHosts) ->
    #{QName => #{ready => number(Ready), unacknowledged => number(Unacknowledged), messages => number(Messages),
                 consumers => number(consumers, Infos), bytes => number(message_bytes, Infos), memory => number(memory, Infos)}
      || {QName, Infos, 0} <- rows(queue_metrics, rabbit_misc:r('$1', queue, '_'), 3, VHosts),
         {_, Ready, Unacknowledged, Messages, _} <- ets:lookup(queue_coarse_metrics, QName),
         {ok, Q} <- [rabbit_amqqueue:lookup(QName)], amqqueue:qnode(Q) =:= node()}.

number(Key, Infos) -> number(proplists:get_value(Key, Infos)).

number(Value) when is_integer(Value) -> Value;
number(_) -> 0.

%% ---- Connections ----

connections(VHosts) ->
    Found = [(maps:from_list(Infos))#{pid => Pid}
             || {Pid, Infos} <- ets:tab2list(connection_created), is_map_key(proplists:get_value(vhost, Infos), VHosts),
                node(Pid) =/= node() orelse is_process_alive(Pid)],
    Sockets = sockets(),
    [Connection#{socket => maps:get(ends(Connection), Sockets, none)} || Connection <- Found].

channels(VHosts) ->
    [maps:from_list(Infos) || {_, Infos} <- ets:tab2list(channel_created), is_map_key(proplists:get_value(vhost, Infos), VHosts)].

new_connection_counts(#{pid := Pid, vhost := VHost}, Seconds, Rates) ->
    [{{VHost, connect_rate}, 1 / Seconds}, {{VHost, bytes_in_rate}, maps:get({Pid, recv_oct}, Rates, 0)},
     {{VHost, bytes_out_rate}, maps:get({Pid, send_oct}, Rates, 0)}].

%% Whether it had a socket, which closed before its bytes were read.
is_missed(#{pid := Pid, socket := Socket}, Rates) -> is_port(Socket) andalso not is_map_key({Pid, recv_oct}, Rates);
is_missed(#{pid := Pid, peer_port := Port}, Rates) -> is_integer(Port) andalso not is_map_key({Pid, recv_oct}, Rates);
is_missed(_, _) -> false.

ends(Connection) -> [maps:get(Key, Connection, unknown) || Key <- [peer_host, peer_port, port]].

%% Found by address, because with TLS another process owns the socket.
sockets() ->
    #{[Address, PeerPort, OwnPort] => Socket
      || Socket <- erlang:ports(), erlang:port_info(Socket, name) =:= {name, "tcp_inet"},
         {ok, {Address, PeerPort}} <- [inet:peername(Socket)], {ok, {_, OwnPort}} <- [inet:sockname(Socket)]}.

byte_counters(Connections) ->
    #{{Pid, Field} => Bytes
      || #{pid := Pid, socket := Socket} <- Connections, is_port(Socket),
         {ok, Counters} <- [inet:getstat(Socket, [recv_oct, send_oct])], {Field, Bytes} <- Counters}.

%% The statistics show a blocked connection up to 30 s late. rabbit_reader:info/2 is what `rabbitmqctl list_connections` calls.
%% It has no timeout, so each call gets a process. A connection of another kind could crash on it.
ask_states(_, []) -> [];
ask_states(Connections, _) ->
    Asker = self(),
    [spawn(fun() -> Asker ! {state_of, Pid, try rabbit_reader:info(Pid, [state]) catch _:_ -> [] end} end)
     || #{pid := Pid, type := network, protocol := {0, 9, _}} <- Connections].

answered_states(States) ->
    receive
        {state_of, Pid, [{state, State}]} -> answered_states(States#{Pid => State})
    after 0 -> States
    end.

state(#{pid := Pid}, States, Alarms) ->
    case States of
        #{Pid := State} -> State;
        _ -> recorded_state(Pid, Alarms)
    end.

recorded_state(Pid, Alarms) ->
    case {[State || {_, Infos} <- ets:lookup(connection_metrics, Pid), {state, State} <- Infos], Alarms} of
        {[flow], _} -> flow;
        {_, []} -> running;
        {[blocked], _} -> blocked;
        _ -> unknown
    end.

described(#{pid := Pid, vhost := VHost} = Connection, State, Rates) ->
    #{vhost => VHost, name => client_name(Connection), user => text(maps:get(user, Connection, <<>>)),
      address => address(Connection), node => node(), protocol => protocol(maps:get(protocol, Connection, unknown)),
      state => State, bytes_in_rate => maps:get({Pid, recv_oct}, Rates, 0), bytes_out_rate => maps:get({Pid, send_oct}, Rates, 0)}.

connection_counts(#{vhost := VHost, state := State, protocol := Protocol, bytes_in_rate := In, bytes_out_rate := Out}) ->
    HasNoChannels = lists:any(fun(Name) -> string:find(Protocol, Name) =/= nomatch end, ["AMQP 1", "MQTT", "stream"]),
    [{{VHost, connections}, 1}, {{VHost, bytes_in_rate}, In}, {{VHost, bytes_out_rate}, Out}]
        ++ [{{VHost, blocked_connections}, 1} || State =:= blocked]
        ++ [{{VHost, uncounted_connections}, 1} || HasNoChannels].

%% A client can send any type and length as its name.
client_name(Connection) ->
    Properties = case Connection of #{client_properties := [_ | _] = Table} -> Table; _ -> [] end,
    Given = [maps:get(user_provided_name, Connection, none)]
        ++ [Value || {Key, _, Value} <- Properties, Key =:= <<"connection_name">> orelse Key =:= client_id]
        ++ [maps:get(container_id, Connection, none)],
    hd([binary:part(Name, 0, min(byte_size(Name), 255)) || <<Name/binary>> <- Given] ++ [<<>>]).

address(#{peer_host := Host, peer_port := Port}) when is_tuple(Host), is_integer(Port) ->
    text([rabbit_misc:ntoab(Host), ":", integer_to_list(Port)]);
address(#{peer_host := <<Host/binary>>, peer_port := Port}) when is_integer(Port) -> text([Host, ":", integer_to_list(Port)]);
address(_) -> <<>>. % a shovel or federation link inside the broker

protocol({0, 9, _}) -> <<"AMQP 0-9-1">>;
protocol({1, 0}) -> <<"AMQP 1.0">>;
protocol({Family, _Version}) when is_atom(Family); is_binary(Family) -> text(Family);
protocol(Other) -> text(Other).

text(Value) when is_atom(Value) -> atom_to_binary(Value);
text(Value) ->
    try iolist_to_binary(Value) catch error:badarg -> unicode:characters_to_binary(io_lib:format("~0tp", [Value])) end.
