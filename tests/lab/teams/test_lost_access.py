"""A deployment that takes a permission away closes the connections that lose it, in every protocol."""

import time
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import pika
import pytest

from rabbitmq_ec2.cluster import listings, loopback
from rabbitmq_ec2.cluster.backup.definitions import DEFINITIONS_API, export
from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import Declarations, User
from rabbitmq_ec2.node.credentials.logins import Login
from rabbitmq_ec2.node.credentials.users import copy_user
from rabbitmq_ec2.node.reconcile.run import Run
from rabbitmq_ec2.node.reconcile.users import Users, _Secret
from tests.lab.queues.test_queue_semantics import eventually, management
from tests.lab.support.brokers import AMQP, API
from tests.lab.support.wire_clients import CLOSED, SILENT, Mqtt, Stomp, Stream
from tests.lab.teams import test_protocol_limits
from tests.lab.teams.test_protocol_limits import PORTS, team

pytestmark = [
    *test_protocol_limits.pytestmark,
    pytest.mark.expects_crash(process="rabbit_stomp_reader", reason="server_initiated_close"),
]

broker = test_protocol_limits.broker

FULL = dict.fromkeys(("configure", "write", "read"), ".*")
PROTOCOLS = ("AMQP 0-9-1", "AMQP 1.0", "MQTT", "STOMP", "stream")

AMQP_10 = """
Caller = self(),
spawn(fun() ->
    {ok, Connection} = amqp10_client:open_connection(#{address => "127.0.0.1", port => PORT, container_id => <<"test">>,
        hostname => <<"vhost:VHOST">>, sasl => {plain, <<"USER">>, <<"USER">>}}),
    {ok, Session} = amqp10_client:begin_session_sync(Connection),
    {ok, Link} = amqp10_client:attach_receiver_link(Session, <<"receiver">>, <<"/queues/due">>, settled),
    receive {amqp10_event, {link, Link, attached}} -> Caller ! attached end,
    receive {amqp10_event, {connection, _, {closed, _}}} -> persistent_term:put({closed, "USER", "VHOST"}, true) end
end),
receive attached -> ok after 20000 -> error(not_attached) end.
"""


def deploy(broker, **permissions):
    """The agent's part for users, each with its permissions by virtual host. The password is the user's name."""
    users = Users(SimpleNamespace(table=None, clock=None, cluster=SimpleNamespace(name="test")))
    users._orders = SimpleNamespace(read=dict)
    users._secret = lambda name, *_: _Secret(Login(name, name, "1"), None, None, 0, False)
    declared = {name: User("billing", [], its) for name, its in permissions.items()}
    run = Run(management(broker), Declarations(Queues(10**6, 2**30, 20), {}, declared))

    users.apply(run, {})
    users.remove(run)
    assert (run.problems, run.ledger.losses) == ([], [])


def is_open(client):
    """Reads past whatever the broker says first."""
    while (answer := client.answer(0.2)) not in (CLOSED, SILENT):
        pass
    return answer == SILENT


@contextmanager
def consumers(broker, user, vhost):
    """One in each protocol. Yields a function that returns the protocols whose connection is open."""
    with ExitStack() as stack:
        port = broker.port(AMQP)
        broker.evaluate(AMQP_10.replace("PORT", str(port)).replace("VHOST", vhost).replace("USER", user))

        credentials = pika.PlainCredentials(user, user)
        amqp = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port, vhost, credentials, heartbeat=0))
        stack.callback(lambda: amqp.is_open and amqp.close())
        amqp.channel().basic_consume("due", lambda *_: None)

        mqtt = stack.enter_context(Mqtt(PORTS["mqtt"]))
        assert (mqtt.connect(f"{vhost}:{user}"), mqtt.subscribe("due")) == (0, 1)
        stomp = stack.enter_context(Stomp(PORTS["stomp"]))
        assert stomp.connect(user, vhost).startswith("CONNECTED")
        assert stomp.subscribe("/amq/queue/due").startswith("RECEIPT")
        stream = stack.enter_context(Stream(PORTS["stream"]))
        stream.connect(user, vhost)
        assert stream.subscribe("events") == 1

        def amqp_is_open():
            try:
                return amqp.is_open and amqp.process_data_events(0.2) is None
            except pika.exceptions.ConnectionClosedByBroker:
                return False

        def still_open():
            amqp_10 = broker.evaluate(f'persistent_term:get({{closed, "{user}", "{vhost}"}}, false).') == "false"
            states = amqp_is_open(), amqp_10, is_open(mqtt), is_open(stomp), is_open(stream)
            return tuple(name for name, state in zip(PROTOCOLS, states, strict=True) if state)

        yield still_open


@pytest.fixture(scope="module", autouse=True)
def teams(broker):
    broker.load("amqp10_client")
    for vhost in ("billing", "shipping"):
        team(broker, vhost)
        with broker.channel(vhost=vhost) as channel:
            channel.queue_declare("due", durable=True)
            channel.queue_declare("events", durable=True, arguments={"x-queue-type": "stream"})


@pytest.mark.parametrize(
    ("user", "left"), [("narrowed", {"billing": FULL | {"read": "^other$"}}), ("moved", {})], ids=["read", "vhost"]
)
def test_the_connections_that_lose_access_are_closed_and_no_others(broker, user, left):
    neighbor = f"{user}-neighbor"
    deploy(broker, **{user: {"billing": FULL, "shipping": FULL}, neighbor: {"billing": FULL}})

    with (
        consumers(broker, neighbor, "billing") as other_user,
        consumers(broker, user, "shipping") as unchanged,
        consumers(broker, user, "billing") as losing,
    ):
        deploy(broker, **{user: left | {"shipping": FULL}, neighbor: {"billing": FULL}})

        eventually(lambda: losing() == ())
        assert other_user() == unchanged() == PROTOCOLS


def test_a_wider_permission_closes_them_too(broker):
    deploy(broker, widened={"billing": FULL | {"read": r"^(due|events|amq\.topic|mqtt-.*)$"}})

    with consumers(broker, "widened", "billing") as still_open:
        deploy(broker, widened={"billing": FULL})
        eventually(lambda: still_open() == ())


def test_writing_the_same_access_again_closes_nothing(broker):
    """A rotation repeats its copy, and a boot or a restore imports users that exist."""
    api, second = management(broker), Login("copied-2", "copied-2", "1")
    team(broker, "copied")
    api.change("PUT", "permissions/billing/copied", FULL)
    api.change("PUT", "topic-permissions/billing/copied", {"exchange": "amq.topic", "write": "^é", "read": ".*"})
    copy_user(api, "copied", second)

    with consumers(broker, second.username, "billing") as still_open:
        copy_user(api, "copied", second)
        exported = export(api)[1]
        for path in ("definitions", DEFINITIONS_API):
            api.change("POST", path, {key: exported[key] for key in ("users", "permissions", "topic_permissions")})

        assert still_open() == PROTOCOLS


@pytest.mark.parametrize("tag", ["", "management", "monitoring", "policymaker"])
def test_only_an_administrator_reads_password_hashes(broker, tag):
    broker.api("PUT", "users/curious", {"password": "curious", "tags": tag})

    path = f"/api/{listings.USERS_API}"
    answer = loopback.request("GET", path, port=broker.port(API), login=("curious", "curious"))

    assert answer.status == 401
    exported = {user["name"]: user for user in broker.api("GET", "definitions")["users"]}
    assert {user["name"]: user for user in broker.api("GET", listings.USERS_API)} == exported


def test_a_user_can_be_changed_without_the_plugins_listing(broker, monkeypatch):
    monkeypatch.setattr(listings, "USERS_API", "not-offered")
    deploy(broker, plain={"billing": FULL})
    deploy(broker, plain={"billing": FULL | {"read": "^$"}})
    assert broker.api("GET", "permissions/billing/plain")["read"] == "^$"


def test_a_removed_user_is_disconnected(broker):
    deploy(broker, removed={"billing": FULL})

    with consumers(broker, "removed", "billing") as losing:
        deploy(broker)
        eventually(lambda: losing() == ())


refuses_a_shovel = pytest.mark.expects_crash(
    process="rabbit_shovel_dyn_worker_sup", reason=r"\{shutdown,(restart|\{access_refused)", loops=True
)


class Shovel:
    """It moves a queue of `billing` to one of `shipping` with a declared user's login. Both have the user's name."""

    def __init__(self, broker, user, protocol, address):
        self._broker, self._user = broker, user
        for vhost in ("billing", "shipping"):
            with broker.channel(vhost=vhost) as channel:
                channel.queue_declare(user, durable=True)

        self._value = {"reconnect-delay": 1}
        for end, vhost in (("src", "billing"), ("dest", "shipping")):
            uri = f"amqp://{user}:{user}@{address}/{vhost}"
            self._value |= {f"{end}-protocol": protocol, f"{end}-uri": uri, f"{end}-queue": user}

    def __enter__(self):
        self._broker.api("PUT", f"parameters/shovel/shipping/{self._user}", {"value": self._value})
        self.publish()
        eventually(lambda: self.depths() == (0, 1))
        return self

    def __exit__(self, *_):
        self._broker.api("DELETE", f"parameters/shovel/shipping/{self._user}")

    def publish(self):
        with self._broker.channel(vhost="billing") as channel:
            channel.basic_publish("", self._user, b"secret")

    def _declared(self, vhost):
        with self._broker.channel(vhost=vhost) as channel:
            return channel.queue_declare(self._user, passive=True).method

    def depths(self):
        return tuple(self._declared(vhost).message_count for vhost in ("billing", "shipping"))

    def stays_stopped(self):
        eventually(lambda: self._declared("billing").consumer_count == 0, 10)
        self.publish()
        time.sleep(2)  # it tries again each second
        return self.depths() == (1, 1)


@refuses_a_shovel
@pytest.mark.parametrize(
    "left",
    [{"shipping": FULL}, {"billing": FULL}, {"billing": FULL | {"read": "^due$"}, "shipping": FULL}],
    ids=["source", "destination", "read"],
)
def test_a_local_shovel_stops_while_its_user_lacks_the_permission(broker, left, request):
    user, both = f"local-{request.node.callspec.id}", {"billing": FULL, "shipping": FULL}
    deploy(broker, **{user: both})

    with Shovel(broker, user, "local", "127.0.0.1") as shovel:
        deploy(broker, **{user: left})
        assert shovel.stays_stopped()

        deploy(broker, **{user: both})
        eventually(lambda: shovel.depths() == (0, 2))


@refuses_a_shovel
@pytest.mark.parametrize("protocol", ["local", "amqp091"])
def test_a_shovel_without_a_socket_stops_when_its_user_is_deleted_manually(broker, protocol):
    user = f"deleted-{protocol}"
    deploy(broker, **{user: {"billing": FULL, "shipping": FULL}})

    with Shovel(broker, user, protocol, "") as shovel:
        broker.api("DELETE", f"users/{user}")
        assert shovel.stays_stopped()


def test_a_local_shovel_keeps_running_while_its_own_access_stays(broker):
    both = {"billing": FULL, "shipping": FULL}
    rows = "[element(1, Row) || Row <- ets:tab2list(consumer_created)]"
    process = f'[Pid || {{{{resource, _, queue, <<"steady">>}}, Pid, _}} <- {rows}].'
    deploy(broker, steady=both, neighbor=both)

    with Shovel(broker, "steady", "local", "127.0.0.1"):
        before = broker.evaluate(process)
        deploy(broker, steady=both | {"/": FULL})
        broker.api("PUT", "permissions/billing/steady", FULL)
        time.sleep(1.5)

        assert broker.evaluate(process) == before != "[]"
