"""`status --teams`, `status --vhost` and the logins of docs/inspect.md, on a real broker with every protocol."""

import json
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace

import pika
import pytest
import requests
import typer
import yaml
from typer.testing import CliRunner

from rabbitmq_ec2.cluster import loopback
from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.migration.definitions import topology
from rabbitmq_ec2.node.credentials.logins import Login as Secret
from rabbitmq_ec2.node.credentials.users import copy_user
from rabbitmq_ec2.node.reconcile.run import Run
from rabbitmq_ec2.node.reconcile.users import Users, _Secret
from rabbitmq_ec2.operations.clients.login import Login
from rabbitmq_ec2.operations.status import commands
from rabbitmq_ec2.operations.verify.sandbox import CheckError
from rabbitmq_ec2.settings import teams
from rabbitmq_ec2.settings.live_settings import _user
from tests.lab.deployed import PROJECT
from tests.lab.queues.test_queue_semantics import eventually, management
from tests.lab.support.brokers import AMQP, API, quoted
from tests.lab.support.wire_clients import Mqtt, Stomp, Stream
from tests.lab.teams import test_protocol_limits
from tests.lab.teams.test_protocol_limits import PORTS, PROMETHEUS_PORT

pytestmark = test_protocol_limits.pytestmark

broker = test_protocol_limits.broker

ODD = "a, b/ü ~%"
USERS = {
    "orders": {"virtual_host": "shop"},
    "audit": {"virtual_host": "shop", "permissions": {"shop": {"read": "^due$"}}},
    "developer": {"virtual_host": "shop", "read_only": True},
    "salaries": {"virtual_host": "shop-hr"},
    "odd-developer": {"virtual_host": ODD, "read_only": True},
}

RIGHTS = """
    {ok, User} = rabbit_access_control:check_user_pass_login(<<"NAME">>, <<"NAME">>),
    Context = {context, User, none, none},
    Objects = [{look, queue, <<"due">>}, {look, queue, <<"other">>}, {look, exchange, <<"amq.topic">>},
               {change, queue, <<"due">>}, {publish, exchange, <<>>}],
    [[case inspect_access:check(Right, rabbit_misc:r(VHost, Kind, Name), #{peer => {{10, 0, 0, 1}, 1}}, Context) of
          ok -> $y; {refused, _} -> $- end || {Right, Kind, Name} <- Objects] || VHost <- [<<"shop">>, <<"shop-hr">>]].
"""


def deploy(broker, users):
    """The agent's part for these entries of `users`. The password is the user's name."""
    agent = Users(SimpleNamespace(table=None, clock=None, cluster=SimpleNamespace(name="test")))
    agent._orders = SimpleNamespace(read=dict)
    agent._secret = lambda name, *_: _Secret(Secret(name, name, "1"), None, None, 0, False)
    declared = {name: _user(teams.User.model_validate(entry)) for name, entry in users.items()}
    run = Run(management(broker), Declarations(Queues(10**6, 2**30, 20), {}, declared))

    agent.apply(run, {})
    agent.remove(run)
    assert run.problems == []


def request_as(broker, user):
    return partial(loopback.request, port=broker.port(API), login=(user, user))


def run_status(broker, *words):
    """The command, with the broker in place of AWS."""

    def log_in(_, user):
        name = user or "guest"
        return Login(None, name, USERS.get(name, {}).get("virtual_host"), request_as(broker, name))

    app = typer.Typer()
    app.command()(commands.status)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(commands, "log_in", log_in)
        return CliRunner().invoke(app, words)


def document(broker, *words):
    return json.loads(run_status(broker, *words, "--json").stdout)


def connect(broker, user, vhost, name):
    credentials, properties = pika.PlainCredentials(user, user), {"connection_name": name}
    parameters = pika.ConnectionParameters(
        "127.0.0.1", broker.port(AMQP), vhost, credentials, heartbeat=0, client_properties=properties
    )
    return pika.BlockingConnection(parameters)


@contextmanager
def traffic(broker, user, vhost, queue, name="worker"):
    """Publishes and gets messages of 10,000 bytes, one at a time."""
    is_over = threading.Event()

    def work():
        with connect(broker, user, vhost, name) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            while not is_over.wait(0.01):
                channel.basic_publish("", queue, b"x" * 10_000)
                channel.basic_get(queue, auto_ack=True)

    worker = threading.Thread(target=work)
    worker.start()
    try:
        eventually(lambda: broker.api("GET", f"connections/username/{user}"))
        yield
    finally:
        is_over.set()
        worker.join()


@pytest.fixture(scope="module", autouse=True)
def two_teams(broker):
    for vhost in ("shop", "shop-hr", "asleep", ODD):
        broker.api("PUT", f"vhosts/{quoted(vhost)}", {"description": f"owner of {vhost}"})
    deploy(broker, USERS)

    with broker.channel(vhost="shop-hr", user="salaries") as channel:
        channel.queue_declare("bonuses", durable=True)
    with broker.channel(vhost="shop", user="orders") as channel:
        channel.queue_declare("due", durable=True)
        channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"})
        channel.basic_publish("later", "due", b"x", pika.BasicProperties(headers={"x-delay": 3_600_000}))
        for _ in range(3):
            channel.basic_publish("", "due", b"x")
        for _ in range(2):
            channel.basic_publish("", "nowhere", b"x")
        with pytest.raises(pika.exceptions.UnroutableError):
            channel.basic_publish("", "nowhere", b"x", mandatory=True)

    eventually(lambda: document(broker, "--vhost", "shop")["team"]["messages"] == 4)


def test_a_team_sees_its_queues_connections_and_unroutable_messages(broker):
    with connect(broker, "orders", "shop", "web\x1b[2J") as connection:
        connection.channel().basic_consume("due", lambda *_: None)
        eventually(lambda: document(broker, "--user", "developer")["queues"][0]["consumers"] == 1)
        seen, text = document(broker, "--user", "developer"), run_status(broker, "--user", "orders")

    queues = [(one["name"], one["type"], one["messages"], one["unacknowledged"]) for one in seen["queues"]]
    assert queues == [("due", "quorum", 3, 3), ("later", "delayed", 1, 0)]
    assert (seen["team"]["unroutable_dropped"], seen["team"]["unroutable_returned"]) == (2, 1)

    [client] = seen["connections"]
    expected = {"name": "web\x1b[2J", "user": "orders", "node": "b1@localhost", "state": "running"}
    assert client.items() >= expected.items()
    assert client["address"].startswith("127.0.0.1:")
    assert (text.exit_code, "web\\x1b[2J" in text.stdout, "\x1b" in text.stdout) == (0, True, False)


def test_the_manuals_prometheus_job_gets_each_queue_by_its_virtual_host_and_name(broker):
    example = re.search(r"```yaml\n(scrape_configs:.*?)```", (PROJECT / "docs/configuration.md").read_text(), re.DOTALL)
    job = yaml.safe_load(example[1])["scrape_configs"][-1]

    def has(metric, value=r"\d+"):
        text = requests.get(f"http://127.0.0.1:{PROMETHEUS_PORT}{job['metrics_path']}", job["params"], timeout=10).text
        return re.search(rf'^rabbitmq_detailed_{metric}{{vhost="shop",queue="due"}} {value}$', text, re.MULTILINE)

    eventually(lambda: has("queue_messages", 3) and has("queue_consumers"))


def test_the_busy_team_ranks_first_and_idle_ones_share_a_line(broker):
    with traffic(broker, "salaries", "shop-hr", "bonuses"):
        first, second, *others = document(broker, "--teams")["teams"]
        text = run_status(broker, "--teams").stdout

    assert (first["vhost"], second["vhost"], second["publish_rate"]) == ("shop-hr", "shop", 0)
    assert first["publish_rate"] > 0
    assert first["deliver_rate"] == pytest.approx(first["publish_rate"], abs=2)
    for direction in ("bytes_in_rate", "bytes_out_rate"):
        assert first[direction] / 10_000 == pytest.approx(first["publish_rate"], rel=0.1, abs=2)

    assert [team["is_idle"] for team in others] == [True] * 3
    assert text.splitlines()[-1] == f"3 idle (0 queues, 0 connections, 0 MiB of memory): /, {ODD}, asleep"


def test_a_team_that_leaks_channels_and_consumers_is_not_idle(broker):
    def leaking():
        return next(team for team in document(broker, "--teams")["teams"] if team["vhost"] == "shop-hr")

    with connect(broker, "salaries", "shop-hr", "leak") as connection:
        channels = [connection.channel() for _ in range(500)]
        assert (leaking()["channels"], leaking()["is_idle"]) == (500, False)

        for channel in channels[:3]:
            channel.basic_consume("bonuses", lambda *_: None)
        eventually(lambda: leaking()["consumers"] == 3)


def test_the_traffic_of_a_client_that_connects_for_each_message_is_counted(broker):
    is_over = threading.Event()

    def work():
        while not is_over.is_set():
            with connect(broker, "salaries", "shop-hr", "php") as connection:
                connection.channel().basic_publish("amq.direct", "nowhere", b"x" * 100_000)

    def is_counted():
        team = document(broker, "--user", "salaries")["team"]
        measured = team["connect_rate"] - team["unmeasured_connections"]
        print(team)
        return measured >= 4 and team["bytes_in_rate"] / 100_000 == pytest.approx(measured, rel=0.2, abs=2)

    with ThreadPoolExecutor(1) as pool:
        working = pool.submit(work)
        try:
            eventually(is_counted)
        finally:
            is_over.set()
    working.result()

    broker.api("GET", "whoami")  # any event removes the handlers of past measurements
    eventually(lambda: "inspect_churn" not in broker.evaluate("gen_event:which_handlers(rabbit_event)."))


@pytest.mark.parametrize("user", ["orders", "developer"])
def test_a_team_learns_nothing_of_another(broker, user):
    ask = partial(request_as(broker, user), "POST", "/api/activity")
    with traffic(broker, "salaries", "shop-hr", "bonuses", name="payroll"):
        answers = [ask(body={"vhost": None}), ask(body={"vhost": "shop"})]
        existing, missing = ask(body={"vhost": "shop-hr"}), ask(body={"vhost": "shop-xx"})

    for answer in answers:
        assert [(team["vhost"], team["bytes_in_rate"]) for team in answer.body["teams"]] == [("shop", 0)]
        assert not any(word in str(answer) for word in ("shop-hr", "bonuses", "salaries", "payroll", "asleep"))

    assert existing.status == 403
    assert str(existing).replace("shop-hr", "shop-xx") == str(missing)
    assert run_status(broker, "--user", user, "--vhost", "shop-hr").exit_code == 5


def test_a_wrong_password_or_request_gets_nothing(broker):
    ask = partial(loopback.request, "POST", "/api/activity", port=broker.port(API))

    assert ask(body={"vhost": None}, login=("orders", "wrong")).status == 401
    assert ask(body={"vhost": None}).status == 401
    assert [ask(body=body, login=("orders", "orders")).status for body in ({}, {"vhost": 1}, None)] == [400] * 3
    assert ask(body={"vhost": "\U0010ffff"}, login=("orders", "orders")).status == 403  # a byte that is not UTF-8
    assert run_status(broker, "--vhost", "missing").exit_code == 2


@pytest.mark.parametrize(
    ("user", "rights"), [("orders", "yyyyy"), ("audit", "y--y-"), ("developer", "yyy--"), ("odd-developer", "-----")]
)
def test_a_login_may_do_what_amqp_allows_it_and_a_read_only_one_may_look(broker, user, rights):
    assert json.loads(broker.evaluate(RIGHTS.replace("NAME", user))) == [rights, "-----"]


def test_a_topic_permission_hides_the_exchanges_delayed_messages(broker):
    broker.api("PUT", "topic-permissions/shop/orders", {"exchange": "amq.topic", "write": ".*", "read": "^own"})
    try:
        assert json.loads(broker.evaluate(RIGHTS.replace("NAME", "orders")))[0] == "yy-yy"
    finally:
        broker.api("DELETE", "topic-permissions/shop/orders")


def test_a_read_only_login_is_refused_by_every_protocol_and_rabbitmqs_api(broker):
    with pytest.raises(pika.exceptions.ProbableAccessDeniedError):
        connect(broker, "developer", "shop", "")
    with Mqtt(PORTS["mqtt"]) as mqtt, Stomp(PORTS["stomp"]) as stomp, Stream(PORTS["stream"]) as stream:
        assert mqtt.connect("shop:developer") != 0
        assert stomp.connect("developer", "shop").startswith("ERROR")
        with pytest.raises(CheckError):
            stream.connect("developer", "shop")

    get = {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}
    publish = {"routing_key": "due", "payload": "x", "payload_encoding": "string", "properties": {}}
    sweep = {"vhost": "shop", "queue": "due", "apply": True, "force": True, "origin": "", "reason": "", "limit": None}
    attempts = [
        ("DELETE", "queues/shop/due/contents", None),
        ("DELETE", "queues/shop/due", None),
        ("POST", "queues/shop/due/get", get),
        ("POST", "exchanges/shop/amq.default/publish", publish),
        *(("POST", "dead-letters", sweep | {"act": act, "expect": ""}) for act in ("delete", "replay")),
    ]
    for method, path, body in attempts:
        assert request_as(broker, "developer")(method, f"/api/{path}", body=body).status in (401, 403), path

    with broker.channel(vhost="shop", user="orders") as channel:
        assert channel.queue_declare("due", passive=True).method.message_count == 3


def test_a_read_only_login_survives_a_rotation_and_an_import(broker):
    copy_user(management(broker), "odd-developer", Secret("odd-developer-2", "odd-developer-2", "2"))
    [exported] = [user for user in broker.api("GET", "definitions")["users"] if user["name"] == "odd-developer-2"]
    broker.api("DELETE", "users/odd-developer-2")
    broker.api("POST", "definitions", {"users": [exported]})

    assert [team["vhost"] for team in document(broker, "--teams", "--user", "odd-developer-2")["teams"]] == [ODD]
    assert broker.api("GET", "users/odd-developer-2/permissions") == []
    broker.api("DELETE", "users/odd-developer-2")


def test_a_migrated_user_cannot_bring_the_tag_for_another_teams_virtual_host(broker):
    broker.api("PUT", "users/migrated", {"password": "migrated", "tags": ["read-only:shop-hr", "managed:source"]})
    users = [user for user in broker.api("GET", "definitions")["users"] if user["name"] == "migrated"]
    source = {"users": users, "permissions": [], "topic_permissions": []}
    [copy] = topology._users(source)
    broker.api("PUT", copy.path, copy.body)

    assert run_status(broker, "--user", "migrated", "--vhost", "shop-hr").exit_code == 5
    assert json.loads(broker.evaluate(RIGHTS.replace("NAME", "migrated"))) == ["-----", "-----"]


def test_a_team_that_asks_many_times_at_once_is_limited_and_others_are_not(broker):
    def ask(user):
        return request_as(broker, user)("POST", "/api/activity", body={"vhost": None}).status

    users = ["salaries", *["guest"] * 6, *["orders"] * 20]
    with ThreadPoolExecutor(len(users)) as pool:
        statuses = list(pool.map(ask, users))

    assert statuses[:7] == [200] * 7
    assert set(statuses[7:]) == {200, 429}
    assert run_status(broker, "--user", "orders").exit_code == 0


def test_a_user_that_becomes_read_only_is_disconnected(broker):
    deploy(broker, USERS | {"demoted": {"virtual_host": "shop"}})
    connection = connect(broker, "demoted", "shop", "")
    eventually(lambda: broker.api("GET", "connections/username/demoted"))

    deploy(broker, USERS | {"demoted": USERS["developer"]})

    with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
        connection.sleep(10)
    assert run_status(broker, "--user", "demoted", "--vhost", "shop").exit_code == 0


def test_other_protocols_are_listed_with_what_their_rates_lack(broker):
    with Mqtt(PORTS["mqtt"]) as mqtt, Stomp(PORTS["stomp"]) as stomp, Stream(PORTS["stream"]) as stream:
        assert mqtt.connect("shop:orders", "sensor") == 0
        assert stomp.connect("orders", "shop").startswith("CONNECTED")
        stream.connect("orders", "shop")
        seen = document(broker, "--user", "orders")

    assert sorted(one["protocol"] for one in seen["connections"]) == ["MQTT", "STOMP", "stream"]
    assert "sensor" in [one["name"] for one in seen["connections"]]
    assert all(one["user"] == "orders" and one["address"].startswith("127.0.0.1:") for one in seen["connections"])
    assert "leave out 2 connections" in seen["notes"][0]


def test_an_alarm_and_its_blocked_publishers_show_at_once(broker):
    with connect(broker, "orders", "shop", "publisher") as publisher, connect(broker, "orders", "shop", "consumer"):
        channel = publisher.channel()
        broker.evaluate("vm_memory_monitor:set_vm_memory_high_watermark({absolute, 1}).")
        try:
            eventually(lambda: document(broker, "--teams")["alarms"])
            channel.basic_publish("amq.direct", "nowhere", b"x")
            result = run_status(broker, "--user", "developer", "--json")
        finally:
            broker.evaluate("vm_memory_monitor:set_vm_memory_high_watermark(0.6).")

    seen = json.loads(result.stdout)
    assert result.exit_code == 1
    assert seen["problems"] == ["memory alarm on b1@localhost: publishers are blocked on all nodes"]
    assert [(one["name"], one["state"]) for one in seen["connections"]] == [
        ("publisher", "blocked"),
        ("consumer", "blocking"),
    ]
