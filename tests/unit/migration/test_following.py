"""A queue's shovel points at its consumers, and exists only where a refused message is safe."""

import time

import pytest

from rabbitmq_ec2.migration.clusters.delivery_limits import LIFTED
from rabbitmq_ec2.migration.clusters.view import look
from rabbitmq_ec2.migration.file.model import Service
from rabbitmq_ec2.migration.procedure.leftovers import lifted_limits
from rabbitmq_ec2.migration.shovel import following
from rabbitmq_ec2.migration.shovel.early_publishers import EarlyPublishers
from rabbitmq_ec2.migration.shovel.shovels import PAUSES
from tests.unit.migration.fake_pair import FakePair
from tests.unit.migration.fake_side import consumer, queue

PLACE = ("/", "q")


@pytest.fixture(autouse=True)
def no_waiting(monkeypatch):
    monkeypatch.setattr(time, "sleep", lambda _: None)
    monkeypatch.setattr(following, "STRANDED_SECONDS", 0)


def moved(version="4.0.5", sheet=None, **about):
    pair = FakePair(version, **(sheet or {}))
    pair.source.holds(queue("q", 5, **about))
    pair.target.serves("q")
    return pair


def test_the_shovel_turns_with_the_consumers():
    pair = FakePair()
    steps = [("q", "", []), ("q", "q", []), ("", "q", ["forward q"]), ("", "", ["forward q"]), ("q", "", ["back q"])]
    for on_source, on_target, shovels in [*steps, ("q", "q", [])]:
        pair.source.serves(*on_source)
        pair.target.serves(*on_target)
        pair.follow()
        assert pair.shovels() == shovels


def test_a_second_pass_changes_nothing():
    pair = moved(type="quorum")
    pair.follow()
    calls = [*pair.source.calls, *pair.target.calls]
    pair.follow()
    assert [*pair.source.calls, *pair.target.calls] == calls


def test_a_consumer_counts_before_its_channel_is_listed():
    pair = FakePair()
    pair.target.lists["consumers"] = [consumer("q") | {"channel_details": []}]
    pair.follow()
    assert pair.shovels() == ["forward q"]


def test_an_absent_service_keeps_its_messages_while_it_polls_the_source():
    pair = FakePair()
    connections = [{"name": "a", "user": "app", "vhost": "/"}]
    pair.source.lists["connections"] = connections
    pair.follow(unconsumed={PLACE: "forward"})
    assert pair.shovels() == []

    pair.target.lists["connections"] = connections
    pair.follow(unconsumed={PLACE: "forward"})
    assert pair.shovels() == ["forward q"]


def test_a_shovel_does_not_pause_once_its_service_is_absent():
    pair = moved()
    pair.follow()
    assert pair.definition()["src-consumer-args"][PAUSES]

    pair.target.serves()
    assert "pauses until" in pair.follow()
    pair.follow(unconsumed={PLACE: "forward"})
    assert not pair.definition()["src-consumer-args"][PAUSES]


@pytest.mark.parametrize(("way", "opposite"), [("forward", "back"), ("back", "forward")])
def test_the_opposite_shovel_makes_way_for_an_exclusive_consumer(way, opposite):
    pair = FakePair()
    pair.follow(unconsumed={PLACE: opposite})
    assert pair.shovels() == [f"{opposite} q"]
    pair.follow(moving={PLACE: way})
    assert pair.shovels() == []


def with_publisher(*, has_moved, federated=""):
    pair = FakePair()
    pair.migration.services["shop"] = Service(owner="team", publishes=("orders",))
    pair.source.lists["bindings"] = [
        {"vhost": "/", "source": "orders", "destination": "q", "destination_type": "queue"}
    ]
    pair.source.serves("q")
    (pair.target if has_moved else pair.source).lists["connections"] = [{"name": "shop", "user": "shop", "vhost": "/"}]
    if federated:
        pair.target.lists["parameters"] = [{"component": "federation-upstream", "name": "migration federation /"}]
        pair.target.lists["policies"] = [{"vhost": "/", "name": f"migration {federated}"}]
    return pair


@pytest.mark.parametrize(
    ("federated", "has_moved", "shovels"),
    [("", False, ["back q"]), ("other", False, ["back q"]), ("orders", True, ["back q"]), ("orders", False, [])],
)
def test_an_early_publishers_messages_go_back_but_mere_copies_do_not(federated, has_moved, shovels):
    pair = with_publisher(has_moved=has_moved, federated=federated)
    pair.target.holds(queue("q", 5))
    pair.follow()
    assert pair.shovels() == shovels


@pytest.mark.parametrize(
    ("is_exclusive", "arguments", "shovels"),
    [(True, {}, []), (False, {}, ["back q"]), (True, {"x-expires": 9}, ["back q"])],
)
def test_an_exclusive_consumer_can_follow_an_early_publisher_before_its_wave(is_exclusive, arguments, shovels):
    pair = with_publisher(has_moved=True, federated="orders")
    pair.source.lists["consumers"][0]["exclusive"] = is_exclusive
    pair.target.holds(queue("q", 5, arguments=arguments))
    pair.follow()
    assert pair.shovels() == ["back q"]

    pair.source.lists["consumers"] = []
    pair.follow()
    assert pair.shovels() == shovels


@pytest.mark.parametrize("has_moved", [False, True])
def test_an_expiring_queue_is_kept_for_an_early_publisher_that_is_quiet(has_moved):
    pair = with_publisher(has_moved=has_moved)
    pair.target.holds(queue("q", arguments={"x-expires": 9}))
    pair.follow()
    assert pair.shovels() == ["back q"] * has_moved


@pytest.mark.parametrize("has_moved", [False, True])
def test_a_queue_that_an_early_publisher_misses_is_named(has_moved):
    pair = with_publisher(has_moved=has_moved)
    pair.target.holds()
    warnings = EarlyPublishers(pair.migration, pair.sides).warnings(look(pair.sides.source), look(pair.sides.target))
    assert len(warnings) == has_moved
    assert all("declare and bind it there if it is not durable" in warning for warning in warnings)


@pytest.mark.parametrize("about", [{"type": "stream"}, {"auto_delete": True}, {"exclusive": True}])
def test_streams_and_temporary_queues_get_no_shovel(about):
    pair = moved(**about)
    pair.follow()
    assert pair.shovels() == []


def test_a_shovel_to_a_deleted_queue_is_removed():
    pair = moved()
    pair.follow()
    pair.target.holds()
    assert "the target has no such queue" in pair.follow()
    assert pair.shovels() == []


@pytest.mark.parametrize("about", [{"arguments": {"x-expires": 9}}, {"effective_policy_definition": {"expires": 9}}])
def test_an_expiring_queue_keeps_its_shovel_while_its_consumers_are_down(about):
    pair = moved(**about)
    pair.follow()
    assert not pair.definition()["src-consumer-args"][PAUSES]

    pair.target.serves()
    pair.target.holds()
    assert "the target has no such queue" in pair.follow()
    assert pair.shovels() == ["forward q"]


def test_an_expiring_queue_keeps_no_shovel_that_would_drop_its_messages():
    pair = moved(arguments={"x-expires": 9})
    pair.follow()
    pair.definition()["dest-queue"] = "q"

    pair.target.holds()
    pair.follow()
    assert pair.shovels() == []


def returned(ready, changes=None, kind="classic", **on_target):
    """Five messages of ten bytes wait on the target, for a queue that dead-letters what exceeds ten messages."""
    policy = {"max-length": 10, "overflow": "reject-publish-dlx", "dead-letter-exchange": ""} | (changes or {})
    counts = {"messages_ready": ready, "message_bytes_ready": 10 * ready}
    pair = FakePair()
    pair.source.holds(queue("q", ready, type=kind, effective_policy_definition=policy, **counts))
    pair.source.serves("q")
    pair.target.holds(queue("q", 5, message_bytes=50, **on_target))
    return pair


@pytest.mark.parametrize("limits", [{}, {"max-length": 99, "max-length-bytes": 100}])
def test_a_queue_that_dead_letters_refusals_has_a_shovel_only_while_the_backlog_fits(limits):
    pair = returned(0)
    for ready, shovels in [(6, []), (5, ["back q"]), (6, [])]:
        pair.source.holds(*returned(ready, limits).source.lists["queues"])
        assert ("until its backlog fits" in pair.follow()) == (not shovels)
        assert pair.shovels() == shovels


@pytest.mark.parametrize(
    "about",
    [
        {"changes": {"overflow": "reject-publish"}},
        {"changes": {"dead-letter-exchange": None}},
        {"kind": "quorum"},
        {"arguments": {"x-expires": 9}},
    ],
)
def test_a_full_queue_gets_its_shovel_if_refusals_are_harmless_or_the_backlog_would_expire(about):
    pair = returned(10, **about)
    pair.follow()
    assert pair.shovels() == ["back q"]


def test_a_full_destination_is_named():
    pair = moved()
    pair.source.lists["consumers"] = [consumer("q", "migration / forward q") | {"arguments": {"x-priority": -1000}}]
    limits = {"max-length": 1000, "overflow": "reject-publish"}
    pair.target.holds(queue("q", messages_ready=10, arguments={"x-max-length": 10}, effective_policy_definition=limits))
    assert "the target's queue is full (max-length 10)" in pair.follow()


@pytest.mark.parametrize(("version", "lifted"), [("3.12.1", []), ("4.0.5", [{"delivery-limit": LIFTED}])])
def test_the_default_delivery_limit_is_lifted_where_there_is_one(version, lifted):
    pair = moved(version, type="quorum")
    pair.follow()
    assert [policy["definition"] for policy in pair.source.lists["policies"]] == lifted
    assert pair.shovels() == ["forward q"]


@pytest.mark.parametrize("direction", ["forward", "back"])
def test_both_policies_are_outranked_with_their_other_keys_and_restored(direction):
    pair = FakePair()
    emptied = pair.source if direction == "forward" else pair.target
    own = {"vhost": "/", "name": "own", "priority": 7, "definition": {"delivery-limit": 3, "max-length": 9}}
    emptied.lists |= {"policies": [own], "operator-policies": [own]}
    emptied.holds(queue("q", type="quorum", policy="own", operator_policy="own"))

    pair.follow(unconsumed={PLACE: direction})
    for kind in ("policies", "operator-policies"):
        _, copy = emptied.lists[kind]
        assert (copy["pattern"], copy["priority"]) == ("^q$", 8)
        assert copy["definition"] == {"delivery-limit": LIFTED, "max-length": 9}
    assert len(lifted_limits(pair.sides)) == 1

    pair.follower.remove_all()
    assert emptied.lists["policies"] == emptied.lists["operator-policies"] == [own]


def test_no_shovel_starts_while_the_queues_policy_is_unknown():
    pair = moved(type="quorum", policy="migration-limit q")
    pair.follow()
    assert pair.shovels() == []


def test_a_limit_that_cannot_be_lifted_holds_back_only_its_queue():
    pair = FakePair()
    for side in (pair.source, pair.target):
        side.holds(queue("q", 5, type="quorum"), queue("r"))
    pair.target.serves("q", "r")
    pair.source.refuses = "policies"
    assert "q in / waits on the source: its shovel cannot be set up" in pair.follow()
    assert pair.shovels() == ["forward r"]


@pytest.mark.parametrize(("version", "limit"), [("3.10.8", 5), ("4.2.9", 5), ("4.3.5", 0)])
def test_a_limit_in_an_argument_gets_no_shovel(version, limit):
    pair = moved(version, type="quorum", arguments={"x-delivery-limit": limit})
    assert "shovel_despite_limit" in pair.follow()
    assert pair.shovels() == []


@pytest.mark.parametrize("is_of_0_8", [False, True])
def test_a_shovel_is_drained_only_if_its_delivery_limit_was_checked(is_of_0_8):
    pair = moved()
    pair.follow()
    if is_of_0_8:
        del pair.definition()["src-consumer-args"][PAUSES]

    pair.follower.remove_all()

    drained = [body["name"] for _, path, body in pair.target.calls if path == "migration-shovels"]
    assert drained == ([] if is_of_0_8 else ["migration forward q"])
    assert pair.shovels() == []


def test_the_sheet_cannot_allow_a_shovel_under_a_limit_of_zero():
    pair = moved("4.3.5", {"shovel_despite_limit": ("q",)}, type="quorum", arguments={"x-delivery-limit": 0})
    assert "the migration file cannot allow" in pair.follow()
    assert "Or, if the limit is above 0," in pair.follow()
    assert pair.shovels() == []


@pytest.mark.parametrize(("version", "sheet"), [("4.3.5", {}), ("4.0.5", {"shovel_despite_limit": ("q",)})])
def test_a_shovel_under_a_fixed_limit_never_reconnects(version, sheet):
    pair = moved(version, sheet, type="quorum", arguments={"x-delivery-limit": 5})
    pair.follow()
    assert pair.definition()["reconnect-delay"] == 0


@pytest.mark.parametrize("direction", ["forward", "back"])
@pytest.mark.parametrize(
    ("version", "nodes", "is_safe"),
    [
        ("4.3.6", [], True),
        ("4.3.7", [], False),
        ("4.4.2", [{"shovels_wait": True}, {}], False),
        ("4.4.2", [{"shovels_wait": True}, {"shovels_wait": True}], True),
    ],
)
def test_a_fixed_limit_gets_a_shovel_only_if_the_targets_shovels_spare_it(direction, version, nodes, is_safe):
    pair = FakePair("4.3.5")
    pair.target.lists |= {"overview": {"rabbitmq_version": version}, "plugin-status": nodes}
    emptied, filled = (pair.source, pair.target) if direction == "forward" else (pair.target, pair.source)
    emptied.holds(queue("q", 5, type="quorum", arguments={"x-delivery-limit": 5}))
    filled.serves("q")

    assert ("shovel_despite_limit" in pair.follow(returning={("/", "q")} if direction == "back" else ())) != is_safe
    assert pair.shovels() == ([f"{direction} q"] if is_safe else [])
