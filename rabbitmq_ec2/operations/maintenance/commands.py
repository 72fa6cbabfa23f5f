"""Commands that take nodes away on purpose, or repair one: `roll`, `node ...` and `lock ...`."""

from dataclasses import asdict
from datetime import UTC, datetime
from functools import partial
from typing import Annotated

import typer

from rabbitmq_ec2.cluster.ownership import Ownership
from rabbitmq_ec2.operations.cli import Env, Json, Yes, console, progress_to, reported, show
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.environment import find_environment
from rabbitmq_ec2.operations.clients.nodes import Node, read_nodes
from rabbitmq_ec2.operations.clients.table import NodeTable
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.logs import begin
from rabbitmq_ec2.operations.maintenance.rebuild import (
    MANUAL,
    loss_lines,
    lost_queues,
    not_begun,
    restore_commands,
    wait_until_out_of_service,
)
from rabbitmq_ec2.operations.maintenance.repair import (
    break_lock,
    look_at_lock,
    order_rebuild,
    rebuild_objections,
    release,
    volume_error,
)
from rabbitmq_ec2.operations.maintenance.replace import (
    end,
    find,
    objections_to_replacing,
    to_replace,
    wait_until_ready_again,
    wait_until_replaced,
    wait_until_safe,
)
from rabbitmq_ec2.operations.maintenance.replace import roll as replace_one_by_one
from rabbitmq_ec2.operations.status.absent_queues import roll_warnings
from rabbitmq_ec2.operations.status.survey import Survey, survey
from rabbitmq_ec2.operations.status.virtual_hosts import closing_warnings

node_commands = typer.Typer(no_args_is_help=True, help="Terminate, rebuild or release one node.")
lock_commands = typer.Typer(
    no_args_is_help=True, help="Show or break the maintenance lock, which lets one node drain at a time."
)

NodeName = Annotated[str, typer.Argument(help="Node name or Availability Zone.")]


def _launch_line(node: Node) -> str:
    launched = node.launched_at.isoformat(timespec="seconds") if node.launched_at else "at an unknown time"
    outdated = ", from an older launch template" if node.is_outdated else ""
    return f"{node.name}: {node.instance_id}, launched {launched}{outdated}"


@reported
def roll(
    env: Env = "local",
    since: Annotated[
        str, typer.Option(help="Replace instances launched before this ISO 8601 time. Default: now.")
    ] = "",
    only_outdated: Annotated[
        bool, typer.Option("--only-outdated", help="Only nodes with an outdated launch template.")
    ] = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Replace broken nodes first, then each other node while its peers are healthy. Stops at the first failure."""
    begun = begin(since) if since else datetime.now(UTC)
    deployment = Deployment(find_environment(env))
    plan = to_replace(read_nodes(deployment), since=begun, only_outdated=only_outdated)
    say = progress_to(as_json)
    for warning in roll_warnings(deployment, [node.name for node in plan]):
        say(f"warning: {warning}")
    if not yes:
        show({"would_replace": [node.as_dict() for node in plan]}, as_json, [_launch_line(node) for node in plan])
        say("dry run: nothing was changed; --yes replaces these, one at a time" if plan else "nothing to replace")
        return
    again = "--only-outdated" if only_outdated else f"--since {begun.isoformat(timespec='seconds')}"
    say(f"to resume after an interruption: rabbitmq-ec2 roll --env {env} --yes {again}")
    done = [node.name for node in replace_one_by_one(deployment, since=begun, only_outdated=only_outdated, say=say)]

    seen = wait_until_safe(deployment, say)
    warnings = [finding.what for finding in seen.findings] + closing_warnings(deployment)
    result = f"replaced: {', '.join(done) or 'nothing'}; {_verdict(seen, warnings)}"
    show({"replaced": done, "warnings": warnings}, as_json, [result, *(f"warning: {line}" for line in warnings)])


def _verdict(seen: Survey, warnings: list[str]) -> str:
    if warnings:
        return "all nodes are ready, but the cluster has problems"

    pending = [name for name, told in seen.current_health().items() if told.probe.get("state") == "pending"]
    if pending:
        return f"all nodes are ready, and the probe has no result yet on {', '.join(pending)}"
    return "the cluster is healthy"


@node_commands.command("terminate")
@reported
def node_terminate(
    node: NodeName,
    env: Env = "local",
    force: Annotated[bool, typer.Option("--force", help="Proceed even if queues lose quorum.")] = False,
    yes: Yes = False,
    as_json: Json = False,
) -> None:
    """Drain and terminate a node's instance, then wait for its replacement."""
    deployment = Deployment(find_environment(env))
    seen = survey(deployment)
    found = find(seen.nodes, node)
    against = objections_to_replacing(seen, found)
    say = progress_to(as_json)
    if against and not force:
        raise OperationError(
            f"refusing to terminate {found.name}: {'; '.join(against)}",
            "Wait until the cluster is healthy (`status`). --force terminates it anyway: queues may lose quorum.",
            ExitCode.REFUSED,
        )
    for reason in against:
        say(f"forced, although {reason}")
    if not yes:
        say(
            f"dry run: --yes terminates {found.instance_id} ({found.name}, {found.address}) and waits for its "
            "replacement"
        )
        return
    gone = end(deployment, found)
    new = wait_until_replaced(deployment, found.name, gone, say)
    show({"node": new.as_dict(), "ended": gone}, as_json, [f"{new.name} is {new.instance_id} now, and ready"])


@node_commands.command("rebuild")
@reported
def node_rebuild(node: NodeName, env: Env = "local", yes: Yes = False, as_json: Json = False) -> None:
    """Rejoin a node whose data is lost or corrupt as an empty member. This deletes its classic queues."""
    deployment = Deployment(find_environment(env))
    seen = survey(deployment)
    found = find(seen.nodes, node)
    record = seen.ownership[found.name]
    say = progress_to(as_json)

    failed_volume = volume_error(seen, found)
    if failed_volume:
        wait_until_out_of_service(deployment, found, say)
        seen = survey(deployment)
        failed_volume = volume_error(seen, found)

    # A second request would discard what the first has copied so far.
    is_stuck = found.has_failed or found.crash_loop or failed_volume
    running = record.rebuild if record.is_rebuilding and not is_stuck else None
    if running:
        say(f"a rebuild is already running; afterward, restore its classic queues ({MANUAL})")
    elif against := rebuild_objections(deployment, found):
        raise OperationError(
            f"refusing to rebuild {found.name}: {'; '.join(against)}",
            "A rebuild requires two healthy peers, which hold the only copies of the data, and a node whose broker is "
            "down or whose volume has failed. `status` can take a minute to show a failed volume.",
            ExitCode.REFUSED,
        )

    lost = [] if running else lost_queues(deployment, found)
    for line in [] if running else loss_lines(seen, found, lost):
        say(line)
    if not yes:
        effect = f"restarts {found.name} ({found.instance_id}) empty and moves its old data aside"
        say(f"dry run: --yes {'waits for it' if running else effect}")
        return

    order = running or order_rebuild(deployment, found)
    commands = restore_commands(lost, order, env)
    steps = [f"once the node is rebuilt, restore its classic queues and bindings: {one}" for one in commands]
    for line in (f"rebuild requested at {order}", *steps):
        say(line)

    told = seen.health.get(found.name)
    has_old_agent = told is None or not told.starts_rebuilds
    if has_old_agent and not (running or found.has_failed or failed_volume):
        say("a node of release 0.9 or earlier begins only after `sudo systemctl restart --no-block rabbitmq-node-boot`")

    new = found
    if not failed_volume:
        check = partial(not_begun, deployment, found, order)
        new = wait_until_ready_again(deployment, found.name, say, before=found, check=check)

    if failed_volume or not new.is_ready:
        lines = [
            f"{new.name} is not rebuilt yet, because it cannot use its volume ({failed_volume or new.progress})",
            f"The request stays recorded. Name a new, empty volume for {new.availability_zone} in ebs.existing, and "
            "deploy (docs/storage.md).",
        ]
    elif has_old_agent or Ownership.of(NodeTable(deployment), new.name).rebuild_begun == order:
        lines = [f"{new.name} is a member again, and ready"]
        lines += [f"its classic queues receive nothing until you run: {one}" for one in commands]
    else:
        lines = [f"{new.name} has recovered with its own data, so it was not rebuilt"]
        lost, commands = [], []

    document = {"node": new.as_dict(), "ordered_at": order, "classic_queues": list(map(asdict, lost))}
    show(document | {"restore_commands": commands}, as_json, lines)


@node_commands.command("release")
@reported
def node_release(
    node: NodeName,
    dead: Annotated[str, typer.Option("--i-know-instance-is-dead", help="The instance that owns the node now.")],
    env: Env = "local",
) -> None:
    """Override fencing: let a replacement take over before EC2 reports the owner as terminated.

    On EFS, if that instance is still running, two brokers write one directory and its data is lost. On EBS, the
    replacement still waits until the volume is detached.
    """
    deployment = Deployment(find_environment(env))
    release(deployment, node, dead)
    console.print(f"{node} is released: the waiting instance takes over within seconds")


@lock_commands.command("show")
@reported
def lock_show(env: Env = "local", as_json: Json = False) -> None:
    """Show the lock's holder and age, and whether it is stale."""
    held = look_at_lock(Deployment(find_environment(env)))
    lines = ["the maintenance lock is free"]
    if held:
        lock = held.lock
        lines = [
            f"held by {lock.holder_node} ({lock.holder_instance}) for {held.age_seconds:.0f} s: {lock.reason}",
            held.reason_to_keep or f"the lock is stale: `rabbitmq-ec2 lock break --env {env} --yes` frees it",
        ]
    show({"lock": asdict(held) if held else None}, as_json, lines)


@lock_commands.command("break")
@reported
def lock_break(
    env: Env = "local",
    force: Annotated[bool, typer.Option("--force", help="Break it even if its holder is active.")] = False,
    yes: Yes = False,
) -> None:
    """Free the maintenance lock. Another node may then drain while the holder's node is down."""
    deployment = Deployment(find_environment(env))
    held = look_at_lock(deployment)
    if held is None:
        console.print("the maintenance lock is free: nothing to break")
        return
    if held.reason_to_keep and not force:
        raise OperationError(
            f"refusing to break the lock of {held.lock.holder_node}: {held.reason_to_keep}",
            "Wait for its release. --force breaks it anyway: two nodes may then be down at once, and queues lose "
            "quorum.",
            ExitCode.REFUSED,
        )
    if not yes:
        console.print(f"dry run: --yes frees the lock that {held.lock.holder_node} ({held.lock.holder_instance}) holds")
        return
    break_lock(deployment, held)
    console.print("the maintenance lock is free")
