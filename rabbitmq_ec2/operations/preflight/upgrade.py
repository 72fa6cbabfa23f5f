"""The upgrade rules as preflight findings. The cluster stack enforces the same rules."""

from collections.abc import Iterator, Mapping, Sequence

from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.node_table import record
from rabbitmq_ec2.cluster.queue_names import shared_names
from rabbitmq_ec2.cluster.report import Health
from rabbitmq_ec2.cluster.upgrade import PROGRAMS, is_new_series, readiness_blockers, version_blockers
from rabbitmq_ec2.operations.clients.broker import broker_of
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.table import NodeTable
from rabbitmq_ec2.operations.errors import OperationError
from rabbitmq_ec2.operations.preflight.finding import Finding, fault, note
from rabbitmq_ec2.operations.preflight.target import Target


def upgrade(target: Target) -> Iterator[Finding]:
    """Nothing if no cluster runs, or if it has these releases already."""
    deployment = Deployment(target.environment, target.aws)
    try:
        running = _running(deployment)
    except OperationError:
        return
    programs = target.environment.programs
    wanted = {name: programs[name].version for name in PROGRAMS}
    for blocker in version_blockers(running, wanted, is_pinned=bool(programs["rabbitmq"].url)):
        yield fault(blocker.what, target.field(f"versions.{blocker.program}.version"), blocker.remedy)
    if is_new_series(running, wanted["rabbitmq"]):
        yield from _state(deployment, target.field("versions.rabbitmq.version"))
    if deployment.parameters().get("version", "").startswith(("0.4.", "0.5.")):
        yield from _shared_names(deployment)


def _shared_names(deployment: Deployment) -> Iterator[Finding]:
    """Those releases could give two queues the same replicas, and each node that is replaced deletes its own."""
    where = deployment.environment.cluster_name
    try:
        for line in shared_names(broker_of(deployment).quorum_queues()):
            yield fault(line, where, "Separate the queues as the runbook describes.")
    except (Unreachable, OperationError) as error:
        remedy = "Run `rabbitmq-ec2 status` where the management API is reachable."
        yield note(f"cannot check for queues that share an internal name: {error}", where, remedy)


def _running(deployment: Deployment) -> Sequence[Mapping[str, str]]:
    """Each node's versions, as it told them last."""
    names = [f"health/{name}" for name in deployment.environment.node_names.values()]
    return [record(Health, item).versions for item in NodeTable(deployment).items(names).values()]


def _state(deployment: Deployment, where: str) -> Iterator[Finding]:
    """What another series demands of the cluster that it joins."""
    try:
        for blocker in readiness_blockers(broker_of(deployment)):
            yield fault(blocker.what, where, blocker.remedy)
    except (Unreachable, OperationError) as error:
        yield fault(
            f"cannot check RabbitMQ's upgrade readiness: {error}",
            where,
            "Restore the cluster's health first, or run this where the management API is reachable.",
        )
