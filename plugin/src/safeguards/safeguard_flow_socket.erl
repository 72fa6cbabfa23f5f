%% Keeps a connection's receive buffer from growing while it has to wait for its turns (safeguard_flow).
%%
%% Linux enlarges the buffer whenever a large message is read quickly, and the publisher fills it during the next pause. A flood's
%% connections would thus use up the kernel's memory for TCP, which then drops packets between the nodes too.
%% No buffer shrinks, and one can grow again from the next message that need not wait. A distant publisher's is never locked,
%% because it can send only one buffer in a round trip.
-module(safeguard_flow_socket).
-export([lock/1, unlock/0]).

%% From Linux's headers.
-define(SOL_SOCKET, 1).
-define(SO_BUF_LOCK, 72).
-define(SOCK_RCVBUF_LOCK, 2).
-define(SOL_TCP, 6).
-define(TCP_INFO, 11).
-define(TCPI_MIN_RTT, 148). % its offset

%% Microseconds of a round trip, several times that between two zones. A new connection's buffer then allows about 20 MiB/s.
-define(NEAR, 5000).

%% The process dictionary keeps the earlier locks, which a listener's `recbuf` and `sndbuf` set. A closed socket has none.
-spec lock(rabbit_net:socket()) -> term().
lock(Socket) ->
    maybe
        undefined ?= get(?MODULE),
        true ?= is_near(Socket),
        {ok, [{raw, _, _, <<Locks:32/native>>}]} ?= rabbit_net:getopts(Socket, [{raw, ?SOL_SOCKET, ?SO_BUF_LOCK, 4}]),
        put(?MODULE, {Socket, Locks}),
        set_locks(Socket, Locks bor ?SOCK_RCVBUF_LOCK)
    end.

-spec unlock() -> term().
unlock() ->
    maybe
        {Socket, Locks} ?= erase(?MODULE),
        set_locks(Socket, Locks)
    end.

is_near(Socket) ->
    case rabbit_net:getopts(Socket, [{raw, ?SOL_TCP, ?TCP_INFO, ?TCPI_MIN_RTT + 4}]) of
        {ok, [{raw, _, _, <<_:?TCPI_MIN_RTT/binary, RoundTrip:32/native>>}]} -> RoundTrip < ?NEAR;
        _ -> false
    end.

set_locks(Socket, Locks) -> rabbit_net:setopts(Socket, [{raw, ?SOL_SOCKET, ?SO_BUF_LOCK, <<Locks:32/native>>}]).
