"""The part of a plan that is about RabbitMQ: changed objects, their effects, refusals and drift."""

from dataclasses import dataclass

from rabbitmq_ec2.cluster.applied_objects import Ledger
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.listings import unlisted_text
from rabbitmq_ec2.operations.plan.changes import changes_of, user_names
from rabbitmq_ec2.operations.plan.clients import (
    closed_connections,
    exceeded_limits,
    moved_connections,
    orphaned_messages,
)
from rabbitmq_ec2.operations.plan.deletions import deletions, possible_deletions
from rabbitmq_ec2.operations.plan.drift import drift
from rabbitmq_ec2.operations.plan.live import Live
from rabbitmq_ec2.operations.plan.lost_routes import lost_routes
from rabbitmq_ec2.operations.plan.model import Plan
from rabbitmq_ec2.operations.plan.objects import read_objects
from rabbitmq_ec2.operations.plan.rehearsal import Outcome, rehearse, rehearse_without_broker

_OVERVIEW = "overview?disable_stats=true"


@dataclass(frozen=True)
class Intent:
    """What the templates say about the broker."""

    deployed: Declarations | None
    declared: Declarations
    rabbitmq: str
    """The version that the nodes run when the declarations are applied."""
    is_sent: bool = True
    """Whether CloudFormation hands the declarations to the agent again. Only then can the agent fail the deployment."""


def add_from_broker(plan: Plan, intent: Intent, live: Live, ledger: Ledger) -> None:
    """Falls back to `add_without_broker` if RabbitMQ does not list its objects."""
    try:
        live.prefetch([_OVERVIEW])
        objects = read_objects(live)
        offered = [one["name"] for one in live.broker.get(_OVERVIEW, dict).get("exchange_types", ())]
    except Unreachable as error:
        add_without_broker(plan, intent, str(error))
        return

    # New nodes may bring a plugin with another type.
    exchange_types = None if plan.replacement.nodes else offered
    outcome = rehearse(plan.cluster, intent.declared, objects, ledger, live, exchange_types)
    plan.has_seen_broker = True
    _add_outcome(plan, intent, outcome, live)

    plan.effects += deletions(outcome, live)
    plan.effects += exceeded_limits(outcome, intent.deployed, intent.declared, live)
    plan.effects += orphaned_messages(outcome, plan.changes, live)
    plan.drift += drift(outcome.after, intent.declared)
    plan.unseen += [*map(unlisted_text, sorted(objects.unlisted)), *dict.fromkeys(live.failures)]


def add_without_broker(plan: Plan, intent: Intent, why: str = "") -> None:
    """Compares the declarations only. A new cluster has nothing else to see."""
    outcome = rehearse_without_broker(plan.cluster, intent.deployed, intent.declared)
    _add_outcome(plan, intent, outcome, None)

    if not plan.is_new:
        plan.effects += possible_deletions(outcome)
        missing = "connections, messages, undeclared objects, drift, and the refusals that depend on them"
        plan.unseen.append(f"{missing}, because the broker was not read: {why}")


def _add_outcome(plan: Plan, intent: Intent, outcome: Outcome, live: Live | None) -> None:
    plan.changes += changes_of(outcome, intent.deployed, intent.declared)

    if plan.replacement.nodes:
        plan.effects.append(moved_connections(live))
    plan.effects += closed_connections(outcome, user_names(intent.deployed, intent.declared), intent.rabbitmq, live)
    plan.effects += lost_routes(outcome, live)

    for problem in outcome.problems:
        if not problem.is_final:
            plan.unseen.append(problem.text)
        elif intent.is_sent and problem in outcome.blocking:
            plan.refusals.append(problem.text)
        else:
            plan.drift.append(f"the agent cannot repair {problem.text}")
