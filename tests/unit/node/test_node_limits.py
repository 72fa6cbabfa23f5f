"""Every virtual host gets the cluster's limits and a place for its dead letters, whatever its team does."""

from contextlib import nullcontext
from typing import Any

import pytest

from rabbitmq_ec2.cluster.applied_objects import Ledger
from rabbitmq_ec2.cluster.broker import quoted
from rabbitmq_ec2.cluster.declarations import REQUEST
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.limits import hides_dead_lettering, operator_policies, policies, shields
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.node.tasks.apply_declarations import DRIFT_SECONDS, ApplyDeclarations
from rabbitmq_ec2.operations.backup.scope import Scope
from tests.unit.node.world import NODE, PEERS, QUEUES, World

LIMITS = {"quorum-queues", "classic-queues", "streams", "holding-queues", "delayed-messages", "dead-letter.discard"}
LIMITS |= {"delivery-limit:"}
CAP = QUEUES.stream_bytes
ORDINARY = {"quorum-queues", "holding-queues", "delayed-messages", "dead-letter.discard"}


class Api:
    """The virtual hosts `/` and `orders` as the management API shows them."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.found: dict[str, list[dict[str, Any]]] = {"operator-policies": [], "policies": []}
        self.permitted = ["/"]
        self.made: set[str] = set()
        world.cluster_runs(NODE, *PEERS)
        on = world.loopback.on
        world.declare()
        on("GET /api/message-backup-users", [])
        on("GET /api/permissions", [])
        on("GET /api/whoami", {"name": "administrator"})
        on("GET /api/vhosts", [{"name": "/"}, {"name": "orders"}])
        on("GET /api/users/administrator/permissions", lambda: [{"vhost": vhost} for vhost in self.permitted])
        for kind in self.found:
            on(f"GET /api/{kind}", lambda kind=kind: self.found[kind])
        for path, vhost in (("%2F", "/"), ("orders", "orders")):
            on(f"GET /api/queues/{path}", [])
            on(f"GET /api/dropping-queues/{path}", [])
            on(f"GET /api/held-dead-letters/{path}", [])
            self._accept(
                f"PUT /api/permissions/{path}/administrator", lambda _, vhost=vhost: self.permitted.append(vhost)
            )
            for kind, names in (("operator-policies", LIMITS), ("policies", ORDINARY)):
                for name in names:
                    self._accept(f"PUT /api/{kind}/{path}/{quoted(name)}", self._keeper(kind, vhost, name))
            for name in ("dead-letter", "unroutable", "dead-letter.discard", "dead-letter.filter"):
                binding = f"/api/bindings/{path}/e/{name}/q/{name.replace('filter', 'discard')}"
                self._accept(f"PUT /api/exchanges/{path}/{name}", lambda _: None)
                self._accept(f"PUT /api/queues/{path}/{name}", lambda _: None)
                self._accept(f"POST {binding}", lambda _, key=vhost + name: self.made.add(key))
                on(f"GET {binding}", lambda key=vhost + name: [{}] if key in self.made else [])

    def _accept(self, request: str, effect: Any) -> None:
        self.world.loopback.answers[request] = lambda body: (effect(body), Answer(201, ""))[1]

    def _keeper(self, kind: str, vhost: str, name: str) -> Any:
        def keep(body: Any) -> None:
            others = [item for item in self.found[kind] if (item["vhost"], item["name"]) != (vhost, name)]
            self.found[kind] = [*others, {"vhost": vhost, "name": name, **body}]

        return keep

    def agent(self) -> Any:
        """A call that makes one pass."""
        task = ApplyDeclarations(self.world.boot().host)
        return lambda: (self.world.clock.sleep(DRIFT_SECONDS), task())

    def names(self, kind: str, vhost: str) -> set[str]:
        return {item["name"] for item in self.found[kind] if item["vhost"] == vhost}

    def changes(self) -> list[str]:
        """What was asked for since the last time, but for reading."""
        made = [call for call in self.world.loopback.calls if not call.startswith("GET ")]
        self.world.loopback.calls.clear()
        return made


@pytest.fixture
def api(world: World) -> Api:
    return Api(world)


def test_every_virtual_host_gets_limits_dead_letters_and_its_administrator(api: Api) -> None:
    task = api.agent()
    task()
    for vhost in ("/", "orders"):
        assert api.names("operator-policies", vhost) == LIMITS
        assert api.names("policies", vhost) == ORDINARY
        assert api.made >= {f"{vhost}dead-letter", f"{vhost}unroutable"}
    assert api.permitted == ["/", "orders"]
    api.changes()
    task()
    assert api.changes() == []


def test_what_somebody_took_away_or_changed_comes_back_and_nothing_else_is_touched(api: Api) -> None:
    task = api.agent()
    task()
    api.found["policies"] = [item for item in api.found["policies"] if item["vhost"] != "orders"]
    api.found["operator-policies"][0]["definition"] = {"max-length": 10**9}
    api.found["policies"].append({"vhost": "orders", "name": "own", **policies()["quorum-queues"]})
    api.made.discard("ordersdead-letter")
    api.changes()
    task()
    made = api.changes()
    assert len([call for call in made if "/operator-policies/" in call]) == 1
    assert [call for call in made if "/policies/" in call and "own" in call] == []
    assert "ordersdead-letter" in api.made
    assert api.names("policies", "orders") == {"own", *ORDINARY}


def test_a_deleted_queue_for_unroutable_messages_comes_back(api: Api) -> None:
    task = api.agent()
    task()
    api.made.discard("ordersunroutable")

    task()
    assert "ordersunroutable" in api.made


def test_an_exchange_of_a_team_is_left_alone_and_nothing_is_dead_lettered_to_it(api: Api) -> None:
    api.world.loopback.on("PUT /api/exchanges/orders/dead-letter", {"reason": "inequivalent arg 'type'"}, status=400)
    api.made.add("ordersdead-letter")  # bound to a queue of the same name, as theirs usually is
    with pytest.raises(NotYet, match=r"virtual host orders: .*inequivalent arg"):
        api.agent()()
    assert api.names("policies", "orders") == {"delayed-messages"}
    assert api.names("operator-policies", "orders") == LIMITS
    assert api.names("policies", "/") == ORDINARY


def test_a_virtual_host_that_is_gone_by_then_does_not_stop_the_others(api: Api) -> None:
    for request in [request for request in api.world.loopback.answers if "/%2F" in request]:
        api.world.loopback.on(request, {"error": "Object Not Found"}, status=404)
    with pytest.raises(NotYet, match="virtual host /: "):
        api.agent()()
    assert api.names("operator-policies", "orders") == LIMITS


@pytest.mark.parametrize("kind", ["operator-policies", "policies"])
def test_policies_that_cannot_be_listed_keep_nothing_from_another_virtual_host(api: Api, kind: str) -> None:
    for path in (kind, f"{kind}/%2F", "parameters/operator_policy", "parameters/operator_policy/%2F"):
        api.world.loopback.on(f"GET /api/{path}", "", status=500)
    api.world.loopback.on(f"GET /api/{kind}/orders", [])
    with pytest.raises(NotYet, match=f"^virtual host /: GET /api/{kind}/%2F: HTTP 500: $"):
        api.agent()()
    assert (api.names("operator-policies", "orders"), api.names("policies", "orders")) == (LIMITS, ORDINARY)
    assert (api.names(kind, "/"), all(api.found.values())) == (set(), True)


def test_no_queue_is_declared_in_a_virtual_host_that_may_be_in_the_middle_of_its_deletion(api: Api) -> None:
    task = api.agent()
    task()
    api.permitted.remove("orders")
    api.made.discard("ordersdead-letter")
    task()
    assert "ordersdead-letter" not in api.made
    task()
    assert "ordersdead-letter" in api.made


def test_a_classic_queue_that_would_lose_messages_to_a_new_cap_keeps_them(api: Api) -> None:
    long = {"type": "classic", "name": "old", "messages": QUEUES.max_length + 1, "message_bytes": 5}
    api.world.loopback.on("GET /api/queues/orders", [{**long, "type": "quorum"}, long])
    task = api.agent()
    with pytest.raises(NotYet, match=r"virtual host orders: the new limit would delete .* old holds \d+ messages"):
        task()
    assert api.names("operator-policies", "orders") == LIMITS - {"classic-queues"}
    assert api.names("operator-policies", "/") == LIMITS
    assert api.names("policies", "orders") == ORDINARY
    long["messages"] = 7
    api.world.loopback.on("GET /api/queues/orders", [long])
    task()
    assert api.names("operator-policies", "orders") == LIMITS


def stream_cap(api: Api) -> int:
    [policy] = [one for one in api.found["operator-policies"] if (one["vhost"], one["name"]) == ("orders", "streams")]
    return int(policy["definition"]["max-length-bytes"])


@pytest.mark.parametrize(
    ("stream", "measured", "refusal"),
    [
        ({}, {"message_bytes": CAP + 1}, "would delete the oldest messages: s holds"),
        ({}, {"message_bytes": CAP}, ""),
        ({}, {"message_bytes": None}, "of s, whose size is unknown"),
        ({"operator_policy": "stream-limit:s"}, {"message_bytes": CAP + 1}, "would delete"),
        ({"operator_policy": "long"}, {"message_bytes": CAP + 1}, ""),
        ({"effective_policy_definition": {"max-length-bytes": CAP}}, {"message_bytes": CAP + 1}, ""),
        ({"segments": 2, "messages": 5}, None, "of s, whose size is unknown"),
        ({"segments": 1, "messages": 5}, None, ""),
    ],
)
def test_a_stream_gets_a_lower_cap_only_if_that_deletes_nothing(
    api: Api, stream: dict[str, Any], measured: Any, refusal: str
) -> None:
    higher = {**operator_policies(QUEUES)["streams"], "vhost": "orders", "definition": {"max-length-bytes": 2 * CAP}}
    api.found["operator-policies"] += [{**higher, "name": "streams"}, {**higher, "name": "long", "priority": 1}]
    api.world.loopback.on("GET /api/queues/orders", [{"name": "s", "type": "stream", **stream}])
    sizes = [{"name": "s", **(measured or {})}]
    api.world.loopback.on("GET /api/dropping-queues/orders", sizes, status=200 if measured else 404)

    with pytest.raises(NotYet, match=refusal) if refusal else nullcontext():
        api.agent()()

    assert stream_cap(api) == (2 * CAP if refusal else CAP)
    assert api.names("operator-policies", "orders") == {"long", *LIMITS}


def test_the_copy_of_a_backup_keeps_the_higher_caps_of_its_original(api: Api) -> None:
    higher = {**operator_policies(QUEUES)["streams"], "definition": {"max-length-bytes": 2 * CAP}}
    api.found["operator-policies"].append({"vhost": "orders", "name": "streams", **higher})
    api.world.loopback.on("GET /api/vhosts", [{"name": "orders", "description": Scope("shop").copy_description}])
    api.agent()()
    assert stream_cap(api) == 2 * CAP


@pytest.mark.parametrize(
    ("running", "acts"),
    [((NODE, *PEERS), True), ((NODE, PEERS[0]), True), (PEERS, False), ((NODE,), False), ((), False)],
)
def test_the_first_running_node_of_a_majority_acts(running: tuple[str, ...], acts: bool, api: Api) -> None:
    api.world.cluster_runs(*running)
    api.agent()()
    assert bool(api.changes()) is acts


def test_caps_refuse_instead_of_dropping_and_the_holding_queues_keep_what_is_looked_at() -> None:
    found, caps = operator_policies(QUEUES), (QUEUES.max_length, QUEUES.max_length_bytes)
    for name in ("quorum-queues", "classic-queues", "holding-queues"):
        definition = found[name]["definition"]
        assert definition["overflow"] == "reject-publish"
        assert (definition["max-length"], definition["max-length-bytes"]) == caps
    assert found["streams"]["definition"] == {"max-length-bytes": QUEUES.max_length_bytes}
    assert found["quorum-queues"]["definition"]["delivery-limit"] == QUEUES.delivery_limit
    for holding, other in ((kind["holding-queues"], kind["quorum-queues"]) for kind in (found, policies())):
        assert holding["definition"]["delivery-limit"] == -1
        assert "dead-letter-exchange" not in holding["definition"]
        assert holding["pattern"] == "^(dead-letter|unroutable)$"
        assert holding["priority"] > other["priority"]


def test_delayed_messages_have_their_own_cap_and_no_policy_of_a_team() -> None:
    cap = {"max-length": 1_050_000, "max-length-bytes": QUEUES.max_length_bytes, "overflow": "reject-publish"}
    for found, limits in ((operator_policies(QUEUES), cap), (shields(), {})):
        shield = found["delayed-messages"]
        assert (shield["pattern"], shield["definition"]) == (r"^amq\.delayed\.", {**limits, "delivery-limit": -1})
        assert shield["priority"] == 10_000
    assert not hides_dead_lettering("delayed-messages", shields()["delayed-messages"])


@pytest.mark.parametrize(
    ("apply_to", "definition", "hides"),
    [
        ("all", {"message-ttl": 1000}, True),
        ("quorum_queues", {"max-length": 5}, True),
        ("queues", {"max-length": 5, "dead-letter-exchange": "mine"}, False),
        ("classic_queues", {"max-length": 5}, False),
        ("exchanges", {"alternate-exchange": "other"}, False),
        ("queues", {"max-age": "1D"}, False),
    ],
)
def test_policies_that_hide_dead_lettering_are_told(apply_to: str, definition: dict[str, Any], hides: bool) -> None:
    assert hides_dead_lettering("own", {"apply-to": apply_to, "definition": definition}) is hides


def test_a_dead_letter_queue_whose_internal_name_is_taken_is_reported_and_stops_nothing_else(api: Api) -> None:
    api.world.loopback.on("PUT /api/queues/%2F/dead-letter", {"reason": "its internal name is taken"}, status=400)
    with pytest.raises(NotYet):
        api.agent()()
    table = api.world.dynamodb.table
    refusal = "virtual host /: PUT /api/queues/%2F/dead-letter: HTTP 400: its internal name is taken"
    assert (Ledger.read(table).problems, table.get(REQUEST)["problems"]) == ([refusal], [])
    assert (api.names("operator-policies", "/"), api.names("policies", "orders")) == (LIMITS, ORDINARY)
    assert [call for call in api.changes() if call.startswith("DELETE")] == []
