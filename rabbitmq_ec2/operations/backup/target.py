"""The cluster that a restore adds to, and which of a backup's definitions it lacks."""

import base64
import json
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import cache

from rabbitmq_ec2.cluster.backup.archive import Queue
from rabbitmq_ec2.cluster.backup.definitions import (
    IDENTITY,
    RESTORE_API,
    TABLE,
    Definitions,
    Index,
    Item,
    cluster_id,
    export,
    identity,
    is_managed,
    same,
)
from rabbitmq_ec2.cluster.backup.findings import Finding, printable
from rabbitmq_ec2.cluster.backup.recreated import read_recreated, write_recreated
from rabbitmq_ec2.cluster.backup.state import RESTORED
from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.clock import parse_stamp
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.node_table import record
from rabbitmq_ec2.cluster.rotation import USERS
from rabbitmq_ec2.operations.backup.policies import may_match, policy_in
from rabbitmq_ec2.operations.backup.rules import Definition, definition_rule
from rabbitmq_ec2.operations.backup.scope import Scope, queues_of
from rabbitmq_ec2.operations.backup.stored import Backup, timestamp
from rabbitmq_ec2.operations.backup.transfer import Entry, QueueState, describe, filled_queues, state_of

_DELETING = {"expires", "message-ttl", "max-length", "max-length-bytes", "max-age"}
"""Policy keys that can delete messages as soon as they apply."""

UNFINISHED = "global-parameters/internal_unfinished_restores"
"""The management API path that stores a list of Recovery under `recoveries`. It is not exported."""

UNGRANTED = "global-parameters/internal_ungranted_permissions"
"""Stores the identities of the `permissions`, and of the shovels and upstreams among the `parameters`, that a restore
still owes a virtual host that was deleted. A repeat would take them for revoked. It is not exported."""

Grant = tuple[str, ...]
"""A section, and the fields that identify one of its objects."""

NEW_CLUSTER = timedelta(days=7)
"""For this long, or until it has been restored, a cluster prefers its predecessor's backups and accepts messages."""


def named(*parts: str) -> str:
    """Names for a line of output."""
    return printable(" ".join(parts))


@dataclass
class Difference:
    """A difference between a backup and the cluster. Each line names an object, and says why it is not restored."""

    create: Definitions = field(default_factory=lambda: {section: [] for section in IDENTITY})
    left_out: list[str] = field(default_factory=list)
    """The live state takes precedence."""
    incomplete: list[str] = field(default_factory=list)
    """Missing, and impossible or unsafe to create."""
    failed: list[Entry] = field(default_factory=list)
    """The objects that `incomplete` describes."""
    revoked: list[Entry] = field(default_factory=list)
    """Left out too, because they may have been deleted on purpose. They have no line yet."""


@dataclass(frozen=True)
class Recovery:
    """A restore into a new cluster from another one, of one virtual host or of all."""

    vhost: str | None
    cluster_id: str
    time: str
    """The time of the backup that is being restored."""
    at: str
    """The operator's `--at`, or empty."""
    since: str = ""
    """When it began. Release 0.5 wrote neither this nor `untouched`."""
    untouched: Sequence[str] = ()
    """The queues, each in JSON, that have been sent nothing. Any other records its own progress until it is deleted."""

    @property
    def has_lapsed(self) -> bool:
        """Whether it began too long ago to resume unasked."""
        return datetime.now(UTC) - parse_stamp(self.since or self.time) >= NEW_CLUSTER


class Target:
    """The running cluster, as of this object's creation. `force` allows what is usually a mistake."""

    def __init__(self, broker: Broker, *, force: bool = False) -> None:
        self.broker, self.force = broker, force
        self._restored: Item = (
            broker.get(RESTORED, dict)["value"] if broker.has(RESTORED) else {"all": False, "vhosts": []}
        )
        begun = broker.get(UNFINISHED, dict)["value"]["recoveries"] if broker.has(UNFINISHED) else []
        self._unfinished = [record(Recovery, one) for one in begun if not self._has_ended(one["vhost"])]
        owed = broker.get(UNGRANTED, dict)["value"] if broker.has(UNGRANTED) else {}
        self._ungranted: set[Grant] = {(section, *names) for section, grants in owed.items() for names in grants}
        self._recreated = read_recreated(broker)
        self.cluster_id = cluster_id(broker)
        self.unreadable: list[Finding] = []
        """Live objects that the broker cannot list."""
        self.version, definitions = export(broker, self.unreadable.append)
        self._definitions, self._live = definitions, Index(definitions)
        self.queues = queues_of(definitions)
        self._managed = {user["name"] for user in definitions["users"] if is_managed(user)}
        self._exchange_types = broker.exchange_types()
        self._keeps_types = broker.has(RESTORE_API)
        self._filled = cache(lambda vhost: filled_queues(broker, vhost))

    def after(self, created: Definitions) -> Definitions:
        """The cluster's definitions once these are added."""
        return {section: items + created[section] for section, items in self._definitions.items()}

    def select(self, scope: Scope) -> Definitions:
        """The live definitions in this scope."""
        return scope.select(self._definitions)

    def vhost(self, name: str) -> Item | None:
        """The virtual host's definition, if it exists."""
        return self._live.find("vhosts", {"name": name})

    def has_user(self, name: str) -> bool:
        """Whether a login of exactly this name exists."""
        return self._live.find("users", {"name": name}) is not None

    def queue(self, queue: Queue) -> QueueState | str | None:
        """None if it does not exist, and the reason if it does not answer. Raises Unreachable if nothing does."""
        try:
            return state_of(self.broker, queue)
        except Unreachable as error:
            cluster_id(self.broker)
            return str(error)

    def was_restored(self, vhost: str | None) -> bool:
        """Whether this cluster was restored from another one. A recovery that has lapsed counts.

        The record outlives the virtual host. None asks about the whole cluster.
        """
        has_lapsed = any(one.has_lapsed for one in self._unfinished if one.vhost in (None, vhost))
        return has_lapsed or self._has_ended(vhost)

    def _has_ended(self, vhost: str | None) -> bool:
        return bool(self._restored["all"] or vhost in self._restored["vhosts"])

    def unfinished(self, vhost: str | None) -> list[Recovery]:
        """The recoveries that concern this virtual host, or any, and have begun but never completed. Oldest first."""
        return [one for one in self._unfinished if vhost is None or one.vhost in (None, vhost)]

    def is_untouched(self, queue: Queue) -> bool:
        """Whether it is certain that no unfinished recovery has sent messages to a queue of this name."""
        return all(json.dumps(queue) in one.untouched for one in self.unfinished(queue[0]))

    def record_start(self, vhost: str | None, source: Backup, at: str, queues: Iterable[Queue]) -> None:
        """Until `record_restore`, the cluster's own backups cannot make a repetition look complete."""
        began = (one.since or one.time for one in self._unfinished if one.vhost == vhost)
        since = next(began, timestamp(datetime.now(UTC)))
        untouched = [json.dumps(queue) for queue in queues if self.is_untouched(queue)]
        recovery = Recovery(vhost, source.cluster_id, timestamp(source.time), at, since, untouched)
        self._set_unfinished([*(one for one in self._unfinished if one.vhost != vhost), recovery])

    def record_sending(self, queues: Iterable[Queue]) -> None:
        """Call it before these queues get a message, so that none that is deleted later gets the same ones again."""
        sent = set(map(json.dumps, queues))
        if any(sent.intersection(one.untouched) for one in self._unfinished):
            self._set_unfinished(
                [replace(one, untouched=sorted(set(one.untouched) - sent)) for one in self._unfinished]
            )

    def _set_unfinished(self, recoveries: list[Recovery]) -> None:
        self.broker.change("PUT", UNFINISHED, {"value": {"recoveries": list(map(asdict, recoveries))}})
        self._unfinished = recoveries

    def record_restore(self, vhost: str | None) -> None:
        """From now on the cluster's own backups count, and old messages are not delivered again."""
        change = {"all": True} if vhost is None else {"vhosts": sorted({vhost, *self._restored["vhosts"]})}
        self._restored |= change
        self.broker.change("PUT", RESTORED, {"value": self._restored})
        self._set_unfinished([one for one in self._unfinished if vhost not in (None, one.vhost)])

    def record_ungranted(self, created: Definitions, postponed: Collection[Entry]) -> None:
        """Call it before these definitions are created, and `record_granted` afterwards. A repeat adds `postponed`."""
        wanted = [(section, item) for section, item in [*_entries(created), *postponed] if _is_grant(section, item)]
        recreated = self._recreated.keys() & {item["vhost"] for _, item in wanted}
        new = recreated | {vhost["name"] for vhost in created["vhosts"]}
        owed = {_grant(section, item) for section, item in wanted if item["vhost"] in new}
        self._set_ungranted(self._ungranted | owed)

        if recreated:
            others = {vhost: time for vhost, time in read_recreated(self.broker).items() if vhost not in recreated}
            write_recreated(self.broker, others)

    def record_granted(self, created: Definitions, failed: Collection[Entry]) -> None:
        """From now on these permissions and shovels, and the live ones, count as revoked when they are missing."""
        granted = [entry for entry in _entries(self.after(created)) if _is_grant(*entry) and entry not in failed]
        self._set_ungranted(self._ungranted - {_grant(*entry) for entry in granted})

    def _set_ungranted(self, grants: set[Grant]) -> None:
        if grants == self._ungranted:
            return

        by_section = {
            section: [names for its, *names in sorted(grants) if its == section]
            for section in ("permissions", "parameters")
        }
        self.broker.change("PUT", UNGRANTED, {"value": by_section})
        self._ungranted = grants

    def compare(self, backup: Backup, saved: Definitions) -> Difference:
        """What the cluster lacks of `saved`, a part of the backup's definitions."""
        managed = {user["name"] for user in saved["users"] if is_managed(user) or self._logins(user["name"])}
        found = Difference()
        for section, items in saved.items():
            for item in {identity(section, one): one for one in self._renamed(section, items, managed)}.values():
                decision = self._decide(backup, section, item, managed)
                if decision is Definition.ADDED:
                    self._add(found, section, item)
                elif decision is Definition.REVOKED:
                    found.revoked.append((section, item))
                elif decision is not Definition.PRESENT:
                    found.left_out.append(f"{describe(section, item)} ({decision.value})")
        return found

    def _decide(self, backup: Backup, section: str, item: Item, managed: Collection[str]) -> Definition:
        is_managed_user = section == "users" and item["name"] in managed
        live = self._live.find(section, item)
        return definition_rule(
            is_managed_user=is_managed_user,
            exists=bool(self._logins(item["name"]) if is_managed_user else live),
            differs=live is not None and not same(live, item),
            may_be_revoked=self._may_be_revoked(backup, section, item),
            force=self.force,
        )

    def _add(self, found: Difference, section: str, item: Item) -> None:
        if obstacle := self._obstacle(section, item):
            found.incomplete.append(f"{describe(section, item)} ({obstacle})")
            found.failed.append((section, item))
        elif "user" not in item or self._will_have(item["user"], found.create):
            found.create[section].append(item)

    def _will_have(self, user: str, created: Definitions) -> bool:
        return self.has_user(user) or any(one["name"] == user for one in created["users"])

    def _renamed(self, section: str, items: list[Item], managed: Collection[str]) -> Iterator[Item]:
        """Permissions follow a managed user to the name that it has now. Those of a declared user are deployed."""
        for item in items:
            if item.get("user") not in managed:
                yield item
            elif section == "topic_permissions" or item["user"].removesuffix("-2") in USERS:
                yield from ({**item, "user": name} for name in self._logins(item["user"]))

    def _logins(self, name: str) -> list[str]:
        return sorted({name, f"{name}-2", name.removesuffix("-2")} & self._managed)

    def _may_be_revoked(self, backup: Backup, section: str, item: Item) -> bool:
        """Users, permissions and shovels that this cluster once had would give access back, or drain live queues.

        A topic permission only restricts its user.
        """
        if not (backup.cluster_id == self.cluster_id or self.was_restored(item.get("vhost"))):
            return False
        if section == "users":
            return True

        is_clusters_own = section == "permissions" and item["user"].removesuffix("-2") in USERS
        if is_clusters_own or not _is_grant(section, item) or _grant(section, item) in self._ungranted:
            return False

        # What was deleted with its whole virtual host was not revoked.
        recreated = self._recreated.get(item["vhost"])
        went_with_vhost = recreated is not None and backup.time < parse_stamp(recreated)
        return self.vhost(item["vhost"]) is not None and not went_with_vhost

    def _obstacle(self, section: str, item: Item) -> str:
        if section == "exchanges" and item["type"] not in self._exchange_types:
            return f"this cluster lacks the exchange type {named(item['type'])}: deploy its plugin"
        if section == "bindings" and TABLE in item and not (self._keeps_types or _has_only_strings(item)):
            return "its arguments would change their types: deploy this release with the plugin's backup part"
        if section in ("policies", "parameters") and any(one.vhost == item["vhost"] for one in self.unreadable):
            return "it could overwrite a live one, because the virtual host cannot be listed completely"
        policy = policy_in(section, item)
        if not policy or _DELETING.isdisjoint(policy["definition"]) or not self.vhost(item["vhost"]):
            return ""
        try:
            filled = self._filled(item["vhost"])
        except Unreachable as error:
            return f"it could delete live messages, and the queues cannot be listed: {error}"
        at_risk = next((name for name in filled if may_match(policy["pattern"], name)), None)
        return f"it could delete live messages in {named(at_risk)}" if at_risk else ""


def moves_messages(item: Item) -> bool:
    """Whether a definition is a shovel or a federation upstream."""
    return item.get("component") in ("shovel", "federation-upstream")


def _entries(definitions: Definitions) -> list[Entry]:
    return [(section, item) for section, items in definitions.items() for item in items]


def _is_grant(section: str, item: Item) -> bool:
    """Whether it gives access to one virtual host's messages."""
    return section == "permissions" or (section == "parameters" and moves_messages(item))


def _grant(section: str, item: Item) -> Grant:
    return section, *(item[name] for name in IDENTITY[section])


def _has_only_strings(item: Item) -> bool:
    """Whether its field table is what RabbitMQ makes of its JSON arguments. Each field is a name, S and a text."""
    table, fields = base64.b64decode(item[TABLE]), []
    for name, value in item["arguments"].items():
        key, text = name.encode(), str(value).encode()
        fields.append(len(key).to_bytes(2)[1:] + key + b"S" + len(text).to_bytes(4) + text)
    return len(table) == sum(map(len, fields)) and all(one in table for one in fields)
