"""Which alarms belong to a cluster of any release, and which of them make losing a node unsafe.

A prefix does not tell: the alarms of a cluster `mq-2`, or of an application `mq-orders`, also begin with `mq-`.
"""

import re

from rabbitmq_ec2.settings.node_alarms import NODE_ALARMS

BLOCKING = frozenset(
    {
        *(alarm.name for alarm in NODE_ALARMS if alarm.stops_roll),
        # Redundancy is lost or unknown, or a replacement may not find its peers.
        *("healthy-nodes-below-2", "healthy-nodes-below-3", "no-instance", "silent-node"),
        *("queues-without-leader", "not-whole", "consul-leader"),
        # Elections and catching up need prompt writes.
        *("efs-write-time", "ebs-write-time", "efs-throughput", "efs-io-limit", "efs-burst-credits"),
    }
)

KINDS = BLOCKING | {
    *(alarm.name for alarm in NODE_ALARMS),
    *("efs-throughput-guard", "unfinished-rotation", "rotation-function", "certificate-expiry", "certificate-renewal"),
    *("stale-backup-age", "stale-backup-vault-backup", "stale-backup-vault-copy", "stale-backup-vault-staging"),
    # Composite alarms, which are judged by their causes.
    *("outage", "no-spare-node", "slow-storage", "failed-rotation", "stale-backup", "stale-backup-vault"),
    # The messaging stack names the library's alarms after the cluster.
    *("oldest-event", "parked-events", "stalled-consumer", "dead-letters"),
}

_WITH_SUFFIX = {
    "no-instance": re.compile(r"no-instance-[a-z0-9-]+\d[a-z]"),
    "certificate-expiry": re.compile(r"certificate-expiry-(amqp|management)-[0-9a-f-]+"),
}


def alarm_kind(cluster_name: str, alarm_name: str) -> str | None:
    """The alarm's entry in KINDS, or None if it is not one of this cluster's."""
    if not alarm_name.startswith(f"{cluster_name}-"):
        return None

    name = alarm_name.removeprefix(f"{cluster_name}-")
    if name in KINDS:
        return name
    return next((kind for kind, pattern in _WITH_SUFFIX.items() if pattern.fullmatch(name)), None)
