"""After a rollback to release 0.13, a rebuilt node gets its member of a queue whose internal name has a suffix."""

import re
import shutil

import pytest

from rabbitmq_ec2.node.packages.compile_plugin import NAME
from rabbitmq_ec2.operations.clients.broker import broker_at
from rabbitmq_ec2.operations.clients.deployment import Credentials
from tests.lab.plugin import test_safeguard_leftovers as queues
from tests.lab.plugin.test_safeguard_leftovers import bodies, consume, publish
from tests.lab.support import brokers as plain
from tests.lab.upgrade.test_diverged_replicas import RELEASE
from tests.lab.upgrade.test_shared_names import rabbitmqctl, until
from tests.releases import check_out

pytestmark = [pytest.mark.lab, pytest.mark.drill]

NODES = (1, 2, 3)
BODIES = bodies("confirmed", 0, 20)


def roll_back(brokers, release, monkeypatch):
    """With the release's own settings for the reconciliation of members."""
    settings = (release / "userdata/rabbitmq/rabbitmq.conf").read_text()
    reconciliation = re.findall(r"^quorum_queue\.continuous_membership_reconciliation.*\n", settings, re.MULTILINE)
    monkeypatch.setattr(plain, "CONFIGURATION", plain.CONFIGURATION + "".join(reconciliation))
    monkeypatch.setattr(plain, "PROJECT", release)

    for number in NODES:
        brokers.kill(number)
    shutil.rmtree(brokers.root / "usr/lib/rabbitmq/plugins" / NAME)
    plain.build_plugin(shutil.copytree(release / "plugin/src", brokers.root / "srv/earlier"), brokers.root)

    for number in NODES:
        brokers.start(number)
    brokers.wait()


def members(brokers):
    return sorted(member["Raft State"] for member in brokers.api("GET", "queues/quorum/%2F/renamed/status"))


def test_a_rebuilt_node_gets_its_member_although_grow_skips_the_queue(tmp_path, monkeypatch):
    release = check_out(RELEASE, tmp_path / "release")
    complete = ["follower", "follower", "leader"]

    with plain.plain_brokers(plain.broker_image(), tmp_path / "brokers", 3, cluster=117) as brokers:
        with queues.away(brokers, "cut"):
            publish(brokers, "renamed", BODIES, 1, "/")
        assert "~" in brokers.evaluate(queues.NAME % ("/", "renamed") + ".")
        until(lambda: members(brokers) == complete, "the returned node's member")

        roll_back(brokers, release, monkeypatch)
        assert brokers.evaluate("code:which(safeguard_leftovers).") == "non_existing"
        until(lambda: members(brokers) == complete, "the members after the rollback")

        brokers.kill(3)
        shutil.rmtree(brokers.root / "srv/3/data")
        until(lambda: rabbitmqctl(brokers, "forget_cluster_node b3@localhost", {}, 1).ok, "the node's removal")
        assert len(members(brokers)) == 2
        brokers.start(3)
        brokers.wait()

        # The boot asks for this until every queue has its member, and would stall on an error.
        broker_at(f"http://127.0.0.1:{brokers.port(plain.API)}", Credentials("guest", "guest")).grow("b3@localhost")
        until(lambda: members(brokers) == complete, "the rebuilt node's member")
        assert consume(brokers, "renamed", 3, len(BODIES), "/") == BODIES
