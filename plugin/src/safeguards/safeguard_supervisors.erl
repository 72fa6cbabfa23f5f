%% Keeps a crash that one queue or virtual host causes from ending a process that others depend on.
-module(safeguard_supervisors).
-behaviour(supervisor2).
-export([replace/0, restore/0, init/1]).
-export([publish/6, start_link/1, child_spec/2, delete_child_for_vhost/2]).
-calls([{rabbit_fifo_dlx_sup, start_link, 0}]).

-rabbit_boot_step({?MODULE, [{description, "a supervisor of dead-letter workers that outlives their crashes"},
                             {mfa, {?MODULE, replace, []}},
                             {cleanup, {?MODULE, restore, []}},
                             {requires, [rabbit_fifo_dlx_sup, safeguard_code]},
                             {enables, core_initialized}]}).

-guards([{rabbit_dead_letter, publish, 5}, {rabbit_mqtt_retainer_sup, start_link, 0}, {rabbit_mqtt_retainer_sup, child_spec, 1},
         {rabbit_mqtt_retainer_sup, delete_child_for_vhost, 1}]).

-define(DEAD_LETTERS, rabbit_fifo_dlx_sup).
%% Seconds for which a child pauses after too many crashes, instead of ending its supervisor.
-define(PAUSE, 5).

%% ---- At-least-once dead-lettering ----

%% RabbitMQ's supervisor restarts all queues' workers without a pause, and exits for good above 100 restarts a second.
%% Each queue that then becomes a leader crashes. This one takes its name, and leaves restarts to safeguard_dead_letters.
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
    ok = rabbit_sup:stop_child(?DEAD_LETTERS),
    rabbit_sup:start_supervisor_child(?DEAD_LETTERS).

%% The keeper is in between because rabbit_sup stops the broker when a child is killed.
init(keeper) ->
    {ok, {#{intensity => 10, period => 1},
          [#{id => ?DEAD_LETTERS, start => {supervisor, start_link, [{local, ?DEAD_LETTERS}, ?MODULE, workers]},
             type => supervisor, restart => {permanent, ?PAUSE}}]}};
init(workers) ->
    {ok, {#{strategy => simple_one_for_one},
          [#{id => rabbit_fifo_dlx_worker, start => {safeguard_dead_letters, start_worker, []}, restart => temporary,
             modules => [rabbit_fifo_dlx_worker]}]}}.

%% ---- At-most-once dead-lettering ----

%% It routes inside the queue's own process. The message is lost with or without this guard, but the queue survives.
publish(Publish, Msg, Reason, Exchange, Key, QName) ->
    try Publish(Msg, Reason, Exchange, Key, QName)
    catch _:Error:Stack ->
        plugin_parts:report("~ts dropped an at-most-once dead letter: ~0p",
                                      [rabbit_misc:rs(QName), message_backup_reader:cause(Error, Stack)]),
        ok
    end.

%% ---- Retained MQTT messages ----

%% Each virtual host has a store. Six crashes in 5 s would end their supervisor, and with it all MQTT connections.
start_link(_) -> supervisor2:start_link({local, rabbit_mqtt_retainer_sup}, rabbit_mqtt_retainer_sup, []).
child_spec(Spec, VHost) -> (Spec(VHost))#{restart => {permanent, ?PAUSE}}.

%% A node has no store for a virtual host that another node created, until an MQTT client connects. The caller is the
%% event handler that also closes MQTT connections for maintenance.
delete_child_for_vhost(Delete, VHost) -> try Delete(VHost) catch error:{badmatch, {error, not_found}} -> ok end.
