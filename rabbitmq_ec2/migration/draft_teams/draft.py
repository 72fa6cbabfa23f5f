"""From an export to settings, with a note for everything that is left out or changed."""

import re
from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from rabbitmq_ec2.cluster import limits
from rabbitmq_ec2.cluster.declarations import MANAGED, read_only_tag
from rabbitmq_ec2.cluster.policy_choice import CLASSIC, QUORUM, STREAM
from rabbitmq_ec2.migration.clusters.delivery_limits import POLICY as LIFTED_LIMIT
from rabbitmq_ec2.migration.clusters.sides import PREFIX
from rabbitmq_ec2.migration.definitions.exact_copies import obstacle
from rabbitmq_ec2.migration.definitions.policy_changes import (
    CLUSTER_DEFAULTS,
    Change,
    cluster_policies,
    policy_changes,
)
from rabbitmq_ec2.migration.definitions.policy_matching import Policy, kind_of
from rabbitmq_ec2.migration.definitions.policy_translation import TO_QUORUM, Translation, is_ours
from rabbitmq_ec2.migration.definitions.topology import is_copied, quorum_arguments
from rabbitmq_ec2.migration.definitions.users import unprivileged
from rabbitmq_ec2.migration.draft_teams.export import Export
from rabbitmq_ec2.migration.draft_teams.validation import as_environment, problems
from rabbitmq_ec2.settings.live_settings import declarations
from rabbitmq_ec2.settings.rules.teams import RESERVED_POLICIES, RESERVED_RESOURCES

_FULL_ACCESS = {"configure": ".*", "write": ".*", "read": ".*"}
_EXCHANGE_TYPES = ("direct", "fanout", "topic", "headers", "x-local-random", "x-delayed-message")
_NEEDS_PLUGIN = "To do: add the plugin to broker.plugins"
_INEXACT = "Left out: settings cannot hold these exactly. Their applications must declare them"
_TYPES = {CLASSIC: "classic", QUORUM: "quorum", STREAM: "stream"}

MAX_NAMES = 100
"""Listed for one policy change in one virtual host. Comments count toward the size limit of an environment file."""


class Draft:
    """`sections` pass validation. `notes` lists names by what happened to them.

    A cluster of this project keeps its queue types. Any other broker is taken for the source of a migration.
    """

    def __init__(self, export: Export, *, topology: bool) -> None:
        self._export = export
        self._definitions = export.model_dump(by_alias=True)
        self._is_ours = is_ours(self._definitions)
        self._vhosts: dict[str, Any] = defaultdict(lambda: {"owner": "unknown"})
        self.notes: dict[str, list[str]] = defaultdict(list)
        self.dropping: list[Change] = []
        """The queues that would lose confirmed messages under the drafted settings."""
        if export.left_out:
            self.notes[_INEXACT] += export.left_out
        self._virtual_hosts()
        self._parameters()
        self._policies()
        if topology:
            self._resources()
        else:
            counts = (f"{len(getattr(export, kind)):,} {kind}" for kind in ("exchanges", "queues", "bindings"))
            self.notes["Left out without --topology"].append(", ".join(counts))
        self.sections = {"virtual_hosts": dict(sorted(self._vhosts.items())), "users": self._users()}
        self._drop_invalid()
        if topology:
            self._bindings()
            self._drop_invalid()
        self._compare_policies()

    def _virtual_hosts(self) -> None:
        if self._export.is_vhost_assumed:
            self.notes["To do: the file does not name its virtual host. Pass --vhost NAME unless this is right"] = ["/"]
        for vhost in self._export.vhosts:
            found, drafted = vhost.metadata | vhost.model_dump(exclude_none=True), self._vhosts[vhost.name]
            if owner := " ".join(str(found.get("description") or "").split())[:255].strip("."):
                drafted["owner"] = owner
            else:
                self.notes["To do: set the owner"].append(vhost.name)
            kind = found.get("default_queue_type")
            if kind == "stream" or (kind == "classic" and self._is_ours):
                drafted["default_queue_type"] = kind
            elif kind != "quorum" and not self._is_ours:
                self.notes[TO_QUORUM].append(f"default queue type of {vhost.name}")
            if self._is_ours and isinstance(tags := found.get("tags"), list):
                for setting, prefix in limits.LIMIT_TAGS.items():
                    if own := [tag for tag in tags if re.fullmatch(f"{prefix}[0-9]{{1,20}}", str(tag))]:
                        drafted[setting] = int(own[0].removeprefix(prefix))
                        found["tags"] = [tag for tag in found["tags"] if tag not in own]
            for key in ("tags", "protected_from_deletion"):
                if found.get(key):
                    self.notes["Left out: there is no such setting"].append(f"{key} of {vhost.name}")

    def _parameters(self) -> None:
        own_queues = len([*limits.HOLDING_QUEUES, limits.DISCARD]) if self._is_ours else 0
        for one in self._export.parameters:
            if one.component == "vhost-limits" and isinstance(one.value, dict):
                for name, value in one.value.items():
                    if name == "max-queues" and isinstance(value, int) and value >= own_queues:
                        value -= own_queues
                    if name not in ("max-connections", "max-queues"):
                        self.notes["Left out: there is no such setting"].append(f"{name} of {one.vhost}")
                    elif value not in (-1, None):
                        self._vhosts[one.vhost][name.replace("-", "_")] = value
            elif one.component == "operator_policy":
                self.notes["Left out: operator policies. Set their limits in `queues`"].append(f"in {one.vhost}")
            else:
                name = f"{one.component} {one.name} in {one.vhost}"
                self.notes["Left out: runtime parameters, which can hold passwords"].append(name)
        for parameter in self._export.global_parameters:
            self.notes["Left out: global parameters"].append(parameter.name)

    def _policies(self) -> None:
        if self._is_ours:
            policies = self._team_policies()
        else:
            translation = Translation(self._definitions)
            policies = translation.policies
            for note, names in translation.notes.items():
                self.notes[note] += names
        for policy in policies:
            if any(key.startswith("federation-") for key in policy["definition"]):
                self.notes[_NEEDS_PLUGIN].append(f"federation, for policy {policy['name']} in {policy['vhost']}")
            drafted = {key.replace("-", "_"): policy[key] for key in ("pattern", "apply-to", "priority", "definition")}
            self._vhosts[policy["vhost"]].setdefault("policies", {})[policy["name"]] = drafted

    def _team_policies(self) -> list[Policy]:
        """The teams' policies of a cluster of this project, unchanged."""
        found = []
        for policy in self._definitions["policies"]:
            name, vhost = policy["name"], policy["vhost"]
            if name in RESERVED_POLICIES or name.startswith((PREFIX, LIFTED_LIMIT, *limits.OF_PLUGIN)):
                self.notes["Left out: the cluster creates these"].append(f"policy {name}")
                if policy["definition"].get("dead-letter-exchange") == limits.DISCARD:
                    self._vhosts[vhost]["dead_lettering"] = False
                continue
            found.append(policy)
        return found

    def _compare_policies(self) -> None:
        """Against what the agent would apply, so that entries dropped as invalid count too."""
        regular, operator = [], []
        for name, vhost in declarations(as_environment(self.sections)).virtual_hosts.items():
            own = limits.policies(keep=vhost.dead_lettering) | limits.shields()
            regular += cluster_policies(name, {**vhost.policies, **own})
            operator += cluster_policies(
                name, limits.operator_policies(vhost.caps) | limits.delivery_limit_policies(vhost.caps, {})
            )
        converted = [] if self._is_ours else filter(is_copied, self._definitions["queues"])
        kinds = {(one["vhost"], one["name"]): QUORUM for one in converted if kind_of(one) == CLASSIC}
        self.notes[CLUSTER_DEFAULTS] = ["policies are compared under the default `queues` settings"]
        for change in policy_changes(self._definitions, regular, operator, kinds):
            self.notes[f"To do: check the effective policy: {change.what}"] += change.labels(MAX_NAMES)
            if change.drops:
                self.dropping.append(change)

    def _resources(self) -> None:
        for kind, found in (("exchange", self._export.exchanges), ("queue", self._export.queues)):
            for one in sorted(found, key=lambda one: one.name):
                name, drafted = (
                    f"{kind} {one.name} in {one.vhost}",
                    one.model_dump(exclude={"vhost"}, exclude_defaults=True),
                )
                if self._is_ours and one.name in RESERVED_RESOURCES:
                    self.notes["Left out: the cluster creates these"].append(f"{kind} {one.name}")
                    continue
                if one.auto_delete or not one.durable or one.name.startswith(("amq.", "federation: ", PREFIX)):
                    self.notes["Left out: temporary, or created by the broker"].append(name)
                    continue
                if why := obstacle(drafted):
                    self.notes[_INEXACT].append(f"{name}: {why}")
                    continue
                if kind == "queue":
                    drafted.pop("type", None)
                    arguments = {"x-queue-type": _TYPES[kind_of(one.model_dump())], **one.arguments}
                    converted = quorum_arguments({"arguments": arguments}, with_plugin=True)
                    drafted["arguments"] = arguments if self._is_ours else converted
                    if changed := [key for key in arguments if drafted["arguments"].get(key) != arguments[key]]:
                        self.notes[TO_QUORUM].append(f"{name}: {', '.join(sorted(changed))}")
                elif one.type not in _EXCHANGE_TYPES:
                    self.notes[_NEEDS_PLUGIN].append(f"{one.type}, for {name}")
                self._define(one.vhost, f"{kind}s", drafted)

    def _bindings(self) -> None:
        declared = {
            (vhost, kind, one["name"])
            for vhost, drafted in self.sections["virtual_hosts"].items()
            for kind, listed in drafted.get("definitions", {}).items()
            for one in listed
        }
        built_in = [f"amq.{kind}" for kind in ("direct", "fanout", "topic", "headers", "match")]
        declared |= {(vhost, "exchanges", name) for vhost in self.sections["virtual_hosts"] for name in built_in}
        for one in sorted(self._export.bindings, key=lambda one: (one.source, one.destination, one.routing_key)):
            name = f"{one.source} -> {one.destination} in {one.vhost}"
            if why := obstacle(one.model_dump()):
                self.notes[_INEXACT].append(f"binding {name}: {why}")
            elif {
                (one.vhost, "exchanges", one.source),
                (one.vhost, f"{one.destination_type}s", one.destination),
            } <= declared:
                self._define(one.vhost, "bindings", one.model_dump(exclude={"vhost"}, exclude_defaults=True))
            elif not (self._is_ours and {one.source, one.destination} <= RESERVED_RESOURCES):
                self.notes["Left out: bindings whose source or destination is left out"].append(name)

    def _define(self, vhost: str, kind: str, item: dict[str, Any]) -> None:
        self._vhosts[vhost].setdefault("definitions", {}).setdefault(kind, []).append(item)

    def _users(self) -> dict[str, Any]:
        granted: dict[str, dict[str, Any]] = defaultdict(dict)
        for one in sorted(self._export.permissions, key=lambda one: (one.vhost == "/", one.vhost)):
            granted[one.user][one.vhost] = one.model_dump(exclude={"user", "vhost"})
        restricted, users = {one.user for one in self._export.topic_permissions}, {}
        for user in sorted(self._export.users, key=lambda user: user.name):
            if user.name in restricted:
                self.notes["Left out: users who would gain access without their topic permissions"].append(user.name)
            elif watched := self._read_only_vhost(user.tags):
                users[user.name.removesuffix("-2")] = {"virtual_host": watched, "read_only": True}
            elif not (permissions := granted[user.name]):
                self.notes["Left out: users without access to any virtual host"].append(user.name)
            else:
                home = max(permissions, key=lambda vhost: permissions[vhost] == _FULL_ACCESS)
                listed = {vhost: one for vhost, one in permissions.items() if (vhost, one) != (home, _FULL_ACCESS)}
                tags = [tag for tag in user.tags if tag and not tag.startswith(MANAGED)]
                if not self._is_ours:
                    tags = self._unprivileged(user.name, tags)
                is_rotated = any(tag.startswith(MANAGED) for tag in user.tags) and user.name.endswith("-2")
                if is_rotated:
                    self.notes["Changed: -2 is taken for the suffix that rotation adds"].append(user.name)
                if user.limits:
                    self.notes["Left out: there is no such setting"].append(f"limits of user {user.name}")
                drafted = {"virtual_host": home, "permissions": listed, "tags": tags}
                users[user.name[:-2] if is_rotated else user.name] = {key: v for key, v in drafted.items() if v}
        return users

    def _read_only_vhost(self, tags: Sequence[str]) -> str | None:
        """The virtual host at which a declared user of this project may only look."""
        is_declared = any(tag.startswith(MANAGED) for tag in tags)
        return next((vhost for vhost in self._vhosts if is_declared and read_only_tag(vhost) in tags), None)

    def _unprivileged(self, user: str, tags: list[str]) -> list[str]:
        kept = unprivileged(tags)
        for tag in set(tags) - set(kept):
            self.notes["Left out: tags that reach beyond a user's own virtual hosts"].append(f"{tag} of {user}")
        return kept

    def _drop_invalid(self) -> None:
        """Repeats, because dropping a virtual host invalidates its users."""
        while found := problems(self.sections):
            for path in sorted(found, reverse=True):  # inner entries and later list items first
                parent: Any = self.sections
                for part in path[:-1]:
                    parent = parent[part]
                item, name = parent.pop(path[-1]), path[-1]
                if isinstance(name, int):
                    name = item if isinstance(item, str) else item.get("name", item.get("source"))
                self.notes[f"Left out: {found[path]}"].append(".".join(map(str, (*path[:-1], name))))
