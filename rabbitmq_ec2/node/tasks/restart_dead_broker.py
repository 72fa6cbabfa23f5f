"""Restarts a broker whose process is running but no longer serves clients.

A failed write, on a full or briefly read-only file system, stops the RabbitMQ application or only its Raft log. In the
second case RabbitMQ claims to run but refuses every login. systemd sees a running process and the management port
answers, so nothing restarts the broker when the storage recovers.

A refused password or a slow response does not prove that. A failing API therefore only triggers a query with
`rabbitmqctl eval`, and only that result counts.
"""

from __future__ import annotations

from rabbitmq_ec2.cluster.clock import Steady
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.loopback import listens
from rabbitmq_ec2.cluster.protocols import AMQP
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.services import RABBITMQ
from rabbitmq_ec2.node.tasks.broker_restart import BrokerRestart

STEADY_SECONDS = 20.0
"""How long the broker must be unavailable before the query. It also is while it drains, starts or pauses."""

ASK_AGAIN_SECONDS = 60.0
"""The least time between queries, each of which costs 1.5 s of CPU."""

ASK_LIMIT_SECONDS = 60.0

QUESTION = """
IsBusy = rabbit:is_booting() orelse whereis(rabbit_outside_app_process) =/= undefined,
HasMetadata = rabbit_khepri:get_feature_state() =/= enabled orelse whereis(rabbit_khepri:get_store_id()) =/= undefined,
{IsBusy, rabbit:is_running(), whereis(ra_log_wal) =/= undefined andalso HasMetadata}.
"""
"""Whether RabbitMQ is starting or paused in a minority, whether it runs, and whether its Raft log and metadata store
run. It abandons either permanently after a few consecutive failed writes (`ra_log_wal_sup.erl`)."""

DEAD = ("{false,false,false}", "{false,false,true}", "{false,true,false}")


class RestartDeadBroker:
    def __init__(self, host: Host) -> None:
        self._host, self._useless = host, Steady(host.clock, STEADY_SECONDS, ASK_AGAIN_SECONDS)
        self._restart = BrokerRestart(host)

    def __call__(self) -> None:
        self._restart.settle()
        # While the storage fails, the next start would fail in the same way.
        if self._useless.note(not self._serves() and not self._host.dead_storage.lasted and self._is_active()):
            self._useless.acted()
            if is_dead(self._host):
                self._restart.begin("the Erlang VM is running, but RabbitMQ has stopped", serves_nobody=True)

    def _serves(self) -> bool:
        """Whether clients can connect, and a login is accepted."""
        ports = [listener.port for protocol, listener in self._host.cluster.listeners if protocol is AMQP]
        try:
            return any(map(listens, ports)) and bool(self._host.broker().running_nodes())
        except Unreachable:
            return False

    def _is_active(self) -> bool:
        return self._host.services.state(RABBITMQ) == "active"


def is_dead(host: Host) -> bool:
    """Whether RabbitMQ itself says that it has stopped for good inside its running Erlang VM."""
    answer = host.run(["rabbitmqctl", "eval", QUESTION], limit=ASK_LIMIT_SECONDS)
    return answer.ok and answer.output.strip() in DEAD
