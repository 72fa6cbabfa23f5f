"""Each plan against what the deployment then does to a real broker, its connections and its messages."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial

import pika
import pytest

from rabbitmq_ec2.cluster import loopback
from rabbitmq_ec2.cluster.applied_objects import Key
from rabbitmq_ec2.cluster.broker import PROBE_VHOST
from rabbitmq_ec2.operations.plan import screen
from rabbitmq_ec2.operations.plan.live import Live
from rabbitmq_ec2.operations.plan.objects import read_objects
from rabbitmq_ec2.operations.plan.validation import POLICY_KEYS
from tests.lab.dead_letters.test_held_dead_letters import declare_blocked
from tests.lab.queues.test_queue_semantics import eventually
from tests.lab.support.brokers import AMQP, API, broker_image, broker_version, plain_brokers
from tests.lab.teams import test_protocol_limits
from tests.planning import Deployer, declared, effects, lines

pytestmark = test_protocol_limits.pytestmark  # whose ports it uses

CLUSTER = test_protocol_limits.CLUSTER
LATER = {"name": "later", "type": "x-delayed-message", "arguments": {"x-delayed-type": "topic"}}
EVENTS = {"name": "events", "type": "topic"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("broker"), 1, cluster=CLUSTER) as found:
        found.api("PUT", "users/administrator", {"password": "administrator", "tags": "administrator"})
        yield found


@pytest.fixture
def deployer(broker):
    request = partial(loopback.request, port=broker.port(API), login=("administrator", "administrator"))
    found = Deployer(request, ".".join(map(str, broker_version())))
    assert found.deploy(declared()) == []
    return found


@contextmanager
def connected(broker, user, vhost):
    """Yields a channel. The broker may close its connection."""
    credentials = pika.PlainCredentials(user, user)
    parameters = pika.ConnectionParameters("127.0.0.1", broker.port(AMQP), vhost, credentials, heartbeat=0)
    connection = pika.BlockingConnection(parameters)
    channel = connection.channel()
    channel.confirm_delivery()
    yield channel
    if is_open(channel):
        connection.close()


def is_open(channel):
    try:
        return channel.is_open and channel.connection.process_data_events(0.1) is None
    except pika.exceptions.AMQPConnectionError:
        return False


def send(channel, key, count=1, exchange="", body=b"x", **headers):
    for _ in range(count):
        channel.basic_publish(exchange, key, body, pika.BasicProperties(delivery_mode=2, headers=headers))


def depth(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count


def await_statistics(broker, vhost, **depths):
    def current():
        found = {one["name"]: one.get("messages") for one in broker.api("GET", f"queues/{vhost}?columns=name,messages")}
        return None not in found.values() and depths.items() <= found.items()

    eventually(current)


def binding(source, destination, key):
    return {"source": source, "destination": destination, "routing_key": key}


def policy(queue, definition, **more):
    return {"pattern": f"^{queue}$", "definition": definition, **more}


def test_a_removed_team_a_narrowed_user_a_ttl_and_a_mistyped_key(broker, deployer):
    def payments(key, **more):
        bindings = [binding("events", "paid", key), binding("later", "paid", key), binding("later", "due", "due.#")]
        queues = [{"name": "due"}, {"name": "paid"}]
        return {"definitions": {"exchanges": [EVENTS, LATER], "queues": queues, "bindings": bindings}, **more}

    users = {name: {"virtual_host": "payments"} for name in ("api", "worker")}
    old = {"payments": payments("paid.*", max_connections=50), "legacy": {"definitions": {"queues": [{"name": "old"}]}}}
    deployer.carry_out(declared(old, users | {"gone": {"virtual_host": "legacy"}}))

    with ExitStack() as stack:
        logins = [("api", "payments"), ("api", "payments"), ("gone", "legacy"), ("worker", "payments")]
        *losing, worker = (stack.enter_context(connected(broker, *login)) for login in logins)
        send(losing[2], "old", 4)
        send(worker, "due", 5)
        send(worker, "paid.card", 2, "events")
        await_statistics(broker, "payments", due=5, paid=2)
        await_statistics(broker, "legacy", old=4)
        for key, count in {"paid.card": 3, "due.soon": 1}.items():
            for _ in range(count):
                properties = pika.BasicProperties(headers={"x-delay": 12_000})
                worker.basic_publish("later", key, b"x", properties, mandatory=True)

        narrowed = {"api": {"virtual_host": "payments", "permissions": {"payments": {"write": "^events$"}}}}
        changed = payments("piad.*", policies={"ttl": policy("due", {"message-ttl": 500})})
        new = declared({"payments": changed}, users | narrowed)
        blind, plan = deployer.plan_without_broker(new), deployer.carry_out(new)
        print(screen.markdown(plan), screen.markdown(blind), sep="\n")

        assert blind.changes == plan.changes
        assert effects(plan) == {
            ("connections", "api", 2, "none"),
            ("connections", "gone", 1, "none"),
            ("orphan", "legacy", 4, "none"),
            ("ttl", "due", 5, "expected"),
            ("route", "paid", None, "expected"),
            ("delayed", "later", 3, "expected"),
        }
        eventually(lambda: not any(map(is_open, losing)))

        # The backlog stays, and whatever waits behind it expires.
        send(worker, "paid.card", 1, "events")
        send(worker, "due", 2)
        eventually(lambda: depth(worker, "unroutable") == 3)
        assert depth(worker, "paid") == 2
        time.sleep(0.6)
        assert all(worker.basic_get("due", auto_ack=True)[0] for _ in range(5))
        eventually(lambda: depth(worker, "due") == 0)


def test_the_plan_refuses_exactly_what_the_deployment_refuses(broker, deployer):
    def team(*queues, exchange=EVENTS, bindings=(), **more):
        topology = {"exchanges": [exchange], "queues": [{"name": "work"}, *queues], "bindings": list(bindings)}
        return {"definitions": topology, **more}

    def with_arguments(arguments):
        return {"definitions": {"exchanges": [EVENTS], "queues": [{"name": "work", "arguments": arguments}]}}

    holder = {"p": policy("holder", {"dead-letter-exchange": "blocked", "dead-letter-strategy": "at-least-once"})}
    cases = {
        "arguments": with_arguments({"x-message-ttl": 5}),
        "type": with_arguments({"x-queue-type": "stream"}),
        "exchange": team(exchange=EVENTS | {"type": "direct"}),
        "plugin": team(exchange={"name": "other", "type": "topik"}),
        "end": team(bindings=[binding("evnets", "work", "")]),
        "key": team(policies={"p": policy("work", {"message_ttl": 5})}),
        "value": team(policies={"p": policy("work", {"message-ttl": "5"})}),
        "full": team({"name": "second"}, max_queues=1),
        "cap": team(queues={"max_length_bytes": 1024**2}),
        "held": team(),
        "ignored": with_arguments({"x-note": "RabbitMQ does not compare it"}),
        "fits": team({"name": "second"}, max_queues=2),
    }
    old = dict.fromkeys(cases, team()) | {"held": team(policies=holder)}
    deployer.carry_out(declared(old))
    broker.api("PUT", "users/manual", {"password": "manual", "tags": ""})
    with connected(broker, "administrator", "cap") as channel:
        channel.queue_declare("large", durable=True, arguments={"x-queue-type": "classic"})
        send(channel, "large", 3, body=b"x" * 500_000)
    with connected(broker, "administrator", "held") as channel:
        declare_blocked(channel)
        channel.queue_declare("holder", durable=True)
        send(channel, "holder")
        channel.basic_reject(channel.basic_get("holder")[0].delivery_tag, requeue=False)
    await_statistics(broker, "cap", large=3)
    eventually(lambda: broker.api("GET", "held-dead-letters/held"))

    cases["held"] = team(policies={"p": policy("holder", {"dead-letter-exchange": "blocked"})})
    new = declared(cases, {"manual": {"virtual_host": "fits"}})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("rabbitmq_ec2.cluster.held_dead_letters.WAIT_SECONDS", 1)
        plan, problems = deployer.plan(new), deployer.deploy(new)
    print(*plan.refusals, "", *problems, sep="\n")

    def subjects(texts):
        return {text.partition(":")[0] for text in texts}

    refused = {"user manual", *(f"virtual host {name}" for name in cases.keys() - {"ignored", "fits"})}
    assert subjects(plan.refusals) == subjects(problems) == refused
    assert plan.unseen == []


def test_a_lower_retention_deletes_a_streams_old_segments(broker, deployer):
    deployer.carry_out(declared({"logs": {}}))

    def segments(name):
        return broker.api("GET", f"queues/logs/{name}").get("segments") or 0

    with connected(broker, "administrator", "logs") as channel:
        for name, count in {"aged": 8, "sized": 8, "roomy": 8, "short": 1}.items():
            arguments = {"x-queue-type": "stream", "x-stream-max-segment-size-bytes": 200_000}
            channel.queue_declare(name, durable=True, arguments=arguments)
            send(channel, name, count, body=b"x" * 150_000)
    eventually(lambda: min(map(segments, ("aged", "sized", "roomy"))) >= 4)
    eventually(lambda: sum(bool(one.get("messages")) for one in broker.api("GET", "queues/logs")) >= 3)
    await_statistics(broker, "logs")

    limits = {"(aged|short)": {"max-age": "1s"}, "sized": {"max-length-bytes": 400_000}}
    limits["roomy"] = {"max-length-bytes": 5_000_000}
    policies = {f"p{n}": policy(*one, apply_to="streams") for n, one in enumerate(limits.items())}
    plan = deployer.plan(new := declared({"logs": {"policies": policies}}))
    assert effects(plan) == {("limit", name, None, "expected") for name in ("aged", "sized")}

    assert deployer.deploy(new) == []
    eventually(lambda: max(map(segments, ("aged", "sized"))) < 4)
    assert segments("roomy") >= 4


def test_a_team_above_its_new_limit_loses_a_connection(broker, deployer):
    deployer.carry_out(declared({"leaky": {"definitions": {"queues": [{"name": "q"}]}}}))
    with connected(broker, "administrator", "leaky") as channel:
        for _ in range(3):
            channel.connection.channel().basic_consume("q", lambda *_: None)
        eventually(lambda: len(broker.api("GET", "consumers/leaky")) == 3)
        eventually(lambda: len(broker.api("GET", "vhosts/leaky/channels")) == 4)

        limits = {"max_connections": 0, "max_channels": 2, "max_consumers": 2}
        plan = deployer.carry_out(declared({"leaky": {"definitions": {"queues": [{"name": "q"}]}, **limits}}))
        assert [one.text.split()[4] for one in plan.effects] == ["1", "4", "3"]
        eventually(lambda: not is_open(channel))


def test_the_plan_knows_every_policy_key_of_this_rabbitmq(broker):
    keys = "[atom_to_list(Key) || {Key, _} <- rabbit_registry:lookup_all(policy_validator)]."
    registered = {word.strip('[]" \n') for word in broker.evaluate(keys).split(",")}
    assert "message-ttl" in registered
    assert registered - POLICY_KEYS == set()


def test_drift_and_a_change_of_every_virtual_hosts_limits(broker, deployer):
    audit = {"definitions": {"exchanges": [EVENTS], "queues": [{"name": "log"}]}}
    users = {"auditor": {"virtual_host": "audit", "permissions": {"audit": {"read": ".*"}}}}
    deployer.carry_out(declared({"audit": audit}, users))
    deployer.broker.change("PUT", "policies/audit/foreign", {"pattern": "^log$", "definition": {"max-length": 5}})
    deployer.broker.change("PUT", "policies/audit/elsewhere", {"pattern": "^other$", "definition": {"max-length": 5}})
    deployer.broker.change("POST", "bindings/audit/e/events/q/log", {"routing_key": "#"})

    users["auditor"]["permissions"]["audit"]["write"] = ".*"
    limits = {"max_bytes": 2**30, "delivery_limits": {"log": 3}, "dead_lettering": False, "max_channels": 50}
    with connected(broker, "auditor", "audit") as channel:
        plan = deployer.carry_out(declared({"audit": audit | limits}, users, delivery_limit=7))
        print(screen.markdown(plan))

        # Only later releases of RabbitMQ close a connection that gains a right which it did not have at all.
        time.sleep(0.5)
        assert effects(plan, "connections") == (set() if is_open(channel) else {("connections", "auditor", 1, "none")})
    assert [" ".join(line.split()[:2]) for line in plan.drift] == ["user guest", "policy foreign", "binding events"]


def test_expiry_and_lower_limits_delete_what_the_plan_says_and_nothing_else(broker, deployer):
    kinds = {"idle": {}, "used": {}, "strict": {}, "ring": {"x-overflow": "drop-head"}, "slow": {}, "retry": {}}
    kinds["classic"] = {"x-queue-type": "classic"}
    deployer.carry_out(declared({"shop": {}}, {"orders": {"virtual_host": "shop"}}))

    with connected(broker, "orders", "shop") as channel:
        for name, arguments in kinds.items():
            channel.queue_declare(name, durable=True, arguments=arguments)
            send(channel, name, 10)
        channel.basic_qos(prefetch_count=1)
        for name in ("used", "slow"):
            channel.basic_consume(name, lambda *_: None)
        await_statistics(broker, "shop", **dict.fromkeys(kinds, 10))
        eventually(lambda: all(broker.api("GET", f"queues/shop/{name}").get("consumers") for name in ("used", "slow")))

        policies = {
            "expiry": policy("(idle|used)", {"expires": 1000}),
            "short": policy("(strict|ring|classic)", {"max-length": 4}, apply_to="queues"),
            "long": policy("slow", {"message-ttl": 86_400_000}),
            "retry": policy("retry", {"message-ttl": 1000, "dead-letter-exchange": "dead-letter"}),
        }
        plan = deployer.plan(new := declared({"shop": {"policies": policies}}, {"orders": {"virtual_host": "shop"}}))
        print(screen.markdown(plan))
        assert lines(plan) == [one for one in deployer.apply(new) if one[1] != "queue"]

        assert effects(plan) == {
            ("expiry", "idle", 10, "expected"),
            ("expiry", "used", 10, "none"),
            ("limit", "ring", 6, "expected"),
            ("limit", "classic", 6, "expected"),
            ("limit", "strict", 6, "none"),
            ("ttl", "slow", 9, "none"),
            ("ttl", "retry", 10, "none"),
        }
        eventually(lambda: "idle" not in {one["name"] for one in broker.api("GET", "queues/shop?disable_stats=true")})
        send(channel, "ring")  # a quorum queue trims itself at the next publish
        left = {"used": 9, "strict": 10, "ring": 4, "slow": 9, "retry": 10}
        eventually(lambda: depth(channel, "ring") <= 4)
        assert {name: depth(channel, name) for name in left} == left

    broker.evaluate("ok = rabbit:stop(), ok = rabbit:start().")
    broker.wait()
    with connected(broker, "orders", "shop") as channel:
        assert depth(channel, "classic") == 4


def test_the_plugin_lists_the_same_objects_as_rabbitmq(broker, deployer):
    def without_plugin(method, path, **more):
        return loopback.Answer(404, {}) if "/all-objects/" in path else deployer.request(method, path, **more)

    def only_plugin(method, path, **more):
        assert not path.startswith(("/api/vhosts", "/api/queues", "/api/bindings"))
        return deployer.request(method, path, **more)

    deployer.carry_out(declared({"listed": {"max_bytes": 10**9}}, {"lister": {"virtual_host": "listed"}}))
    imported = [{"name": name, "metadata": {"tags": tags}} for name, tags in (("text", "eu,live"), ("null", None))]
    broker.api("POST", "definitions", {"vhosts": imported})
    broker.api("PUT", f"vhosts/{PROBE_VHOST}", {})
    broker.api("PUT", f"queues/{PROBE_VHOST}/probe", {"durable": True})
    with connected(broker, "lister", "listed") as channel:
        channel.exchange_declare("inner", "headers")
        channel.exchange_bind("inner", "amq.topic", "a.#")
        channel.queue_declare("mine", exclusive=True)
        channel.queue_declare("log", durable=True, arguments={"x-queue-type": "stream"})
        channel.queue_declare("größe", durable=True, arguments={"x-max-length": 5, "own": {"nested": [1]}})
        for queue in ("mine", "log", "größe"):
            channel.queue_bind(queue, "inner", arguments={"x-match": "any", "to": queue})

        own, listed = (read_objects(Live(request)) for request in (without_plugin, only_plugin))

    for vhost in own.items["vhosts"].values():
        del vhost["cluster_state"]
    assert listed == own
    assert [listed.get(Key("vhosts", name))["tags"] for name in ("text", "null")] == [["eu", "live"], []]
    assert listed.get(Key("queues", "listed", "mine"))["exclusive"]
    assert not listed.get(Key("vhosts", PROBE_VHOST))


@pytest.mark.parametrize("kind", ["vhosts", "queues", "bindings"])
def test_only_an_administrator_gets_the_objects_of_all_teams(broker, kind):
    broker.api("PUT", "users/watcher", {"password": "watcher", "tags": "monitoring,policymaker"})
    answer = loopback.request("GET", f"/api/all-objects/{kind}", port=broker.port(API), login=("watcher", "watcher"))
    assert answer.status == 401


@pytest.mark.drill
def test_a_plan_for_18_teams_and_1000_queues_takes_less_than_5_seconds(broker, deployer):
    def teams(key, ttl, **more):
        queues = [{"name": f"q{number}"} for number in range(56)]
        bindings = [binding("events", one["name"], f"{key}.{one['name']}") for one in queues]
        topology = {"exchanges": [EVENTS], "queues": queues, "bindings": bindings}
        team = {"definitions": topology, "policies": {"ttl": policy("q.*", {"message-ttl": ttl})}}
        users = {
            f"user{n}": {"virtual_host": f"team{n}", "permissions": {f"team{n}": {"read": key}}} for n in range(18)
        }
        return declared({f"team{number}": team for number in range(18)}, users, **more)

    assert deployer.deploy(declared({f"team{number}": {} for number in range(18)})) == []
    with ThreadPoolExecutor(6) as pool:
        paths = [f"queues/team{team}/q{number}" for team in range(18) for number in range(56)]
        list(pool.map(lambda path: deployer.broker.change("PUT", path, {"durable": True}, timeout=60), paths))
    old = teams("old", 60_000)
    assert deployer.deploy(old) == []
    await_statistics(broker, "team17")

    seconds = {}
    for name, new in {"nothing": old, "everything": teams("new", 1000, max_length=5000)}.items():
        began = time.monotonic()
        plan = deployer.plan(new)
        seconds[name] = time.monotonic() - began
        counts = f"{len(deployer.requests)} requests, {len(plan.changes)} changes, {len(plan.effects)} effects"
        print(f"{name} changes: {seconds[name]:.2f} s, {counts}")
        assert (plan.has_seen_broker, plan.unseen) == (True, [])
    assert max(seconds.values()) < 5
