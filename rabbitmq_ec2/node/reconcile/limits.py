"""Reconciles the cluster's limits in every virtual host, and has its dead-lettering set up.

Teams create and delete virtual hosts at any time, so this is not a boot step. It changes no existing queue or message.
A pass that finds nothing to change makes six read requests, and up to two more per virtual host.
"""

from __future__ import annotations

from collections.abc import Mapping

from rabbitmq_ec2.cluster.applied_objects import Key
from rabbitmq_ec2.cluster.broker import Broker, quoted
from rabbitmq_ec2.cluster.declarations import VirtualHost
from rabbitmq_ec2.cluster.errors import Rejected, Unreachable
from rabbitmq_ec2.cluster.held_dead_letters import Change, require_kept
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.limits import (
    DELIVERY_LIMIT,
    LIMIT_TAGS,
    RESTORED_COPY,
    Policies,
    Policy,
    delivery_limit_policies,
    operator_policies,
    shields,
)
from rabbitmq_ec2.cluster.listings import across_vhosts
from rabbitmq_ec2.node.reconcile.dead_letters import DeadLetters
from rabbitmq_ec2.node.reconcile.policies import list_policies, missing_policies, set_policy
from rabbitmq_ec2.node.reconcile.run import Run
from rabbitmq_ec2.node.reconcile.trimming import dropping_queues, require_room


class ReconcileLimits:
    """A part of each pass of `ApplyDeclarations`."""

    def __init__(self) -> None:
        self._dead_letters = DeadLetters()

    def hold(self, run: Run) -> None:
        """Set what is missing. What cannot be set becomes a problem of `run`."""
        broker = run.broker
        listed = across_vhosts(broker, "vhosts?columns=name,tags,description&disable_stats=true")
        tags = {item["name"]: item.get("tags") or [] for item in listed if "name" in item}
        copies = {item.get("name") for item in listed if str(item.get("description")).startswith(RESTORED_COPY)}
        vhosts = list(tags)
        # Deleting a virtual host begins with its permissions. A queue that is declared meanwhile would leave replicas
        # behind, so one that has lost them gets its dead-letter queues back only in the next pass.
        leaving = self._dead_letters.forget(_enter(run, vhosts) - run.declared.virtual_hosts.keys())
        limits, no_limits = list_policies(run, "operator-policies", vhosts)
        ordinary, no_ordinary = list_policies(run, "policies", vhosts)
        for vhost in vhosts:
            declared = run.declared.virtual_hosts.get(vhost)
            if vhost not in no_ordinary:
                with run.attempt(vhost=vhost):
                    _shield(broker, vhost, ordinary)
            if vhost not in no_limits:
                with run.attempt(vhost=vhost, is_cap=True):
                    queues, own = run.declared.caps(vhost), declared.delivery_limits if declared else {}
                    caps = delivery_limit_policies(queues, own) | operator_policies(queues)
                    if not declared and (vhost in copies or Key("vhosts", vhost) in run.ledger.owned):
                        _keep_higher_caps(vhost, caps, limits)
                    _apply_limits(broker, vhost, caps, limits)
                    if declared:
                        _remove_delivery_limits(broker, vhost, caps, limits)
            if declared:
                with run.attempt(vhost=vhost):
                    _apply_tags(broker, vhost, declared, tags[vhost])
            if vhost not in no_ordinary and vhost not in leaving:
                with run.attempt(vhost=vhost):
                    self._dead_letters.ensure(run, vhost, ordinary, keep=not declared or declared.dead_lettering)


def _enter(run: Run, vhosts: list[str]) -> set[str]:
    """Grant this user permissions in the virtual hosts where it has none, and return those.

    Their queues would otherwise be missing from every listing. Existing permissions are not changed.
    """
    broker = run.broker
    me = broker.get("whoami", dict)["name"]
    known = {item["vhost"] for item in broker.get(f"users/{quoted(me)}/permissions", list)}
    for vhost in vhosts:
        if vhost not in known:
            with run.attempt(vhost=vhost):
                path = f"permissions/{quoted(vhost)}/{quoted(me)}"
                broker.change("PUT", path, {"configure": ".*", "write": ".*", "read": ".*"})
                log.info("virtual host %s: granted permissions to %s", vhost, me)
    return set(vhosts) - known


def _keep_higher_caps(vhost: str, wanted: Mapping[str, Policy], found: Policies) -> None:
    """For an orphaned virtual host or a backup's copy: the default caps could trim its streams and drop-head queues."""
    for name, policy in wanted.items():
        caps, old = policy["definition"], found.get((vhost, name), policy)["definition"]
        for key in {"max-length", "max-length-bytes"} & caps.keys() & old.keys():
            caps[key] = max(caps[key], old[key])


def _shield(broker: Broker, vhost: str, found: Policies) -> None:
    for name, policy in missing_policies(found, vhost, shields()):
        set_policy(broker, "policies", vhost, name, policy)


def _apply_limits(broker: Broker, vhost: str, wanted: Mapping[str, Policy], found: Policies) -> None:
    missing = missing_policies(found, vhost, wanted)
    queues = dropping_queues(broker, vhost) if missing else []

    # One refused policy must not leave the other queues without limits.
    refusals = []
    for name, policy in missing:
        try:
            require_room(queues, vhost, name, policy, found)
        except Unreachable as refusal:
            refusals.append(refusal)
        else:
            set_policy(broker, "operator-policies", vhost, name, policy)

    if refusals:
        is_final = all(isinstance(refusal, Rejected) for refusal in refusals)
        raise (Rejected if is_final else Unreachable)("; ".join(dict.fromkeys(map(str, refusals))))


def _remove_delivery_limits(broker: Broker, vhost: str, wanted: Mapping[str, Policy], found: Policies) -> None:
    for owner, name in found:
        if owner == vhost and name.startswith(DELIVERY_LIMIT) and name not in wanted:
            require_kept(broker, vhost, [Change("operator-policies", name, None)])
            broker.change("DELETE", f"operator-policies/{quoted(vhost)}/{quoted(name)}", None)
            log.info("virtual host %s: removed operator policy %s", vhost, name)


def _apply_tags(broker: Broker, vhost: str, declared: VirtualHost, tags: list[str]) -> None:
    own = [f"{prefix}{limit}" for name, prefix in LIMIT_TAGS.items() if (limit := getattr(declared, name))]
    wanted = [tag for tag in tags if not tag.startswith(tuple(LIMIT_TAGS.values()))] + own
    if set(wanted) != set(tags):
        body = {"description": declared.owner, "default_queue_type": declared.default_queue_type}
        broker.change("PUT", f"vhosts/{quoted(vhost)}", {**body, "tags": ",".join(wanted)})
        log.info("virtual host %s: set its limits to %s", vhost, ", ".join(own) or "none")
