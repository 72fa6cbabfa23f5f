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
from rabbitmq_ec2.node.availability import ASK_AGAIN_SECONDS, STEADY_SECONDS, is_dead
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.services import RABBITMQ
from rabbitmq_ec2.node.tasks.broker_restart import BrokerRestart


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
