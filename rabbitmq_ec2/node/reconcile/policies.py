"""Lists, compares and sets policies. `kind` is `policies` or `operator-policies`, as in the management API."""

from __future__ import annotations

from collections.abc import Mapping

from rabbitmq_ec2.cluster.broker import Broker, quoted
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.held_dead_letters import Change, require_kept
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.limits import Policies, Policy
from rabbitmq_ec2.node.reconcile.run import Run


def list_policies(run: Run, kind: str, vhosts: list[str]) -> tuple[Policies, set[str]]:
    """Policies of one kind by virtual host and name, and the virtual hosts whose policies cannot be listed."""
    unlisted = set()
    try:
        items = run.broker.get(kind, list)
    except Unreachable:
        run.broker.get("whoami", dict)  # a broker that has stopped answering is not asked once for each team
        items, unlisted = [], set(vhosts)
        for vhost in vhosts:
            with run.attempt(vhost=vhost, is_cap=kind == "operator-policies"):
                items += run.broker.get(f"{kind}/{quoted(vhost)}", list)
                unlisted.remove(vhost)
    keys = ("pattern", "apply-to", "priority", "definition")
    return {(item["vhost"], item["name"]): {key: item.get(key) for key in keys} for item in items}, unlisted


def missing_policies(found: Policies, vhost: str, wanted: Mapping[str, Policy]) -> list[tuple[str, Policy]]:
    return [(name, policy) for name, policy in wanted.items() if found.get((vhost, name)) != policy]


def set_policy(broker: Broker, kind: str, vhost: str, name: str, policy: Policy) -> None:
    if kind == "policies":  # the cluster's operator policies keep reject-publish
        require_kept(broker, vhost, [Change(kind, name, policy)])
    broker.change("PUT", f"{kind}/{quoted(vhost)}/{quoted(name)}", policy)
    log.info("virtual host %s: set %s %s", vhost, kind, name)
