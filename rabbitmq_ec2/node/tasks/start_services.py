"""Starts the services that systemd does not restart.

systemd restarts a service that exits, but not one that was stopped or could not start while the node's storage was
unmounted.
"""

from __future__ import annotations

from rabbitmq_ec2.cluster.clock import Steady
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.services import BOOT, CONSUL, DOWN, RABBITMQ

DOWN_SECONDS = 20.0
"""How long a service may be down, as in a manual restart. For longer maintenance, stop the agent first."""


class StartServices:
    """Leaves the services alone while a boot is running or has failed."""

    def __init__(self, host: Host) -> None:
        self._host, self._down = host, Steady(host.clock, DOWN_SECONDS)

    def __call__(self) -> None:
        boot, *states = self._host.services.states(BOOT, CONSUL, RABBITMQ)
        if self._down.note(boot == "active" and any(state in DOWN for state in states)):
            log.warning("Consul is %s, RabbitMQ %s: rerunning the boot to start them", *states)
            self._host.services.restart(BOOT)
            self._down.acted()
