"""Three new nodes start together, and give their cluster the same users at the same moment. On plain brokers."""

import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace

import pytest

from rabbitmq_ec2.cluster import commands, loopback
from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.rotation import USERS
from rabbitmq_ec2.node.credentials.logins import Login
from rabbitmq_ec2.node.machine.files import ROOT
from rabbitmq_ec2.node.steps import definitions, own_users
from tests.lab.deployed import PROJECT
from tests.lab.support import brokers as plain
from tests.lab.test_rotation import until

pytestmark = [pytest.mark.lab, pytest.mark.drill]

NODES = (1, 2, 3)
LOGINS = {name: Login(name, f"password of {name}", f"version of {name}") for name in USERS}
IMPORT_TOGETHER = "erpc:multicall(rabbit_nodes:list_running(), rabbit_definitions, maybe_load_definitions, [])."


def request(cluster, number, login):
    return partial(loopback.request, port=cluster.port(plain.API, number), login=(login.username, login.password))


def serves(cluster, number):
    return Broker(request(cluster, number, LOGINS["administrator"])).serves("/api/health/checks/ready-to-serve-clients")


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """With the nodes' settings for definitions, and so without a user."""
    deployed = (PROJECT / "userdata/rabbitmq/rabbitmq.conf").read_text().splitlines(keepends=True)
    settings = "".join(line for line in deployed if line.startswith("definitions."))
    start = plain.Brokers.start

    def start_with_definitions(brokers, number):
        (brokers.root / "etc/rabbitmq/definitions.json").write_text(definitions.AT_START)
        start(brokers, number)

    monkeypatch.setattr(plain, "CONFIGURATION", plain.CONFIGURATION + settings)
    monkeypatch.setattr(plain.Brokers, "start", start_with_definitions)
    monkeypatch.setattr(plain.Brokers, "wait", lambda it: until(lambda: all(serves(it, n) for n in NODES), 240))
    with plain.plain_brokers(plain.broker_image(), tmp_path, len(NODES), cluster=62) as found:
        yield found


def host_of(cluster, number):
    environment = ["env", f"ERL_EPMD_PORT={cluster.port(plain.EPMD, 0)}", f"HOME=/srv/{number}", "LC_ALL=C.UTF-8"]
    control = ["/usr/lib/rabbitmq/bin/rabbitmqctl", "--erlang-cookie", "brokers", "--node", f"b{number}@localhost"]

    def run(command, *, limit):
        arguments = [word.removeprefix(str(cluster.root)) for word in command[1:]]
        return commands.run(["chroot", str(cluster.root), *environment, *control, *arguments], limit=limit)

    return SimpleNamespace(run=run, paths=SimpleNamespace(rabbitmq_etc=cluster.root / f"srv/{number}"))


def test_three_new_nodes_that_import_the_same_users_all_start(cluster, monkeypatch):
    node, together = threading.local(), threading.Barrier(len(NODES))
    monkeypatch.setattr(own_users, "_whoami", lambda login: request(cluster, node.number, login)("GET", "/api/whoami"))
    monkeypatch.setattr(own_users, "_in_force", lambda _, user: LOGINS[user])
    monkeypatch.setattr(own_users, "account", lambda _: ROOT)
    monkeypatch.setattr(own_users.logins, "store", lambda *_: None)

    def boot(number):
        node.number, users = number, own_users.OwnUsers(host_of(cluster, number), LOGINS)
        together.wait()
        until(lambda: users.missing() is None, 120)

    assert cluster.evaluate(IMPORT_TOGETHER) == "[{ok,ok},{ok,ok},{ok,ok}]"
    with ThreadPoolExecutor(len(NODES)) as pool:
        list(pool.map(boot, NODES))

    api = Broker(request(cluster, 1, LOGINS["administrator"]))
    assert [user["name"] for user in api.get("users")] == list(USERS)
    assert {one["user"]: one["read"] for one in api.get("permissions")} == {"administrator": ".*", "monitoring": "^$"}
    assert api.get("vhosts/%2F")["default_queue_type"] == "quorum"
    assert not api.stopped_virtual_hosts()
    assert [process.poll() for process in cluster.processes.values()] == [None] * len(NODES)

    # A node that starts later leaves a rotation's work alone.
    api.change("DELETE", "users/monitoring", None)
    cluster.kill(3)
    cluster.start(3)
    until(lambda: serves(cluster, 3), 120)
    assert [user["name"] for user in api.get("users")] == ["administrator"]
