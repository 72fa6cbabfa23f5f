"""The source's topology on the target: virtual hosts, exchanges, queues as quorum queues, bindings, policies, users.

Only what is missing is made. What is there and differs is shown and left as it is, for a person to decide. Nothing is
ever deleted, and no message is touched.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Any, Literal

from rabbitmq_ec2.cluster import held_dead_letters, limits, listings
from rabbitmq_ec2.cluster.broker import Broker, quoted
from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import MANAGED
from rabbitmq_ec2.cluster.errors import Rejected, ServerError
from rabbitmq_ec2.cluster.inheritance import is_inherited
from rabbitmq_ec2.cluster.overflow import has_own_exchange
from rabbitmq_ec2.cluster.policy_choice import QUORUM, STREAM
from rabbitmq_ec2.migration.clusters.delivery_limits import POLICY as LIFTED_LIMIT
from rabbitmq_ec2.migration.clusters.sides import PREFIX, Sides
from rabbitmq_ec2.migration.definitions import granted
from rabbitmq_ec2.migration.definitions.exact_copies import binding_name, may_change_type, obstacle, retyped
from rabbitmq_ec2.migration.definitions.occupied import Occupied, occupied
from rabbitmq_ec2.migration.definitions.policy_changes import (
    CLUSTER_DEFAULTS,
    Change,
    cluster_policies,
    policy_changes,
)
from rabbitmq_ec2.migration.definitions.policy_matching import (
    NEWEST,
    Definitions,
    Matcher,
    Policy,
    kind_of,
    operator_policies_of,
)
from rabbitmq_ec2.migration.definitions.policy_translation import Translation, is_ours
from rabbitmq_ec2.migration.definitions.users import (
    DEFAULT_USERS,
    LeftOut,
    WithheldTags,
    left_out,
    tags_of,
    without_privileges,
)
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.settings.rules.teams import RESERVED_POLICIES, RESERVED_RESOURCES

OF_CLASSIC_QUEUES = frozenset(
    {"x-queue-mode", "x-queue-version", "x-queue-master-locator", "x-ha-policy", "x-ha-nodes"}
)
"""Queue arguments that a quorum queue refuses, or has no use for."""

AT_ONCE = 8
"""Changes on their way. A queue with three members takes tens of milliseconds, on a busy cluster a second."""

ONE_AT_A_TIME = ("limit", "policy")
"""RabbitMQ rewrites all limits of a virtual host or user to set one, and applies all policies of a virtual host again.
Concurrent policies can give a federated queue a second link, which outlasts its policy and its virtual host."""

LIMIT_SECONDS = 30.0
"""The time limit for one change."""

RETYPED = "Routes the same, but an application may be unable to unbind it, because AMQP types are not copied"

MANUALLY = "Declare it on the target with an AMQP client, or remove it from the source. Then run `topology` again."

GRANT_AGAIN = "If a service needs it, run `migrate topology --yes --grant-again USER`."

RECREATE = "While it is empty and no service has moved, delete it on the target and run `topology --yes` again."

_TEMPORARY = ("federation: ", PREFIX)
_OUR_EXCHANGES = (limits.FILTER, limits.DISCARD)
_OUR_CAPS = frozenset(limits.operator_policies(Queues(0, 0, 0, 0)))


@dataclass(frozen=True)
class Item:
    """One object of a topology. `content` is what two clusters are compared by."""

    kind: Literal["virtual host", "limit", "user", "permission", "exchange", "queue", "binding", "policy"]
    vhost: str
    name: str
    method: str = field(compare=False)
    path: str = field(compare=False)
    body: Mapping[str, Any] = field(compare=False)
    content: Any = field(compare=False)
    obstacle: str | None = field(default=None, compare=False)
    """Why it cannot be copied exactly."""
    needs: Sequence[tuple[str, str, str]] = field(default=(), compare=False)
    """Virtual host, kind and name of a binding's two ends."""
    user: str = field(default="", compare=False)
    """The user that it is, or whose permission or limit it is."""

    @property
    def key(self) -> granted.Key:
        """As in `needs`."""
        return self.vhost, self.kind, self.name

    @property
    def grants(self) -> bool:
        """Whether it is a user or a permission."""
        return self.kind in ("user", "permission")

    def __str__(self) -> str:
        place = f" in {self.vhost}" if self.vhost and self.kind != "virtual host" else ""
        return f"{self.kind} {self.name}{place}"


@dataclass(frozen=True)
class Difference:
    """`missing` is made by `apply`; `differing` is a pair of the source's and the target's."""

    missing: Sequence[Item]
    differing: Sequence[tuple[Item, Item]]
    changes: Sequence[Change] = ()
    """Effective policies that differ once `missing` is made."""
    dropping: Sequence[Change] = ()
    """Those that drop messages without the file's consent. Their queues are not `missing`."""
    notes: Sequence[str] = ()
    """How policies were adapted."""
    manual: Sequence[tuple[str, str]] = ()
    """What the target lacks and `apply` cannot make: the virtual host, and the object with the reason."""
    retyped: Sequence[Item] = ()
    """Bindings that route the same on the target, but have or may get other AMQP types there."""
    stripped: Sequence[Item] = ()
    """Queues that are on the target without the source's `x-max-priority` or `reject-publish-dlx`, which it accepts."""
    with_plugin: bool = False
    """Whether it accepts those."""
    left_out: Sequence[LeftOut] = ()
    withheld_tags: Sequence[WithheldTags] = ()
    occupied: Sequence[Occupied] = ()
    granted: Sequence[Item] = ()
    """The source's users and permissions that the target has."""
    revoked: Sequence[Item] = ()
    """Those that it once had. They are not `missing`."""
    expiring: frozenset[tuple[str, str, str]] = frozenset()
    """The keys of the queues and exchanges that can end by themselves."""


def compare(sides: Sides, migration: Migration | None = None, grant_again: Collection[str] = ()) -> Difference:
    """What the target lacks, and what it has otherwise.

    Only `migration` can allow privileged tags, virtual hosts that the target uses, and limits that drop messages.
    Nothing of the users in `grant_again` counts as revoked.
    """
    (source, unlisted), (target, _) = (listings.definitions(side.broker) for side in (sides.source, sides.target))
    for export in (source, target):
        export["policies"] = [policy for policy in export["policies"] if not policy["name"].startswith(LIFTED_LIMIT)]
    with_plugin = accepts_classic_arguments(sides.target.broker)
    there = {item: item for item in items(target, with_plugin=with_plugin)}

    translation = Translation(source)
    added = _agent_policies(source, target)
    own = [policy for policy in source["policies"] if policy["name"] in RESERVED_POLICIES] if is_ours(source) else []
    policies = [*_with_dead_lettering(translation.policies, [*own, *added, *target["policies"]]), *own]
    users, withheld_tags = without_privileges(source, target, migration.keep_tags if migration else {})
    copies = items({**source, "policies": policies, "users": users}, with_plugin=with_plugin)

    listed = [*migration.vhosts(), *migration.virtual_hosts] if migration else []
    in_use = occupied(source, target, sides.target.broker, listed)
    closed = {vhost.name for vhost in in_use}

    all_changes = _changes(source, target, [*policies, *added], inherits=is_inherited(sides.target.broker))
    changes = [change for change in all_changes if change.vhost not in closed]
    dropping = _unaccepted(changes, migration.accept_drops if migration else (), {item.key for item in there})
    stopped = {(change.vhost, "queue", name) for change in dropping for name in change.names}

    excluded = left_out(source, target, sides.target, closed)
    names = {user.name for user in excluded}
    allowed = [item for item in copies if item.user not in names and item.vhost not in closed]
    gone = granted.read(sides.target.broker) - {item.key for item in there}
    new_vhosts = {item.name for item in allowed if item.kind == "virtual host" and item not in there}
    wanted, revoked = _split_revoked(allowed, {key for key in gone if key[0] not in new_vhosts}, grant_again)
    returning = [item for item in wanted if item.key in gone and item.vhost in new_vhosts]

    notes = [f"{note}: {name}" for note, names in sorted(translation.notes.items()) for name in names]
    notes += [f"{item} is granted again, because its virtual host was deleted on the target" for item in returning]
    notes += [
        f"Left out: operator policy {policy['name']} in {policy['vhost']}"
        for policy in operator_policies_of(source)
        if not (
            own
            and (policy["name"] in _OUR_CAPS or policy["name"].startswith((*limits.OF_PLUGIN, limits.DELIVERY_LIMIT)))
        )
    ]
    same = [item for item in wanted if item.kind == "queue" and item in there and there[item].content == item.content]
    stripped = [item for item in same if there[item].body != item.body]
    notes += [f"{item} has another x-max-priority or x-overflow on the target. {RECREATE}" for item in stripped]
    typed = [item for item in wanted if item.kind == "binding" and item.body["arguments"]]
    other_types = retyped(sides.source.broker, sides.target.broker) if there.keys() & typed else set()
    inexact = {item for item in typed if (item.vhost, item.name) in other_types}
    manual = [item for item in wanted if item.obstacle and (item not in there or item in inexact)]
    absent = {item.key for item in manual} | (stopped - {item.key for item in there})
    copied_users = {item.name for item in wanted if item.kind == "user"}
    return Difference(
        missing=[item for item in wanted if item not in there and absent.isdisjoint([item.key, *item.needs])],
        manual=[
            *((item.vhost, f"{item}: {item.obstacle}") for item in manual),
            *((exchange[0], listings.unlisted_text(exchange)) for exchange in unlisted),
        ],
        retyped=[
            item
            for item in typed
            if not item.obstacle and (item in inexact if item in there else may_change_type(item.body))
        ],
        differing=[(item, there[item]) for item in wanted if item in there and there[item].content != item.content],
        changes=changes,
        dropping=dropping,
        notes=[*notes, CLUSTER_DEFAULTS] if is_ours(target) else notes,
        stripped=stripped,
        with_plugin=with_plugin,
        left_out=excluded,
        withheld_tags=[tags for tags in withheld_tags if tags.user in copied_users],
        occupied=in_use,
        granted=[item for item in wanted if item.grants and item in there],
        revoked=revoked,
        expiring=_expiring(wanted, [*policies, *target["policies"], *operator_policies_of(target)]),
    )


def _unaccepted(changes: Sequence[Change], accepted: Collection[str], there: Collection[granted.Key]) -> list[Change]:
    def is_accepted(change: Change, name: str) -> bool:
        can_exist = not change.is_refused or (change.vhost, "queue", name) in there
        return name in accepted and can_exist

    remaining = (replace(one, names=[name for name in one.names if not is_accepted(one, name)]) for one in changes)
    return [change for change in remaining if change.drops and change.names]


def remedy_for(change: Change) -> str:
    """What lets `topology` copy the queues of a change in `Difference.dropping`."""
    steps = (
        "If the target's limit is enough for the queue, list it under `accept_drops` in the migration file. "
        "Otherwise raise that limit, and still list a queue that drops at its own max-length-bytes, "
        "or a stream that has no size limit on the source"
    )
    if change.is_refused:
        steps = (
            "The target refuses a new stream that asks for more than its limit, so raise that limit. "
            "It also refuses one with an age and no size, so give that a policy with max-length-bytes"
        )
    return f"{steps} (docs/migration.md#limits-that-drop-messages). Then run `topology` again."


def _split_revoked(
    copies: Sequence[Item], gone: Collection[granted.Key], grant_again: Collection[str]
) -> tuple[list[Item], list[Item]]:
    """What to copy, and what was revoked. A deleted user stands for its permissions and limits too."""
    revoked = [item for item in copies if item.key in gone and item.user not in grant_again]
    deleted = {item.name for item in revoked if item.kind == "user"}

    withheld = set(revoked)
    wanted = [item for item in copies if item not in withheld and item.user not in deleted]
    return wanted, [item for item in revoked if item.kind == "user" or item.user not in deleted]


def _expiring(copies: Sequence[Item], policies: Sequence[Policy]) -> frozenset[granted.Key]:
    matcher = Matcher([policy for policy in policies if "expires" in policy["definition"]], NEWEST)

    def can_end(item: Item) -> bool:
        if item.kind == "queue":
            return "x-expires" in item.body["arguments"] or bool(matcher.winners(item.vhost, QUORUM, item.name))
        return bool(item.body.get("auto_delete"))

    return frozenset(item.key for item in copies if can_end(item))


def accepts_classic_arguments(target: Broker) -> bool:
    """Whether every node's plugin lets a quorum queue have `x-max-priority` and `reject-publish-dlx`."""
    nodes = target.plugin_status()
    # The plugin has reported `near_delivery_limit` for as long as it has accepted priorities.
    return bool(nodes) and all(
        "near_delivery_limit" in node and node["parts"].get("compatibility") == node["parts"].get("safeguards") == "on"
        for node in nodes
    )


def _agent_policies(source: Definitions, target: Definitions) -> list[Policy]:
    """What the target's agent will set in the virtual hosts that it has not seen yet."""
    if not is_ours(target):
        return []
    # The agent sets up no dead-lettering where an application has taken one of its names.
    resources = [] if is_ours(source) else [*source["exchanges"], *source["queues"]]
    clashing = {item["vhost"] for item in resources if item["name"] in RESERVED_RESOURCES}
    seen = {policy["vhost"] for policy in target["policies"] if policy["name"] == limits.QUORUM_QUEUES}
    new = {vhost["name"] for vhost in source["vhosts"]} - seen - clashing
    return [policy for vhost in new for policy in cluster_policies(vhost, limits.policies() | limits.shields())]


def _with_dead_lettering(policies: Sequence[Policy], of_target: Sequence[Policy]) -> list[Policy]:
    """For nodes that do not inherit it: on RabbitMQ 4.2, without safeguards, or after a return to release 0.12."""
    inherited = {
        policy["vhost"]: policy["definition"]
        for policy in of_target
        if policy["name"] == limits.QUORUM_QUEUES and policy["definition"].get("dead-letter-exchange") in _OUR_EXCHANGES
    }
    return [
        {**policy, "definition": inherited.get(policy["vhost"], {}) | policy["definition"]}
        if policy["apply-to"] == QUORUM and limits.hides_dead_lettering(policy["name"], policy)
        else policy
        for policy in policies
    ]


def _changes(source: Definitions, target: Definitions, planned: Sequence[Policy], *, inherits: bool) -> list[Change]:
    regular = {(policy["vhost"], policy["name"]): policy for policy in (*planned, *target["policies"])}
    operator = operator_policies_of(target)
    if is_ours(target):  # the default virtual host shows the limits that a new one gets
        caps = {policy["name"]: policy for policy in operator if policy["vhost"] == "/"}
        caps = {name: caps[name] for name in _OUR_CAPS & caps.keys()}
        for vhost in {vhost["name"] for vhost in source["vhosts"]} - {policy["vhost"] for policy in operator}:
            operator += cluster_policies(vhost, caps)
    kinds = {
        (one["vhost"], one["name"]): QUORUM for one in source["queues"] if is_copied(one) and kind_of(one) != STREAM
    }
    kinds |= {(one["vhost"], one["name"]): kind_of(one) for one in target["queues"]}
    return policy_changes(source, list(regular.values()), operator, kinds, inherits=inherits, moves_messages=True)


def apply(broker: Broker, missing: Sequence[Item]) -> dict[Item, str]:
    """Make these, one kind after the other, and return those that the broker refused, with its reasons.

    Raises Unreachable if the broker does not answer.
    """
    refused = {}

    def make(item: Item) -> None:
        try:
            if item.kind == "policy":
                change = held_dead_letters.Change("policies", item.name, item.body)
                held_dead_letters.require_kept(broker, item.vhost, [change])
            broker.change(item.method, item.path, item.body, timeout=LIMIT_SECONDS)
        except (Rejected, ServerError) as error:
            refused[item] = str(error)

    with ThreadPoolExecutor(AT_ONCE) as pool:
        for kind, alike in groupby(missing, key=lambda item: item.kind):
            if kind in ONE_AT_A_TIME:
                for item in alike:
                    make(item)
            else:
                list(pool.map(make, alike))
    return refused


def items(definitions: Definitions, *, with_plugin: bool = False) -> Iterator[Item]:
    """A cluster's topology as the target is to have it, in an order in which it can be made. Policies are as given."""
    for vhost in definitions["vhosts"]:
        name = vhost["name"]
        body = {"default_queue_type": "quorum", "description": (vhost.get("metadata") or {}).get("description", "")}
        yield Item("virtual host", name, name, "PUT", f"vhosts/{quoted(name)}", body, None)
    for parameter in definitions["parameters"]:
        if parameter["component"] == "vhost-limits":
            for limit, value in dict(parameter["value"]).items():
                path = f"vhost-limits/{quoted(parameter['vhost'])}/{quoted(limit)}"
                yield Item("limit", parameter["vhost"], limit, "PUT", path, {"value": value}, value)
    yield from _users(definitions)
    for exchange in definitions["exchanges"]:
        if not exchange["name"].startswith(("amq.", *_TEMPORARY)):
            body = {key: exchange[key] for key in ("type", "durable", "auto_delete", "arguments")}
            body["internal"] = exchange.get("internal", False)  # 4.3 leaves out what is false
            path = f"exchanges/{quoted(exchange['vhost'])}/{quoted(exchange['name'])}"
            yield Item("exchange", exchange["vhost"], exchange["name"], "PUT", path, body, body, obstacle(exchange))
    for queue in definitions["queues"]:
        if is_copied(queue):
            body = {
                "durable": True,
                "auto_delete": False,
                "arguments": quorum_arguments(queue, with_plugin=with_plugin),
            }
            path = f"queues/{quoted(queue['vhost'])}/{quoted(queue['name'])}"
            why = obstacle({"name": queue["name"], **body})
            yield Item("queue", queue["vhost"], queue["name"], "PUT", path, body, quorum_arguments(queue), why)
    yield from _bindings(definitions)
    for policy in definitions["policies"]:
        if not policy["name"].startswith(PREFIX):
            body = {key: policy[key] for key in ("pattern", "priority", "apply-to", "definition")}
            path = f"policies/{quoted(policy['vhost'])}/{quoted(policy['name'])}"
            yield Item("policy", policy["vhost"], policy["name"], "PUT", path, body, body, obstacle(policy))


def quorum_arguments(queue: Mapping[str, Any], *, with_plugin: bool = False) -> dict[str, Any]:
    """A queue's arguments as a quorum queue; a stream stays one.

    Stock RabbitMQ refuses `x-max-priority`, and takes `reject-publish-dlx` for `drop-head`. The plugin accepts
    both, but refuses `reject-publish-dlx` beside a dead-letter exchange, which would get none of the refused messages.
    """
    arguments = dict(queue["arguments"])
    if kind_of(queue) == STREAM:
        return arguments | {"x-queue-type": "stream"}
    kept = {key: value for key, value in arguments.items() if key not in OF_CLASSIC_QUEUES}
    if not with_plugin:
        kept.pop("x-max-priority", None)
    if kept.get("x-overflow") == "reject-publish-dlx" and (not with_plugin or has_own_exchange(kept)):
        kept["x-overflow"] = "reject-publish"
    return {**kept, "x-queue-type": "quorum"}


def is_copied(queue: Mapping[str, Any]) -> bool:
    """A client could not declare its temporary queue if a quorum queue had that name."""
    is_temporary = queue.get("auto_delete") or not queue.get("durable", True)
    return not is_temporary and not queue["name"].startswith(("amq.", "federation: "))


def _users(definitions: Definitions) -> Iterator[Item]:
    kept = {user["name"] for user in definitions["users"]} - DEFAULT_USERS
    kept = {name for name in kept if not name.startswith(PREFIX)}
    for user in definitions["users"]:
        if user["name"] in kept:
            name = user["name"]
            body = {key: user[key] for key in ("password_hash", "hashing_algorithm")}
            # The target does not declare these users, and could revoke them for that tag.
            body["tags"] = ",".join(tag for tag in tags_of(user) if not tag.startswith(MANAGED))
            yield Item("user", "", name, "PUT", f"users/{quoted(name)}", body, body["password_hash"], user=name)
    for user in definitions["users"]:
        if user["name"] in kept:
            yield from _user_limits(user)
    for right in definitions["permissions"]:
        if right["user"] in kept:
            body = {key: right[key] for key in ("configure", "write", "read")}
            path = f"permissions/{quoted(right['vhost'])}/{quoted(right['user'])}"
            yield Item("permission", right["vhost"], f"of {right['user']}", "PUT", path, body, body, user=right["user"])
    for right in definitions["topic_permissions"]:
        if right["user"] in kept:
            body = {key: right[key] for key in ("exchange", "write", "read")}
            path = f"topic-permissions/{quoted(right['vhost'])}/{quoted(right['user'])}"
            name = f"of {right['user']} on topics of {right['exchange']}"
            yield Item("permission", right["vhost"], name, "PUT", path, body, body, user=right["user"])


def _user_limits(user: Mapping[str, Any]) -> Iterator[Item]:
    name = user["name"]
    for limit, value in dict(user.get("limits") or {}).items():
        path = f"user-limits/{quoted(name)}/{quoted(limit)}"
        yield Item("limit", "", f"{limit} of {name}", "PUT", path, {"value": value}, value, user=name)


def _bindings(definitions: Definitions) -> Iterator[Item]:
    left_out = {(queue["vhost"], "queue", queue["name"]) for queue in definitions["queues"] if not is_copied(queue)}
    for binding in definitions["bindings"]:
        vhost, source, target = binding["vhost"], binding["source"], binding["destination"]
        if (vhost, binding["destination_type"], target) in left_out:
            continue
        if source and not target.startswith("federation: ") and not source.startswith(_TEMPORARY):
            kind = binding["destination_type"][0]
            path = f"bindings/{quoted(vhost)}/e/{quoted(source)}/{kind}/{quoted(target)}"
            body = {"routing_key": binding["routing_key"], "arguments": binding["arguments"]}
            ends = ((vhost, "exchange", source), (vhost, binding["destination_type"], target))
            yield Item("binding", vhost, binding_name(binding), "POST", path, body, None, obstacle(binding), ends)
