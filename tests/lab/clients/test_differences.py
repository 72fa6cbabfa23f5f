"""The same applications on a stock broker and, as a team's user, on a cluster. docs/clients.md lists what differs."""

import json
import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from unittest import mock
from urllib.parse import quote

import pytest

from rabbitmq_ec2.cluster.protocols import OPTIONAL
from rabbitmq_ec2.lab.system import clean_environment
from tests.lab.clients.applications import HERE, JARS
from tests.lab.clients.test_clients import secret, within
from tests.lab.deployed import PROJECT, wait_until_ready
from tests.lab.support import brokers as plain
from tests.lab.support.checkouts import deployed
from tests.lab.upgrade.test_upgrade import has_healthy_targets

pytestmark = [
    pytest.mark.lab,
    pytest.mark.drill,
    # RabbitMQ 4.3 ends a STOMP connection in this way when a full queue refuses its message.
    pytest.mark.expects_crash(process="rabbit_stomp_reader", reason="function_clause.*'basic.nack'"),
]

COMMANDS = {
    **{
        name: [".venv/bin/python", "-m", "scenarios", f"with_{name}"]
        for name in ("pika", "aio_pika", "faststream", "dramatiq", "celery", "rstream", "paho")
    },
    "amqplib and rhea": ["node", "scenarios/with_node.mjs"],
    "java": ["java", "-XX:TieredStopAtLevel=1", "-cp", JARS, "scenarios/WithJava.java"],
    "symfony": ["php", "scenarios/with_symfony.php"],
    "stomp": [".venv/bin/python", "-m", "scenarios", "with_stomp"],  # last, because it uses up the team's queues
}

CLUSTER = 25
PORTS = {
    name: base + plain.PORTS * CLUSTER + 1 for name, base in {"stream": 15640, "mqtt": 15650, "stomp": 15660}.items()
}


@pytest.fixture(scope="module")
def stock(tmp_path_factory):
    """The same build of RabbitMQ, with its listeners and one deprecated feature, whose default depends on the build."""
    listeners = "".join(f"{name}.listeners.tcp.1 = 127.0.0.1:{PORTS[name]}\n" for name in ("mqtt", "stomp"))
    configuration = plain.CONFIGURATION.replace("default_queue_type = quorum\n", "") + listeners
    configuration += "deprecated_features.permit.transient_nonexcl_queues = true\n"
    directory, plugins = tmp_path_factory.mktemp("stock"), [one.plugin for one in OPTIONAL]
    with (
        mock.patch.object(plain, "CONFIGURATION", configuration),
        plain.plain_brokers(plain.broker_image(), directory, 1, plugins=plugins, cluster=CLUSTER) as broker,
    ):
        broker.api("PUT", "vhosts/shop", {})
        broker.api("PUT", "users/orders", {"password": "orders", "tags": ""})
        broker.api("PUT", "permissions/shop/orders", dict.fromkeys(("configure", "write", "read"), ".*"))
        login = {"host": "127.0.0.1", "vhost": "shop", "username": "orders", "password": "orders"}
        yield login | {"port": broker.port(plain.AMQP)} | {f"{name}_port": port for name, port in PORTS.items()}


@pytest.fixture(scope="module")
def ours(tmp_path_factory):
    """The lab's own environment file with all protocols, through the load balancer."""

    def change(settings):
        settings["access"]["protocols"] = {protocol.name: True for protocol in OPTIONAL}

    with deployed(None, tmp_path_factory.mktemp("ours"), "differences", 4650, change) as checkouts:
        lab = checkouts.lab()
        wait_until_ready(lab, lambda _: True)
        assert within(120, lambda: has_healthy_targets(lab))
        yield secret(lab) | {"port": 5672} | {f"{one.name}_port": one.plain.port for one in OPTIONAL}


def observe(command, login):
    url = f"amqp://{login['username']}:{quote(login['password'], safe='')}@{login['host']}:{login['port']}/shop"
    environment = clean_environment({"PATH": os.environ["PATH"], "SECRET": json.dumps(login), "AMQP_URL": url})
    done = subprocess.run(command, cwd=HERE, env=environment, capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == 0, done.stderr[-3000:]
    return json.loads(done.stdout.splitlines()[-1])


@pytest.fixture(scope="module")
def observed(stock, ours):
    """By scenario, what it saw on the stock broker and on the cluster."""
    assert JARS, "the clients are not installed: run `./setup.sh clients`"
    found = {}
    with ThreadPoolExecutor() as pool:
        for command in COMMANDS.values():
            there, here = pool.map(observe, [command] * 2, [stock, ours])
            found |= {name: (there[name], here[name]) for name in there}
    print(*(f"{name}: {pair}" for name, pair in found.items()), sep="\n")
    return found


def test_every_scenario_runs_on_the_cluster(observed):
    assert {name: here for name, (_, here) in observed.items() if here.startswith("failed")} == {}


def test_the_manual_lists_exactly_the_differences(observed):
    section = (PROJECT / "docs/clients.md").read_text().partition("## Differences from stock RabbitMQ")[2]
    rows = re.findall(r"(?m)^\| (.+?) \| (.+?) \| (.+?) \| .+ \|$", section.partition("\n## ")[0])[1:]
    different = {name: pair for name, pair in observed.items() if pair[0] != pair[1]}
    assert different == {name: (there, here) for name, there, here in rows if not name.endswith(r"(\*)")}
