"""Requests a replacement instance when this one's storage has failed and the rest of the cluster is healthy.

The Auto Scaling group uses only EC2 health checks, so that a node is not terminated for waiting on its peers. Only a
new instance fixes a permanently hung mount, so the node marks itself unhealthy. It does so only while the cluster can
spare it: a storage outage that affects all nodes must terminate none. It does not wait for the maintenance lock,
because it serves nobody by then, and the holder may be waiting for it.
"""

from __future__ import annotations

from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node.availability import needed_by_others
from rabbitmq_ec2.node.host import Host


class ReplaceInstance:
    def __init__(self, host: Host) -> None:
        self._host, self._said = host, ""

    def __call__(self) -> None:
        if not self._host.dead_storage.is_due:
            self._said = ""
        elif reason := needed_by_others(self._host):
            self._say(f"not replacing this instance, because {reason}")
        else:
            self._say("the other nodes are healthy: requesting a replacement instance")
            self._host.aws.autoscaling.set_instance_health(
                InstanceId=self._host.instance_id, HealthStatus="Unhealthy", ShouldRespectGracePeriod=False
            )

    def _say(self, what: str) -> None:
        """Log a message unless it repeats the last one."""
        if what != self._said:
            self._said = what
            log.warning("%s has failed for %.0f s: %s", self._host.mount.kind, self._host.dead_storage.lasted, what)
