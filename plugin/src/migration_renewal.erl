%% Keeps the source's classic queues with `x-expires` alive while no migration command runs. A passive declaration restarts
%% such a queue's timer, and takes no message.
%%
%% Each global parameter "migration x-expires renewal VHOST" has a URI and queue names (operations/migrate/shovel/renewal.py).
%% Nothing happens without the shovel plugin, so a cluster that is not migrating never connects anywhere.
-module(migration_renewal).
-behaviour(gen_server).
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-export([start_link/0, init/1, handle_call/3, handle_cast/2, handle_info/2]).

%% Milliseconds between two renewals, and between two attempts to connect.
-define(EVERY, 1000).
%% Rounds for which a missing queue is left out, because the source logs an error at each attempt.
-define(SKIPPED, 10).
%% Milliseconds for the source to confirm the end of a connection.
-define(CLOSING, 2000).

-type workers() :: #{Renewal :: term() => pid()}.

-spec start_link() -> gen_server:start_ret().
start_link() -> gen_server:start_link(?MODULE, [], []).

-spec init([]) -> {ok, workers()}.
init([]) ->
    erlang:send_after(?EVERY, self(), sweep),
    {ok, #{}}.

-spec handle_call(term(), gen_server:from(), workers()) -> {reply, ok, workers()}.
handle_call(_, _, Workers) -> {reply, ok, Workers}.

-spec handle_cast(term(), workers()) -> {noreply, workers()}.
handle_cast(_, Workers) -> {noreply, Workers}.

-spec handle_info(term(), workers()) -> {noreply, workers()}.
handle_info(sweep, Workers) ->
    Next = attempt(fun() -> sweep(own_renewals(), Workers) end, Workers),
    erlang:send_after(?EVERY, self(), sweep),
    {noreply, Next};
handle_info(_, Workers) ->
    {noreply, Workers}.

%% One node does all of them. They are keyed by a digest, so that no report of this process shows a password.
own_renewals() ->
    maybe
        true ?= is_pid(whereis(rabbit_shovel_dyn_worker_sup_sup)),
        [_ | _] = Values ?= lists:filtermap(fun of_migration/1, rabbit_runtime_parameters:list_global()),
        true ?= lists:min(rabbit_nodes:list_running()) =:= node(),
        #{erlang:md5(term_to_binary(Value, [deterministic])) => Value || Value <- Values}
    else
        _ -> #{}
    end.

of_migration(Parameter) ->
    case rabbit_data_coercion:to_binary(proplists:get_value(name, Parameter)) of
        <<"migration x-expires renewal ", _/binary>> -> {true, proplists:get_value(value, Parameter)};
        _ -> false
    end.

sweep(Renewals, Workers) ->
    maps:foreach(fun(_, Worker) -> Worker ! stop end, maps:without(maps:keys(Renewals), Workers)),

    Running = #{Key => Worker || Key := Worker <- Workers, is_map_key(Key, Renewals), is_process_alive(Worker)},
    Started = #{Key => start(Value) || Key := Value <- Renewals, not is_map_key(Key, Running)},
    maps:merge(Running, Started).

%% Not linked, because a worker must close its connection itself.
start(Value) ->
    Server = self(),
    spawn(fun() -> attempt(fun() -> work(rabbit_data_coercion:to_map(Value), Server) end, ok) end).

work(#{<<"uri">> := Uri, <<"queues">> := Queues}, Server) ->
    _ = monitor(process, Server),
    {ok, Parameters} = amqp_uri:parse(Uri),
    {ok, Connection} = amqp_connection:start(Parameters, <<"migration x-expires renewal">>),
    try
        repeat(Connection, channel(Connection), [{Queue, 0} || Queue <- Queues])
    after
        amqp_connection:close(Connection, ?CLOSING)
    end.

repeat(Connection, Channel, Queues) ->
    {Next, Open} = lists:mapfoldl(fun(Queue, Current) -> renew(Queue, Connection, Current) end, Channel, Queues),
    receive
        stop -> ok;
        {'DOWN', _, process, _, _} -> ok
    after ?EVERY ->
        repeat(Connection, Open, Next)
    end.

renew({Queue, 0}, Connection, Channel) ->
    try amqp_channel:call(Channel, #'queue.declare'{queue = Queue, passive = true}) of
        #'queue.declare_ok'{} -> {{Queue, 0}, Channel}
    catch
        exit:{{shutdown, {server_initiated_close, Code, _}}, _} when Code =:= ?NOT_FOUND; Code =:= ?RESOURCE_LOCKED ->
            {{Queue, ?SKIPPED}, channel(Connection)}
    end;
renew({Queue, Rounds}, _, Channel) ->
    {{Queue, Rounds - 1}, Channel}.

channel(Connection) ->
    {ok, Channel} = amqp_connection:open_channel(Connection),
    Channel.

%% The next sweep tries again, and `migrate status` names a renewal without a connection. A reason can contain a password.
attempt(Work, Default) ->
    try Work() catch _:_ -> Default end.
