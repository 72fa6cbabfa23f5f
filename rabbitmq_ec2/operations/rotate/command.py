"""The command `rotate`."""

from collections.abc import Callable, Sequence
from typing import Annotated

import typer
from botocore.exceptions import ClientError

from rabbitmq_ec2.cluster.rotation import KEEP_SECONDS
from rabbitmq_ec2.operations.cli import Env, Yes, progress_to, reported
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.environment import find_environment
from rabbitmq_ec2.operations.errors import OperationError
from rabbitmq_ec2.operations.maintenance.replace import Say
from rabbitmq_ec2.operations.rotate.leak import Leaks
from rabbitmq_ec2.operations.rotate.run import SECRETS, Rotations, chosen, is_shared_key


@reported
def rotate(
    secret: Annotated[
        str,
        typer.Argument(
            help="An application user, administrator, monitoring, erlang-cookie, consul-gossip-key, or all."
        ),
    ],
    env: Env = "local",
    keep_hours: Annotated[
        float, typer.Option("--keep", min=0, help="Minimum hours that the old login stays valid.")
    ] = KEEP_SECONDS / 3600,
    revoke: Annotated[
        bool, typer.Option("--revoke", help="Revoke the old value immediately and close its connections.")
    ] = False,
    yes: Yes = False,
    leaked: Annotated[
        bool,
        typer.Option("--leaked", help="Revoke every existing value, the current one too, and close their connections."),
    ] = False,
) -> None:
    """Rotate secrets without restarts or dropped connections.

    An old login is revoked once --keep has passed and it has no connections. If one is still valid, --revoke
    revokes it without starting another rotation. After a leak, use --leaked.
    """
    say = progress_to(False)
    deployment = Deployment(find_environment(env))
    rotations = Rotations(deployment, say)
    names = chosen(secret, rotations.application_users)

    run = rotations.run_of_all()
    is_all = len(names) > 1
    is_resumable = is_all and not leaked
    if is_resumable and (begun_at := run.resume(revoke=revoke)):
        say(f"resuming the `rotate all` of {begun_at}; a secret that has rotated since then keeps its value")
    elif is_resumable and yes:
        run.begin({name: rotations.settled_plan(name).version for name in names}, revoke=revoke)

    unchanged = []

    def rotate_one(name: str) -> None:
        plan = rotations.settled_plan(name)
        if run.has_rotated(name, plan.version):
            say(f"{name}: already rotated")
            unchanged.append(name)
        elif plan.is_waiting and revoke:
            rotations.await_rollback(name)
            unchanged.append(name)
        else:
            rotations.rotate(name, keep_seconds=keep_hours * 3600)
        if revoke:
            rotations.revoke(name)

    if not yes:
        for plan in map(rotations.plan, names):
            is_done = run.has_rotated(plan.name, plan.version)
            say(f"{plan}{_effect(is_blocked=plan.is_waiting and not is_done, revoke=revoke, leaked=leaked)}")
        say("dry run: nothing was changed; --yes rotates")
        return

    action = Leaks(deployment, rotations, say).end if leaked else rotate_one
    if not is_all:
        action(names[0])
        run.end_if_complete(lambda name: rotations.plan(name).version)
    elif failed := _failures(action, names, say, goes_on=lambda name: leaked or _concerns_only(rotations, name)):
        again = "rotate each by name with --leaked" if leaked else "repeat this command, which rotates only these"
        raise OperationError(f"not rotated: {', '.join(failed)}", f"Fix the errors above, then {again}.")
    else:
        run.end()

    if leaked:
        say("next: remove what was created with the leaked value (docs/security.md#respond-to-a-leak)")
    elif revoke and unchanged:
        value = "value" if any(map(is_shared_key, unchanged)) else "password"
        remedy = f"If it has leaked, run {rotations.command(secret, '--leaked')}"
        say(f"{', '.join(unchanged)}: the current {value} is unchanged. {remedy}")


def _effect(*, is_blocked: bool, revoke: bool, leaked: bool) -> str:
    if leaked:
        return "; every existing value would be revoked"
    if not is_blocked:
        return ""
    return "; only that value would be revoked" if revoke else "; it cannot rotate until that value is revoked"


def _concerns_only(rotations: Rotations, name: str) -> bool:
    """Any other failure means that the cluster is unhealthy, so each further secret would only time out."""
    return name not in SECRETS or rotations.plan(name).is_waiting


def _failures(
    action: Callable[[str], None], names: Sequence[str], say: Say, *, goes_on: Callable[[str], bool]
) -> list[str]:
    failed: list[str] = []
    for position, name in enumerate(names):
        try:
            action(name)
        except (OperationError, ClientError) as error:
            if not goes_on(name):
                say(f"not rotated: {', '.join([*failed, *names[position:]])}")
                raise
            say(f"{name}: {error}")
            failed.append(name)
    return failed
