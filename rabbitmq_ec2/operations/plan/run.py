"""Makes the plan for one cluster from a cloud assembly, the deployed stacks and, if it answers, the broker."""

from collections.abc import Callable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass
from pathlib import Path
from time import monotonic
from typing import Any, get_args

from botocore.exceptions import BotoCoreError, ClientError

from rabbitmq_ec2.cluster.applied_objects import Ledger
from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.cluster.errors import NotYet, Unreachable
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.cluster.upgrade import is_new_series, version_blockers
from rabbitmq_ec2.custom_resources.protocol import RejectedError
from rabbitmq_ec2.custom_resources.version_check import reject_older_code
from rabbitmq_ec2.operations.clients.broker import requests_to
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.table import NodeTable
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.plan.live import Live
from rabbitmq_ec2.operations.plan.model import Plan
from rabbitmq_ec2.operations.plan.obstacles import Template, obstacles, refuse_change
from rabbitmq_ec2.operations.plan.on_broker import Intent, add_from_broker, add_without_broker
from rabbitmq_ec2.operations.plan.replacement import add_replacement, launch_templates, upgrade_check
from rabbitmq_ec2.operations.plan.stacks import (
    DECLARATIONS,
    Synthesized,
    Versions,
    in_ascii,
    read_assembly,
    resources,
    with_deployed,
)
from rabbitmq_ec2.operations.preflight.background import in_background
from rabbitmq_ec2.settings.environment import StackKind
from rabbitmq_ec2.settings.published import PREFIX

ROUTE_SECONDS = 3.0
"""The broker gets at least this long for its first answer. Without a route, packets are usually dropped."""


@dataclass(frozen=True)
class _Access:
    request: Callable[..., Answer]
    ledger: Ledger
    first_answer: Future[object]
    asked_at: float


class Planner:
    """Only reads. It looks for the broker from its creation on, so create it before a synthesis is awaited."""

    def __init__(self, deployment: Deployment, *, may_exist: bool = True) -> None:
        self._deployment = deployment
        self._access: Future[_Access] | None = in_background(self._connect) if may_exist else None

    def plan(self, assembly: Path) -> Plan:
        """Raises OperationError, and the errors of boto3, if the stacks cannot be compared."""
        environment, aws = self._deployment.environment, self._deployment.aws
        plan = Plan(environment.cluster_name)

        synthesized = self._stacks_of_cluster(read_assembly(assembly), assembly)
        stacks = with_deployed(synthesized, aws) if self._access else [Versions(one, None) for one in synthesized]
        plan.stacks = [change for stack in stacks if (change := stack.change())]

        [nodes] = [stack for stack in stacks if launch_templates(stack.after, plan.cluster)]
        plan.is_new = not launch_templates(nodes.before, plan.cluster)
        add_replacement(plan, nodes, environment.region, self._download)
        if self._access:
            self._add_obstacles(plan, stacks)

        old, new = (upgrade_check(template, plan.cluster) for template in (nodes.before, nodes.after))
        if old:
            _add_upgrade_rules(plan, old, new)
        self._add_broker(plan, _intent(stacks, plan.cluster, new["Versions"]["rabbitmq"]))
        return plan

    def _connect(self) -> _Access:
        request = requests_to(self._deployment)
        first_answer, asked_at = in_background(Broker(request).get, "whoami", dict), monotonic()
        return _Access(request, Ledger.read(NodeTable(self._deployment)), first_answer, asked_at)

    def _download(self, bucket: str, key: str) -> bytes:
        return self._deployment.aws.s3.get_object(Bucket=bucket, Key=key)["Body"].read()

    def _stacks_of_cluster(self, stacks: list[Synthesized], assembly: Path) -> list[Synthesized]:
        environment = self._deployment.environment
        cluster, place = environment.cluster_name, f"aws://{environment.account}/{environment.region}"
        names = {environment.stack_name(kind) for kind in get_args(StackKind)}

        here = [stack for stack in stacks if stack.place == place]
        if (count := sum(stack.clusters.count(cluster) for stack in here)) != 1:
            found = ", ".join(f"{name} in {stack.place}" for stack in stacks for name in stack.clusters) or "none"
            raise OperationError(
                f"{assembly} has {count or 'no'} cluster{'s' if count else ''} {cluster} in {place}. It has: {found}",
                "Check --env, AWS_PROFILE and AWS_REGION, and synthesize the app that has this cluster.",
                ExitCode.BAD_INPUT,
            )
        return [stack for stack in here if stack.name in names or cluster in stack.clusters]

    def _add_obstacles(self, plan: Plan, stacks: list[Versions]) -> None:
        environment = self._deployment.environment
        deployed = {one.stack.name: one.deployed for one in stacks if one.deployed}
        wanted = {one.stack.name: one.after for one in stacks}
        plan.refusals += dict.fromkeys(one.obstacle for one in stacks if one.obstacle)

        if environment.name.startswith(PREFIX):
            plan.refusals += obstacles(in_ascii(deployed), in_ascii(wanted), environment.region)
            return

        try:
            refuse_change(environment, self._deployment.aws, deployed, wanted)
        except OperationError as error:
            problems = plan.refusals if error.code == ExitCode.REFUSED else plan.unseen
            problems.append(f"{' '.join(error.message.split())}. {error.remedy}")
        except ClientError as error:
            plan.unseen.append(f"the file system's throughput was not checked: {error}")

    def _add_broker(self, plan: Plan, intent: Intent) -> None:
        if plan.is_new or self._access is None:
            add_without_broker(plan, intent)
            return

        try:
            access = self._access.result()
            access.first_answer.result(max(0.0, access.asked_at + ROUTE_SECONDS - monotonic()))
        except TimeoutError:
            add_without_broker(plan, intent, "its management API did not answer. Is there a route to it from here?")
        except (OperationError, Unreachable, BotoCoreError, ClientError) as error:
            add_without_broker(plan, intent, error.message if isinstance(error, OperationError) else str(error))
        else:
            add_from_broker(plan, intent, Live(access.request), access.ledger)


def _add_upgrade_rules(plan: Plan, old: Mapping[str, Any], new: Mapping[str, Any]) -> None:
    """As custom_resources/upgrade_check.py, whose properties these are."""
    try:
        reject_older_code({"ResourceProperties": new, "OldResourceProperties": old})
    except RejectedError as error:
        plan.refusals.append(f"{error.what}. {error.remedy}")

    blockers = list(version_blockers([old["Versions"]], new["Versions"], is_pinned=new["Pinned"] is True))
    plan.refusals += [f"{one.what}. {one.remedy}" for one in blockers]
    if not blockers and is_new_series([old["Versions"]], new["Versions"]["rabbitmq"]):
        plan.unseen.append("the deployment checks whether the cluster is ready for a new series (docs/upgrades.md)")


def _intent(stacks: list[Versions], cluster: str, rabbitmq: str) -> Intent:
    def properties(template: Template) -> dict[str, str] | None:
        found = (one["Properties"] for one in resources(template, DECLARATIONS).values())
        return next((one for one in found if one["Cluster"] == cluster), None)

    [stack] = [stack for stack in stacks if cluster in stack.stack.clusters]
    old, new = properties(stack.before), properties(stack.after)
    try:
        deployed, declared = (one and Declarations.parse(one["Document"]) for one in (old, new))
    except NotYet as error:
        raise OperationError(
            f"the virtual hosts and users in stack {stack.stack.name} cannot be read: {error.__cause__!r}",
            "Use the version of rabbitmq-ec2 that has synthesized the stack, or a later one.",
            ExitCode.BAD_INPUT,
        ) from error

    assert declared
    return Intent(deployed or None, declared, rabbitmq, is_sent=in_ascii(old) != in_ascii(new))
