"""`make deploy`: what must be asked and cleared first, then `cdk deploy --all` with the nodes' progress beside it."""

import fcntl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path

from botocore.exceptions import BotoCoreError, ClientError
from rich.console import Console, Group
from rich.live import Live

from rabbitmq_ec2.custom_resources.version_check import OVERRIDE
from rabbitmq_ec2.operations.clients.aws import Aws
from rabbitmq_ec2.operations.clients.cdk import PROJECT, CdkRun, is_bootstrapped, synthesis
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.nodes import Node, read_nodes
from rabbitmq_ec2.operations.clients.retries import poll
from rabbitmq_ec2.operations.clients.stacks import Stack, abandoned, clear_failed_creations, read_stacks, refuse_blocked
from rabbitmq_ec2.operations.deploy.approval import require_approval
from rabbitmq_ec2.operations.deploy.review import review
from rabbitmq_ec2.operations.deploy.volumes import require_rebuild_requests
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.plan.obstacles import refuse_impossible
from rabbitmq_ec2.operations.plan.run import Planner
from rabbitmq_ec2.operations.preflight.run import SUBJECTS, UPGRADE, preflight
from rabbitmq_ec2.operations.preflight.screen import demand
from rabbitmq_ec2.operations.status.screen import node_table
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.terminal import Text

READY_LIMIT_SECONDS = 30 * 60
"""How long a cluster may take from deployed stacks to ready: the nodes' own CreationPolicy gives up after as much."""

_POLL_SECONDS = 1.0
_AWS_POLL_SECONDS = 5.0
"""A poll makes about nine calls, and shares the account's rate limits with CloudFormation and the nodes."""

_CREATING = "CREATE_IN_PROGRESS"


def deploy(
    environment: Environment,
    console: Console,
    *,
    approve: bool,
    allow_loss: bool = False,
    downgrade_from: str | None = None,
) -> tuple[Sequence[Node], bool]:
    """Deploys every stack; the nodes once all are ready, and whether any stack changed. Raises OperationError.

    Before anything is done: the first time, nothing may stand in the way (preflight), and later nothing in the way of
    other versions; no stack may be in a state that CloudFormation does not change, and no change be one that it cannot
    make; what widens permissions or network access must be approved, by `approve` or by a person; and so must a loss of
    messages that the plan expects, by `allow_loss` or by a person.
    """
    context = ["--context", f"{OVERRIDE}={downgrade_from}"] if downgrade_from else []
    with _alone(environment), synthesis(environment, *context) as synthesised:
        return _deploy(environment, console, synthesised, approve=approve, allow_loss=allow_loss)


@contextmanager
def _alone(environment: Environment) -> Iterator[None]:
    """One deployment at a time from this folder: a second one would write over what the first has had approved."""
    file = PROJECT / "cdk.out" / f"deploy-{environment.name}.lock"
    file.parent.mkdir(exist_ok=True)
    with file.open("w") as held:
        try:
            fcntl.flock(held, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise OperationError(
                f"nothing was deployed: another `rabbitmq-ec2 deploy --env {environment.name}` runs on this machine",
                "Wait for it to finish, or answer its prompt.",
                ExitCode.REFUSED,
            ) from None
        yield


def _deploy(
    environment: Environment, console: Console, synthesised: Callable[[], Path], *, approve: bool, allow_loss: bool
) -> tuple[Sequence[Node], bool]:
    aws = Aws(environment)
    _bootstrap(environment, aws, console)
    before = read_stacks(environment, aws)
    is_first = all(stack.is_empty for stack in before.values())
    planner = Planner(Deployment(environment, aws), may_exist=not is_first)
    with console.status("Running preflight checks"):
        report = preflight(environment, aws, SUBJECTS if is_first else [UPGRADE])
    demand(console, report)
    refuse_blocked(list(before.values()), aws)
    with console.status("Comparing the stacks with what is deployed"):
        assembly = synthesised()
        refuse_impossible(environment, aws, assembly)
    if not is_first:
        require_rebuild_requests(Deployment(environment, aws))
    review(planner, assembly, environment.name, console, approve=approve, allow_loss=allow_loss)
    if not approve:
        require_approval(environment, assembly, console)
    clear_failed_creations(environment, aws, lambda text: console.print(text, markup=False, soft_wrap=True))
    # The stacks depend on each other in a row: to deploy several at once has nothing to gain.
    cdk = CdkRun(environment, ["deploy", "--all", "--require-approval", "never", "--app", str(assembly)])
    with cdk, Live(console=console, auto_refresh=False, transient=True) as live:
        console.print(f"cdk deploy --all (log: {cdk.log})", style="bold")
        progress = _Progress(live)
        _watch(cdk, environment, aws, console, progress)
        nodes = _wait(Deployment(environment, aws), progress)
    after = read_stacks(environment, aws)
    for told in abandoned(environment, after):
        console.print(told, markup=False, soft_wrap=True)
    return nodes, _changes(before) != _changes(after)


def _bootstrap(environment: Environment, aws: Aws, console: Console) -> None:
    if is_bootstrapped(aws, environment.bootstrap_qualifier):
        return
    if not environment.is_emulated:
        raise OperationError(
            f"account {environment.account} is not bootstrapped for the CDK in {environment.region}",
            f"Run `rabbitmq-ec2 cdk bootstrap --env {environment.name}` once, with credentials that may create roles.",
            ExitCode.NOT_DEPLOYED,
        )
    with CdkRun(environment, ["bootstrap", "--quiet"]) as cdk:
        console.print(f"cdk bootstrap (log: {cdk.log})", style="bold")
        _checked(cdk, cdk.wait(), console)


def _changes(stacks: Mapping[str, Stack]) -> Mapping[str, datetime]:
    return {name: stack.changed_at for name, stack in stacks.items()}


def _watch(cdk: CdkRun, environment: Environment, aws: Aws, console: Console, progress: _Progress) -> None:
    """Shows stacks and nodes while cdk runs. Raises OperationError as soon as the outcome is certain."""
    refusal: OperationError | None = None
    stacks: dict[str, Stack] = {}
    old_instances: set[str | None] | None = None
    while (code := cdk.poll()) is None:
        with suppress(BotoCoreError, ClientError):  # cdk goes on, whether we can look or not
            stacks = read_stacks(environment, aws)
        nodes = _nodes_so_far(environment, aws)
        if old_instances is None:
            old_instances = {node.instance_id for node in nodes}

        failed = [node for node in nodes if node.has_failed]
        cluster = stacks.get(environment.stack_name("cluster"))
        if failed and cluster and cluster.status == _CREATING:
            # Nothing to roll back to, and CloudFormation would wait for the others' half an hour.
            raise _refused(failed)

        # The instances from before the deployment and from its rollback may fail for the fault that it was to repair.
        launched = [node for node in failed if node.instance_id not in old_instances and not node.is_outdated]
        if launched and refusal is None:
            refusal = _refused(launched)

        states = [f"stack {name}: {stack.status}" for name, stack in sorted(stacks.items())]
        progress.show(nodes, "cdk deploy", states)
        time.sleep(_POLL_SECONDS if environment.is_emulated else _AWS_POLL_SECONDS)
    if code and refusal:
        raise OperationError(f"the deployment was rolled back: {refusal.message}", refusal.remedy, refusal.code)
    _checked(cdk, code, console)


def _nodes_so_far(environment: Environment, aws: Aws) -> Sequence[Node]:
    try:
        return read_nodes(Deployment(environment, aws))
    except OperationError, BotoCoreError, ClientError:
        return []  # the node table does not exist yet, or the query failed: neither may stop cdk


def _checked(cdk: CdkRun, returncode: int, console: Console) -> None:
    if returncode:
        console.print(cdk.failures(), markup=False)
        raise OperationError(
            f"cdk failed with exit code {returncode}", f"See the messages above. Full output: {cdk.log}"
        )


class _Progress:
    """A node table that renews itself on a terminal, a line a change elsewhere."""

    def __init__(self, live: Live) -> None:
        self._live, self._console, self._started = live, live.console, time.monotonic()
        self._shown: set[str] = set()

    @property
    def elapsed(self) -> float:
        """Seconds since the beginning."""
        return time.monotonic() - self._started

    def show(self, nodes: Sequence[Node], what: str, lines: Sequence[str] = ()) -> None:
        """`what` is being waited for; `lines` come below the nodes."""
        if self._console.is_terminal:
            below = Text("\n".join([*lines, f"{what}, {self.elapsed:.0f} s"]), "dim")
            self._live.update(Group(node_table(nodes), below), refresh=True)
            return
        now = [*lines, *(f"{node.name}: {node.progress}" for node in nodes)]
        for line in now:
            if line not in self._shown:
                self._console.print(f"{self.elapsed:5.0f} s  {line}", highlight=False, markup=False)
        self._shown = set(now)


def _wait(deployment: Deployment, progress: _Progress) -> Sequence[Node]:
    """Shows what each node is doing until all three are ready. Raises OperationError when one refuses or time is up."""
    limit_seconds = READY_LIMIT_SECONDS + progress.elapsed
    while True:
        found = poll(lambda: read_nodes(deployment))
        nodes = [] if isinstance(found, str) else found
        if nodes and all(node.is_ready for node in nodes):
            progress.show(nodes, "ready")
            return nodes
        failed = [node for node in nodes if node.has_failed]
        if failed:
            raise _refused(failed)
        if progress.elapsed > limit_seconds:
            waiting = "; ".join(f"{node.name}: {node.progress}" for node in nodes if not node.is_ready)
            raise OperationError(
                f"not ready after {limit_seconds:.0f} s: {waiting or found}",
                "See `rabbitmq-ec2 logs NODE --env ENV`, or `journalctl -t rabbitmq-node` on the node.",
                ExitCode.NOT_READY,
            )
        progress.show(nodes, "waiting for the cluster", [found] if isinstance(found, str) else [])
        time.sleep(_POLL_SECONDS if deployment.environment.is_emulated else _AWS_POLL_SECONDS)


def _refused(failed: Sequence[Node]) -> OperationError:
    reports = [(node, node.boot) for node in failed if node.boot]
    return OperationError(
        "; ".join(f"{node.name} ({node.instance_id}) stopped at {node.progress}" for node, _ in reports),
        "; ".join(sorted({report.remedy for _, report in reports if report.remedy})) or "See the node's journal.",
        ExitCode.NOT_READY,
    )
