"""Links to a source that lacks the plugin, and nothing left of them afterwards."""

from typing import Any

import pytest

from rabbitmq_ec2.migration.clusters.sides import Sides, remove
from rabbitmq_ec2.migration.federate import federation, link_queues
from rabbitmq_ec2.migration.federate.federation import PLUGIN, Federation
from rabbitmq_ec2.migration.federate.link_queues import PLUGIN_TYPE
from rabbitmq_ec2.migration.file.model import Cluster, Migration, Service
from rabbitmq_ec2.operations.errors import OperationError
from tests.unit.migration.fake_side import FakeApi, consumer

QUEUE = "federation: orders -> new"
MIGRATION = Migration(
    source=Cluster(environment="a"),
    target=Cluster(environment="b"),
    services={"billing": Service(owner="a", consumes=("billing",))},
)


class Pair:
    """Exchange `orders` feeds `billing`; the link runs at once."""

    def __init__(self, *source_types: str) -> None:
        binding = {"vhost": "/", "source": "orders", "destination": "billing", "destination_type": "queue"}
        other = {**binding, "source": "gossip", "destination": "nobody"}
        types = [{"name": name} for name in source_types]
        self.source = FakeApi(
            bindings=[binding, other], consumers=[consumer(QUEUE)], overview={"exchange_types": types}
        )
        own = {"vhost": "/", "name": "own", "definition": {"alternate-exchange": "lost"}}
        self.target = FakeApi(nodes=[{"running": True, "enabled_plugins": [PLUGIN]}], policies=[own])
        self.target.lists |= {"cluster-name": {"name": "new"}, "exchanges/%2F": [{"name": "orders", "policy": "own"}]}
        self.federation = Federation(
            MIGRATION, Sides(self.source.side("source"), self.target.side("target")), lambda _: None
        )

    def body(self, api: FakeApi, path: str) -> Any:
        [*_, body] = [body for method, called, body in api.calls if method == "PUT" and called == path]
        return body


def test_only_exchanges_that_feed_the_sheet_are_federated() -> None:
    assert Pair().federation.on() == [("/", "orders")]


def test_a_source_without_the_plugin_gets_the_exchanges_that_a_link_may_not_replace() -> None:
    pair = Pair("topic")
    pair.federation.on()
    made = [path for _, path, _ in pair.source.calls if path.startswith("exchanges/")]
    assert made == [f"exchanges///{QUEUE} A", f"exchanges///{QUEUE} B"]
    rights = pair.body(pair.source, "permissions///migration federation /")
    assert "[AB]" not in rights["configure"]
    assert "[AB]" in rights["write"]


def test_with_the_plugin_the_link_makes_its_own() -> None:
    pair = Pair("topic", PLUGIN_TYPE)
    pair.federation.on()
    assert not [path for _, path, _ in pair.source.calls if path.startswith("exchanges/")]
    assert "[AB]" in pair.body(pair.source, "permissions///migration federation /")["configure"]


def test_before_3_13_the_link_makes_its_own_fanout() -> None:
    pair = Pair("topic")
    pair.source.lists["overview"]["rabbitmq_version"] = "3.12.13"
    pair.federation.on()
    assert "[AB]" in pair.body(pair.source, "permissions///migration federation /")["configure"]


def test_off_keeps_the_backlog_of_an_operators_idle_link() -> None:
    pair = Pair()
    pair.source.lists |= {"consumers": [], "queues": [{"vhost": "/", "name": QUEUE, "messages": 3}]}
    pair.federation.off()
    assert not pair.source.calls + pair.target.calls


def test_an_exchange_keeps_what_its_own_policy_said() -> None:
    pair = Pair()
    pair.federation.on()
    definition = pair.body(pair.target, "policies///migration orders")["definition"]
    assert definition == {"alternate-exchange": "lost", "federation-upstream": "migration federation /"}


def test_a_link_that_does_not_run_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(federation, "LIMIT_SECONDS", 0)
    pair = Pair()
    pair.source.lists["consumers"] = []
    pair.target.lists["federation-links"] = [{"vhost": "/", "exchange": "orders", "error": "access_refused"}]
    with pytest.raises(OperationError, match=r"orders in / \(access_refused\)"):
        pair.federation.on()


def test_off_does_not_take_a_link_that_connects_again_for_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    def reconnect(seconds):
        if seconds > federation.RECONNECT_SECONDS:
            pair.source.lists["connections"].append(link | {"name": "c -> b"})

    monkeypatch.setattr(federation, "LIMIT_SECONDS", 0)
    monkeypatch.setattr(federation.time, "sleep", reconnect)
    pair, link = Pair(), {"name": "a -> b", "user": "migration federation /"}
    pair.source.lists["connections"] = [link, {"name": "d -> b", "user": "billing"}]
    with pytest.raises(OperationError, match="connection c -> b"):
        pair.federation.off()
    assert [path for method, path, _ in pair.source.calls if method == "DELETE"] == ["connections/a -> b"]


def test_the_plugin_is_asked_for_before_anything_is_made() -> None:
    pair = Pair()
    pair.target.lists["nodes"] = [{"running": True, "enabled_plugins": []}]
    with pytest.raises(OperationError, match=f"have no {PLUGIN}"):
        pair.federation.on()
    assert not pair.source.calls + pair.target.calls


@pytest.mark.parametrize("is_consumed", [False, True])
def test_off_deletes_no_queue_of_another_link(is_consumed: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    pair = Pair()
    others = [("/", "federation: gossip -> new"), ("other", QUEUE), ("/", "federation: orders -> third")]
    queues = pair.source.lists["queues"] = [{"vhost": vhost, "name": name} for vhost, name in [("/", QUEUE), *others]]
    monkeypatch.setattr(link_queues, "remove", lambda *call: (remove(*call), queues.pop(0)))
    said: list[str] = []
    monkeypatch.setattr(pair.federation, "_say", said.append)
    pair.source.lists["consumers"] = [consumer(QUEUE)] if is_consumed else []
    assert pair.federation.left() == ([] if is_consumed else [QUEUE])
    for _ in range(2):
        pair.federation.off()
    assert pair.federation.left() == []
    assert any("kept federation: gossip -> new in /" in line for line in said)
    assert pair.source.calls == ([] if is_consumed else [("DELETE", f"queues///{QUEUE}", None)])
