%% Keeps the source's classic queues with `x-expires` alive while no migration command runs. A passive declaration restarts
%% such a queue's timer, and takes no message.
%%
%% A queue is renewed only while this cluster has one of the same name. That copy expires when nobody uses it here, so an
%% abandoned queue expires on the source too, and does not fill up.
%%
%% A parameter has the URI and the queue names (migration/shovel/renewal.py). It belongs to the virtual host, because
%% every team's policymaker can read global parameters.
%% Nothing happens without the shovel plugin, so a cluster that is not migrating never connects anywhere.
-module(migration_renewal).
-behaviour(gen_server).
-behaviour(rabbit_runtime_parameter).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-export([start_link/0, init/1, handle_call/3, handle_cast/2, handle_info/2]).
-export([validate/5, notify/5, notify_clear/4]).

-define(COMPONENT, <<"migration-renewal">>).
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
    ok = rabbit_registry:register(runtime_parameter, ?COMPONENT, ?MODULE),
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

%% A URI without a host would reach any virtual host of this cluster. The CLI and an import of definitions pass no user.
-spec validate(binary(), binary(), binary(), term(), rabbit_types:user() | none) -> ok | {error, string(), []}.
validate(_, _, _, _, #user{tags = Tags}) ->
    case rabbit_web_dispatch_access_control:is_admin(Tags) of
        true -> ok;
        false -> {error, "only an administrator can set this parameter", []}
    end;
validate(_, _, _, _, _) ->
    ok.

-spec notify(binary(), binary(), binary(), term(), rabbit_types:username()) -> ok.
notify(_, _, _, _, _) -> ok.

-spec notify_clear(binary(), binary(), binary(), rabbit_types:username()) -> ok.
notify_clear(_, _, _, _) -> ok.

%% One node does all of them. They are keyed by a digest, so that no report of this process shows a password.
own_renewals() ->
    maybe
        true ?= is_pid(whereis(rabbit_shovel_dyn_worker_sup_sup)),
        [_ | _] = Values ?= lists:map(fun maps:from_list/1, rabbit_runtime_parameters:list_component(?COMPONENT)),
        true ?= lists:min(rabbit_nodes:list_running()) =:= node(),
        #{erlang:md5(term_to_binary(Value, [deterministic])) => Value || Value <- Values}
    else
        _ -> #{}
    end.

sweep(Renewals, Workers) ->
    maps:foreach(fun(_, Worker) -> Worker ! stop end, maps:without(maps:keys(Renewals), Workers)),

    Running = #{Key => Worker || Key := Worker <- Workers, is_map_key(Key, Renewals), is_process_alive(Worker)},
    Started = #{Key => start(Value) || Key := Value <- Renewals, not is_map_key(Key, Running)},
    maps:merge(Running, Started).

%% Not linked, because a worker must close its connection itself.
start(#{vhost := VHost, value := Value}) ->
    Server = self(),
    spawn(fun() -> attempt(fun() -> work(VHost, rabbit_data_coercion:to_map(Value), Server) end, ok) end).

work(VHost, #{<<"uri">> := Uri, <<"queues">> := Queues}, Server) ->
    _ = monitor(process, Server),
    {ok, Parameters} = amqp_uri:parse(Uri),
    {ok, Connection} = amqp_connection:start(Parameters, <<"migration x-expires renewal">>),
    try
        repeat(Connection, channel(Connection), [{rabbit_misc:r(VHost, queue, Queue), 0} || Queue <- Queues])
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
    Declare = #'queue.declare'{queue = Queue#resource.name, passive = true},
    try rabbit_amqqueue:exists(Queue) andalso amqp_channel:call(Channel, Declare) of
        false -> {{Queue, 0}, Channel};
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
