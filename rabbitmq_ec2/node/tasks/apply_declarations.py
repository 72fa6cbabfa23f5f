"""Applies a deployment's declarations to the running broker, answers that deployment, and repairs drift."""

from __future__ import annotations

import hashlib
from typing import Callable

from rabbitmq_ec2.cluster.applied_objects import LEDGER, Key, Ledger
from rabbitmq_ec2.cluster.backup.recreated import read_recreated, write_recreated
from rabbitmq_ec2.cluster.declarations import REQUEST, Revision
from rabbitmq_ec2.cluster.errors import Conflict, NotYet
from rabbitmq_ec2.cluster.health import has_majority
from rabbitmq_ec2.cluster.node_table import Item, Table
from rabbitmq_ec2.cluster.rotation import PROPAGATION
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.reconcile.limits import ReconcileLimits
from rabbitmq_ec2.node.reconcile.run import Problem, Run
from rabbitmq_ec2.node.reconcile.topology import Topology
from rabbitmq_ec2.node.reconcile.users import Users

DRIFT_SECONDS = 30.0
CHECKPOINT_SECONDS = 5.0

REFUSED_SECONDS, FAILING_SECONDS = 3.0, 120.0
"""How long refusals, and other errors, are retried before the deployment fails. A node may be restarting, and Secrets
Manager is eventually consistent."""

DELETION_SECONDS, DELETION_WAITS = 5.0, 12
"""RabbitMQ stops a deleted virtual host and removes its files only after it has left the listing. One that is created
again meanwhile can end up stopped, or without its files. The wait is repeated while more are being deleted."""

MAX_PROBLEMS = 20

_DEFAULTS = ""
"""Among the digests, the top-level queue limits. No virtual host has this name."""


class ApplyDeclarations:
    """Polls the request. The first running node of a majority acts: when it changes, and every DRIFT_SECONDS."""

    def __init__(self, host: Host) -> None:
        self._host, self._limits, self._users = host, ReconcileLimits(), Users(host)
        self._request: Item | None = None
        self._due = float("-inf")
        self._revision = ""

    def __call__(self) -> bool:
        host = self._host
        request = host.table.get(REQUEST)
        if not request or (request == self._request and "problems" in request and host.clock.monotonic() < self._due):
            return False
        self._request, self._due = request, host.clock.monotonic() + DRIFT_SECONDS
        broker = host.broker("administrator")
        running = [name for name, runs in broker.running_nodes().items() if runs]
        if not has_majority(len(running), len(host.cluster.nodes)) or min(running) != host.member:
            return True
        revision = host.declarations.revision()
        if revision is None or revision.id != request["revision"]:
            return False  # a deployment is between its two writes
        if revision.id != self._revision:
            self._begin(revision)
        ledger = Ledger.read(host.table)
        run = Run(broker, revision.declared, ledger, checkpoint=self._stop_if_replaced)
        run.save_ledger = _saver(ledger, host.table)
        self._checked_at = host.clock.monotonic()
        try:
            self._apply(run, revision, has_succeeded=request.get("problems") == [])
            run.ledger.problems = [problem.text for problem in run.problems[:MAX_PROBLEMS]]
            run.ledger.problem_users = [problem.user for problem in run.problems[:MAX_PROBLEMS]]
        finally:
            run.save_ledger()
        if "problems" not in request:
            self._answer(self._blocking(run))
        if run.problems:
            raise (Conflict if all(one.is_final for one in run.problems) else NotYet)("; ".join(run.ledger.problems))
        return True

    def _stop_if_replaced(self) -> None:
        """Creating many virtual hosts takes minutes, and a rollback should not wait for that."""
        if (now := self._host.clock.monotonic()) - self._checked_at >= CHECKPOINT_SECONDS:
            self._checked_at = now
            if (self._host.table.get(REQUEST) or {}).get("revision") != self._revision:
                raise NotYet("a newer deployment or a rollback has replaced this one")

    def _begin(self, revision: Revision) -> None:
        self._topology = Topology(revision.declared)
        texts = {name: vhost.digest_text() for name, vhost in revision.declared.virtual_hosts.items()}
        texts[_DEFAULTS] = revision.declared.queues.digest_text()
        self._digests = {name: hashlib.sha256(text.encode()).hexdigest()[:16] for name, text in texts.items()}
        self._failing_since: float | None = None
        self._revision, self._begun_at = revision.id, self._host.clock.now()

    def _read(self, run: Run) -> None:
        self._topology.read(run)
        awaited: set[Key] = set()
        for _ in range(DELETION_WAITS):
            if (deleted := self._topology.deleted_virtual_hosts(run)) <= awaited:
                return
            awaited = deleted
            self._host.clock.sleep(DELETION_SECONDS)
            run.listed_routes.clear()
            run.problems.clear()
            self._topology.read(run)

    def _record_recreation(self, run: Run) -> None:
        for key in self._topology.deleted_virtual_hosts(run):
            with run.attempt(vhost=key.vhost):
                write_recreated(run.broker, read_recreated(run.broker) | {key.vhost: self._host.clock.stamp()})

    def _apply(self, run: Run, revision: Revision, *, has_succeeded: bool) -> None:
        self._read(run)
        self._record_recreation(run)
        self._topology.apply(run, "vhosts", "vhost-limits")
        with run.attempt(step="limits"):
            self._limits.hold(run)
        self._topology.apply(run, "exchanges", "queues", "bindings", "policies")
        is_recent = self._host.clock.now() - self._begun_at < PROPAGATION
        listed = False
        with run.attempt(step="users"):
            self._users.apply(run, revision.secret_versions if is_recent else {})
            listed = True
        # A deployment that is going to fail, or that another has replaced meanwhile, removes nothing.
        if listed and (has_succeeded or not self._blocking(run)) and self._host.declarations.revision() == revision:
            self._topology.remove(run)
            self._users.remove(run)
            if not self._blocking(run):
                run.ledger.owned |= self._topology.wanted.keys()
                run.ledger.applied = self._digests

    def _blocking(self, run: Run) -> list[Problem]:
        """A problem in a virtual host that this deployment does not change is only a warning.

        So is a limit that a rollback cannot lower again, because a queue has outgrown it.
        """
        is_rollback = (self._request or {}).get("is_rollback")
        problems = [one for one in run.problems if not (is_rollback and one.is_cap)]

        changed = {name for name, digest in self._digests.items() if run.ledger.applied.get(name) != digest}
        is_first = _DEFAULTS not in run.ledger.applied
        has_new_caps = _DEFAULTS in changed and not is_first
        return [
            one
            for one in problems
            if one.vhost in (None, *changed) or (one.is_cap and has_new_caps) or (is_first and not one.is_final)
        ]

    def _answer(self, problems: list[Problem]) -> None:
        if problems:
            now = self._host.clock.monotonic()
            self._failing_since = now if self._failing_since is None else self._failing_since
            if now - self._failing_since < (REFUSED_SECONDS if all(p.is_final for p in problems) else FAILING_SECONDS):
                return
        answer = {"problems": [problem.text for problem in problems[:MAX_PROBLEMS]]}
        # A newer request gets its own answer.
        self._host.table.try_update(REQUEST, put=answer, condition="#revision = :id", values={"id": self._revision})


def _saver(ledger: Ledger, table: Table) -> Callable[[], None]:
    """Returns a function that writes the ledger if it has changed."""
    stored = ledger.packed()

    def save() -> None:
        nonlocal stored
        if (packed := ledger.packed()) != stored:
            table.put(LEDGER, {"packed": packed})
            stored = packed

    return save
