%% What a node leaves out because it does not fit the installed RabbitMQ. plugin_check decides that before the broker starts.
-module(plugin_optional).
-export([features/0, save/2, is_left_out/1, left_out/0, directory/0]).

%% The modules that work only together, and what is lost without them. For a guard, guards.json says that.
features() ->
    [{[migration_inlet], "A migrated message shows another exchange than the one to which it was published."},
     {[delayed_exchange_cancel_api, delayed_exchange_cancel, delayed_exchange_removal], "Delayed messages cannot be canceled."},
     {[dead_letters_api, dead_letters_access, dead_letters_fanout, dead_letters_hold, dead_letters_message, dead_letters_retry,
       dead_letters_sweep, dead_letters_target],
      "Replayed dead letters have their exchange and routing key only in headers."},
     {[inspect_activity, inspect_activity_api, inspect_churn], "status --teams and status --vhost get no answer from this node."},
     {[inspect_messages_api, inspect_index, inspect_message, inspect_messages, inspect_replica, inspect_slots, inspect_state],
      "`rabbitmq-ec2 messages` cannot show or find messages, and delayed ones cannot be canceled."},
     {[inspect_objects_api], "With many virtual hosts and queues, plans and deployments of teams are slower, and can time out."},
     {[migration_shovel_drain, migration_shovels],
      "A migration's shovel can compete with returning consumers, and repeat messages while it is refused."},
     {[migration_renewal], "A migration's source queue with x-expires can expire while no command runs."},
     {[quorum_failover], "Queues take longer to elect a leader after a node is lost."},
     {[quorum_recovery], "A starting broker recovers its queues one at a time."},
     {[quorum_repair], "An incomplete queue or a replica that kept crashing waits until its broker restarts."},
     {[safeguard_checkouts, safeguard_deliveries, safeguard_handovers, safeguard_outlets],
      "A slow consumer of large messages can cause a memory alarm."},
     {[safeguard_dead_letters, safeguard_workers], "Crashing dead-letter workers can stop dead-lettering for all teams."},
     {[safeguard_fields], "A message that another protocol cannot express closes that protocol's consumers."},
     {[safeguard_flow, safeguard_flow_amqp091, safeguard_flow_amqp10, safeguard_flow_direct, safeguard_flow_pace,
       safeguard_flow_queues, safeguard_flow_socket, safeguard_flow_turns, safeguard_flow_window],
      "Publishers of large messages can cause a memory alarm, and one busy quorum queue is slower."},
     {[safeguard_inheritance], "A policy without a dead-letter exchange makes its queues drop dead letters."},
     {[safeguard_leftovers, safeguard_leftover_files],
      "After a partition, a deleted queue's clients on the returned node wait until they reconnect, and nothing names its files."},
     {[safeguard_reconnects], "A worker that ignores basic.cancel gets no more messages after a consumer timeout."},
     {[safeguard_reports], "The crash report of a large process can exhaust the node's memory."},
     {[safeguard_watchdog], "A shared process that RabbitMQ has given up on stays down until the broker restarts."},
     {[source_connection_api], "A migration's preflight cannot say why a node does not reach the source."},
     {[temporary_queues_absent, temporary_queues_exchanges, temporary_queues_guard, temporary_queues_names,
       temporary_queues_returned, temporary_queues_stalled, temporary_queues_store],
      "An absent node's temporary queues nack publishes and keep their names until it is back."},
     {[vhost_budget, vhost_client_limits, vhost_growth, vhost_retained_limit],
      "The teams' max_bytes, max_channels, max_consumers and limits on retained messages are not enforced."}].

%% Modules must not run. Items are {Name, Unprotected}, for the status.
save(Modules, Items) ->
    ok = filelib:ensure_path(directory()),
    persistent_term:put(?MODULE, {Modules, Items}),
    ok = file:write_file(file(), term_to_binary({Modules, Items}, [deterministic])).

is_left_out(Module) -> lists:member(Module, element(1, saved())).

left_out() -> [#{name => list_to_binary(Name), unprotected => list_to_binary(Text)} || {Name, Text} <- element(2, saved())].

saved() ->
    maybe
        undefined ?= persistent_term:get(?MODULE, undefined),
        Saved = case file:read_file(file()) of {ok, Bytes} -> binary_to_term(Bytes); {error, enoent} -> {[], []} end,
        persistent_term:put(?MODULE, Saved),
        Saved
    end.

file() -> filename:join(directory(), "left-out").

%% It holds what the check builds for this RabbitMQ.
directory() -> filename:join(filename:dirname(filename:dirname(code:which(?MODULE))), "guarded").
