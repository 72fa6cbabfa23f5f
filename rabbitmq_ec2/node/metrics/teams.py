"""Faults that stop one team's messages while the cluster is healthy."""

from __future__ import annotations

from rabbitmq_ec2.cluster import metric_names as names
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.held_dead_letters import held_dead_letters
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.metrics.own import Values

ALARM_SECONDS = 60
"""A target that is only slow or briefly full takes a dead letter within these four retries."""


class TeamFaults:
    """Read once a minute. A virtual host counts from its second reading, because it may be starting at the first."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._seen: set[str] = set()
        self.stopped: list[str] = []
        """After `read`: the virtual hosts that are stopped on this node."""

    def read(self) -> Values:
        """What cannot be known at the moment is left out."""
        before, self._seen, self.stopped = self._seen, set(), []
        values: Values = {}
        try:
            broker = self._host.broker("administrator")
            self._seen = {vhost for vhost, node in broker.stopped_virtual_hosts() if node == self._host.node}
            self.stopped = sorted(before & self._seen)
            values[names.STOPPED_VHOSTS] = float(len(self.stopped))
            if (held := held_dead_letters(broker)) is not None:
                stuck = [one for one in held if one.has_waited(ALARM_SECONDS)]
                values[names.STUCK_DEAD_LETTERS] = float(len(stuck))
        except NotYet as error:
            self._host.task_failures.tolerate(error)
        return values
