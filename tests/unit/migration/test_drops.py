"""`topology`, `preflight` and `draft-teams` stop where the target would drop confirmed messages, and only there."""

import json

import pytest
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.migration.cli import topology_command
from rabbitmq_ec2.migration.definitions.topology import compare, quorum_arguments
from rabbitmq_ec2.settings.load import load_environment
from tests.unit.migration.fake_definitions import migration_of
from tests.unit.migration.test_checks import World
from tests.unit.operations.test_effective_policies import CAPS, export_of, our_cluster, policy, queue, sides_of

LENGTH, BYTES = CAPS.max_length, CAPS.max_length_bytes
WITH_HEADERS = "max-length-bytes 1048576 -> 1048576 including properties and headers"

DROPPING = [
    ({"max_length": LENGTH + 1, "overflow": "drop-head"}, f"max-length {LENGTH + 1} -> {LENGTH}"),
    ({"max_length_bytes": BYTES + 1, "overflow": "drop-head"}, f"max-length-bytes {BYTES + 1} -> {BYTES}"),
    ({"max_length_bytes": 1024**3, "overflow": "drop-head"}, f"max-length unset -> {LENGTH}"),
    ({"max_length_bytes": 1024**3}, f"max-length unset -> {LENGTH}"),
    ({"queue_type": "stream"}, "max-length-bytes unset -> "),
]

KEEPING = [
    {},
    {"max_length": 500, "overflow": "drop-head"},
    {"max_length_bytes": 1024**2, "overflow": "reject-publish"},
    {"max_length": 500, "max_length_bytes": 1024**3, "overflow": "drop-head"},
    {"max_length": 500},
    {"max_length": LENGTH + 1},
    {"max_length": LENGTH + 1, "overflow": "reject-publish"},
    {"queue_type": "quorum", "delivery_limit": 100},
    {"queue_type": "stream", "max_length_bytes": 1024**3},
]


@pytest.fixture
def topology(monkeypatch):
    """Returns the command's result, and the kinds of objects that it would make."""

    def run(arguments, **settings):
        ends = {"vhost": "/", "source": "amq.topic", "destination": "billing", "destination_type": "queue"}
        binding = ends | {"routing_key": "", "arguments": {}}
        source = export_of(queues=[queue("billing", **arguments)], bindings=[binding])
        sides, target = sides_of(source, our_cluster("/"))
        monkeypatch.setattr(topology_command, "open_sheet", lambda _: (migration_of(**settings), sides))

        missing = [item.kind for item in compare(sides, migration_of(**settings)).missing]
        result = CliRunner().invoke(app, ["migrate", "topology"], catch_exceptions=False)
        assert target.calls == []
        return result, missing

    return run


def no_go(arguments):
    world = World()
    world.queue["arguments"] = queue("billing", **arguments)["arguments"]
    world.target.lists["definitions"] |= our_cluster("/")
    return [finding.what for finding in world.findings() if finding.severity == "no-go"]


def draft(directory, arguments, *words):
    (file := directory / "export.json").write_text(json.dumps(export_of(queues=[queue("billing", **arguments)])))
    return CliRunner().invoke(app, ["draft-teams", str(file), *words], catch_exceptions=False)


@pytest.mark.parametrize(("arguments", "change"), DROPPING)
def test_every_command_stops_and_names_the_queue_with_both_limits(topology, tmp_path, arguments, change):
    result, missing = topology(arguments)
    [line] = [line for line in result.stdout.splitlines() if line.startswith("drops    queue billing in /")]
    assert (result.exit_code, missing, change in line) == (1, [], True)

    [finding] = no_go(arguments)
    assert change in finding

    drafted = draft(tmp_path, arguments)
    assert (drafted.exit_code, drafted.stdout) == (5, "")
    assert change in " ".join(drafted.stderr.split())


@pytest.mark.parametrize(("arguments", "change"), DROPPING)
def test_the_operator_can_accept_the_drops(topology, tmp_path, arguments, change):
    result, missing = topology(arguments, accept_drops=("billing",))
    assert (result.exit_code, missing, change in result.stdout) == (0, ["queue", "binding"], True)
    assert topology(arguments, accept_drops=("other",))[0].exit_code == 1

    assert change in draft(tmp_path, arguments, "--force").stdout


@pytest.mark.parametrize("arguments", KEEPING)
def test_a_queue_that_fits_or_refuses_publishes_stops_nothing(topology, tmp_path, arguments):
    result, missing = topology(arguments)
    assert (result.exit_code, missing) == (0, ["queue", "binding"])
    assert no_go(arguments) == []
    assert draft(tmp_path, arguments).exit_code == 0


@pytest.mark.parametrize(
    ("arguments", "definition", "drops"),
    [
        ({"message_ttl": 10}, {"message-ttl": 9}, True),
        ({"message_ttl": 9}, {"message-ttl": 10}, False),
        ({}, {"expires": 9}, True),
        ({"queue_type": "stream", "max_length_bytes": 9, "max_age": "2D"}, {"max-age": "47h"}, True),
        ({"queue_type": "stream", "max_length_bytes": 9, "max_age": "2D"}, {"max-age": "49h"}, False),
    ],
)
def test_a_policy_of_the_target_can_shorten_a_lifetime(arguments, definition, drops):
    target = our_cluster("/")
    target["policies"].append(policy("theirs", "", 5, definition))
    sides, _ = sides_of(export_of(queues=[queue("q", **arguments)]), target)
    assert bool(compare(sides, migration_of()).dropping) == drops


@pytest.mark.parametrize(
    "more", [{"overflow": "drop-head"}, {"max_length": 500}, {"overflow": "drop-head", "queue_type": "quorum"}]
)
def test_a_dropping_byte_limit_stops_a_move_but_no_draft(topology, tmp_path, more):
    arguments = {"max_length_bytes": 1024**2} | more
    result, missing = topology(arguments)
    assert (result.exit_code, missing, WITH_HEADERS in result.stdout) == (1, [], True)
    assert [WITH_HEADERS in finding for finding in no_go(arguments)] == [True]
    assert topology(arguments, accept_drops=("billing",))[0].exit_code == 0
    assert draft(tmp_path, arguments).exit_code == 0


def test_a_queue_that_stays_classic_keeps_its_room():
    capped = queue("q", max_length_bytes=1024**2, overflow="drop-head", queue_type="classic")
    sides, _ = sides_of(export_of(queues=[capped]), our_cluster("/") | {"queues": [capped]})
    assert compare(sides, migration_of()).dropping == []


def test_a_draft_is_compared_with_the_stream_limit_of_a_new_production_file(tmp_path):
    limit = load_environment("production").queues.max_stream_bytes
    drafted = draft(tmp_path, {"queue_type": "stream", "max_length_bytes": limit + 1})
    assert drafted.exit_code == 5
    assert f"max-length-bytes {limit + 1} -> {limit}" in " ".join(drafted.stderr.split())


def test_the_file_cannot_accept_a_stream_that_the_target_refuses(topology):
    arguments = {"queue_type": "stream", "max_length_bytes": BYTES + 1}
    result, missing = topology(arguments, accept_drops=("billing",))
    assert (result.exit_code, missing) == (1, [])
    assert "refuses a new stream" in " ".join(result.output.split())
    assert len(no_go(arguments)) == 1


def findings(arguments, *, is_source_ours=False):
    world = World()
    world.queue["arguments"] = queue("billing", **arguments)["arguments"]
    world.definitions["bindings"].append(world.binding | {"source": "overflow", "destination": "other"})
    world.target.lists["definitions"] |= our_cluster("/")
    if is_source_ours:
        world.definitions |= {key: our_cluster("/")[key] for key in ("policies", "parameters")}
    return [finding.what for finding in world.findings()]


def test_preflight_says_that_a_queue_will_drop_its_head_only_where_the_source_may_nack():
    arguments = {"max_length": 10}
    assert findings(arguments) == []

    [finding] = findings(arguments, is_source_ours=True)
    assert "drops its oldest messages" in finding
    assert findings(arguments | {"overflow": "reject-publish"}, is_source_ours=True) == []


def test_preflight_says_that_a_queue_with_a_limit_and_an_exchange_will_nack():
    [finding] = findings({"max_length": 10, "dead_letter_exchange": "overflow"})
    assert 'overflow "drop-head" -> "reject-publish"' in finding


def test_a_stream_with_only_an_age_cannot_be_accepted(topology):
    result, missing = topology({"queue_type": "stream", "max_age": "30D"}, accept_drops=("billing",))
    assert (result.exit_code, missing) == (1, [])
    assert "a policy with max-length-bytes" in " ".join((result.stdout + result.stderr).split())


def test_an_overflow_that_the_target_refuses_is_announced_and_not_copied():
    arguments = {"max_length": 10, "dead_letter_exchange": "overflow", "overflow": "reject-publish-dlx"}
    assert any("which the target refuses" in finding for finding in findings(arguments))
    assert quorum_arguments(queue("q", **arguments), with_plugin=True)["x-overflow"] == "reject-publish"


def test_a_delivery_limit_drops_messages_where_the_target_cannot_set_up_dead_lettering():
    shop = {"vhost": "shop"}
    source = export_of(vhosts=[{"name": "shop"}], queues=[queue("q") | shop])
    source["exchanges"] = [queue("dead-letter") | shop | {"type": "topic"}]

    [change] = compare(sides_of(source, our_cluster("/"))[0], migration_of("shop")).dropping
    assert change.what == "delivery-limit unset -> 20"
