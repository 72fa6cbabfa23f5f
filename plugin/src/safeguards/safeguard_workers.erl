%% Replaces the supervisor of the quorum queues' dead-letter workers.
%%
%% RabbitMQ's supervisor restarts all queues' workers without a pause, and exits for good above 100 restarts a second.
%% Each queue that then becomes a leader crashes. This one takes its name, and leaves restarts to safeguard_dead_letters.
-module(safeguard_workers).
-behaviour(supervisor2).
-export([replace/0, restore/0, init/1]).
-calls([{rabbit_fifo_dlx_sup, start_link, 0}]).

-rabbit_boot_step({?MODULE, [{description, "a supervisor of dead-letter workers that outlives their crashes"},
                             {mfa, {?MODULE, replace, []}},
                             {cleanup, {?MODULE, restore, []}},
                             {requires, [rabbit_fifo_dlx_sup, safeguard_code]},
                             {enables, core_initialized}]}).

-define(DEAD_LETTERS, rabbit_fifo_dlx_sup).
%% Seconds for which it pauses after too many crashes.
-define(PAUSE, 5).

replace() ->
    case plugin_parts:runs(?MODULE) of
        true ->
            ok = rabbit_sup:stop_child(?DEAD_LETTERS),
            Child = #{id => ?DEAD_LETTERS, start => {supervisor2, start_link, [?MODULE, keeper]},
                      type => supervisor, restart => transient},
            {ok, _} = supervisor:start_child(rabbit_sup, Child),
            ok;
        false -> ok
    end.

restore() ->
    case plugin_parts:runs(?MODULE) of
        true -> ok = rabbit_sup:stop_child(?DEAD_LETTERS), rabbit_sup:start_supervisor_child(?DEAD_LETTERS);
        false -> ok
    end.

%% The keeper is in between because rabbit_sup stops the broker when a child is killed.
init(keeper) ->
    {ok, {#{intensity => 10, period => 1},
          [#{id => ?DEAD_LETTERS, start => {supervisor, start_link, [{local, ?DEAD_LETTERS}, ?MODULE, workers]},
             type => supervisor, restart => {permanent, ?PAUSE}}]}};
init(workers) ->
    {ok, {#{strategy => simple_one_for_one},
          [#{id => rabbit_fifo_dlx_worker, start => {safeguard_dead_letters, start_worker, []}, restart => temporary,
             modules => [rabbit_fifo_dlx_worker]}]}}.
