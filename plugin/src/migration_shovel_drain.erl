%% Lets a shovel acknowledge what it has published, so that stopping it next duplicates no message.
%%
%% It is told that its destination is blocked. It then holds new deliveries back, and still handles confirms (forward/3,
%% rabbit_amqp091_shovel.erl). If anything here fails, the shovel is stopped as RabbitMQ would stop it.
-module(migration_shovel_drain).
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-export([drain/1]).

%% Milliseconds to wait for the confirms.
-define(PATIENCE, 2000).
%% Milliseconds after which a shovel that nobody has stopped continues.
-define(RESUME, 10000).
%% Milliseconds between two looks at a shovel, and for its last acknowledgments to reach the queue.
-define(POLL, 50).

%% Takes the shovel's supervisor.
-spec drain(term()) -> ok.
drain(Supervisor) ->
    try
        [{_, Worker, _, _}] = gen_server:call(Supervisor, which_children, ?PATIENCE),

        %% The timer is on the shovel's node, so that it outlives this one.
        _ = erpc:call(node(Worker), erlang, send_after, [?RESUME, Worker, #'connection.unblocked'{}], ?PATIENCE),
        Worker ! #'connection.blocked'{},
        await_confirms(Worker, erlang:monotonic_time(millisecond) + ?PATIENCE)
    catch _:_ -> ok % The reason can contain a password.
    end.

await_confirms(Worker, Deadline) ->
    %% This is gen_server2:with_state/2 with a timeout.
    {ok, [Unconfirmed]} = gen:call(Worker, '$with_state', fun unconfirmed/1, ?PATIENCE),
    timer:sleep(?POLL),

    case Unconfirmed > 0 andalso erlang:monotonic_time(millisecond) < Deadline of
        true -> await_confirms(Worker, Deadline);
        false -> ok
    end.

unconfirmed(State) -> [map_size(Tags) || #{dest := #{unacked := Tags}} <- tuple_to_list(State)].
