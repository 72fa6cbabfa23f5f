%% Brings back shared processes that RabbitMQ gives up on while the broker keeps running: a supervisor below rabbit_sup
%% or a plugin that exceeded its restarts, and an event handler that crashed, such as the one that counts connections.
-module(safeguard_watchdog).
-behaviour(gen_server).
-export([start_link/0, init/1, handle_call/3, handle_cast/2, handle_info/2]).

%% Milliseconds between checks. Something must be missing in two of them, because an orderly removal takes several steps.
-define(EVERY, 5000).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).

%% The plugins and handlers that have been seen running, and what the last check found missing.
init([]) -> {ok, {[], []}, 0}.

handle_call(_, _, State) -> {reply, ok, State, ?EVERY}.
handle_cast(_, State) -> {noreply, State, ?EVERY}.

%% A node in maintenance mode is left alone, because a plugin that starts opens its ports.
handle_info(_, {Seen, _} = State) ->
    try plugin_parts:runs(?MODULE) andalso rabbit:is_booted() andalso rabbit:is_serving() of
        true -> {noreply, try check(State) catch exit:_ -> State end, ?EVERY}; % a busy or stopping process did not answer
        false -> {noreply, {Seen, []}, ?EVERY}
    catch _:_ -> {noreply, {Seen, []}, ?EVERY} % the metadata store crashed, as it does on a full disk
    end.

check({Seen, Before}) ->
    Running = [{application, Name} || {Name, _, _} <- application:which_applications()]
              ++ [{handler, Module} || is_pid(whereis(rabbit_event)), Module <- gen_event:which_handlers(rabbit_event)],
    Missing = [{supervisor, Id} || {Id, undefined, supervisor, _} <- supervisor:which_children(rabbit_sup)]
              ++ [Item || Item <- Seen -- Running, is_wanted(Item, Running)],
    [logger:error("Restarting the ~ts ~0p, which had stopped: ~0P", [Kind, Name, restart(Kind, Name), 10])
     || {Kind, Name} = Item <- Missing, lists:member(Item, Before)],
    {lists:usort(Running ++ [Item || {Kind, _} = Item <- Missing, Kind =/= supervisor]), Missing}.

%% A plugin adds its own handlers when it starts. One with an ID belongs to a single client, such as `consume_event_stream`.
is_wanted({application, Name}, _) -> lists:member(Name, rabbit_plugins:enabled_plugins());
is_wanted({handler, Module}, Running) ->
    maybe
        true ?= is_atom(Module) andalso Module =/= rabbit_event_consumer,
        {ok, Name} ?= application:get_application(Module),
        lists:member({application, Name}, Running)
    else
        _ -> false
    end.

restart(supervisor, Id) -> supervisor:restart_child(rabbit_sup, Id);
restart(application, Name) -> application:ensure_all_started(Name);
restart(handler, Module) -> gen_event:add_handler(rabbit_event, Module, []).
