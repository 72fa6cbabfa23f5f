"""Each drill's fault and expected outcome. To add a drill, write a function in `faults` and list it in DRILLS."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from rabbitmq_ec2.drills.clients import PLAN
from rabbitmq_ec2.drills.cluster import WatchedCluster
from rabbitmq_ec2.drills.crashes import Pattern
from rabbitmq_ec2.drills.faults import Fault
from rabbitmq_ec2.drills.faults.backups import lose_queues, restore_vhost, ten_backups
from rabbitmq_ec2.drills.faults.busy_roll import roll_busy, roll_saturated
from rabbitmq_ec2.drills.faults.corruption import corrupt_data
from rabbitmq_ec2.drills.faults.delayed_backlog import delayed_backlog
from rabbitmq_ec2.drills.faults.efs_throughput import outgrow_throughput
from rabbitmq_ec2.drills.faults.file_system import (
    break_efs,
    insert_file_system,
    lose_efs,
    remove_file_system,
    require_nfs,
)
from rabbitmq_ec2.drills.faults.flood import fill_delayed_exchange, fill_queue
from rabbitmq_ec2.drills.faults.full_disk import fill_volumes
from rabbitmq_ec2.drills.faults.node_loss import (
    die_at_every_step,
    empty_directory,
    impair,
    lose,
    lose_after_password_change,
    lose_consul_leader,
    lose_in_turn,
    lose_overlapping,
    lose_queue_leader,
)
from rabbitmq_ec2.drills.faults.noisy_team import noisy_team
from rabbitmq_ec2.drills.faults.random_rounds import random_rounds
from rabbitmq_ec2.drills.faults.redeclaration import delete_redeclared, redeclare_during
from rabbitmq_ec2.drills.faults.replacement import (
    roll,
    roll_at_once,
    roll_undrained,
    stop_during_replacement,
    two_alive,
)
from rabbitmq_ec2.drills.faults.service import break_service
from rabbitmq_ec2.drills.faults.total_loss import lose_everything, retain_backups
from rabbitmq_ec2.drills.faults.volumes import detach_slowly, hold_volume, never_attach
from rabbitmq_ec2.drills.faults.zone_and_service_outages import (
    alarm_memory,
    freeze,
    hang_management_api,
    kill_rabbitmq,
    lose_while_zone_is_out,
    move_leads_while_zone_is_out,
    partition,
    stop_consul,
    stop_queue_members,
)
from rabbitmq_ec2.settings.environment import Environment


@dataclass(frozen=True)
class Drill:
    """A fault to inject, and the limits that the cluster must keep.

    `in_aws`: may also run in AWS, because it is a routine operation. `max_gap`: the longest time in seconds without a
    publisher confirm for a client that knows every node's address; `max_balanced_gap`: for one that uses the load
    balancer. `min_rate`: the share of their usual confirm rate that clients keep during the fault. With a
    `max_gap` clients are served throughout, so no probe may fail.
    """

    name: str
    description: str
    expected: str
    fault: Fault
    in_aws: bool = False
    max_gap: float | None = None
    max_balanced_gap: float | None = None
    min_rate: float | None = None
    needs_guard: bool = False
    """Whether the drill needs an `efs.throughput_guard`."""
    prepare: Callable[[WatchedCluster], None] | None = None
    """Runs before the traffic starts."""
    clean_up: Callable[[WatchedCluster], None] | None = None
    """Runs after all messages are accounted for."""
    cuts_power: bool = False
    replaces_cluster: bool = False
    """Whether the fault deploys a new cluster. It then runs and checks its own traffic."""
    storage: str | None = None
    """`efs` or `ebs`, if the drill needs that kind of storage."""
    expected_crashes: Sequence[Pattern] = ()
    """The crashes that the fault causes on purpose. Any other fails the drill."""
    unwritable_nodes: int = 0
    """How many nodes, from the first, get write errors. Their brokers fail in many ways that do not name the error."""
    rate: float = PLAN.rate
    """Messages a second from each publisher."""
    max_nacks: float | None = None
    """Seconds for which the temporary queues of a node that leaves may make their exchange nack."""

    def misfit(self, environment: Environment) -> str | None:
        """Why the drill cannot run on this environment's storage; None if it can."""
        if self.storage not in (None, environment.storage_kind):
            kinds = f"{self.storage}, and {environment.name} uses {environment.storage_kind}"
            return f"{self.name} needs the storage kind {kinds}"
        if self.needs_guard and not (environment.efs and environment.efs.throughput_guard):
            return f"{self.name} needs an efs.throughput_guard, which {environment.name} lacks"
        return None


WRITE_ERRORS = {
    mode: (Pattern(r"\b(rabbit_channel|ra_server_proc|osiris_replica_reader|rabbit_stream_coordinator)\b", error),)
    for mode, error in {"full": r"\benospc\b", "read-only": r"\berofs\b"}.items()
}
"""The processes on other nodes that can get the error of a node that cannot write, by EFS failure mode."""

CORRUPT_LOG = (
    Pattern(
        r"ra_log_wal|ra_coordination_log_sup|ra_system_sup|application_master", "unknown_wal_file_format", loops=True
    ),
)
"""Each start fails at the log's header, and the error passes up through the supervisors."""

SLOW_REPLICA = (Pattern(r"ra_server_sup\}", "shutdown_error reason: killed"),)
"""Ra kills a replica that takes 5 s to stop, and that recovers from its log."""

HELD_CHANNEL = (Pattern(r"\{id,channel\}", "shutdown_error reason: killed"),)
"""RabbitMQ kills a channel that is still held after its client has given up."""

HELD_SUBSCRIBER = (Pattern(r"\{id,channel\}.*drill_subscriber", "shutdown_error reason: killed"),)
"""Without a majority, an absent node's queues stay, and a channel that waits for one outlives its client by 70 s."""

HELD_WRITE = (
    Pattern("ra_server_proc", r"exit: \{timeout, ?\{gen_batch_server,call, ?\[ra_log_meta,"),
    Pattern("rabbit_channel", r"case_clause,\{error,killed\}\}, ?\[\{rabbit_quorum_queue,delete,"),
    Pattern("rabbit_channel", r"badmatch, ?\{timeout, ?\{[^{}]*\}\}\}, ?\[\{rabbit_quorum_queue,start_cluster,"),
)
"""A replica restarts if its vote takes 30 s to save. A channel ends if the replica that it deletes is killed, or if the
queue that it declares takes 30 s to save its first command."""

RESUMED_NODE = (
    *HELD_WRITE,
    Pattern(r"initial call: (aten|osiris|ra|rabbit)_", r"^[^\[(]*(?<!key: )(?<!badkey,)\btimeout\b(?! ?=>)"),
)
"""Any wait in RabbitMQ can time out during a freeze. The word does not count in arguments or as the key of a map."""


def efs_drill(name: str, description: str, expected: str, mode: str, count: int, seconds: float = 30) -> Drill:
    """A drill that puts EFS into a failure mode on `count` nodes for `seconds`."""
    return Drill(
        name,
        description,
        expected,
        break_efs(mode, count, seconds),
        storage="efs",
        prepare=insert_file_system(count),
        clean_up=remove_file_system(count),
        expected_crashes=WRITE_ERRORS.get(mode, SLOW_REPLICA + HELD_CHANNEL + HELD_WRITE),
        unwritable_nodes=count if mode in WRITE_ERRORS else 0,
    )


LOST_NACKS = 15
FROZEN_NACKS = 30
"""A frozen host still acknowledges packets, so its peers wait for Erlang's tick timeout of up to 19 s."""
ROLL_NACKS = 2

loss_drill = partial(Drill, cuts_power=True)
single_loss_drill = partial(loss_drill, max_gap=10, max_nacks=LOST_NACKS)
majority_loss_drill = partial(loss_drill, expected_crashes=HELD_SUBSCRIBER)
partition_drill = partial(Drill, max_nacks=LOST_NACKS, expected_crashes=HELD_SUBSCRIBER)
roll_drill = partial(Drill, max_gap=2, max_balanced_gap=5, max_nacks=ROLL_NACKS)
service_drill = partial(Drill, rate=2, expected_crashes=HELD_CHANNEL)
load_drill = partial(Drill, rate=2, storage="efs", prepare=require_nfs)
volume_drill = partial(Drill, cuts_power=True, storage="ebs")

NOTHING_LOST = "recovers automatically; quorum queues lose no confirmed message"
QUICK = f"{NOTHING_LOST}; gap at most 10 s"
SMOOTH = "gap at most 2 s, 5 s through the load balancer"
HEALS = NOTHING_LOST
UNNOTICED = "no client impact"
WAITS = f"the replacement waits and says why; {NOTHING_LOST}"
GIVES_UP = f"it requests a replacement; {NOTHING_LOST}"
REPORTED = "`status` names the node and the function within 2 minutes, and an alarm fires within 10"
RESTORED = "what was confirmed before the backup is restored once; no impact on other clients"

DRILLS: Sequence[Drill] = (
    single_loss_drill("lose-one", "one node's power is cut", QUICK, lose(1)),
    majority_loss_drill("lose-two", "two nodes at once", NOTHING_LOST, lose(2)),
    majority_loss_drill("lose-three", "three nodes at once", NOTHING_LOST, lose(3)),
    loss_drill(
        "lose-two-in-turn", "two nodes, one after the other", NOTHING_LOST, lose_in_turn(2), max_nacks=LOST_NACKS
    ),
    loss_drill(
        "lose-three-in-turn", "three nodes, one after the other", NOTHING_LOST, lose_in_turn(3), max_nacks=LOST_NACKS
    ),
    majority_loss_drill(
        "lose-overlapping", "three nodes, each while the last one boots", NOTHING_LOST, lose_overlapping
    ),
    single_loss_drill("lose-consul-leader", "the Consul leader", QUICK, lose_consul_leader),
    single_loss_drill("lose-queue-leader", "the node that leads most queues with traffic", QUICK, lose_queue_leader),
    single_loss_drill(
        "lose-one-password-changed",
        "a node is lost just after a password was changed",
        f"no other broker restarts; {QUICK}",
        lose_after_password_change,
    ),
    Drill("impaired", "an instance fails its EC2 status checks", QUICK, impair, max_gap=10),
    partition_drill("partition-10", "an AZ is isolated for 10 s", HEALS, partition(10), expected_crashes=()),
    partition_drill("partition-60", "an AZ is isolated for 60 s", HEALS, partition(60)),
    partition_drill("partition-180", "an AZ is isolated for 180 s", HEALS, partition(180)),
    majority_loss_drill(
        "zone-out-lose-one",
        "an AZ is down, and one of the other nodes is lost",
        f"the two that are left serve; {NOTHING_LOST}",
        lose_while_zone_is_out(1),
    ),
    majority_loss_drill(
        "zone-out-lose-two",
        "an AZ is down, and both other nodes are lost in turn",
        f"the two that are left serve; {NOTHING_LOST}",
        lose_while_zone_is_out(2),
    ),
    Drill(
        "zone-out-leads-move",
        "an AZ is down, and queues with consumers there get other leaders",
        f"nothing is kept for these consumers; {NOTHING_LOST}",
        move_leads_while_zone_is_out,
        expected_crashes=HELD_SUBSCRIBER,
    ),
    Drill("queue-no-leader", "a queue without a leader for 60 s", HEALS, stop_queue_members(60)),
    service_drill("break-service-one", "one running broker loses each function in turn", REPORTED, break_service(1)),
    service_drill("break-service-all", "all running brokers lose each function in turn", REPORTED, break_service(3)),
    Drill(
        "full-queue",
        "a queue without a consumer fills up to its cap",
        "the others keep 90 % of their throughput",
        fill_queue(60),
        min_rate=0.9,
    ),
    Drill(
        "delayed-flood",
        "overdue delayed messages pile up behind a full queue",
        "the publisher gets nacks; other clients keep 90% of their throughput",
        fill_delayed_exchange(70),
        min_rate=0.9,
    ),
    load_drill(
        "delayed-backlog",
        "100,000 delayed messages come due in random order, at half of the measured capacity",
        "none is lost; goals: each arrives once, and 99% at most 1 s late",
        delayed_backlog,
    ),
    Drill(
        "noisy-team",
        "one team floods many queues, and churns queues and connections",
        "only it is refused; another team keeps 90% of its rate, with a gap of at most 2 s",
        noisy_team,
        max_gap=2,
        max_balanced_gap=2,
        min_rate=0.9,
    ),
    partition_drill(
        "links-cut", "a node cut off from the two others only, for 60 s", HEALS, partition(60, links_only=True)
    ),
    partition_drill(
        "redeclare-queues",
        "queues are deleted and declared again while a node is cut off from the two others",
        f"its consumers get only the new queues' messages; {HEALS}",
        redeclare_during("cut-links", "heal"),
        clean_up=delete_redeclared,
    ),
    Drill(
        "api-hangs", "the management API of all nodes hangs for 120 s", UNNOTICED, hang_management_api(120), max_gap=2
    ),
    Drill("memory-alarm", "one node over its memory watermark for 30 s", f"publishers wait; {HEALS}", alarm_memory(30)),
    Drill(
        "freeze", "a node's processes freeze for 60 s", f"the others serve; {HEALS}", freeze(60), max_nacks=FROZEN_NACKS
    ),
    efs_drill("efs-stall-1", "one node's EFS stalls for 30 s", f"the others serve; {HEALS}", "stall", 1),
    efs_drill("efs-stall-3", "all nodes' EFS stalls for 30 s", HEALS, "stall", 3),
    efs_drill(
        "efs-outage",
        "all nodes' EFS stalls for longer than the NFS lease",
        f"locks are regained; {HEALS}",
        "stall",
        3,
        seconds=100,
    ),
    efs_drill("efs-full", "one node's EFS is full for 30 s", f"the others serve; {HEALS}", "full", 1),
    efs_drill("efs-read-only", "one node's EFS is read-only for 30 s", f"the others serve; {HEALS}", "read-only", 1),
    Drill(
        "efs-dead",
        "one node's EFS is permanently read-only",
        GIVES_UP,
        lose_efs,
        storage="efs",
        prepare=insert_file_system(1),
        clean_up=remove_file_system(1),
        expected_crashes=WRITE_ERRORS["read-only"],
        unwritable_nodes=1,
    ),
    Drill(
        "efs-outgrown",
        "writes outgrow what is provisioned for EFS",
        "the throughput guard provisions more; gap at most 5 s",
        outgrow_throughput,
        max_gap=5,
        max_balanced_gap=5,
        storage="efs",
        needs_guard=True,
        prepare=insert_file_system(3),
        clean_up=remove_file_system(3),
    ),
    volume_drill("ebs-slow-detach", "a lost node's volume takes 60 s to detach", NOTHING_LOST, detach_slowly(60)),
    volume_drill("ebs-stuck-detach", "a lost node's volume stays attached", WAITS, hold_volume("stuck-detach", 60)),
    volume_drill("ebs-stuck-attach", "a replacement's volume stays attaching", GIVES_UP, never_attach("stuck-attach")),
    volume_drill("ebs-no-device", "a replacement's volume has no device", GIVES_UP, never_attach("no-device")),
    Drill(
        "full-disk",
        "all EBS volumes fill up",
        f"they grow to their ceiling, an alarm fires, and publishers wait until messages are consumed; {NOTHING_LOST}",
        fill_volumes,
        storage="ebs",
    ),
    Drill("consul-stop-1", "Consul stopped on one node for 60 s", UNNOTICED, stop_consul(1), max_gap=2),
    Drill("consul-stop-2", "Consul stopped on two nodes for 60 s", UNNOTICED, stop_consul(2), max_gap=2),
    Drill("consul-stop-3", "Consul stopped on three nodes for 60 s", UNNOTICED, stop_consul(3), max_gap=2),
    Drill("kill-rabbitmq", "RabbitMQ killed 8 times on one node", "systemd starts it each time", kill_rabbitmq),
    Drill("two-alive", "a replacement starts while its predecessor lives", "it waits at the fence", two_alive),
    loss_drill("die-at-every-step", "a replacement is lost at each step of its boot", NOTHING_LOST, die_at_every_step),
    Drill(
        "empty-directory", "a node finds its directory empty", "refuses; `node rebuild` recovers it", empty_directory
    ),
    Drill(
        "corrupt-data",
        "a node's metadata log is corrupt",
        "`status` names the crash loop, and `node rebuild` recovers it; quorum queues lose no confirmed message",
        corrupt_data,
        expected_crashes=CORRUPT_LOG,
    ),
    roll_drill("roll", "all three replaced, one after the other", SMOOTH, roll, in_aws=True),
    roll_drill("roll-at-once", "all three terminated at once", f"one at a time; {SMOOTH}", roll_at_once),
    Drill(
        "roll-undrained",
        "the roll without draining, to compare",
        "quorum queues lose no confirmed message",
        roll_undrained,
    ),
    load_drill(
        "roll-busy",
        "the roll with 100 queues, at half of the measured capacity",
        f"{NOTHING_LOST}; goals: a drain takes at most twice an idle one, each leader moves once, "
        "confirms take at most 2 s longer, no node is taken for lost, and no probe fails",
        roll_busy,
        expected_crashes=SLOW_REPLICA,
    ),
    load_drill(
        "roll-saturated",
        "the roll with 100 queues, at full capacity",
        "it finishes; no node is taken for lost, and no probe fails",
        roll_saturated,
        expected_crashes=SLOW_REPLICA,
    ),
    majority_loss_drill(
        "stop-during-replacement",
        "a broker stops while another node's slow replacement keeps the maintenance lock",
        f"the agent restarts it without the lock; {NOTHING_LOST}",
        stop_during_replacement,
    ),
    Drill("ten-backups", "ten backups at seeded moments", f"all open; {UNNOTICED}", ten_backups, max_gap=2),
    Drill("restore-vhost", "a virtual host is deleted", f"it is restored; {UNNOTICED}", restore_vhost, max_gap=2),
    Drill("purge-queue", "queues with a backlog are purged", RESTORED, lose_queues(delete=False), max_gap=2),
    Drill("delete-queue", "queues with a backlog are deleted", RESTORED, lose_queues(delete=True), max_gap=2),
    Drill(
        "lose-everything",
        "all nodes and their storage are deleted",
        "what was confirmed before the backup is restored, within twice a first deployment",
        lose_everything,
        prepare=retain_backups,
        replaces_cluster=True,
    ),
    majority_loss_drill(
        "random",
        "rounds of faults chosen by a seed",
        NOTHING_LOST,
        random_rounds,
        max_nacks=FROZEN_NACKS,
        clean_up=delete_redeclared,
    ),
)

BY_NAME = {drill.name: drill for drill in DRILLS}
