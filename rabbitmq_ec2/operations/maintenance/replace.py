"""Taking nodes away on purpose: what must hold before, and a roll through all three."""

import time
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime

from botocore.exceptions import ClientError

from rabbitmq_ec2.cluster import takeover
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.nodes import Node, read_nodes
from rabbitmq_ec2.operations.clients.retries import poll
from rabbitmq_ec2.operations.clients.table import NodeTable
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.status.survey import Survey, survey
from rabbitmq_ec2.replacement import driver
from rabbitmq_ec2.settings.alarm_names import BLOCKING, alarm_kind

REPLACED_LIMIT_SECONDS = 3600.0
"""About what a deployment gives one node."""

POLL_SECONDS = 2.0

OF_ROTATIONS = ("-rotation-function:", "-unfinished-rotation:")
"""Alarms that only another rotation ends."""

Say = Callable[[str], None]


def objections(seen: Survey, but: Sequence[str] = ()) -> list[str]:
    """What speaks against taking a node away now, but for these alarms; empty if nothing does."""
    found = [f"{node.name}: {node.progress}" for node in seen.nodes if not node.is_ready]
    if seen.broker is None:
        found.append("the management API is unreachable")
    else:
        found += seen.broker_objections()
    if seen.lock:
        found.append(f"{seen.lock.holder_node} holds the maintenance lock ({seen.lock.reason})")
    if seen.alarms is None:
        found.append("the alarms cannot be read")

    blocking = [alarm for alarm in seen.alarms or () if _makes_loss_unsafe(seen, alarm)]
    return found + [f"alarm {alarm}" for alarm in blocking if not any(name in alarm for name in but)]


def _makes_loss_unsafe(seen: Survey, alarm: str) -> bool:
    kind = alarm_kind(seen.cluster, alarm.partition(":")[0])
    return seen.keeps_replacements_out() if kind == "unfinished-rotation" else kind in BLOCKING


def objections_to_replacing(seen: Survey, node: Node) -> list[str]:
    """What speaks against replacing this node now. No alarm does if its probe fails: that fault can cause any."""
    probes = {name: told.probe for name, told in seen.current_health().items() if "rabbitmq" in told.versions}
    is_failing = takeover.is_failing(probes.get(node.name, {}))
    found = objections(seen, but=seen.alarms or () if is_failing else remedied_by_replacing(seen, node))
    objection = takeover.objection(node.name, probes)
    return [*found, objection.reason] if objection and objection.worse_peers else found


def remedied_by_replacing(seen: Survey, node: Node) -> tuple[str, ...]:
    """Alarms whose runbook remedy is a new instance. None counts while a peer has a problem of its own."""
    if any(finding.node not in (None, node.name) for finding in seen.findings):
        return ()
    return ("-efs-write-time:",)


def find(nodes: Sequence[Node], name: str) -> Node:
    """The node that is meant, by its name or its zone. Raises OperationError with the names there are."""
    found = [node for node in nodes if name in (node.name, node.availability_zone)]
    if not found:
        names = ", ".join(node.name for node in nodes)
        raise OperationError(f"there is no node {name}", f"The nodes are {names}.", ExitCode.BAD_INPUT)
    return found[0]


def end(deployment: Deployment, node: Node) -> str:
    """Have Auto Scaling replace the node's instance, hooks first; returns the instance's id."""
    if node.instance_id is None:
        raise OperationError(f"{node.name} has no instance", "Wait until its Auto Scaling group has launched one.")
    try:
        deployment.aws.autoscaling.terminate_instance_in_auto_scaling_group(
            InstanceId=node.instance_id, ShouldDecrementDesiredCapacity=False
        )
    except ClientError as error:
        raise OperationError(
            f"{node.name}: cannot terminate {node.instance_id}: {error}",
            "Use credentials that may call autoscaling:TerminateInstanceInAutoScalingGroup on the node's group.",
        ) from error
    return node.instance_id


def wait_until_replaced(
    deployment: Deployment, name: str, gone: str, say: Say, limit: float = REPLACED_LIMIT_SECONDS
) -> Node:
    """Wait until another instance than `gone` is the node and is ready. Raises OperationError if it refuses to be."""

    def look() -> Node | str:
        node = find(read_nodes(deployment), name)
        if node.instance_id == gone:
            return f"{gone} is draining"
        if node.has_failed and node.boot:
            raise OperationError(
                f"{name}: {node.instance_id} stopped at {node.progress}", node.boot.remedy, ExitCode.FAILED
            )
        return node if node.is_ready else node.progress

    return _wait(f"{name} to be replaced", look, say, limit)


def wait_until_ready_again(
    deployment: Deployment, name: str, say: Say, *, before: Node, check: Callable[[], str] = str
) -> Node:
    """Wait until the node is ready, whatever its last boot said.

    A boot that stops later than `before` ends the wait: the node is returned if its EBS volume is the cause, else
    OperationError is raised. `check` says what else to wait for, if anything.
    """

    def look() -> Node | str:
        pending = check()  # first, because load balancers take a while to notice that a broker is down
        node = find(read_nodes(deployment), name)
        if node.boot and node.boot != before.boot:
            if node.boot.state in ("failed", "retrying") and node.boot.step == "storage" and deployment.environment.ebs:
                return node
            if node.has_failed:
                raise OperationError(f"{name} stopped again at {node.progress}", node.boot.remedy, ExitCode.FAILED)
        return pending or (node if node.is_ready else node.progress)

    return _wait(f"{name} to be ready", look, say, REPLACED_LIMIT_SECONDS)


def wait_until_safe(deployment: Deployment, say: Say) -> Survey:
    """Wait until nothing speaks against taking a node away."""

    def look() -> Survey | str:
        seen = survey(deployment)
        return "; ".join(objections(seen)) or seen

    return _wait("the cluster to be fully replicated and its alarms to clear", look, say, REPLACED_LIMIT_SECONDS)


def to_replace(nodes: Sequence[Node], *, since: datetime, only_outdated: bool) -> list[Node]:
    """The nodes that a roll has still to replace: those launched before `since`, or from another template."""
    since = since.replace(microsecond=0)  # as EC2 tells launch times: what is launched in this very second is new
    return [
        node
        for node in nodes
        if (node.is_outdated if only_outdated else node.launched_at is None or node.launched_at < since)
    ]


def roll(deployment: Deployment, *, since: datetime, only_outdated: bool, say: Say) -> Iterator[Node]:
    """Replace broken nodes first, then the others one at a time; yields each once the cluster is healthy with it.

    Can be stopped anywhere and run again with the same `since`: what was replaced is younger. Raises OperationError at
    the first node that does not come back; the others are left alone.
    """
    nodes = read_nodes(deployment)
    left = {node.name: node.instance_id for node in to_replace(nodes, since=since, only_outdated=only_outdated)}
    old = set(left.values())
    replacer = driver.Driver(
        deployment.aws,
        NodeTable(deployment),
        [node.name for node in nodes],
        is_outdated=lambda node: node.instance is not None and node.instance.id in old,
        objection=lambda: "; ".join(objections(survey(deployment))),
        say=say,
    )

    def look() -> list[Node] | str:
        try:
            decision = replacer.step(leave=len(left) - 1)
        except ClientError as error:
            raise OperationError(f"cannot replace a node: {error}", "Check docs/security.md.") from error
        if decision.action == "fail":
            raise OperationError(decision.reason, "The other nodes were left alone. See `status`.", ExitCode.FAILED)
        return read_nodes(deployment) if decision.action == "done" else decision.reason

    with replacer:
        while left:
            for node in _wait("a node to be replaced", look, say, REPLACED_LIMIT_SECONDS, driver.POLL_SECONDS):
                if node.name in left and node.instance_id not in old:
                    del left[node.name]
                    yield node


def _wait[Found](
    what: str, look: Callable[[], Found | str], say: Say, limit: float, pause: float | None = None
) -> Found:
    started, said = time.monotonic(), ""
    while True:
        found = poll(look)
        if not isinstance(found, str):
            return found
        waited = time.monotonic() - started
        if waited > limit:
            raise OperationError(
                f"timed out waiting for {what} after {waited:.0f} s: {found}",
                "Check `status`, then rerun the command to resume.",
                ExitCode.NOT_READY,
            )
        if found != said:
            say(f"{waited:5.0f} s  {found}")
            said = found
        time.sleep(POLL_SECONDS if pause is None else pause)
