%% Starts this node's quorum queue replicas concurrently. RabbitMQ starts them one by one, and each start is dozens of
%% round trips to EFS. Its own recovery follows: it skips the replicas that run, and retries any that failed here.
-module(quorum_recovery).
-export([start_replicas/0]).

-rabbit_boot_step({?MODULE, [{description, "concurrent recovery of quorum queues"},
                             {mfa, {?MODULE, start_replicas, []}},
                             {requires, [core_initialized, rabbit_policy, rabbit_policies, quorum_memory_alarm_handler,
                                         delayed_exchange_broker, quorum_compat]},
                             {enables, recovery}]}).

%% Below Erlang's 10 dirty I/O schedulers, which the write-ahead log also needs.
-define(WORKERS, 8).

start_replicas() ->
    try start_concurrently()
    catch _:Reason -> logger:warning("Quorum queues are recovered one at a time: ~0p", [Reason])
    end.

start_concurrently() ->
    plugin_parts:runs(?MODULE) andalso quorum_votes:prioritize(),
    Queues = [Queue || plugin_parts:runs(?MODULE), not rabbit:is_booted(),
                       Queue <- rabbit_amqqueue:list_local_quorum_queues(), not quorum_names:is_shared(amqqueue:get_name(Queue))],
    Shares = maps:groups_from_list(fun(Queue) -> erlang:phash2(amqqueue:get_name(Queue), ?WORKERS) end, Queues),
    Workers = [spawn_monitor(fun() -> rabbit_quorum_queue:recover(<<>>, Share) end) || Share <- maps:values(Shares)],
    lists:foreach(fun({_, Monitor}) -> receive {'DOWN', Monitor, _, _, _} -> ok end end, Workers).
