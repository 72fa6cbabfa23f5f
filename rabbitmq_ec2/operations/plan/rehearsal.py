"""Runs the node agent's own code against a copy of the broker, to learn what it would change and refuse."""

import json
from collections.abc import Collection
from copy import deepcopy
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

from rabbitmq_ec2.cluster import bert
from rabbitmq_ec2.cluster.applied_objects import Key, Ledger
from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.clock import Clock
from rabbitmq_ec2.cluster.declarations import Declarations, Revision
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.cluster.rotation import login_names
from rabbitmq_ec2.cluster.user_secrets import UserOrders, secret_name
from rabbitmq_ec2.node.credentials.logins import Login
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.reconcile.run import Problem, Run
from rabbitmq_ec2.node.reconcile.topology import Topology
from rabbitmq_ec2.node.tasks.apply_declarations import ApplyDeclarations
from rabbitmq_ec2.operations.plan.broker_copy import Ask, BrokerCopy
from rabbitmq_ec2.operations.plan.live import Live
from rabbitmq_ec2.operations.plan.objects import Objects

_STAND_IN = Login("", "not read", "1")
"""A plan reads no user's secret. Every user has this password, both in the copy and in its secret."""

_HASH = {"password_hash": _STAND_IN.password_hash, "hashing_algorithm": "rabbit_password_hashing_sha256"}


@dataclass(frozen=True)
class Outcome:
    """What one pass of the agent did."""

    before: Objects
    after: Objects
    ledger: Ledger
    losing_access: set[tuple[str, str]]
    """The logins and virtual hosts whose connections the agent closes."""
    problems: list[Problem]
    blocking: list[Problem]
    """The problems that fail the deployment."""


def declared_keys(declared: Declarations | None) -> set[Key]:
    """Of the virtual hosts and everything in them."""
    return set(Topology(declared).wanted) if declared else set()


def rehearse(
    cluster: str,
    declared: Declarations,
    objects: Objects,
    ledger: Ledger,
    live: Live,
    exchange_types: Collection[str] | None,
) -> Outcome:
    """Against the objects that were read from `live`."""
    # The agent asks one question at a time. A first pass finds them, so that they can be sent together.
    questions: list[str] = []

    def note(path: str, accept: str) -> Answer:
        questions.append(path.removeprefix("/api/"))
        return _nothing(path, accept)

    _pass(cluster, declared, objects, ledger, note, exchange_types)
    live.prefetch(questions)

    return _pass(cluster, declared, objects, ledger, partial(_ask, live), exchange_types)


def _ask(live: Live, path: str, accept: str) -> Answer:
    """Without an answer, the agent would postpone the change, and the plan would hide it with all its effects."""
    try:
        answer = live.get(path, accept)
        # The agent watches whether dead letters are only passing through.
        if path.startswith("/api/held-dead-letters") and answer.status == 200 and answer.body:
            answer = live.get(path, accept, again=True)

        # RabbitMQ can encode in BERT what fails as JSON.
        if answer.status < 500 or live.get(path, bert.MEDIA_TYPE).status < 500:
            return answer
        live.failures.append(f"RabbitMQ answered {path.partition('?')[0]} with HTTP {answer.status}")
    except Unreachable as error:
        live.failures.append(str(error))
    return _nothing(path, accept)


def rehearse_without_broker(cluster: str, deployed: Declarations | None, declared: Declarations) -> Outcome:
    """Against a broker that has what is deployed, and nothing else."""
    objects, ledger = Objects(), Ledger()
    objects.put("vhosts", {"name": "/", "description": "Default virtual host", "default_queue_type": "quorum"})
    if deployed:
        earlier = _pass(cluster, deployed, objects, ledger, _nothing)
        objects, ledger = earlier.after, earlier.ledger
    return _pass(cluster, declared, objects, ledger, _nothing)


def _nothing(path: str, accept: str) -> Answer:
    return Answer(200, [])


def _pass(
    cluster: str,
    declared: Declarations,
    objects: Objects,
    ledger: Ledger,
    ask: Ask,
    exchange_types: Collection[str] | None = None,
) -> Outcome:
    copy = BrokerCopy(objects, ask, _HASH, exchange_types)
    revision = Revision("plan", declared, {})
    run = Run(Broker(copy.request), declared, deepcopy(ledger))

    # The agent records each loss of access before it makes the change.
    losing_access: set[tuple[str, str]] = set()
    run.ledger.losses = []
    run.save_ledger = lambda: losing_access.update((loss.login, loss.vhost) for loss in run.ledger.losses)

    blocking = _Agent(_host(cluster, revision, objects)).rehearse(run, revision)
    return Outcome(objects, copy.objects, run.ledger, losing_access, run.problems, blocking)


class _Agent(ApplyDeclarations):
    def rehearse(self, run: Run, revision: Revision) -> list[Problem]:
        """Returns the blocking problems. It also removes what a failing deployment would leave, for the reviewer."""
        self._begin(revision)
        self._apply(run, revision, has_succeeded=True)
        return self._blocking(run)


class _Instant(Clock):
    def sleep(self, seconds: float) -> None:
        """Nothing in the copy takes time."""


def _host(cluster: str, revision: Revision, objects: Objects) -> Host:
    """The parts of a node that the agent's pass uses, none of which reaches AWS."""
    clock = _Instant()
    logins = {
        user: [login for login in login_names(user) if objects.get(Key("users", "", login))] or [user]
        for user in revision.declared.users
    }

    current = {secret_name(cluster, user): names[0] for user, names in logins.items()}

    def get_secret_value(**request: str) -> dict[str, Any]:
        login = {"username": current[request["SecretId"]], "password": _STAND_IN.password}
        return {"SecretString": json.dumps(login), "VersionId": _STAND_IN.version, "CreatedDate": clock.now()}

    # A user with two logins is being rotated. The rotation revokes one of them, and the deployment does not.
    order = {"version": _STAND_IN.version, "current_at": clock.stamp()}
    orders = {f"u{user.encode().hex()}": order for user, names in logins.items() if len(names) > 1}
    table: dict[str, Any] = {UserOrders.item: orders}

    host = SimpleNamespace(
        clock=clock,
        table=table,
        cluster=SimpleNamespace(name=cluster),
        declarations=SimpleNamespace(revision=lambda: revision),
        aws=SimpleNamespace(secretsmanager=SimpleNamespace(get_secret_value=get_secret_value)),
    )
    return cast(Host, host)
