"""Who did what: the lines that real brokers write into the audit trail, for each way in."""

import json
import time
import uuid
from base64 import b64encode
from functools import partial

import pika
import pytest
import requests
from pika.exceptions import ChannelClosedByBroker

from rabbitmq_ec2.cluster import loopback
from rabbitmq_ec2.lab.system import run
from rabbitmq_ec2.node.packages.compile_plugin import NAME
from rabbitmq_ec2.node.tasks.apply_declarations import DRIFT_SECONDS
from rabbitmq_ec2.operations.backup import transfer
from tests.lab.backup.test_message_backup import Team
from tests.lab.plugin.values.amqp import Amqp091, Amqp10
from tests.lab.queues.test_queue_semantics import eventually
from tests.lab.support.audit_trail import Trail, fields
from tests.lab.support.brokers import AMQP, API, EPMD, STREAM, broker_image, broker_version, plain_brokers
from tests.lab.support.wire_clients import Stream
from tests.planning import Deployer, declared

pytestmark = pytest.mark.lab

EVERYTHING = dict.fromkeys(("configure", "write", "read"), ".*")
SECRET = "4111-1111"
HASH, OTHER_HASH = (b64encode(bytes([byte]) * 36).decode() for byte in (1, 2))
WHO = ("user", "address", "via")


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    plugins = (NAME, "rabbitmq_stream")
    # The number of test_message_backup.py, which is a drill.
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("brokers"), 2, plugins=plugins, cluster=3) as found:
        yield found


@pytest.fixture
def team(brokers):
    """The name of a virtual host, and of its user and that user's password."""
    name = f"team{uuid.uuid4().hex[:8]}"
    brokers.api("PUT", f"vhosts/{name}", {})
    brokers.api("PUT", f"users/{name}", {"password": name, "tags": "management"})
    brokers.api("PUT", f"permissions/{name}/{name}", EVERYTHING)
    return name


@pytest.fixture
def channel(brokers, team):
    with brokers.channel(vhost=team, user=team) as found:
        yield found


@pytest.fixture
def trail(brokers, team):
    return Trail(brokers)


def fill(channel, queue, count, **options):
    channel.queue_declare(queue, **({"durable": True} | options))
    for _ in range(count):
        channel.basic_publish("", queue, SECRET.encode())


def http(brokers, user, method, path, body=None, **headers):
    url = f"http://127.0.0.1:{brokers.port(API)}/api/{path}"
    answer = requests.request(method, url, json=body, auth=(user, user), headers=headers, timeout=30)
    assert answer.ok, answer.text
    return answer


def rabbitmqctl(brokers, *words):
    variables = ["HOME=/srv/1", "LC_ALL=C.UTF-8", f"ERL_EPMD_PORT={brokers.port(EPMD, 0)}"]
    command = ["/usr/lib/rabbitmq/bin/rabbitmqctl", "-n", "b1@localhost", "--erlang-cookie", "brokers", *words]
    run(["chroot", brokers.root, "env", *variables, *command], timeout=60)


# ---- Messages ----


@pytest.mark.parametrize("kind", ["quorum", "classic"])
@pytest.mark.parametrize("way", ["AMQP 0-9-1", "AMQP 1.0", "HTTP"])
def test_a_purge_and_a_deletion_name_the_client_and_the_count(brokers, team, channel, trail, way, kind):
    for queue, count in (("purged", 3), ("deleted", 2)):
        fill(channel, queue, count, arguments={"x-queue-type": kind})
    channel.exchange_declare("events", auto_delete=True)
    channel.queue_bind("deleted", "events")

    if way == "AMQP 0-9-1":
        channel.queue_purge("purged")
        channel.queue_delete("deleted")
    elif way == "AMQP 1.0":
        for path in ("/queues/purged/messages", "/queues/deleted"):
            with Amqp10(brokers.port(AMQP), team) as client:
                client.manage("DELETE", path, None)
    else:
        for path in ("purged/contents", "deleted"):
            http(brokers, team, "DELETE", f"queues/{team}/{path}", **{"X-Forwarded-For": "192.0.2.1"})

    who = f'user="{team}" address="127.0.0.1" via={way[:4].lower()}'
    assert trail.lines() == [
        f'action=purge kind=queue name="purged" vhost="{team}" count=3 {who}',
        f'action=delete kind=queue name="deleted" vhost="{team}" count=2 {who}',
    ]


@pytest.mark.parametrize("kind", ["quorum", "classic"])
@pytest.mark.parametrize("way", ["amqp", "http"])
def test_a_deletion_counts_unacknowledged_messages(brokers, team, channel, trail, way, kind):
    fill(channel, "jobs", 3, arguments={"x-queue-type": kind, "x-expires": 60_000})
    for _ in range(3):
        channel.basic_get("jobs")

    if way == "amqp":
        assert channel.queue_delete("jobs").method.message_count == 0  # as on stock RabbitMQ
    else:
        http(brokers, team, "DELETE", f"queues/{team}/jobs")

    assert trail.read("action", "name", "count", "via") == [("delete", "jobs", "3", way)]


def test_a_deletion_counts_messages_that_wait_for_a_retry(channel, trail):
    retry = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 600_000}
    fill(channel, "jobs", 2, arguments={"x-queue-type": "quorum", "x-expires": 60_000, **retry})
    for _ in range(2):
        channel.basic_reject(channel.basic_get("jobs")[0].delivery_tag)
    assert channel.basic_get("jobs")[0] is None

    channel.queue_delete("jobs")

    assert trail.read("name", "count", "temporary") == [("jobs", "2", "true")]


def test_a_queue_that_does_not_answer_is_not_taken_for_empty(brokers, team, channel, trail):
    fill(channel, "jobs", 1, arguments={"x-queue-type": "quorum", "x-expires": 60_000})
    brokers.evaluate(f"[ra:stop_server(quorum_queues, {{{team}_jobs, Node}}) || Node <- [node() | nodes()]].")

    channel.queue_delete("jobs")

    assert trail.read("name", "count") == [("jobs", None)]


def test_rabbitmqctl_is_named_also_where_it_acts_as_the_broker(brokers, team, channel, trail):
    fill(channel, "purged", 3)
    fill(channel, "deleted", 2)
    (brokers.root / "srv/import.json").write_text(
        json.dumps({"users": [{"name": team, "password_hash": HASH, "tags": ["administrator"]}]})
    )

    rabbitmqctl(brokers, "purge_queue", "--vhost", team, "purged")
    rabbitmqctl(brokers, "delete_queue", "--vhost", team, "deleted", "--force")
    rabbitmqctl(brokers, "import_definitions", "/srv/import.json")

    assert trail.read("action", "name", "count", "user", "via") == [
        ("purge", "purged", "3", "rmq-cli", "cli"),
        ("delete", "deleted", "2", "rmq-cli", "cli"),
        ("update", team, None, "rmq-cli", "cli"),
    ]


def test_delayed_messages_are_not_counted_as_none(brokers, team, trail):
    with brokers.channel(vhost=team, user=team) as channel:
        for name in ("purged", "deleted"):
            channel.exchange_declare(name, "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"})
            for _ in range(3):
                channel.basic_publish(name, "", SECRET, pika.BasicProperties(headers={"x-delay": 600_000}))

    rabbitmqctl(brokers, "purge_queue", "--vhost", team, "amq.delayed.purged")
    [(count,)] = trail.read("count")
    assert int(count) <= 3  # a purge misses those that the worker holds just then

    brokers.api("DELETE", f"vhosts/{team}")
    assert ("amq.delayed.deleted", "3") in trail.read("name", "count")


def test_a_request_that_another_node_carries_out_names_its_client(brokers, team, channel):
    fill(channel, "orders", 2)
    other = Trail(brokers, 2)

    http(brokers, team, "DELETE", f"queues/{team}/orders/contents", {"node": "b2@localhost"})

    assert other.read("action", "count", *WHO) == [("purge", "2", team, "127.0.0.1", "http")]


def test_a_deletion_over_the_stream_protocol_is_recorded(brokers, team, trail):
    with Stream(brokers.port(STREAM)) as client:
        client.connect(team, team)
        assert (client.create("events"), client.delete("events")) == (1, 1)

    assert trail.read("action", "name", "count", *WHO) == [("delete", "events", None, team, "127.0.0.1", "stream")]


def test_a_get_over_http_is_a_look_at_bodies(brokers, team, channel, trail):
    fill(channel, "orders", 2)
    request = {"count": 5, "ackmode": "ack_requeue_false", "encoding": "auto"}

    answers = [http(brokers, team, "POST", f"queues/{team}/orders/get", request).text for _ in range(2)]

    assert [answer.count(SECRET) for answer in answers] == [2, 0]
    who = f'user="{team}" address="127.0.0.1" via=http ackmode=ack_requeue_false'
    assert trail.lines() == [f'action=read kind=queue name="orders" vhost="{team}" count=2 {who}']


def test_the_requests_of_the_commands_name_a_login_without_tags(brokers, team, channel):
    brokers.api("PUT", f"users/{team}", {"password": team, "tags": ""})
    fill(channel, "orders", 2)
    channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"})
    channel.queue_bind("orders", "later", "due")
    channel.basic_publish(
        "later", "due", SECRET, pika.BasicProperties(message_id="retry", headers={"x-delay": 600_000})
    )
    look = {"vhost": team, "queue": "orders", "id": None, "limit": 5, "skip": 0}
    trail = Trail(brokers)

    for bodies in (False, True):
        http(brokers, team, "POST", "messages", look | {"bodies": bodies})
    http(brokers, team, "POST", "delayed-messages/cancel", {"vhost": team, "exchange": "later", "id": "retry"})

    who = f'user="{team}" address="127.0.0.1" via=http'
    lines = []
    eventually(lambda: lines.extend(trail.lines()) or len(lines) > 1)
    assert lines == [
        f'action=read kind=queue name="orders" vhost="{team}" count=2 {who}',
        f'action=cancel kind=exchange name="later" vhost="{team}" count=1 {who} id="retry"',
    ]


def test_a_backup_and_a_restore_are_recorded_with_their_counts(brokers, monkeypatch):
    own = Team(brokers, monkeypatch)
    with own.channel() as channel:
        fill(channel, "orders", 5)
        trail = Trail(brokers)
        backup = own.back_up()
        copy = ("read", "backup", str(sum(backup.manifest.counts.values())), "guest", "127.0.0.1", "http")
        eventually(lambda: trail.read("action", "kind", "count", *WHO) == [copy])
        channel.queue_purge("orders")
    trail.lines()

    own.restore(transfer.Job(backup, (own.vhost, "orders")))
    own.restore(transfer.Job(backup, (own.vhost, "orders")))

    lines = list(map(fields, trail.lines()))
    assert {(line["action"], line["name"], line["vhost"], line["user"]) for line in lines} == {
        ("restore", "orders", own.vhost, "guest")
    }
    assert sum(int(line["count"]) for line in lines) == 5


def test_what_was_refused_is_not_recorded(brokers, team, channel, trail):
    fill(channel, "orders", 1, arguments={"x-queue-type": "classic"})

    with pytest.raises(ChannelClosedByBroker, match="not empty"):
        channel.queue_delete("orders", if_empty=True)

    assert trail.lines() == []


def test_the_deletion_of_an_exchange_or_a_binding_is_one_line(channel, trail):
    fill(channel, "orders", 0)
    channel.exchange_declare("events", durable=True)
    for key in ("paid", "sent"):
        channel.queue_bind("orders", "events", key)

    channel.queue_unbind("orders", "events", "paid")
    channel.exchange_delete("events")

    assert trail.read("action", "kind", "name", "source", "routing_key", "address") == [
        ("delete", "binding", "orders", "events", "paid", "127.0.0.1"),
        ("delete", "exchange", "events", None, None, "127.0.0.1"),
    ]


# ---- Access and policies ----


def test_changes_to_access_and_policies_are_recorded_without_secrets(brokers, team, trail):
    policy = {"pattern": "^orders$", "definition": {"message-ttl": 5000}}
    topic = {"exchange": "amq.topic", "write": "^a", "read": "^b"}
    objects = {
        "users/ann": {"password": SECRET, "tags": ""},
        f"permissions/{team}/ann": EVERYTHING | {"read": "^own"},
        f"topic-permissions/{team}/ann": topic,
        f"policies/{team}/ttl": policy,
        f"operator-policies/{team}/cap": policy,
        f"vhost-limits/{team}/max-queues": {"value": 4111},
    }

    for path, body in objects.items():
        brokers.api("PUT", path, body)
    brokers.api("PUT", "users/ann", {"password": SECRET * 2, "tags": "administrator"})
    for path in reversed(objects):
        brokers.api("DELETE", path)

    text = trail.lines()
    lines = list(map(fields, text))
    assert [" ".join((line["action"], line["kind"], line["name"])) for line in lines] == [
        *("create user ann", "set permission ann", "set topic_permission ann", "set policy ttl"),
        *("set operator_policy cap", "set parameter limits", "update user ann", "update user ann"),
        *("set parameter limits", "delete operator_policy cap", "delete policy ttl"),
        *("delete topic_permission ann", "delete permission ann", "delete user ann"),
    ]
    assert {tuple(line[key] for key in WHO) for line in lines} == {("guest", "127.0.0.1", "http")}
    assert (lines[1]["vhost"], lines[1]["read"], lines[7]["tags"]) == (team, "^own", "administrator")
    assert r"\"message-ttl\":5000" in lines[3]["definition"]
    assert (lines[3]["pattern"], lines[4]["definition"]) == ("^orders$", lines[3]["definition"])
    assert SECRET not in "".join(text)
    assert set(lines[5]) == {"action", "kind", "name", "vhost", "component", *WHO}


def test_an_update_with_a_hash_is_recorded_only_if_it_changes_the_user(brokers, team, trail):
    for password, tags in ((HASH, "management"), (HASH, "management"), (HASH, "administrator"), (OTHER_HASH, "")):
        brokers.api("PUT", f"users/{team}", {"password_hash": password, "tags": tags})

    lines = trail.lines()
    assert [(line["name"], line["changed"], line["tags"]) for line in map(fields, lines)] == [
        (team, "password", "management"),
        (team, "tags", "administrator"),
        (team, "password,tags", ""),
    ]
    assert HASH not in "".join(lines)


def test_an_import_names_its_client_for_each_change(brokers, team, trail):
    definitions = {
        "users": [{"name": team, "password_hash": HASH, "tags": ["administrator"]}],
        "permissions": [{"user": team, "vhost": "/", **EVERYTHING}],
        "policies": [{"name": "cap", "vhost": team, "pattern": "^a$", "definition": {"max-length": 1}}],
    }

    brokers.api("POST", "definitions", definitions)

    assert trail.read("kind", *WHO) == [
        (kind, "guest", "127.0.0.1", "http") for kind in ("user", "permission", "policy")
    ]


def test_a_user_with_the_brokers_own_name_is_recorded(brokers, team):
    brokers.api("PUT", "users/rmq-internal", {"password": "rmq-internal", "tags": "administrator"})
    trail = Trail(brokers)

    http(brokers, "rmq-internal", "DELETE", f"users/{team}")

    assert trail.read("action", "name", "user") == [("delete", team, "rmq-internal")]


# ---- Floods and hostile names ----


def test_a_clients_temporary_queues_are_recorded_only_if_messages_are_removed(brokers, team, channel, trail):
    kinds = {
        "exclusive": {"exclusive": True, "durable": False},
        "auto-delete": {"auto_delete": True},
        "transient": {"durable": False},
        "expiring": {"arguments": {"x-expires": 60_000}},
    }
    for name, options in kinds.items():
        fill(channel, name, 0, **options)
        channel.queue_bind(name, "amq.fanout")
        channel.queue_unbind(name, "amq.fanout")
        channel.queue_purge(name)
        channel.queue_delete(name)
    with brokers.channel(vhost=team, user=team) as leaving:
        leaving.exchange_declare("replies", auto_delete=True)
        for options in kinds["exclusive"], kinds["auto-delete"]:
            queue = leaving.queue_declare("", **options).method.queue
            leaving.queue_bind(queue, "replies")
            leaving.basic_consume(queue, print)
    eventually(lambda: not brokers.api("GET", f"queues/{team}?disable_stats=true"))
    assert trail.lines() == []

    fill(channel, "shared", 1, auto_delete=True)
    channel.queue_purge("shared")
    fill(channel, "idle", 0, auto_delete=True)
    brokers.api("DELETE", f"queues/{team}/idle")
    assert trail.read("name", "via") == [("shared", "amqp"), ("idle", "http")]


@pytest.mark.parametrize("kind", ["quorum", "classic"])
def test_a_reply_that_is_acknowledged_just_before_the_deletion_leaves_no_line(channel, trail, kind):
    for number in range(10):
        fill(channel, f"reply{number}", 1, arguments={"x-queue-type": kind, "x-expires": 60_000})
        channel.basic_ack(channel.basic_get(f"reply{number}")[0].delivery_tag)
        channel.queue_delete(f"reply{number}")

    assert trail.lines() == []


def test_reply_queues_with_a_message_are_summed_up_and_hide_no_larger_loss(channel, trail):
    def abandon(queue, count, **options):
        fill(channel, queue, count, arguments={"x-queue-type": "classic"}, **options)
        channel.basic_get(queue)
        channel.queue_delete(queue)

    hour = time.time() // 3600
    for number in range(130):
        abandon(f"reply{number}", 1, exclusive=True, durable=False)
    abandon("jobs", 10, auto_delete=True)
    abandon("orders", 1)

    lines = trail.read("name", "count", "omitted_lines")
    named = [name for name, _, _ in lines if name and name.startswith("reply")]
    assert len(named) == 100 or time.time() // 3600 > hour  # each hour has its own allowance
    assert len(named) + sum(int(omitted or 0) for _, _, omitted in lines) == 130
    assert sum(int(count) for _, count, _ in lines) == 141
    assert {("jobs", "10", None), ("orders", "1", None)} <= set(lines)


def test_the_plugins_own_policies_are_not_recorded(brokers, team, channel, trail):
    cap = {"pattern": ".*", "apply-to": "quorum_queues", "definition": {"max-length": 9, "overflow": "reject-publish"}}
    brokers.api("PUT", f"operator-policies/{team}/quorum-queues", cap)
    trail.lines()

    fill(channel, "latest", 0, arguments={"x-max-length": 1, "x-overflow": "drop-head"})

    assert len(brokers.api("GET", f"operator-policies/{team}")) == 2
    assert trail.lines() == []


def test_a_name_cannot_add_a_field_or_a_line(brokers, team, trail):
    name, key = 'a" user="root\\\x1b[2Jé', "one\n1 action=purge"

    with Amqp091(brokers.port(AMQP), team) as client:
        client.declare_exchange(name, "direct", {})
        client.bind_exchange(name, "amq.direct", key)
        client.unbind_exchange(name, "amq.direct", key)

    assert trail.read("name", "routing_key", "user") == [(r"a\" user=\"root\\\x1b[2Jé", r"one\x0a1 action=purge", team)]


def test_a_flood_of_other_lines_pushes_out_none(brokers, team, channel, trail):
    fill(channel, "orders", 0)
    flood = 'Log = fun F() -> logger:warning("flood"), F() end, register(flood, spawn(Log)).'
    brokers.evaluate(flood)

    try:
        for _ in range(100):
            channel.queue_purge("orders")
    finally:
        brokers.evaluate("exit(whereis(flood), kill).")

    assert trail.read("action") == [("purge",)] * 100


def test_a_flood_of_actions_is_summed_up_and_hides_no_other(brokers, team, channel, trail):
    fill(channel, "orders", 0)
    channel.queue_purge("orders")
    brokers.evaluate(
        "[ets:update_counter(audit_log, Key, 100000) "
        f'|| {{{{used, _, {{#{{user := <<"{team}">>}}, _}}}} = Key, _}} <- ets:tab2list(audit_log)].'
    )
    trail.lines()

    for _ in range(20):
        channel.queue_purge("orders")
    brokers.api("DELETE", f"queues/{team}/orders/contents")
    fill(channel, "orders", 2)
    channel.queue_purge("orders")

    lines = trail.read("user", "name", "count", "omitted_lines")
    assert [line for line in lines if line[1]] == [("guest", "orders", "0", None), (team, "orders", "2", None)]
    assert sum(int(line[3] or 0) for line in lines) == 20


def test_an_action_succeeds_while_the_trail_hangs_or_cannot_be_written(brokers, team, channel, trail):
    fill(channel, "orders", 1)
    brokers.evaluate("sys:suspend('audit-log').")
    try:
        assert channel.queue_purge("orders").method.message_count == 1
    finally:
        brokers.evaluate("sys:resume('audit-log').")
    assert trail.read("count") == [("1",)]

    directory = brokers.root / "srv/1/log/audit"
    away = directory.rename(directory.with_name("away"))
    directory.touch()
    try:
        channel.queue_purge("orders")
        brokers.evaluate("gen_server:call('audit-log', flush).")
    finally:
        directory.unlink()
        away.rename(directory)
    assert "cannot write the audit trail" in brokers.evaluate("plugin_parts:status().")

    channel.queue_delete("orders")
    assert trail.read("action") == [("delete",)]


def test_the_agent_leaves_lines_only_for_what_it_changes(brokers):
    brokers.api("PUT", "users/administrator", {"password": "administrator", "tags": "administrator"})
    request = partial(loopback.request, port=brokers.port(API), login=("administrator", "administrator"))
    agent = Deployer(request, ".".join(map(str, broker_version())))
    policies = {"ttl": {"pattern": "^due", "definition": {"message-ttl": 1000}}}
    wanted = declared({"shop": {"policies": policies, "max_queues": 9}}, {"orders": {"virtual_host": "shop"}})
    trail = Trail(brokers)

    assert agent.deploy(wanted) == []
    assert {("user", "orders"), ("permission", "orders"), ("policy", "ttl")} <= set(trail.read("kind", "name"))

    agent.clock.sleep(DRIFT_SECONDS + 1)
    assert agent.deploy(wanted) == []
    assert trail.lines() == []
