%% Knows where a process sends its deliveries, and when they have left the broker's memory (see safeguard_deliveries).
-module(safeguard_outlets).
-export([init/2, handle_credit_reply/3, find/0, after_sending/3]).
-export_type([outlet/0]).

%% Milliseconds within which an idle STOMP connection answers, and how often a busy one is asked. Two times pass a full window.
-define(IDLE, 5).
-define(ATTEMPTS, 4).

-type outlet() :: {channel, Writer :: pid()}
                | {session, Writer :: pid()}
                | stomp % from RabbitMQ 4.4 on, where the connection's process writes to the socket
                | {stomp, ClientChannel :: pid(), Reader :: pid()}
                | shovel. % it keeps each message until it settles it

%% The start of an AMQP 0-9-1 channel or an AMQP 1.0 session. A channel without a socket has one process for both directions.
-spec init(fun(), term()) -> term().
init(Init, Arguments) ->
    case Arguments of
        [_, Client, Client, Connection, _, _, _, _, _, _, Parameters | _] ->
            put(?MODULE, direct(Client, Connection, Parameters));
        [_, _, Writer | _] when is_pid(Writer) ->
            put(?MODULE, {channel, Writer});
        _ when is_pid(element(2, Arguments)) ->
            put(?MODULE, {session, element(2, Arguments)});
        _ ->
            undefined
    end,

    Init(Arguments).

direct(Client, Connection, Parameters) ->
    Fields = [Field || is_tuple(Parameters), Field <- tuple_to_list(Parameters), is_list(Field)],

    case [Name || Field <- Fields, {<<"connection_name">>, _, <<"Shovel ", Name/binary>>} <- Field] of
        [] -> {direct, Client, Connection};
        _ -> shovel
    end.

%% The calling process's outlet. MQTT needs none, because its prefetch is at most 10.
-spec find() -> outlet() | none.
find() ->
    case {get(?MODULE), role(self())} of
        {{direct, Client, Connection}, _} -> stomp_reader(Client, Connection);
        {undefined, rabbit_stomp_reader} -> stomp;
        {undefined, rabbit_shovel_worker} -> shovel;
        {undefined, _} -> none;
        {Outlet, _} -> Outlet
    end.

stomp_reader(Client, Connection) ->
    maybe
        true ?= node(Connection) =:= node(),
        {links, Links} ?= process_info(Connection, links),
        [Reader] ?= [Pid || Pid <- Links, is_pid(Pid), node(Pid) =:= node(), role(Pid) =:= rabbit_stomp_reader],
        {stomp, Client, Reader}
    else _ -> none
    end.

role(Pid) ->
    case proc_lib:initial_call(Pid) of
        {Module, _, _} -> Module;
        false -> none
    end.

%% Calls Done, in any process, once the socket has taken what this process has delivered so far. It never waits itself,
%% and returns actions for the caller's protocol.
-spec after_sending(outlet(), binary(), fun(() -> ok)) -> [tuple()].
after_sending({session, _}, Tag, Done) ->
    [{credit_reply, Tag, Done, 0, 0, false}]; % The session keeps credit replies in line with its unsent deliveries.
after_sending({channel, Writer}, _, Done) ->
    in_background(fun() -> rabbit_writer:flush(Writer) end, Done);
after_sending({stomp, Client, Reader}, _, Done) ->
    in_background(fun() -> ping(Client), await_idle(Reader, ?ATTEMPTS) end, Done);
after_sending(stomp, _, Done) ->
    Done(),
    [].

-spec handle_credit_reply(fun(), tuple(), tuple()) -> tuple().
handle_credit_reply(_, Reply, Session) when is_function(element(3, Reply), 0) ->
    {session, Writer} = get(?MODULE),
    [] = in_background(fun() -> ping(Writer) end, element(3, Reply)),
    Session;
handle_credit_reply(Handle, Reply, Session) ->
    Handle(Reply, Session).

%% While it is blocked on its socket, an UNSUBSCRIBE can line up behind the request. RabbitMQ would drop the deliveries after that.
await_idle(_, 0) ->
    ok;
await_idle(Reader, Attempts) ->
    case timer:tc(gen_server, call, [Reader, {info, []}, infinity], millisecond) of
        {Milliseconds, _} when Milliseconds < ?IDLE -> ok;
        _ -> await_idle(Reader, Attempts - 1)
    end.

%% A gen_server answers after the messages that it already has.
ping(Pid) -> sys:statistics(Pid, get, infinity).

in_background(Wait, Done) ->
    spawn(fun() ->
              try Wait() catch _:_ -> ended end,
              Done()
          end),
    [].
