"""Virtual hosts and users, changed with plain `cdk deploy` on a running cluster. The tests build on each other."""

import copy
import json
import ssl
import subprocess
import sys
import time

import pika
import pytest
import yaml
from botocore.exceptions import ClientError
from pika.exceptions import AMQPConnectionError, ChannelClosedByBroker

from rabbitmq_ec2.cluster.broker import quoted
from rabbitmq_ec2.operations.clients.broker import broker_of, lab_server_name
from rabbitmq_ec2.operations.clients.nodes import read_nodes
from tests.lab.amqp_client import consume, publish
from tests.lab.deployed import copy_project
from tests.lab.test_identity import operations
from tests.lab.test_rotation import until

pytestmark = [pytest.mark.lab, pytest.mark.drill]

ODD, ODD_USER = "é /%2F?#{{resolve:ssm:x}} [red]", "A.b_c+d=e@example.com-worker"
EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
BILLING = {
    "owner": "payments",
    "queues": {"max_length": 2_000_000, "delivery_limit": 3},
    "max_connections": 50,
    "max_queues": 4,
    "policies": {"ttl": {"pattern": "^due", "definition": {"message-ttl": 3_600_000}}},
    "definitions": {
        "exchanges": [{"name": "later", "type": "x-delayed-message", "arguments": {"x-delayed-type": "topic"}}],
        "queues": [{"name": "due"}, {"name": "old", "arguments": {"x-queue-type": "quorum"}}],
        "bindings": [
            {"source": "later", "destination": "due", "routing_key": "due.#"},
            {"source": "amq.headers", "destination": "old", "routing_key": "a/b %", "arguments": {"n": 1}},
        ],
    },
}


class Teams:
    def __init__(self, lab, project):
        self.lab, self.project, self.broker = lab, project, broker_of(lab.deployment)
        self.file = project / f"environments/{lab.environment.name}.yaml"
        self.settings = yaml.safe_load(self.file.read_text())

    def deploy(self, settings=None, *, code=0):
        self.file.write_text(json.dumps(settings or self.settings))
        command = [sys.executable, "-m", "rabbitmq_ec2", "cdk", "--env", self.lab.environment.name, "deploy", "--all"]
        done = subprocess.run(
            [*command, "--require-approval", "never"], cwd=self.project, capture_output=True, text=True, timeout=900
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def secret_id(self, user):
        return f"{self.lab.environment.cluster_name}/users/{user}/credentials"

    def secret(self, user):
        found = self.lab.deployment.aws.secrets.get_secret_value(SecretId=self.secret_id(user))
        return json.loads(found["SecretString"])

    def connect(self, secret, vhost=None):
        parameters = pika.URLParameters(secret["uri"] + "?heartbeat=0")
        trusted = ssl.create_default_context(cadata=secret["ca_certificate"])
        parameters.ssl_options = pika.SSLOptions(trusted, lab_server_name(self.lab.environment))
        parameters.virtual_host = vhost or parameters.virtual_host
        return pika.BlockingConnection(parameters)

    def accepts(self, secret, vhost=None):
        try:
            self.connect(secret, vhost).close()
        except AMQPConnectionError as error:
            if "ACCESS_REFUSED" in repr(error) or "NOT_ALLOWED" in repr(error):
                return False
            raise
        return True

    def cap(self, vhost):
        return self.broker.get(f"operator-policies/{quoted(vhost)}/quorum-queues")["definition"]["max-length"]


@pytest.fixture(scope="module")
def teams(lab, tmp_path_factory):
    found = Teams(lab, copy_project(tmp_path_factory.mktemp("teams") / "project"))
    original = copy.deepcopy(found.settings)
    found.settings["queues"]["max_length"] = 900_000
    found.settings["virtual_hosts"] |= {
        "billing": copy.deepcopy(BILLING),
        ODD: {"owner": ODD, "default_queue_type": "classic", "dead_lettering": False},
    }
    found.settings["users"] |= {
        "invoices": {"virtual_host": "billing", "tags": ["management"]},
        ODD_USER: {"virtual_host": ODD, "permissions": {"billing": {"read": "^due$"}}},
    }
    yield found
    found.deploy(original)
    for path in ("vhosts/billing", f"vhosts/{quoted(ODD)}", "users/manual"):
        if found.broker.has(path):
            found.broker.change("DELETE", path, None)


def test_a_deployment_is_in_effect_when_it_returns_and_disturbs_nobody(teams, lab):
    instances, orders = [node.instance_id for node in read_nodes(lab.deployment)], teams.secret("orders")
    with teams.connect(orders) as connection:
        teams.deploy()
        connection.channel().queue_declare("", exclusive=True)
    assert (teams.cap("/"), teams.cap("shop"), teams.cap("billing")) == (900_000, 900_000, 2_000_000)
    assert teams.secret("orders") == orders
    assert [node.instance_id for node in read_nodes(lab.deployment)] == instances
    with teams.connect(teams.secret(ODD_USER)) as connection:
        publish(connection.channel(), "plain", 1)
    assert teams.broker.get(f"queues/{quoted(ODD)}/plain")["type"] == "classic"
    with teams.connect(teams.secret("invoices")) as connection:
        connection.channel().queue_declare("fourth", durable=True)
        with pytest.raises(ChannelClosedByBroker, match="queue limit"):
            connection.channel().queue_declare("fifth", durable=True)


def test_a_team_and_its_delayed_and_dead_messages_stay_in_its_virtual_host(teams):
    assert not teams.accepts(teams.secret("orders"), "billing")
    assert not teams.accepts(teams.secret("orders"), "/")
    with teams.connect(teams.secret("invoices")) as billing, teams.connect(teams.secret("orders")) as shop:
        channel = billing.channel()
        channel.basic_publish("later", "due.soon", b"7", pika.BasicProperties(headers={"x-delay": 100}))
        channel.basic_reject(next(channel.consume("due", inactivity_timeout=30))[0].delivery_tag, requeue=False)
        assert consume(billing.channel(), "dead-letter", 1) == [7], "the team's policy keeps dead-lettering"
        assert shop.channel().basic_get("dead-letter")[0] is None
        with pytest.raises(ChannelClosedByBroker, match="NOT_FOUND"):
            shop.channel().queue_declare("amq.delayed.later", passive=True)
    with teams.connect(teams.secret(ODD_USER), "billing") as guest, pytest.raises(ChannelClosedByBroker, match="403"):
        guest.channel().basic_get("dead-letter")


def test_drift_is_repaired_within_a_minute_and_logged(teams, lab):
    change = teams.broker.change
    change("PUT", "users/manual", {"password": "manual", "tags": ""})
    change("PUT", "permissions/billing/manual", EVERYTHING)
    change("PUT", "policies/billing/manual", {"pattern": "^none$", "definition": {"max-length": 1}})

    def state():
        paths = ("users", "permissions", "policies", "vhost-limits", "bindings", "vhosts?disable_stats=true")
        return {json.dumps(item, sort_keys=True) for path in paths for item in teams.broker.get(path)}

    time.sleep(1)  # the node that answers next may not have these changes yet
    before = state()
    change("PUT", "users/invoices", {"password": "changed", "tags": "administrator"})
    change("PUT", "permissions/shop/invoices", EVERYTHING)
    change("PUT", "vhosts/billing", {"description": "nobody"})
    change("DELETE", "queues/shop/dead-letter", None)
    change("DELETE", f"users/{teams.secret('orders')['username']}", None)
    for path in ("queues/billing/due", "policies/billing/ttl", "vhost-limits/billing/max-connections"):
        change("DELETE", path, None)
    until(lambda: state() == before, 60)
    until(lambda: "user invoices: updated password_hash, tags" in operations(lab, "logs").stdout)


@pytest.mark.expects_crash(process="cowboy_stream_h", reason="rabbit_mgmt_format:pack_binding_props")
def test_a_binding_that_rabbitmq_cannot_list_does_not_stop_repairs_for_other_teams(teams):
    with teams.connect(teams.secret("orders")) as connection:
        channel = connection.channel()
        channel.queue_declare("odd", exclusive=True)
        channel.queue_bind("odd", "amq.headers", "a~b", {"n": 1})
        teams.broker.change("DELETE", "exchanges/billing/later", None)
        until(lambda: teams.broker.is_bound("billing", "later", "due"), 60)


def test_what_the_broker_refuses_fails_the_deployment_and_is_rolled_back(teams):
    wrong, secret = copy.deepcopy(teams.settings), teams.secret("orders")
    billing = wrong["virtual_hosts"]["billing"]
    billing["policies"]["typo"] = {"pattern": "x", "definition": {"mesage-ttl": 1}}
    billing["policies"]["valid"] = {"pattern": "x", "definition": {"message-ttl": 1}}
    billing["definitions"]["queues"][0]["arguments"] = {"x-message-ttl": 5}
    wrong["queues"]["max_length"] = 800_000
    wrong["users"] |= {"manual": {"virtual_host": "shop"}, "new": wrong["users"].pop("orders")}
    manual = teams.broker.get("users/manual")
    with teams.connect(secret) as connection:
        output = teams.deploy(wrong, code=1)
        connection.channel().queue_declare("", exclusive=True)
    for reason in ("mesage-ttl", "inequivalent arg 'x-message-ttl'", "undeclared user manual"):
        assert reason in output
    assert (teams.cap("/"), teams.secret("orders"), teams.broker.get("users/manual")) == (900_000, secret, manual)
    assert not teams.broker.has("users/new")
    assert not teams.broker.has("policies/billing/valid")


def test_rotation_by_command_and_by_schedule_keeps_running_clients(teams, lab):
    first = teams.secret(ODD_USER)
    with teams.connect(first) as connection:
        done = operations(lab, "rotate", ODD_USER, "--keep", "0", "--yes")
        assert done.returncode == 0, done.stdout + done.stderr
        second = teams.secret(ODD_USER)
        assert second["password"] != first["password"]
        assert teams.accepts(second, "billing")
        assert teams.accepts(first)
        publish(connection.channel(), "plain", 1)
    until(lambda: not teams.broker.has(f"users/{quoted(ODD_USER)}"), 60)
    secrets, secret_id = lab.deployment.aws.secrets, teams.secret_id(ODD_USER)
    assert secrets.describe_secret(SecretId=secret_id)["RotationRules"]["AutomaticallyAfterDays"] == 90
    secrets.rotate_secret(SecretId=secret_id)
    until(lambda: teams.secret(ODD_USER) != second)
    assert [teams.accepts(one) for one in (first, second, teams.secret(ODD_USER))] == [False, True, True]
    assert operations(lab, "rotate", ODD_USER, "--revoke", "--yes").returncode == 0
    assert [teams.accepts(one) for one in (second, teams.secret(ODD_USER))] == [False, True]


def test_removal_revokes_users_and_keeps_messages(teams, lab):
    removed, billing = teams.secret(ODD_USER), teams.settings["virtual_hosts"]["billing"]
    del teams.settings["users"][ODD_USER], teams.settings["virtual_hosts"][ODD]
    del billing["definitions"]["queues"][1], billing["definitions"]["bindings"][1]
    del billing["policies"], billing["max_queues"]
    revoked = teams.connect(removed)
    with teams.connect(teams.secret("invoices")) as connection:
        publish(connection.channel(), "old", 3)
        teams.deploy()
        assert consume(connection.channel(), "old", 3) == [0, 1, 2]
    with pytest.raises(AMQPConnectionError):
        revoked.channel()
    assert not teams.accepts(removed)
    with pytest.raises(ClientError, match="InvalidRequest"):
        teams.secret(ODD_USER)
    assert teams.broker.peek(ODD, "plain")
    assert not teams.broker.is_bound("billing", "amq.headers", "old")
    assert [teams.broker.has(f"policies/billing/{name}") for name in ("ttl", "manual")] == [False, True]
    default = teams.settings["virtual_host_limits"]["max_queues"] + 3  # with the dead-letter queues
    assert teams.broker.get("vhost-limits/billing")[0]["value"] == {"max-connections": 50, "max-queues": default}
    shown = operations(lab, "status").stdout
    assert "orphaned: queue old in billing" in shown
    assert f"orphaned: virtual host {ODD}" in shown
