"""Which connections the agent closes when permissions change. tests/lab/teams/test_lost_access.py has the protocols."""

import bisect
import re
import threading
from dataclasses import replace

import pytest

from rabbitmq_ec2.cluster import loopback
from rabbitmq_ec2.cluster.applied_objects import LEDGER, Ledger
from rabbitmq_ec2.cluster.declarations import User
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.node.tasks.apply_declarations import ApplyDeclarations
from tests.unit.node.test_node_declarations import SHOP, Cluster, declared
from tests.unit.node.world import NODE, PEERS

FULL = dict.fromkeys(("configure", "write", "read"), ".*")
AWAY = f"rabbit@{PEERS[-1]}"


class Killed(BaseException):
    pass


class Connected(Cluster):
    """Each of two users has a connection to each of two virtual hosts on two nodes."""

    def __init__(self, world):
        super().__init__(world)
        self.closed, self.away = [], set()
        self.connections = [
            {"name": f"{user}-{vhost}-{index}", "user": user, "vhost": vhost, "node": node}
            for user in ("audit", "orders")
            for vhost in ("shop", "billing")
            for index, node in enumerate((f"rabbit@{NODE}", AWAY))
        ]

    def request(self, method, path, body=None, **_):
        if method == "DELETE" and (found := re.match(r"/api/connections/(.*)\?disable_stats=true", path)):
            self.on_request("close")
            bisect.insort(self.closed, found[1])  # the client reconnects at once
            return Answer(204, "")
        return super().request(method, path, body)

    def listing(self, path):
        if path == "nodes":
            return [one | {"running": one["name"] not in self.away} for one in super().listing(path)]
        if path.startswith("connections/username/"):
            return [one for one in self.connections if path.endswith(one["user"]) and one["node"] not in self.away]
        return super().listing(path)

    def allow(self, billing, tags=()):
        """Deploys what `audit` may do in `billing`."""
        both = User("shop", [], {"shop": FULL, "billing": FULL})
        audit = User("shop", list(tags), {"shop": FULL} | ({"billing": billing} if billing else {}))
        hosts = {"shop": SHOP, "billing": SHOP}
        self.world.declare(replace(declared(), virtual_hosts=hosts, users={"audit": audit, "orders": both}))
        return self.passes()

    def kill_at(self, step, billing):
        """A killed agent runs no `finally`, so what it writes after that step is undone."""
        stored = []

        def kill(path):
            if path == step:
                stored.append(self.host.table.get(LEDGER)["packed"])
                raise Killed

        self.on_request = kill
        with pytest.raises(Killed):
            self.allow(billing)
        self.host.table.put(LEDGER, {"packed": stored[0]})
        self.on_request = lambda _: None
        self.agent = ApplyDeclarations(self.host)


@pytest.fixture
def cluster(world, monkeypatch):
    found = Connected(world)
    monkeypatch.setattr(loopback, "request", found.request)
    assert (found.allow(FULL), found.closed) == ([], [])
    return found


@pytest.mark.parametrize("left", [None, *(FULL | {right: "^due$"} for right in FULL)])
def test_only_that_logins_connections_to_that_virtual_host_are_closed_and_only_once(cluster, left):
    assert cluster.allow(left) == []
    assert cluster.closed == ["audit-billing-0", "audit-billing-1"]
    assert Ledger.read(cluster.host.table).losses == []

    cluster.closed.clear()
    assert (cluster.allow(left, tags=["management"]), cluster.closed) == ([], [])


def test_a_second_login_that_is_revoked_loses_its_connections(cluster):
    cluster.objects["users/audit-2"] = cluster.objects["users/audit"] | {"name": "audit-2"}
    cluster.objects["permissions/billing/audit-2"] = FULL | {"vhost": "billing", "user": "audit-2"}
    cluster.connections = [{"name": "second", "user": "audit-2", "vhost": "billing", "node": AWAY}]
    assert (cluster.allow(None), cluster.closed) == ([], ["second"])


def test_losing_the_impersonator_tag_closes_all_of_that_logins_connections(cluster):
    assert (cluster.allow(FULL, tags=["impersonator"]), cluster.closed) == ([], [])
    assert cluster.allow(FULL) == []
    assert sorted(cluster.closed) == ["audit-billing-0", "audit-billing-1", "audit-shop-0", "audit-shop-1"]


@pytest.mark.parametrize("left", [None, FULL | {"read": ""}])
@pytest.mark.parametrize("step", ["permissions/billing/audit", "connections/username/audit", "close"])
def test_the_next_agent_closes_them_if_one_is_killed(cluster, step, left):
    cluster.kill_at(step, left)
    assert cluster.passes() == []
    assert cluster.closed == ["audit-billing-0", "audit-billing-1"]


def test_a_change_that_is_rolled_back_before_it_is_made_closes_nothing(cluster):
    cluster.kill_at("permissions/billing/audit", None)
    assert (cluster.allow(FULL), cluster.closed) == ([], [])
    assert Ledger.read(cluster.host.table).losses == []


def test_the_deployment_does_not_succeed_until_they_are_closed(cluster):
    cluster.failing["connections/username/audit"] = 500
    assert cluster.allow(None) is None
    cluster.failing.clear()
    assert (cluster.passes(), cluster.closed) == ([], ["audit-billing-0", "audit-billing-1"])


def test_a_connection_that_is_slow_to_close_holds_up_no_other(cluster):
    both = threading.Barrier(2, timeout=5)
    cluster.on_request = lambda step: step == "close" and both.wait()
    assert (cluster.allow(None), cluster.closed) == ([], ["audit-billing-0", "audit-billing-1"])


def test_a_node_that_was_away_closes_its_own_when_it_returns(cluster):
    cluster.away = {AWAY}
    assert (cluster.allow(FULL | {"read": ""}), cluster.closed) == ([], ["audit-billing-0"])
    cluster.away = set()
    cluster.passes()
    assert cluster.closed == ["audit-billing-0", "audit-billing-1"]


def test_a_returning_node_closes_the_connections_of_removed_users_even_if_none_is_left(cluster):
    cluster.away = {AWAY}
    assert cluster.deploy() == []
    cluster.away = set()
    cluster.passes()
    assert sorted(cluster.closed) == sorted(one["name"] for one in cluster.connections)


def test_a_first_right_closes_nothing(cluster):
    cluster.allow(FULL | {"read": ""})
    cluster.closed.clear()
    assert (cluster.allow(FULL), cluster.closed) == ([], [])


def test_unchanged_permissions_are_not_written_again_even_by_a_new_agent(cluster):
    cluster.agent = ApplyDeclarations(cluster.host)
    assert (cluster.allow(FULL), cluster.closed) == ([], [])
    assert [change for change in cluster.changes if change.endswith(("/audit", "/orders"))] == []
