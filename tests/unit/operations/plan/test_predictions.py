"""What a plan says about the broker. tests/lab/teams/test_plan.py has the real one."""

import random
import threading
import time

import pytest

from rabbitmq_ec2.cluster.rotation import Order
from rabbitmq_ec2.cluster.user_secrets import UserOrders
from rabbitmq_ec2.operations.errors import ExitCode
from rabbitmq_ec2.operations.plan import live
from rabbitmq_ec2.operations.plan.model import Plan
from tests.planning import CLUSTER, declared, effects, lines

LATER = {"name": "later", "type": "x-delayed-message", "arguments": {"x-delayed-type": "topic"}}
ORDERS = {"orders": {"virtual_host": "shop"}}


def shop(*bindings, kind="topic", users=None, **more):
    """A binding is its source, destination and key, and may have arguments."""
    exchanges = [{"name": "events", "type": kind}, {"name": "hub", "type": "fanout"}, LATER]
    listed = [
        {"source": source, "destination": to, "routing_key": key, "arguments": dict(*arguments)}
        | {"destination_type": "exchange" if to in ("hub", "events") else "queue"}
        for source, to, key, *arguments in bindings
    ]
    topology = {"exchanges": exchanges, "queues": [{"name": "work"}, {"name": "other"}], "bindings": listed}
    return declared({"shop": {"definitions": topology, **more}}, users)


def with_policy(definition, **more):
    return shop(policies={"p": {"pattern": "^work$", "definition": definition, **more}})


def random_declarations(choose):
    def some(options):
        return {name: choose.choice(values) for name, values in options.items() if choose.random() < 0.6}

    def vhost():
        queues = list(some({"a": [0], "b": [0]}))
        bindings = [{"source": "amq.topic", "destination": name, "routing_key": choose.choice("xy")} for name in queues]
        policies = [
            {"pattern": "^a", "definition": {"message-ttl": 5}, "apply_to": "queues"},
            {"pattern": "", "definition": {"max-length": 9}},
        ]
        settings = {
            "owner": ["one", "two"],
            "max_connections": [1, 2],
            "max_bytes": [2**30, 2**31],
            "dead_lettering": [False],
            "delivery_limits": [{"a": 1}, {"b*": 2}],
            "queues": [{"max_length": 5000}],
        }
        topology = {"queues": [{"name": name} for name in queues], "bindings": bindings}
        return some(settings) | {"definitions": topology, "policies": some({"p": policies, "q": policies})}

    vhosts = {"shop": vhost()} | some({"billing": [vhost()], "é /%2F?#": [vhost()]})
    users = [
        {"virtual_host": "shop"},
        {"virtual_host": "shop", "read_only": True},
        {"virtual_host": "shop", "tags": ["impersonator"]},
        {"virtual_host": "shop", "permissions": {name: {"read": "^a"} for name in vhosts}},
    ]
    return declared(vhosts, some({"u": users, "v": users}), **some({"delivery_limit": [3, 4]}))


@pytest.mark.parametrize("seed", range(4))
def test_random_changes_do_to_objects_and_connections_what_their_plans_say(broker, deployer, seed):
    choose, deployer.rabbitmq = random.Random(seed), "4.3.6"  # in the fake, only the agent closes connections
    for _ in range(8):
        broker.connections = []
        for one in broker.listing("permissions"):
            broker.connect(one["user"], one["vhost"])
        opened = list(broker.connections)

        plan = deployer.carry_out(random_declarations(choose))

        closed = sorted((one["user"], one["vhost"], 1) for one in opened if one not in broker.connections)
        assert sorted((one.name, one.vhost, one.count) for one in plan.effects if one.kind == "connections") == closed


def test_each_changed_object_has_one_line_with_and_without_the_broker(deployer):
    queues = {"definitions": {"queues": [{"name": "old"}]}}
    deployer.carry_out(declared({"shop": queues, "legacy": queues}, ORDERS | {"gone": {"virtual_host": "legacy"}}))
    narrowed = {"orders": {"virtual_host": "shop", "permissions": {"shop": {"configure": ".*", "write": ".*"}}}}
    new = declared({"shop": {"owner": "checkout"}, "new": {"queues": {"max_length": 5000}}}, narrowed)

    plan = deployer.plan(new)
    assert [(one.action, one.kind, one.name, one.detail) for one in plan.changes] == [
        ("orphan", "virtual host", "legacy", "is no longer declared, and stays until you delete it"),
        ("create", "virtual host", "new", 'owner "team", default_queue_type "quorum", max_length 5000'),
        ("update", "virtual host", "shop", 'owner "team" -> "checkout"'),
        ("orphan", "queue", "old", "is no longer declared, and stays until you delete it"),
        ("delete", "user", "gone", ""),
        ("delete", "permission", "gone", 'configure ".*", write ".*", read ".*"'),
        ("update", "permission", "orders", 'read ".*" -> ""'),
    ]

    blind = deployer.plan_without_broker(new)
    assert blind.changes == plan.changes
    assert effects(blind) == {("connections", "gone", None, "none"), ("connections", "orders", None, "none")}
    assert "there is no route" in blind.unseen[0]


def test_an_object_that_exists_is_adopted(broker, deployer):
    deployer.carry_out(declared({"shop": {}}))
    deployer.broker.declare_queue("shop", "work")
    plan = deployer.carry_out(declared({"shop": {"definitions": {"queues": [{"name": "work"}]}}}))
    assert [(one.action, one.name) for one in plan.changes] == [("adopt", "work")]


def test_a_rotation_is_no_change_and_both_logins_lose_their_connections(broker, deployer):
    deployer.carry_out(shop(users=ORDERS))
    broker.objects["users/orders-2"] = broker.objects["users/orders"] | {"name": "orders-2"}
    broker.objects["permissions/shop/orders-2"] = broker.objects["permissions/shop/orders"] | {"user": "orders-2"}
    UserOrders(deployer.table, deployer.clock).place("orders", Order("1", deployer.clock.stamp()))
    for login in ("orders", "orders-2"):
        broker.connect(login, "shop")
    assert deployer.plan(shop(users=ORDERS)) == Plan(CLUSTER, has_seen_broker=True)

    narrowed = shop(users={"orders": {"virtual_host": "shop", "permissions": {"shop": {"read": "x"}}}})
    plan = deployer.plan(narrowed)
    assert (lines(plan), effects(plan)) == (
        [("update", "permission", "shop", "orders")],
        {("connections", "orders", 2, "none")},
    )
    assert (deployer.deploy(narrowed), broker.connections) == ([], [])


@pytest.mark.parametrize(
    ("definition", "statistics", "age", "expected"),
    [
        ({"message-ttl": 60_000}, {"messages": 7}, None, ("ttl", 7, "expected")),
        ({"message-ttl": 60_000}, {"messages": 0}, None, ("ttl", 0, "none")),
        ({"message-ttl": 60_000}, {"messages": None}, None, ("ttl", None, "possible")),
        ({"message-ttl": 60_000}, {"messages": 7, "consumers": 1}, 5, ("ttl", 7, "none")),
        ({"message-ttl": 60_000}, {"messages": 7, "consumers": 1}, 90, ("ttl", 7, "expected")),
        ({"message-ttl": 60_000}, {"messages": 7, "consumers": 1}, None, ("ttl", 7, "possible")),
        ({"message-ttl": 5, "dead-letter-exchange": "dead-letter"}, {"messages": 7}, None, ("ttl", 7, "none")),
        ({"message-ttl": 5, "dead-letter-exchange": "mistyped"}, {"messages": 7}, None, ("ttl", 7, "expected")),
        ({"message-ttl": 5}, {"messages": 7, "arguments": {"x-message-ttl": 4}}, None, None),
        ({"message-ttl": 5}, {"messages": 7, "type": "stream"}, None, None),
        ({"expires": 5}, {"messages": 7}, None, ("expiry", 7, "expected")),
        ({"expires": 5}, {"messages": 7, "consumers": 1}, None, ("expiry", 7, "none")),
        ({"max-length": 5}, {"messages": 7}, None, ("limit", 2, "none")),
        ({"max-length": 5, "overflow": "drop-head"}, {"messages": 7}, None, ("limit", 2, "expected")),
        ({"max-length": 5}, {"messages": 7, "arguments": {"x-max-length": 9}}, None, ("limit", 2, "expected")),
        ({"max-length": 5}, {"messages": 7, "type": "classic"}, None, ("limit", 2, "expected")),
        ({"max-length": 7}, {"messages": 7, "type": "classic"}, None, None),
        ({"max-age": "1h"}, {"messages": 7, "type": "stream", "segments": 2}, None, ("limit", None, "expected")),
        ({"max-age": "1h"}, {"messages": 7, "type": "stream", "segments": 1}, None, None),
    ],
)
def test_what_a_new_policy_does_to_a_queue(broker, deployer, definition, statistics, age, expected):
    deployer.carry_out(declared({"shop": {}}))
    broker.use("shop/work", **statistics)
    if age:
        broker.waiting["shop/work"] = [{"state": "ready", "received": (time.time() - age) * 1000}]

    policies = {"p": {"pattern": "^work$", "definition": definition, "apply_to": "queues"}}
    new = declared({"shop": {"policies": policies}})
    assert effects(deployer.plan(new)) == ({(expected[0], "work", *expected[1:])} if expected else set())

    is_forwarded = definition.get("dead-letter-exchange") == "dead-letter"
    assert bool(deployer.plan_without_broker(new).with_loss("possible")) != is_forwarded


@pytest.mark.parametrize("limit", [{"message-ttl": 5}, {"max-length": 5, "overflow": "drop-head"}])
@pytest.mark.parametrize("exchange", [{}, {"dead-letter-exchange": "mistyped"}])
def test_a_loss_names_an_exchange_without_a_route(broker, deployer, limit, exchange):
    deployer.carry_out(shop())
    broker.use("shop/work", messages=7)

    [loss] = deployer.plan(with_policy(limit | exchange)).with_loss("expected")
    assert ("(exchange mistyped has no route, but dead-letter may keep them)" in loss.text) == bool(exchange)


TTL = {"pattern": "", "definition": {"message-ttl": 5}}
SHIELD = {"pattern": "^work$", "definition": {"delivery-limit": 5}, "priority": 1}
RETRY = {"pattern": "^work$", "definition": {"message-ttl": 5, "dead-letter-exchange": "dead-letter"}}


@pytest.mark.parametrize(
    ("before", "after", "is_loss"),
    [
        ({"ttl": TTL, "shield": SHIELD}, {"ttl": TTL}, True),
        ({"p": RETRY}, {"p": TTL}, True),
        ({"p": RETRY}, {"p": RETRY | {"definition": {"message-ttl": 5, "dead-letter-exchange": "mistyped"}}}, True),
        ({"p": TTL | {"pattern": "^other$"}}, {"p": TTL}, True),
        ({"shield": SHIELD}, {"shield": SHIELD, "ttl": TTL | {"pattern": "^work$"}}, None),
        ({"p": TTL}, {"p": TTL | {"definition": {"message-ttl": 6}}}, False),
        ({"p": TTL}, {}, False),
    ],
    ids=["uncovered", "no longer forwarded", "mistyped", "wider", "below another", "longer", "removed"],
)
def test_the_policy_in_effect_decides(broker, deployer, before, after, is_loss):
    deployer.carry_out(shop(policies=before))
    broker.use("shop/work", messages=7)
    new = shop(policies=after)

    assert [one.name for one in deployer.plan(new).with_loss("expected")] == (["work"] if is_loss else [])
    assert bool(deployer.plan_without_broker(new).with_loss("possible")) == (is_loss is not False)


def test_drop_head_deletes_what_a_queue_holds_above_its_unchanged_limit(broker, deployer):
    def limited(**more):
        return shop(policies={"p": {"pattern": "^work$", "definition": {"max-length": 5, **more}}})

    deployer.carry_out(limited())
    broker.use("shop/work", messages=7)

    assert effects(deployer.plan(limited(overflow="drop-head"))) == {("limit", "work", 2, "expected")}


@pytest.mark.parametrize(
    ("kind", "before", "after", "is_lost"),
    [
        ("topic", ["a.*"], ["b.*"], True),
        ("topic", ["a.*"], [], True),
        ("topic", ["a.#"], ["a.*"], True),
        ("topic", ["a.*"], ["a.b"], True),
        ("topic", ["a.*"], ["a.#"], False),
        ("topic", ["a.b", "a.c"], ["*.*"], False),
        ("topic", [""], ["#"], False),
        ("direct", ["a"], ["#"], True),
        ("direct", ["a"], ["a", "b"], False),
        ("fanout", ["a"], ["b"], False),
        ("x-consistent-hash", ["1"], ["2"], False),
    ],
)
def test_a_route_is_lost_unless_the_other_bindings_cover_it(broker, deployer, kind, before, after, is_lost):
    old, new = (shop(*(("events", "work", key) for key in keys), kind=kind) for keys in (before, after))
    deployer.carry_out(old)

    def losses(plan):
        return [one.loss for one in plan.effects]

    assert losses(deployer.plan(new)) == ["none"] * is_lost
    assert losses(deployer.plan_without_broker(new)) == ["possible"] * is_lost
    broker.use("shop/work", consumers=1)
    assert losses(deployer.carry_out(new)) == ["expected"] * is_lost


def test_routes_through_other_exchanges_count(broker, deployer):
    direct, indirect = shop(("events", "work", "a")), shop(("events", "hub", "#"), ("hub", "work", ""))
    deployer.carry_out(direct)
    broker.use("shop/work", consumers=1)

    assert effects(deployer.carry_out(indirect)) == set()
    assert effects(deployer.plan(shop(("hub", "work", "")))) == {("route", "hub", None, "expected")}


def test_a_headers_binding_is_known_by_its_arguments(broker, deployer):
    deployer.carry_out(shop(("events", "work", "a", {"n": 1}), kind="headers"))
    broker.use("shop/work", messages=1)

    assert effects(deployer.plan(shop(("events", "work", "b", {"n": 1}), kind="headers"))) == set()
    assert deployer.plan(shop(("events", "work", "a", {"n": 2}), kind="headers")).with_loss("expected")


def test_an_alternate_exchange_is_a_route(broker, deployer):
    alternate = {"p": {"pattern": "^events$", "apply_to": "exchanges", "definition": {"alternate-exchange": "hub"}}}
    deployer.carry_out(shop(("hub", "work", ""), policies=alternate))
    broker.use("shop/work", consumers=1)
    assert effects(deployer.plan(shop(("hub", "work", "")))) == {("route", "hub", None, "expected")}


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        (["a", "a", "b", "unbound"], "2 of 4 delayed messages in exchange later in shop will lose their last route"),
        (["a"] * 150, "at least 100 of 150 delayed messages in exchange later in shop will lose their last route"),
        (["b"] * 100 + ["a"], "up to 101 delayed messages in exchange later in shop will lose a route"),
        (["b"], None),
        ([], None),
    ],
)
@pytest.mark.parametrize("source", ["later", "events"])
def test_waiting_delayed_messages_are_routed_by_the_new_bindings(broker, deployer, source, keys, expected):
    kept = [(source, "other", "b"), *([("later", "events", "#")] if source == "events" else [])]
    deployer.carry_out(shop((source, "work", "a"), *kept))
    broker.waiting["shop/amq.delayed.later"] = [{"routing_keys": [key]} for key in keys]

    assert [one.text for one in deployer.plan(shop(*kept)).with_loss("expected")] == ([expected] if expected else [])


def test_a_team_that_is_over_its_new_limits_is_named(broker, deployer):
    deployer.carry_out(shop())
    broker.use("shop/work", messages=1, message_bytes=2**21)
    for _ in range(3):
        broker.connect("manual", "shop")

    assert effects(deployer.plan(shop(max_bytes=2**21, max_connections=3))) == set()
    assert [one.text for one in deployer.plan(shop(max_bytes=2**20, max_connections=2)).effects] == [
        "virtual host shop has 3 against its new max_connections of 2: new connections will be refused",
        "virtual host shop has 2,097,152 against its new max_bytes of 1,048,576: its publishers will be refused",
    ]


def test_the_agents_refusals_are_the_plans_word_for_word(broker, deployer):
    deployer.carry_out(shop())
    broker.use("shop/long", type="classic", messages=5000)
    broker.objects["users/orders"] = {"name": "orders", "tags": []}
    new = shop(users=ORDERS, queues={"max_length": 1000})

    plan = deployer.plan(new)
    assert len(plan.refusals) == 2
    assert plan.refusals == deployer.deploy(new)


def test_a_refusal_does_not_hide_the_removals_from_the_reviewer(deployer):
    deployer.carry_out(shop(users=ORDERS))
    plan = deployer.plan(with_policy({"message-ttl": -1}))
    assert plan.refusals
    assert ("delete", "user", "", "orders") in lines(plan)


@pytest.mark.parametrize(("rabbitmq", "closes"), [("4.3.6", False), ("4.3.9", True)])
def test_only_a_later_rabbitmq_closes_connections_that_gain_a_right(broker, deployer, rabbitmq, closes):
    old, new = (
        shop(users={"orders": {"virtual_host": "shop", "permissions": {"shop": {"read": ".*", "write": write}}}})
        for write in ("", ".*")
    )
    deployer.carry_out(old)
    broker.connect("orders", "shop")
    deployer.rabbitmq = rabbitmq
    assert bool(deployer.plan(new).effects) == closes


def test_a_conflict_in_an_unchanged_virtual_host_is_drift_and_no_refusal(broker, deployer):
    deployer.carry_out(shop())
    broker.objects["exchanges/shop/events"]["type"] = "direct"

    plan = deployer.plan(shop(users=ORDERS))
    assert plan.refusals == []
    assert 'type "direct" -> "topic"' in plan.drift[0]


def test_a_mistake_that_needs_no_broker_is_refused_without_one(deployer):
    deployer.carry_out(shop())
    [refusal] = deployer.plan_without_broker(with_policy({"message_ttl": 5})).refusals
    assert refusal.endswith("message_ttl is not a recognized policy key; did you mean message-ttl?")
    assert deployer.plan_without_broker(shop(("of-an-application", "work", ""))).refusals == []


def test_drift_is_what_acts_on_declared_queues_and_undeclared_administrators(broker, deployer):
    users = {"admin": {"virtual_host": "shop", "tags": ["administrator"]}}
    new = shop(("events", "work", "declared"), users=users, delivery_limits={"work": 1})
    deployer.carry_out(new)
    for name in ("administrator-2", "alice"):
        broker.objects[f"users/{name}"] = {"name": name, "tags": ["administrator"]}
    broker.use("shop/theirs")
    for kind, queue in (("policies", "work"), ("policies", "theirs"), ("operator-policies", "other")):
        policy = {"pattern": queue, "apply-to": "all", "priority": 1, "definition": {"expires": 5}}
        deployer.broker.change("PUT", f"{kind}/shop/of-{queue}", policy)
    for queue in ("work", "theirs"):
        deployer.broker.bind("shop", "events", queue)

    assert deployer.plan(new).drift == [
        "user alice is an administrator, and is not declared",
        "operator policy of-other in shop (expires 5) is not declared, and applies to declared queue other",
        "policy of-work in shop (expires 5) is not declared, and applies to declared queue work",
        "binding events -> queue work (key '') in shop is not declared, and feeds a declared queue",
    ]


@pytest.mark.parametrize(("hanging", "has_seen_broker"), [("queues", False), ("queues/shop", True)])
def test_a_broker_that_hangs_costs_a_limited_time_and_hides_no_risk(
    broker, deployer, monkeypatch, hanging, has_seen_broker
):
    deployer.carry_out(shop())
    monkeypatch.setattr(live, "LIMIT_SECONDS", 2)
    ended = threading.Event()
    broker.on_request = lambda path: path == hanging and ended.wait(60)

    plan = deployer.plan(with_policy({"message-ttl": 5}))
    ended.set()
    assert (plan.has_seen_broker, plan.refusals) == (has_seen_broker, [])
    assert ("create", "policy", "shop", "p") in lines(plan)
    assert plan.with_loss("possible")
    assert "did not answer" in plan.unseen[0]


@pytest.mark.parametrize("fault", ["hangs", "fails"])
def test_a_check_without_an_answer_hides_neither_the_change_nor_its_loss(broker, deployer, monkeypatch, fault):
    deployer.carry_out(shop())
    broker.use("shop/work", messages=3)
    monkeypatch.setattr(live, "LIMIT_SECONDS", 2)
    ended = threading.Event()
    if fault == "hangs":
        broker.on_request = lambda path: path == "held-dead-letters/shop" and ended.wait(60)
    else:
        broker.failing = {"held-dead-letters/shop": 500}

    plan = deployer.plan(with_policy({"message-ttl": 5}))
    ended.set()
    assert ("create", "policy", "shop", "p") in lines(plan)
    assert plan.code == ExitCode.UNKNOWN
    assert "held-dead-letters/shop" in plan.unseen[0]


def test_bindings_that_rabbitmq_cannot_list_are_not_taken_for_missing(broker, deployer):
    deployer.carry_out(old := shop(("events", "work", "a")))
    broker.failing = dict.fromkeys(("bindings", "bindings/shop", "exchanges/shop/events/bindings/source"), 500)

    plan = deployer.plan(old)
    assert [one for one in plan.changes if one.name.startswith("events")] == []
    assert "cannot list the bindings of exchange events" in plan.unseen[0]


def test_the_number_of_requests_follows_the_changed_teams_and_not_the_queues(deployer):
    def teams(ttl):
        policies = {"ttl": {"pattern": "", "definition": {"message-ttl": ttl}}}
        team = {"definitions": {"queues": [{"name": f"q{number}"} for number in range(56)]}, "policies": policies}
        return declared({f"team{number}": team for number in range(18)})

    assert deployer.deploy(teams(9)) == []
    assert (deployer.plan(teams(9)).changes, len(deployer.requests)) == ([], 10)
    assert (len(deployer.plan(teams(8)).effects), len(deployer.requests)) == (1008, 10 + 2 * 18)


def test_a_broker_without_the_plugins_listings_gives_the_same_plan(broker, deployer):
    deployer.carry_out(shop(("events", "work", "a")))
    broker.use("shop/work", messages=3)
    new = shop(("events", "work", "b"))

    plan = deployer.plan(new)
    assert plan.with_loss("expected")
    assert "GET /api/bindings" not in deployer.requests

    broker.lists_all_objects = False
    assert deployer.plan(new) == plan


def test_rabbitmqs_own_slow_listings_are_read_at_the_same_time(broker, deployer):
    deployer.carry_out(shop())
    together = threading.Barrier(3, timeout=5)
    broker.lists_all_objects = False
    broker.on_request = lambda path: path in ("vhosts", "queues", "bindings") and together.wait()

    assert deployer.plan(shop(("events", "work", "a"))).has_seen_broker


def test_the_live_broker_takes_no_change():
    with pytest.raises(ValueError, match="must not send DELETE"):
        live.Live(None).broker.change("DELETE", "vhosts/shop", None)
