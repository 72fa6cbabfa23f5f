"""Queues are deleted and declared again while a node, which still runs their old replicas, is away."""

import json
import random
import subprocess
import time
from collections.abc import Mapping, Sequence
from urllib.parse import urlsplit

from rabbitmq_ec2.drills.cluster import WatchedCluster
from rabbitmq_ec2.drills.faults import Fault, Options
from rabbitmq_ec2.drills.traffic import PREFIX
from rabbitmq_ec2.operations.errors import OperationError

LED_THERE, LED_ELSEWHERE = f"{PREFIX}redeclared-1", f"{PREFIX}redeclared-2"
"""By where the old queue's leader is: on the node that goes away, or on another."""

OLD = [f"old-{number}" for number in range(20)]

DISCONNECTED_SECONDS = 20.0
"""By then the other brokers have given up their connections to a frozen one."""

STEP_LIMIT, HEALTHY_LIMIT = 120.0, 300.0
"""Seconds."""

CLIENT = "redeclared_queues"


def redeclare_during(outage: str, undo: str) -> Fault:
    """`outage` is a fault command that takes a zone. Afterwards a consumer on that zone's node reads the new queues."""

    def fault(cluster: WatchedCluster, options: Options) -> None:
        chance = random.Random(options.seed)  # noqa: S311 - not for secrets
        out, other = chance.sample(range(len(cluster.names)), 2)
        zone = sorted(cluster.environment.availability_zones)[out]  # as the names are

        # A new log that is shorter than the old one fails in another way than a longer one.
        counts = chance.sample([len(OLD) // 4, 2 * len(OLD)], 2)
        queues = zip((LED_THERE, LED_ELSEWHERE), counts, strict=True)
        new = {queue: [f"new-{number}" for number in range(count)] for queue, count in queues}

        _step(cluster, "replace", out, {LED_THERE: OLD})
        _step(cluster, "replace", other, {LED_ELSEWHERE: OLD})

        with cluster.lab.temporary_fault(outage, zone, undo=(undo, zone)):
            cluster.mark(f"{outage}: {zone}")
            time.sleep(DISCONNECTED_SECONDS)
            _step(cluster, "replace", other, new)
            cluster.mark("two queues are deleted and declared again")
        if undo == "thaw":
            cluster.thaws.append((cluster.names[out], time.time()))
        cluster.mark(f"{undo}: {zone}")

        cluster.wait_healthy(HEALTHY_LIMIT, ignored=["leaders"])
        _compare(cluster.names[out], new, _step(cluster, "read", out, new))

    return fault


def delete_redeclared(cluster: WatchedCluster) -> None:
    """Runs after the recovery. An earlier deletion can undo the agent's rebalance, and its next is 2 minutes later."""
    try:
        _step(cluster, "delete", 0, {LED_THERE: [], LED_ELSEWHERE: []})
    except OperationError as error:  # a drill that has left the cluster broken still gets its report
        cluster.mark(error.message)


def _step(cluster: WatchedCluster, step: str, node: int, queues: Mapping[str, Sequence[str]]) -> dict[str, list[str]]:
    deployment = cluster.deployment
    is_plain = cluster.environment.access.amqp.plain
    settings = {
        "step": step,
        "node": node,
        "queues": queues,
        "addresses": str(cluster.addresses_file),
        "port": urlsplit(deployment.parameter("amqp-endpoint" if is_plain else "amqps-endpoint")).port,
        "authority": None if is_plain else deployment.authority(),
    }
    client = cluster.start(CLIENT, settings)

    try:
        output, _ = client.communicate(timeout=STEP_LIMIT)
    except subprocess.TimeoutExpired:
        client.kill()
        output = ""

    if not output:
        raise OperationError(
            f"could not {step} {' and '.join(queues)} on {cluster.names[node]}",
            f"See {cluster.directory / CLIENT}.err.",
        )
    return dict(json.loads(output))


def _compare(node: str, confirmed: Mapping[str, Sequence[str]], read: Mapping[str, Sequence[str]]) -> None:
    wrong = [
        f"{len(set(bodies) - set(read[queue]))} of {len(bodies)} confirmed messages of {queue} are missing, "
        f"and {len(set(read[queue]) - set(bodies))} deleted ones came"
        for queue, bodies in confirmed.items()
        if set(read[queue]) != set(bodies)
    ]
    if wrong:
        raise OperationError(f"for a consumer on {node}, {'; '.join(wrong)}", "See `status` and the brokers' logs.")
