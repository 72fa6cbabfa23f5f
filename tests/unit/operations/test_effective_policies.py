"""`draft-teams` and `migrate topology` keep each effective policy, or their output names the difference."""

import json
import re
from collections import Counter, defaultdict
from contextlib import suppress
from copy import deepcopy
from itertools import product
from random import Random

import pytest
import typer
import yaml
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.cluster import limits
from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.migration.cli import topology_command
from rabbitmq_ec2.migration.clusters.sides import Sides
from rabbitmq_ec2.migration.definitions import policy_matching
from rabbitmq_ec2.migration.definitions.topology import compare
from rabbitmq_ec2.migration.draft_teams import command
from rabbitmq_ec2.migration.draft_teams.validation import as_environment
from rabbitmq_ec2.settings.live_settings import declarations
from tests.unit.migration.fake_definitions import DefinitionsApi, migration_of
from tests.unit.operations import policy_oracle as oracle

SEEDS = 60
CAPS = Queues(max_length=1_000_000, max_length_bytes=10 * 1024**3, delivery_limit=20, max_delayed_messages=1000)
DEAD_LETTERING = {"dead-letter-exchange": "dead-letter.filter", "dead-letter-strategy": "at-least-once"}
LIMITS = {"max-length": CAPS.max_length, "max-length-bytes": CAPS.max_length_bytes, "overflow": "reject-publish"}
ANNOUNCED = {"quorum": {**LIMITS, **DEAD_LETTERING, "delivery-limit": 20}, "classic": LIMITS}
"""What the output names once for all queues."""


def listed(vhost, policies):
    return [{"vhost": vhost, "name": name, **policy} for name, policy in policies.items()]


def export_of(**parts):
    kinds = ("users", "permissions", "topic_permissions", "parameters", "policies", "queues", "exchanges", "bindings")
    return {"vhosts": [{"name": "/"}]} | {kind: [] for kind in kinds} | parts


def our_cluster(*vhosts, caps=CAPS):
    """As the agent leaves it."""
    export = export_of(vhosts=[{"name": name} for name in vhosts], rabbit_version="4.3.5")
    for vhost in vhosts:
        export["policies"] += listed(vhost, limits.policies() | limits.shields())
        export["parameters"] += [
            {"vhost": vhost, "name": name, "component": "operator_policy", "value": value}
            for name, value in limits.operator_policies(caps).items()
        ]
    return export


def sides_of(source, target, *, inherits=True):
    apis = [DefinitionsApi(one) for one in (source, target)]
    apis[1].lists["plugin-status"] = [{"inherits_dead_lettering": inherits}]
    return Sides(apis[0].side("source"), apis[1].side("target")), apis[1]


@pytest.fixture
def draft(tmp_path, capsys):
    """The declared policies, and the differences that the comments name for each object."""

    def run(export):
        (file := tmp_path / "export.json").write_text(json.dumps(export))
        command.draft_teams(str(file), topology=True, force=True)
        text, named, heading = capsys.readouterr().out, defaultdict(str), ""
        for line in text.replace(r"\xe9", "é").splitlines():
            if not line.startswith("#   "):
                heading = line.partition("check the effective policy: ")[2]
            else:
                named[line[4:]] += heading
        assert "the cluster's limits" in text
        declared = declarations(as_environment(yaml.safe_load(text))).virtual_hosts
        return [policy for name, vhost in declared.items() for policy in listed(name, vhost.policies)], named

    return run


@pytest.fixture
def migrate(monkeypatch, capsys):
    """The policies that are sent to a new cluster, and the differences that are printed for each object."""

    def run(export, target=None):
        sides, api = sides_of(export, target or our_cluster("/"))
        migration = migration_of(accept_drops=tuple(one["name"] for one in export["queues"]))
        monkeypatch.setattr(topology_command, "open_sheet", lambda _: (migration, sides))
        with suppress(typer.Exit):  # for a stream that the target refuses
            topology_command.topology(yes=True)
        text = capsys.readouterr().out
        assert "the cluster's limits" in text
        assert not re.search(r"^(differs|manual|refused) ", text, re.MULTILINE)
        sent = [(re.fullmatch("policies/(.+)/(.+)", path), body) for _, path, body in api.calls]
        policies = [{"vhost": path[1], "name": path[2], **body} for path, body in sent if path]
        return policies, defaultdict(str, re.findall(r"^changes  (.+?): (.*)$", text, re.MULTILINE))

    return run


@pytest.fixture(params=["draft", "migrate"])
def tool(request):
    return request.getfixturevalue(request.param)


def on_target(policies, vhost, kind, name):
    cluster = our_cluster(vhost)
    regular = [policy for policy in policies if policy["name"] not in limits.policies()] + cluster["policies"]
    found = oracle.effective(regular, oracle.operator_policies(cluster), vhost, kind, name)

    # The plugin lets a queue drop if its policy asks for it, and a classic one with its own limit and exchange.
    for own, definition in zip(oracle.winners(regular, vhost, kind, name, "4.3.5"), found, strict=True):
        has_limit = own.keys() & {"max-length", "max-length-bytes"}
        if kind == "classic" and has_limit and own.get("dead-letter-exchange") == "dlx":
            definition["overflow"] = own.get("overflow", "drop-head")
        if own.get("overflow") == "drop-head":
            definition["overflow"] = "drop-head"
    return found


def meaning(definition, kind):
    """The keys that this type reads, with RabbitMQ's default for a full queue and the cluster's for the leader."""
    if kind == "exchange":
        return {key: value for key, value in definition.items() if key == "alternate-exchange"}
    found = {"queue-leader-locator": "balanced"} | definition
    if kind != "stream" and found.keys() & {"max-length", "max-length-bytes"}:
        found.setdefault("overflow", "drop-head")
    return {k: v for k, v in found.items() if k not in ("alternate-exchange", "ha-mode", "queue-mode", "queue-version")}


def test_every_difference_is_named_and_no_other(tool):
    seen = Counter()
    for seed in range(SEEDS):
        version = list(oracle.UNSUPPORTED)[seed % 3]
        export = oracle.random_export(Random(seed), version)
        policies, named = tool(export)
        for noun, vhost, name, old, new in oracle.resources(export):
            before = oracle.effective(export["policies"], oracle.operator_policies(export), vhost, old, name, version)
            after = on_target(policies, vhost, new, name)
            keys = set()
            for one, other in product([meaning(d, old) for d in before], [meaning(d, new) for d in after]):
                announced = {k for k, v in ANNOUNCED.get(new, {}).items() if k not in one and other.get(k) == v}
                if other.get("overflow") == "drop-head" and one.get("max-length") != 10:
                    announced -= {"max-length", "max-length-bytes"}  # the queue can reach them, and then drops messages
                keys |= {key for key in {*one, *other} - announced if one.get(key) != other.get(key)}
            said, where = named[f"{noun} {name} in {vhost}"], (seed, noun, name, vhost, before, after)
            if "same priority" in said:
                assert len(before) > 1 or len(after) > 1, where
            else:
                assert set(re.findall(r"([\w-]+) \S+ -> ", said)) == keys, where
            if new == "quorum":
                assert all("dead-letter-exchange" in definition for definition in after), where
            seen["tie" if "same priority" in said else "named" if said else "same"] += 1
    assert min(seen[outcome] for outcome in ("tie", "named", "same")) > 20


def test_regular_policies_are_kept_unless_they_told_classic_from_quorum_queues(tool):
    """Naming every difference would satisfy the test above."""
    compared = 0
    for seed in range(SEEDS):
        export = oracle.random_export(Random(seed), "3.13.7", ("shop",))
        policies, _ = tool(export)
        assert all(0 <= one["priority"] < limits.ABOVE_TEAMS for one in policies), seed
        for _, vhost, name, old, new in oracle.resources(export):

            def settings(policies, kind, version, vhost=vhost, name=name):
                found = (meaning(one, kind) for one in oracle.winners(policies, vhost, kind, name, version))
                return {frozenset(one.items() - DEAD_LETTERING.items()) for one in found}

            told_apart = any(
                oracle.winners([one], vhost, "classic", name, "3.13.7")
                != oracle.winners([one], vhost, "quorum", name, "3.13.7")
                and (old == "quorum" or oracle.winners([one], vhost, "classic", name, "3.13.7") == [{}])
                for one in export["policies"]
            )
            if not (new == "quorum" and told_apart):
                assert settings(policies, new, "4.3.5") == settings(export["policies"], old, "3.13.7"), (seed, name)
                compared += 1
    assert compared > SEEDS * 10


def test_a_second_migration_finds_nothing_to_do(migrate):
    for seed in range(30):
        export = oracle.random_export(Random(seed), "3.13.7")
        policies, _ = migrate(export)
        first, target = compare(sides_of(export, our_cluster("/"))[0]), our_cluster("/", "shop")
        target["policies"] += policies
        second = compare(sides_of(export, target)[0])
        assert [item for item in second.missing if item.kind == "policy"] == list(second.differing) == []
        assert second.changes == first.changes


def policy(name, pattern, priority, definition):
    return {"vhost": "/", "name": name, "pattern": pattern, "apply-to": "queues", "priority": priority} | {
        "definition": definition
    }


def queue(name, **arguments):
    arguments = {f"x-{key.replace('_', '-')}": value for key, value in arguments.items()}
    return {"vhost": "/", "name": name, "durable": True, "auto_delete": False, "arguments": arguments}


def test_a_mirroring_policy_still_shields_its_queue_from_a_ttl(tool):
    found = [policy("keep", "^payments$", 10, {"ha-mode": "all"}), policy("ttl", ".*", 0, {"message-ttl": 60000})]
    policies, named = tool(export_of(policies=found, queues=[queue("payments"), queue("other")]))
    assert [on_target(policies, "/", "quorum", name)[0].get("message-ttl") for name in ("payments", "other")] == [
        None,
        60000,
    ]
    assert not any(named.values())


def test_a_mirroring_policy_that_shields_nothing_is_left_out(tool):
    assert tool(export_of(policies=[policy("ha", "", 0, {"ha-mode": "all"})]))[0] == []


def test_a_stream_keeps_its_retention(tool):
    found = [policy("retention", "^events$", 0, {"max-length-bytes": 10**8})]
    policies, named = tool(export_of(policies=found, queues=[queue("events", queue_type="stream")]))
    assert on_target(policies, "/", "stream", "events") == [{"max-length-bytes": 10**8}]
    assert not any(named.values())


def test_arguments_count_where_the_cluster_overrides_them(tool):
    asked = {"log": 5000, "huge": 10**12, "raised": 5000}
    queues = [queue(name, queue_type="stream", max_length_bytes=size) for name, size in asked.items()]
    policies = [policy("cap", "", 0, {"max-length": 5}), policy("more", "^raised$", 1, {"max-length-bytes": 9000})]
    _, named = tool(export_of(policies=policies, queues=[*queues, queue("newest", overflow="drop-head")]))
    assert [named[f"queue {name} in /"] for name in ("log", "raised", "newest")] == ["", "", ""]
    assert named["queue huge in /"] in [f"max-length-bytes {10**12} -> {gib * 1024**3}" for gib in (1, 10)]  # by tool


@pytest.mark.parametrize("pattern", [r"\Qa\E", "(", "^(a|aa)+$"])
def test_a_pattern_that_cannot_be_evaluated_is_named(tool, monkeypatch, pattern):
    monkeypatch.setattr(policy_matching, "MATCH_SECONDS", 0.05)
    _, named = tool(export_of(policies=[policy("p", pattern, 0, {"expires": 5})], queues=[queue("a" * 90 + "b")]))
    assert "cannot be evaluated" in named["policy p in /"]


def test_a_cluster_of_this_project_has_no_differences(tool):
    source = our_cluster("/")
    source["policies"].append(policy("ttl", "^q", 0, {"message-ttl": 5, **DEAD_LETTERING}))
    source["queues"] = [queue(name, queue_type="quorum") for name in ("q", "r", "dead-letter", "amq.delayed.x")]
    assert not any(tool(source)[1].values())


def test_migrate_compares_with_what_the_target_already_has(migrate):
    target = our_cluster("/")
    target["policies"].append(policy("theirs", "", 5, {"message-ttl": 7}))
    assert migrate(export_of(queues=[queue("q")]), target)[1] == {"queue q in /": "message-ttl unset -> 7"}


@pytest.mark.parametrize(
    ("inherits", "what"),
    [
        (True, 'dead-letter-exchange "own" -> "dead-letter.filter"'),
        (False, 'dead-letter-exchange "own" -> unset, delivery-limit unset -> 20'),
    ],
)
def test_migrate_says_where_letters_go_under_a_policy_of_the_target(inherits, what):
    source = export_of(policies=[policy("own", "", 0, {"dead-letter-exchange": "own"})], queues=[queue("q")])
    target = our_cluster("/")
    target["policies"].append(policy("theirs", "", 5, {"queue-leader-locator": "balanced"}))

    [change] = compare(sides_of(source, target, inherits=inherits)[0], migration_of()).changes
    assert (change.what, change.drops) == (what, not inherits)


def test_migrate_adds_no_dead_lettering_that_the_agent_cannot_set_up(migrate):
    export = export_of(
        vhosts=[{"name": "shop"}], policies=[policy("ttl", "", 0, {"message-ttl": 5}) | {"vhost": "shop"}]
    )
    assert "dead-letter-exchange" in migrate(deepcopy(export))[0][0]["definition"]
    export["exchanges"] = [queue("dead-letter") | {"vhost": "shop", "type": "topic"}]
    assert [one["definition"] for one in migrate(export)[0]] == [{"message-ttl": 5}] * 2


def test_json_lists_every_name_and_a_draft_counts_the_rest(tmp_path, monkeypatch):
    export = export_of(policies=[policy("cap", "", 0, {"max-length": 5})], queues=[queue(f"q{n}") for n in range(130)])
    monkeypatch.setattr(
        topology_command, "open_sheet", lambda _: (migration_of(), sides_of(export, our_cluster("/"))[0])
    )
    [change] = json.loads(CliRunner().invoke(app, ["migrate", "topology", "--json"]).stdout)["policy_changes"]
    assert (change["what"], len(change["names"])) == ('overflow "drop-head" -> "reject-publish"', 130)
    (file := tmp_path / "export.json").write_text(json.dumps(export))
    assert "#   and 30 more in /\n" in CliRunner().invoke(app, ["draft-teams", str(file)]).stdout
