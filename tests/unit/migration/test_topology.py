"""What the target gets of the source's topology."""

import time
from typing import Any

from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.migration.definitions.topology import AT_ONCE, apply, items
from tests.unit.migration.fake_side import FakeApi

EMPTY: dict[str, Any] = {
    key: [] for key in ("vhosts", "users", "permissions", "topic_permissions", "parameters", "policies", "queues")
} | {"exchanges": [], "bindings": []}


def _queue(**arguments: Any) -> dict[str, Any]:
    return {"vhost": "/", "name": "q", "durable": True, "auto_delete": False, "arguments": arguments}


def _body(**definitions: Any) -> Any:
    [item] = items(EMPTY | definitions)
    return item.body


def test_classic_queues_become_quorum_queues_and_streams_stay() -> None:
    classic = _queue(**{"x-queue-type": "classic", "x-queue-mode": "lazy", "x-max-priority": 9, "x-message-ttl": 5})
    assert _body(queues=[classic])["arguments"] == {"x-queue-type": "quorum", "x-message-ttl": 5}
    assert _body(queues=[_queue(**{"x-queue-type": "stream"})])["arguments"] == {"x-queue-type": "stream"}


def test_temporary_queues_and_their_bindings_are_left_to_their_clients() -> None:
    binding = {"vhost": "/", "source": "e", "destination": "q", "destination_type": "queue", "routing_key": ""}
    for temporary in ({"auto_delete": True}, {"durable": False}):
        assert not list(items(EMPTY | {"queues": [_queue() | temporary], "bindings": [binding | {"arguments": {}}]}))


def test_nothing_of_links_guests_and_the_server_is_taken_along() -> None:
    exchange = {"vhost": "/", "type": "topic", "durable": True, "auto_delete": False, "arguments": {}}
    definitions = EMPTY | {
        "exchanges": [{**exchange, "name": name} for name in ("amq.topic", "federation: a -> b A")],
        "queues": [{**_queue(), "name": name} for name in ("federation: a -> b", "amq.delayed.later")],
        "users": [
            {"name": name, "password_hash": "", "hashing_algorithm": "", "tags": []}
            for name in ("guest", "migration x")
        ],
        "permissions": [{"user": "guest", "vhost": "/", "configure": "", "write": "", "read": ""}],
    }
    assert not list(items(definitions))


def test_users_keep_their_password_hashes() -> None:
    user = {"name": "shop", "password_hash": "h4sh", "hashing_algorithm": "sha", "tags": ["monitoring", "policymaker"]}
    assert _body(users=[user]) == {
        "password_hash": "h4sh",
        "hashing_algorithm": "sha",
        "tags": "monitoring,policymaker",
    }


def test_bindings_are_made_once_all_queues_are_there() -> None:
    api = FakeApi()

    def slowly(method: str, path: str, **more: Any) -> Answer:
        time.sleep(0.02 if path.startswith("/api/queues") else 0)
        return api.request(method, path, **more)

    binding = {"vhost": "/", "source": "e", "destination": "q", "destination_type": "queue", "routing_key": ""}
    queues = [{**_queue(), "name": f"q{number}"} for number in range(AT_ONCE + 1)]
    definitions = EMPTY | {"queues": queues, "bindings": [{**binding, "arguments": {}}]}
    apply(Broker(slowly), list(items(definitions)))
    assert [path.partition("/")[0] for _, path, _ in api.calls] == [*["queues"] * len(queues), "bindings"]


def test_policies_are_set_one_at_a_time() -> None:
    api = FakeApi(bindings=[], **{"operator-policies": []})
    events = []

    def slowly(method: str, path: str, **more: Any) -> Answer:
        if method == "PUT":
            events.append("begin")
            time.sleep(0.02)
            events.append("end")
        return api.request(method, path, **more)

    policy = {"vhost": "/", "pattern": ".*", "priority": 0, "apply-to": "exchanges", "definition": {}}
    definitions = EMPTY | {"policies": [{**policy, "name": name} for name in "abc"]}
    assert apply(Broker(slowly), list(items(definitions))) == {}
    assert events == ["begin", "end"] * 3


def test_an_object_that_the_target_refuses_stops_no_other() -> None:
    api = FakeApi()

    def request(method: str, path: str, **more: Any) -> Answer:
        return Answer(400, {"reason": "invalid arg"}) if "/odd/" in path else api.request(method, path, **more)

    policy = {"vhost": "/", "name": "p", "pattern": "", "priority": 0, "apply-to": "all", "definition": {}}
    definitions = EMPTY | {"queues": [_queue() | {"vhost": "odd"}, _queue()], "policies": [policy]}
    [(item, reason)] = apply(Broker(request), list(items(definitions))).items()
    assert (str(item), reason.endswith("invalid arg"), len(api.calls)) == ("queue q in odd", True, 2)
