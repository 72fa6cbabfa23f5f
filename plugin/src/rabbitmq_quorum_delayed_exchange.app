%% The RabbitMQ series is checked before installation (DELAYED_EXCHANGE_TRIED, rabbitmq_ec2/settings/rules/versions.py).
%% `broker_version_requirements` would repeat that list, and the next series would refuse to load the plugin.
%% The node fills in `modules` when it compiles the plugin (rabbitmq_ec2/node/packages/compile_plugin.py).
{application, rabbitmq_quorum_delayed_exchange,
 [{description, "Exchange type x-delayed-message, with the waiting messages in quorum queues"},
  {vsn, "1.3.0"},
  {modules, []},
  {registered, ['audit-log', delayed_exchange_manager, plugin_parts, quorum_failover, quorum_repair, safeguard_dead_letters,
                safeguard_reconnects, safeguard_watchdog, temporary_queues_absent, temporary_queues_returned]},
  {applications, [kernel, stdlib, rabbit_common, rabbit]},
  {mod, {plugin_app, []}},
  {env, []}]}.
