"""Faults chosen by a seed, one after the other."""

import random
import time
from collections.abc import Iterator, Sequence
from itertools import groupby

from rabbitmq_ec2.cluster.health import has_majority
from rabbitmq_ec2.drills.cluster import WatchedCluster
from rabbitmq_ec2.drills.faults import Fault, Options
from rabbitmq_ec2.drills.faults.node_loss import lose, lose_overlapping, lose_queue_leader, power_cut
from rabbitmq_ec2.drills.faults.redeclaration import redeclare_during
from rabbitmq_ec2.drills.faults.replacement import stop_during_replacement
from rabbitmq_ec2.drills.faults.volumes import detach_slowly, hold_volume
from rabbitmq_ec2.drills.faults.zone_and_service_outages import freeze, partition, stop_consul
from rabbitmq_ec2.drills.view import Sample
from rabbitmq_ec2.operations.errors import OperationError

HEALTHY_LIMIT = 300.0
"""Seconds until the next round."""

OVERLAP_SECONDS = 20.0
"""The longest time that an outage lasts before, and after, the power cut that overlaps it."""


def lose_during(outage: str, undo: str) -> Fault:
    """One node has an `outage`, a fault command that takes a zone. Meanwhile another loses power."""

    def fault(cluster: WatchedCluster, options: Options) -> None:
        chance = random.Random(options.seed)  # noqa: S311 - not for secrets
        out, lost = chance.sample(range(len(cluster.names)), 2)
        zone = sorted(cluster.environment.availability_zones)[out]  # as the names are
        with cluster.lab.temporary_fault(outage, zone, undo=(undo, zone)):
            cluster.mark(f"{outage}: {zone}")
            time.sleep(chance.uniform(0, OVERLAP_SECONDS))
            power_cut(cluster, [cluster.names[lost]], options.replace_after)
            time.sleep(chance.uniform(0, OVERLAP_SECONDS))
        if undo == "thaw":
            cluster.thaws.append((cluster.names[out], time.time()))
        cluster.mark(f"{undo}: {zone}")

    return fault


FAULTS: Sequence[tuple[str, Fault]] = (
    ("lose-one", lose(1)),
    ("lose-two", lose(2)),
    ("lose-three", lose(3)),
    ("lose-overlapping", lose_overlapping),
    ("partition-20", partition(20)),
    ("freeze-20", freeze(20)),
    ("consul-stop-3", stop_consul(3, 10)),
    ("lose-queue-leader", lose_queue_leader),
    ("partition-10", partition(10)),
    ("links-cut-20", partition(20, links_only=True)),
    ("lose-during-partition", lose_during("cut", "heal")),
    ("lose-during-links-cut", lose_during("cut-links", "heal")),
    ("lose-during-freeze", lose_during("freeze", "thaw")),
    ("stop-during-replacement", stop_during_replacement),
    ("redeclare-during-links-cut", redeclare_during("cut-links", "heal")),
    ("redeclare-during-freeze", redeclare_during("freeze", "thaw")),
)

MAJORITY_LOSSES = frozenset(
    {
        "lose-two",
        "lose-three",
        "lose-overlapping",
        "lose-during-partition",
        "lose-during-links-cut",
        "lose-during-freeze",
        "stop-during-replacement",
    }
)
"""The faults that take more than one node away."""

VOLUME_FAULTS: Sequence[tuple[str, Fault]] = (
    ("ebs-slow-detach", detach_slowly(30)),
    ("ebs-stuck-detach", hold_volume("stuck-detach", 10)),
    ("ebs-slow-attach", hold_volume("stuck-attach", 10)),
    ("ebs-no-device", hold_volume("no-device", 10)),
)


def _periods_without_majority(samples: Sequence[Sample]) -> Iterator[tuple[float, float]]:
    def are_together(sample: Sample) -> bool:
        connected = sum(state in ("serving", "incomplete") for state in sample.nodes.values())
        return has_majority(connected, len(sample.nodes))

    for together, group in groupby(samples, are_together):
        times = [sample.at for sample in group]
        if not together:
            yield times[0], times[-1]


def random_rounds(cluster: WatchedCluster, options: Options) -> None:
    """Each round begins with a healthy cluster; the first one that does not end with one ends the drill."""
    chance = random.Random(options.seed)  # noqa: S311 - not for secrets
    cluster.mark(f"seed {options.seed}, {options.rounds} rounds")
    faults = [*FAULTS, *(VOLUME_FAULTS if cluster.environment.ebs else ())]
    for number in range(1, options.rounds + 1):
        name, fault = chance.choice(faults)
        round_options = Options(replace_after=chance.choice([0, 0, 10, 30]), seed=chance.randrange(1 << 30))
        cluster.mark(f"round {number}: {name}")
        first_sample = len(cluster.samples)
        fault(cluster, round_options)
        missing = cluster.wait_healthy(HEALTHY_LIMIT, ignored=["leaders"]).missing  # checked after the last round
        if name in MAJORITY_LOSSES:
            cluster.majority_losses += _periods_without_majority(cluster.samples[first_sample:])
        if missing:
            raise OperationError(
                f"not healthy after round {number} ({name}): {'; '.join(missing.values())}",
                f"Run it again with seed {options.seed}, or look at the cluster as it is.",
            )
