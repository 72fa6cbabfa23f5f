%% The application and its only supervisor.
-module(delayed_exchange_app).
-behaviour(application).
-behaviour(supervisor).
-export([start/2, stop/1, init/1]).

start(_, _) -> supervisor:start_link(?MODULE, []).
stop(_) -> ok.

%% The manager restarts workers, and does nothing else that could fail. Should it fail for good all the same, this
%% application ends and the broker goes on: RabbitMQ starts plugins as temporary applications (start_apps/2, rabbit.erl).
init([]) ->
    Manager = #{id => manager, start => {delayed_exchange_manager, start_link, []}, shutdown => 10000},
    Sweeper = #{id => sweeper, start => {delayed_exchange_sweeper, start_link, []}},
    Failover = #{id => failover, start => {quorum_failover, start_link, []}},
    Backoff = #{id => backoff, start => {quorum_backoff, start_link, []}},
    Repair = #{id => repair, start => {quorum_repair, start_link, []}},
    {ok, {#{intensity => 10, period => 1}, [Manager, Sweeper, Failover, Backoff, Repair]}}.
