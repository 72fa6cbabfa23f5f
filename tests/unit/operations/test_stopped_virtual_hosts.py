"""A virtual host is reported if it stays stopped, also to a machine without a route to the management API."""

from types import SimpleNamespace
from unittest.mock import Mock

from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.operations.status import virtual_hosts


def test_one_that_is_created_or_deleted_or_whose_node_is_down_does_not_count(monkeypatch):
    def listing(*_, **__):
        states = {"shop": "stopped", "other": "nodedown", "new": "running" if len(seconds) > 5 else "stopped"}
        found = [{"name": name, "cluster_state": {"rabbit@a": state}} for name, state in states.items()]
        return Answer(200, [*found, {} if seconds else {"name": "gone", "cluster_state": {"rabbit@b": "stopped"}}])

    seconds = []
    monkeypatch.setattr(virtual_hosts, "time", SimpleNamespace(sleep=seconds.append))
    [line] = virtual_hosts.stopped_virtual_hosts(Broker(listing))
    assert line.startswith("virtual host shop is stopped on a,")


def test_without_a_route_the_nodes_reports_name_it(monkeypatch):
    reports = {"queues/a": {}, "queues/b": {"stopped_virtual_hosts": ["shop"]}}
    monkeypatch.setattr(virtual_hosts, "broker_of", lambda _: Broker(Mock(side_effect=Unreachable("no route"))))
    monkeypatch.setattr(virtual_hosts, "NodeTable", lambda _: Mock(items=lambda keys: {k: reports[k] for k in keys}))
    deployment = Mock(environment=Mock(nodes=[SimpleNamespace(name=name) for name in "ab"]))
    [line] = virtual_hosts.closing_warnings(deployment)
    assert line.startswith("virtual host shop is stopped on b,")
