"""The custom metrics that each node publishes once a minute, for the dashboard and the alarms.

Each series costs money, so no dimension holds an unbounded value such as an unlisted queue or an instance ID. A node's
own metrics are sent twice: with `Node` for graphs, and with `Cluster`, where all nodes share one series. An alarm on
that series' maximum watches the worst node at the cost of one alarm.
"""

from __future__ import annotations

NAMESPACE = "RabbitMQ/Nodes"

CLUSTER, NODE, RANK = "Cluster", "Node", "Rank"
"""Dimensions. `Rank` is a queue's position among the longest, from 1."""

RUNNING = "Running"
"""1 while the broker runs, else 0. It is sent whatever else fails, so missing data means that the node is silent."""
MEMORY = "MemoryUsed"
"""Percent of the high watermark. At 100 % RabbitMQ blocks all publishers."""
FILE_HANDLES = "FileHandlesUsed"
LOCAL_DISK = "LocalDiskUsed"
"""Percent of the fullest local file system, which holds logs and packages."""
EFS_WRITE = "EfsWriteTime"
"""A synced write of 4 KiB to the node's storage, EFS or EBS."""
VOLUME_USED = "VolumeUsed"
"""EBS only: of the space above RabbitMQ's free disk limit. At 100 % RabbitMQ blocks all publishers."""
VOLUME_FAILING = "VolumeModificationFailing"
"""EBS only: 1 while the agent cannot grow the volume or apply its settings, else 0."""
CONSUL_LEADER = "ConsulLeader"
"""1 while this node's Consul knows a leader, else 0."""
BOOT_TIME = "BootTime"
"""The duration of the last boot, including waits for other nodes."""
CONNECTIONS, CHANNELS = "Connections", "Channels"
CONSUMERS = "Consumers"
"""Of the queues that this node leads."""
READY, UNACKNOWLEDGED = "MessagesReady", "MessagesUnacknowledged"
"""Messages in the queues that this node leads."""
PUBLISHED, CONFIRMED = "PublishRate", "ConfirmRate"
DELIVERED = "DeliveryRate"
DELAYED_LATE = "DelayedMessagesLate"
"""The worst lateness of a delayed message in the last minute, among the delay queues that this node leads."""
PROBE_FAILING = "ProbeFailing"
"""1 while this node's probe keeps failing, else 0. Also 0 while MEMORY_ALARM or DISK_ALARM explains the failure."""

OF_NODE = {
    RUNNING: "Count",
    MEMORY: "Percent",
    FILE_HANDLES: "Percent",
    LOCAL_DISK: "Percent",
    EFS_WRITE: "Milliseconds",
    CONSUL_LEADER: "Count",
    BOOT_TIME: "Seconds",
    CONNECTIONS: "Count",
    CHANNELS: "Count",
    CONSUMERS: "Count",
    READY: "Count",
    UNACKNOWLEDGED: "Count",
    PUBLISHED: "Count/Second",
    CONFIRMED: "Count/Second",
    DELIVERED: "Count/Second",
    DELAYED_LATE: "Seconds",
    PROBE_FAILING: "Count",
}
"""The unit of each metric that a node measures of itself."""

OF_VOLUME = {VOLUME_USED: "Percent", VOLUME_FAILING: "Count"}
"""What a node on EBS sends in addition, with the same dimensions."""

MEMORY_ALARM, DISK_ALARM = "MemoryAlarm", "DiskAlarm"
"""1 while any node has this alarm of RabbitMQ, which blocks the publishers on all nodes, else 0."""
FULLEST_QUEUE = "FullestQueue"
"""The queue nearest to one of its caps, in messages or in bytes. At 100 % it refuses messages."""
HELD = "HeldMessages"
"""The number of dead letters or unroutable messages in the fullest holding queue."""
WITHOUT_LEADER, WITHOUT_MEMBER = "QueuesWithoutLeader", "QueuesWithoutMember"
"""Quorum queues, whether their nodes are down or only their processes have exited."""
CRASHED = "CrashedQueues"
"""See `health.crashed_queues` and `hung_members`. No crashed queue counts in WITHOUT_LEADER or WITHOUT_MEMBER."""
STUCK_DEAD_LETTERS = "QueuesWithStuckDeadLetters"
"""Quorum queues with a dead letter that no target has accepted for a minute."""
STOPPED_VHOSTS = "StoppedVirtualHosts"
"""Virtual hosts that have been stopped on this node for a minute, although its broker runs."""
DEGRADED_TIME = "TimeSinceWhole"
"""Seconds since all nodes ran and every quorum queue had a leader and all its members. 0 while that holds."""
LONGEST_QUEUE = "LongestQueue"
"""The messages in each of the five longest queues, with the dimension RANK. LONG_QUEUE_LINE names them."""
QUEUES = "Queues"
"""Queues of any type that this node leads. The sum over the nodes is the cluster's count."""
UNFINISHED_ROTATIONS = "UnfinishedRotations"
"""Secrets whose current value the cluster does not use, or whose previous value it has accepted for too long."""
BACKUP_OVERDUE = "BackupOverdue"
"""By how much the last good backup exceeds its allowed age."""
BACKUP_INCOMPLETE = "BackupIncomplete"
"""Definitions and queues that the last backup lacks, wholly or in part."""
TASK_FAILING_TIME = "AgentTaskFailingTime"
"""For how long an agent task of this node has been failing. `rabbitmq-ec2 status` names the node and the task."""
LOCK_TIME = "MaintenanceLockTime"
"""For how long one node has held the maintenance lock. 0 while it is free."""

OF_CLUSTER = {
    MEMORY_ALARM: "Count",
    DISK_ALARM: "Count",
    FULLEST_QUEUE: "Percent",
    HELD: "Count",
    WITHOUT_LEADER: "Count",
    WITHOUT_MEMBER: "Count",
    CRASHED: "Count",
    STUCK_DEAD_LETTERS: "Count",
    STOPPED_VHOSTS: "Count",
    DEGRADED_TIME: "Seconds",
    LONGEST_QUEUE: "Count",
    QUEUES: "Count",
    UNFINISHED_ROTATIONS: "Count",
    BACKUP_OVERDUE: "Seconds",
    BACKUP_INCOMPLETE: "Count",
    TASK_FAILING_TIME: "Seconds",
    LOCK_TIME: "Seconds",
}
"""The unit of each cluster-wide metric. Every node sends these, without the dimension NODE."""

RANKS = 5

LONG_QUEUE_LINE = "longest queues: {messages} messages wait in {queue}"
"""The agent's log line from which the dashboard takes the names. As a dimension, each would be a billed metric."""

VIRTUAL_HOST, QUEUE = "VirtualHost", "Queue"
QUEUE_DEPTH, QUEUE_CONSUMERS = "QueueDepth", "QueueConsumers"
"""With CLUSTER, VIRTUAL_HOST and QUEUE, for the queues listed in a virtual host's `monitoring`."""
QUEUE_DROPPED = "QueueDropped"
"""Likewise, `Dropped.last_minutes`. It is not sent while it is 0, so that it costs nothing then."""
