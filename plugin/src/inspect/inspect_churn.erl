%% Follows the connections that open and close during a measurement, which two readings of the sockets both miss.
%%
%% RabbitMQ keeps no byte counts of a connection that closes in order. But its channels close a round trip before its
%% socket, so an AMQP 0-9-1 connection is asked then. That is a race, and the caller counts those that did not answer.
-module(inspect_churn).
-behaviour(gen_event).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([observe/4]).
-export([init/1, handle_event/2, handle_call/2, handle_info/2]).

%% Connections are asked at most this often in one measurement, because a client may open a channel for each message.
-define(QUESTIONS, 5000).

-record(churn, {vhosts :: #{binary() => true},
                connections :: #{pid() => map()},
                %% The connection of each channel.
                channels :: #{pid() => pid()},
                opened = [] :: [map()],
                bytes = #{} :: #{{pid(), recv_oct | send_oct} => pos_integer()},
                askers = [] :: [pid()],
                questions = ?QUESTIONS :: non_neg_integer()}).

%% Returns at the Deadline, in monotonic milliseconds, with the new connections and the last known byte counters.
%% The caller's process must end soon after, because it gets events until then.
-spec observe(#{binary() => true}, [map()], #{pid() => pid()}, integer()) -> {[map()], map()}.
observe(VHosts, Connections, Channels, Deadline) ->
    Observer = self(),
    %% The call waits behind all earlier events.
    _ = spawn(fun() -> try gen_event:add_handler(rabbit_event, {?MODULE, Observer}, Observer) catch exit:_ -> ok end end),

    Known = #{Pid => Connection || #{pid := Pid} = Connection <- Connections},
    #churn{opened = Opened, bytes = Bytes, askers = Askers} =
        listen(Deadline, #churn{vhosts = VHosts, connections = Known, channels = Channels}),

    lists:foreach(fun(Asker) -> exit(Asker, kill) end, Askers),
    {Opened, Bytes}.

listen(Deadline, Churn) ->
    case Deadline - erlang:monotonic_time(millisecond) of
        Left when Left > 0 ->
            receive {?MODULE, Type, Facts} -> listen(Deadline, note(Type, Facts, Churn)) after Left -> Churn end;
        _ ->
            Churn
    end.

note(connection_created, #{pid := Pid, vhost := VHost} = New, #churn{vhosts = VHosts, connections = Known} = Churn)
  when is_map_key(VHost, VHosts), not is_map_key(Pid, Known) ->
    Churn#churn{connections = Known#{Pid => New}, opened = [New | Churn#churn.opened]};
note(channel_created, #{pid := Channel, connection := Pid}, #churn{channels = Channels} = Churn) ->
    Churn#churn{channels = Channels#{Channel => Pid}};
note(channel_closed, #{pid := Channel}, #churn{channels = Channels, connections = Known, questions = Left} = Churn) when Left > 0 ->
    case maps:get(maps:get(Channel, Channels, none), Known, none) of
        #{pid := Pid, type := network, protocol := {0, 9, _}} ->
            Churn#churn{askers = [ask(Pid) | Churn#churn.askers], questions = Left - 1};
        _ ->
            Churn
    end;
note(bytes, Counters, #churn{bytes = Bytes} = Churn) ->
    Churn#churn{bytes = maps:merge(Bytes, Counters)};
note(_, _, Churn) ->
    Churn.

%% rabbit_reader:info/2 has no timeout, and gives 0 once the socket is closed.
ask(Pid) ->
    Observer = self(),
    spawn(fun() ->
                  Counters = try rabbit_reader:info(Pid, [recv_oct, send_oct]) catch _:_ -> [] end,
                  Observer ! {?MODULE, bytes, #{{Pid, Field} => Count || {Field, Count} <- Counters, Count > 0}}
          end).

%% ---- In rabbit_event's process ----

-spec init(pid()) -> {ok, pid()}.
init(Observer) -> {ok, Observer}.

-spec handle_event(term(), pid()) -> {ok, pid()} | remove_handler.
handle_event(Event, Observer) ->
    case is_process_alive(Observer) of
        true ->
            forward(Event, Observer),
            {ok, Observer};
        false ->
            remove_handler
    end.

forward(#event{type = Type, props = [_ | _] = Properties}, Observer)
  when Type =:= connection_created; Type =:= channel_created; Type =:= channel_closed ->
    Wanted = [pid, vhost, type, protocol, connection, peer_port],
    Observer ! {?MODULE, Type, #{Key => Value || {Key, Value} <- Properties, lists:member(Key, Wanted)}},
    ok;
forward(_, _) ->
    ok.

-spec handle_call(term(), pid()) -> {ok, ok, pid()}.
handle_call(_, Observer) -> {ok, ok, Observer}.

-spec handle_info(term(), pid()) -> {ok, pid()}.
handle_info(_, Observer) -> {ok, Observer}.
