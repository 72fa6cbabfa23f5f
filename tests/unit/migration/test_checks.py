"""Preflight finds what a war room would otherwise find out on the day. A world in order, then one fault at a time."""

from collections.abc import Callable
from typing import Any

import pytest

from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.limits import operator_policies
from rabbitmq_ec2.cluster.migration_plugins import PLUGINS
from rabbitmq_ec2.migration.clusters.sides import Sides
from rabbitmq_ec2.migration.file.model import Cluster, Migration, Service
from rabbitmq_ec2.migration.preflight.checks import CHECKS
from rabbitmq_ec2.migration.preflight.facts import read_case
from rabbitmq_ec2.settings.findings import Finding
from tests.unit.migration.fake_side import FakeApi, queue
from tests.unit.operations.test_effective_policies import our_cluster

Change = Callable[["World"], None]


def _connection(name: str) -> dict[str, Any]:
    return {"name": f"{name}-address", "user": "app", "vhost": "/", "user_provided_name": f"{name}-1"}


class World:
    """`shop` publishes to `orders`, `billing` consumes the queue `billing`."""

    def __init__(self) -> None:
        self.services: dict[str, dict[str, Any]] = {
            "billing": {"consumes": ("billing",), "idempotent": True},
            "shop": {"publishes": ("orders",)},
        }
        self.binding = {
            "vhost": "/", "source": "orders", "destination": "billing", "destination_type": "queue",
            "routing_key": "", "arguments": {},
        }  # fmt: skip
        self.exchange = {"vhost": "/", "name": "orders", "type": "topic", "durable": True, "auto_delete": False}
        self.exchange["arguments"] = {}
        self.queue: dict[str, Any] = {"vhost": "/", "name": "billing", "arguments": {"x-queue-type": "classic"}}
        empty: dict[str, Any] = {
            key: [] for key in ("users", "permissions", "topic_permissions", "parameters", "policies")
        }
        self.definitions = {
            **empty,
            "vhosts": [{"name": "/"}],
            "queues": [self.queue],
            "exchanges": [self.exchange],
            "bindings": [self.binding],
        }
        common = {
            "whoami": {"name": "admin"},
            "vhosts": [{"name": "/"}],
            "permissions": [{"user": "admin", "vhost": "/"}],
            "operator-policies": [],
        }
        self.source = FakeApi(
            **common,
            overview={"rabbitmq_version": "4.0.5", "exchange_types": []},
            definitions=self.definitions,
            queues=[queue("billing", durable=True)],
            exchanges=[self.exchange],
            connections=[_connection("billing"), _connection("shop")],
            consumers=[
                {"queue": {"vhost": "/", "name": "billing"}, "channel_details": {"connection_name": "billing-address"}}
            ],
        )
        self.target = FakeApi(
            **common,
            overview={"rabbitmq_version": "4.3.6", "exchange_types": [{"name": "topic"}]},
            definitions={**self.definitions, "queues": [], "exchanges": [], "bindings": []},
            nodes=[{"name": "n", "running": True, "enabled_plugins": sorted(PLUGINS)}],
        )
        self.target.lists["plugin-status"] = [{"migration_inlets": True}]

    def sheet(self) -> tuple[Migration, Sides]:
        services = {name: Service(owner=f"team {name}", **about) for name, about in self.services.items()}
        migration = Migration(source=Cluster(environment="a"), target=Cluster(environment="b"), services=services)
        return migration, Sides(self.source.side("source"), self.target.side("target"))

    def findings(self) -> list[Finding]:
        case = read_case(*self.sheet())
        return [finding for check in CHECKS for finding in check(case)]


def test_nothing_is_found_where_nothing_is_wrong() -> None:
    assert World().findings() == []


def test_shovels_need_no_federation_binding_or_recent_source() -> None:
    world = World()
    world.target.lists["nodes"][0]["enabled_plugins"] = ["rabbitmq_shovel"]
    world.source.lists["overview"]["rabbitmq_version"] = "3.10.8"
    world.definitions["bindings"] = []
    assert world.findings() == []


def test_a_work_queue_with_a_ttl_is_no_delay_queue() -> None:
    world = World()
    world.source.lists["queues"][0]["arguments"] = {"x-message-ttl": 10**10, "x-dead-letter-exchange": "late"}
    assert world.findings() == []


def test_a_queue_that_was_copied_without_its_priorities_does_not_stop_the_migration() -> None:
    world = World()
    world.target.lists["definitions"]["queues"] = [{**world.queue, "arguments": {"x-queue-type": "quorum"}}]
    parts = {"compatibility": "on", "safeguards": "on"}
    world.target.lists["plugin-status"][0] |= {"parts": parts, "near_delivery_limit": []}
    _priorities(world)
    [finding] = world.findings()
    assert finding.severity == "unknown"
    assert "another x-max-priority" in finding.what


def test_a_lifted_delivery_limit_is_neither_copied_nor_reported() -> None:
    world = World()
    named = {"vhost": "/", "name": "migration-limit billing"}
    policy = {"pattern": "billing", "apply-to": "queues", "priority": 1, "definition": {"delivery-limit": 99}}
    world.queue["arguments"] = {"x-queue-type": "quorum"}
    world.definitions["policies"] = [named | policy]
    world.definitions["parameters"] = [{**named, "component": "operator_policy", "value": policy}]
    difference = read_case(*world.sheet()).difference
    assert [item.kind for item in difference.missing] == ["exchange", "queue", "binding"]
    assert [*difference.notes, *difference.changes] == []


def _fixed_limit(world: World) -> None:
    world.source.lists["queues"][0] |= {"type": "quorum", "arguments": {"x-delivery-limit": 5}}


def _stock_target(world: World) -> None:
    del world.target.lists["plugin-status"]


def _old_source(world: World) -> None:
    world.source.lists["overview"]["rabbitmq_version"] = "3.9.1"


def _no_plugins(world: World) -> None:
    world.target.lists["nodes"][0]["enabled_plugins"] = []


def _unknown_type(world: World) -> None:
    world.exchange["type"] = "x-random"


def _not_idempotent(world: World) -> None:
    world.services["billing"]["idempotent"] = False


def _transient(world: World) -> None:
    world.source.lists["queues"].append(queue("cache", durable=False))


def _priorities(world: World) -> None:
    world.queue["arguments"]["x-max-priority"] = 10


def _administrator(world: World) -> None:
    user = {"name": "app", "password_hash": "h", "hashing_algorithm": "a", "tags": ["administrator"]}
    world.definitions["users"] = [user]


def _occupied(world: World) -> None:
    world.definitions["vhosts"].append({"name": "payroll"})
    world.target.lists["queues"] = [queue("private", 1, vhost="payroll")]


def _operator_policy(world: World) -> None:
    value = {"pattern": "^bill", "apply-to": "queues", "priority": 0, "definition": {"message-ttl": 5}}
    world.definitions["parameters"] = [{"component": "operator_policy", "vhost": "/", "name": "ttl", "value": value}]


def _other_queue(world: World) -> None:
    other = {**world.queue, "arguments": {"x-queue-type": "quorum", "x-message-ttl": 1}}
    world.target.lists["definitions"]["queues"] = [other]


def _delayed(world: World) -> None:
    delayed = {**world.exchange, "name": "later", "type": "x-delayed-message", "messages_delayed": 12}
    delayed["last_delayed_at"] = 1_800_000_000_000
    world.source.lists["exchanges"] = [world.exchange, delayed]


def _loop(world: World) -> None:
    world.queue["arguments"]["x-dead-letter-exchange"] = "orders"


def _full(world: World) -> None:
    world.source.lists["queues"][0]["messages"] = 600
    world.target.lists["operator-policies"] = [{"definition": {"max-length": 1000}}]


def _alarm(world: World) -> None:
    world.target.lists["nodes"][0]["mem_alarm"] = True


def _stranger(world: World) -> None:
    world.source.lists["connections"].append(_connection("cron"))


def _misspelt(world: World) -> None:
    world.services["billing"]["consumes"] = ("biling",)


def _unlisted(world: World) -> None:
    world.source.lists["queues"].append(queue("refunds", durable=True))
    more = {"queue": {"vhost": "/", "name": "refunds"}, "channel_details": {"connection_name": "billing-address"}}
    world.source.lists["consumers"].append(more)


def _publishes_too(world: World) -> None:
    channel = {"connection_details": {"name": "billing-address"}, "message_stats": {"publish": 3}}
    world.source.lists["channels"] = [channel]


def _waits_long(world: World) -> None:
    arguments = {"x-message-ttl": 8 * 24 * 3600 * 1000, "x-dead-letter-exchange": "orders"}
    world.source.lists["queues"].append(queue("later", 7, durable=True, arguments=arguments))


def _waits(world: World) -> None:
    _waits_long(world)
    world.source.lists["queues"][-1]["arguments"]["x-message-ttl"] = 60_000


def _shut_out(world: World) -> None:
    world.source.lists["permissions"] = []


@pytest.mark.parametrize(
    ("change", "severity", "who", "what"),
    [
        (_fixed_limit, "unknown", "team billing", "queue billing in / gets no shovel"),
        (_stock_target, "note", "the target's operator", "will not show their original exchange"),
        (_old_source, "no-go", "the source's operator", "needs 3.10 or later"),
        (_no_plugins, "no-go", "the target's operator", "not every node has rabbitmq_shovel"),
        (_unknown_type, "no-go", "the target's operator", "no exchange type x-random"),
        (_not_idempotent, "note", "team billing", "not known to be idempotent"),
        (_transient, "note", "their owners", "1 queues are transient"),
        (_priorities, "unknown", "team billing", "has 10 priorities"),
        (_administrator, "unknown", "the owners of its services", "app does not get the tag administrator"),
        (_occupied, "note", "the target's operator", "nothing is copied into virtual host payroll"),
        (_operator_policy, "unknown", "team billing", "changes for queue billing in /: message-ttl 5 -> unset"),
        (_other_queue, "no-go", "the target's operator", "queue billing in / is on the target already, and differs"),
        (_delayed, "note", "the source's operator", "(counted on one node), the last until 2027-01-15"),
        (_loop, "note", "team billing", "can come back to it"),
        (_full, "unknown", "team billing", "600 messages wait in billing; a queue of the target holds 1000"),
        (_alarm, "no-go", "the target's operator", "n has an alarm (mem_alarm)"),
        (
            _stranger,
            "unknown",
            "the source's operator",
            "cron-1 is connected to the source, but is not in the migration file",
        ),
        (_misspelt, "no-go", "team billing", "billing consumes biling, which the source lacks"),
        (_unlisted, "no-go", "team billing", "billing consumes refunds, and the migration file does not say so"),
        (_publishes_too, "unknown", "team billing", "billing has published, and the migration file names no exchange"),
        (_waits_long, "no-go", "the source's operator", "for up to 192 hours; the migration file says 168"),
        (
            _waits,
            "note",
            "the source's operator",
            "7 messages wait in queue later in / until they expire, for up to 60 s",
        ),
        (_shut_out, "no-go", "the source's operator", "admin has no access to virtual host /"),
    ],
)
def test_a_fault_is_named_with_who_acts(change: Change, severity: str, who: str, what: str) -> None:
    world = World()
    change(world)
    assert [
        finding
        for finding in world.findings()
        if (finding.severity, finding.where) == (severity, who) and what in finding.what
    ], world.findings()


@pytest.mark.parametrize(
    ("arguments", "found"),
    [
        ({"x-queue-type": "quorum", "x-max-length": 9}, None),
        ({"x-queue-type": "quorum", "x-max-length-bytes": 9}, "including properties and headers"),
        ({"x-max-length": 9, "x-dead-letter-exchange": ""}, 'overflow "drop-head" -> "reject-publish"'),
        ({"x-max-length": 9, "x-overflow": "drop-head"}, None),
        ({"x-queue-type": "quorum", "x-delivery-limit": -1}, "delivery-limit -1 -> 20"),
        ({"x-queue-type": "quorum", "x-delivery-limit": 20}, None),
        ({"x-max-length": 10_001, "x-overflow": "drop-head"}, "would drop confirmed messages"),
        ({"x-dead-letter-exchange": "missing"}, "which has no binding"),
    ],
)
def test_settings_that_the_target_overrides(arguments: dict[str, Any], found: str | None) -> None:
    world = World()
    world.queue["arguments"] = arguments
    world.source.lists["queues"][0]["messages"] = 600  # above the caps of internal queues only
    caps = Queues(10_000, 10**9, 20, 1000)
    policies = operator_policies(caps)
    world.target.lists["operator-policies"] = [{"name": name, **policy} for name, policy in policies.items()]
    world.target.lists["definitions"] |= our_cluster("/", caps=caps)
    assert [str(found) in str(finding) for finding in world.findings()] == ([True] if found else [])


def test_an_expiring_queue_needs_a_decision() -> None:
    world = World()
    world.source.lists["queues"][0]["arguments"] = {"x-expires": 60_000}
    [finding] = world.findings()
    assert finding.severity == "unknown"
    assert "queue billing in / expires" in str(finding)


def test_nservicebus_and_redelivery_loops_are_reported() -> None:
    world = World()
    world.source.lists["exchanges"] = [world.exchange, {**world.exchange, "name": "nsb.v2.delay-delivery"}]
    rates = {"redeliver_details": {"rate": 99}, "deliver_get_details": {"rate": 100}}
    world.source.lists["queues"][0]["message_stats"] = rates
    nservicebus, loop = map(str, world.findings())
    assert "NServiceBus uses /" in nservicebus
    assert "billing is in a redelivery loop" in loop
