"""Virtual hosts and users in an environment file."""

import json
import random

import pytest
import yaml

from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.cluster.policy_choice import KINDS, QUORUM
from rabbitmq_ec2.migration.definitions.policy_matching import NEWEST, reach
from rabbitmq_ec2.settings.findings import EnvironmentErrors
from rabbitmq_ec2.settings.instance_types import TESTED_QUEUES
from rabbitmq_ec2.settings.live_settings import declarations
from rabbitmq_ec2.settings.load import load_environment
from tests.unit.settings.environment_files import ENVIRONMENTS

LOCAL = yaml.safe_load((ENVIRONMENTS / "local.yaml").read_text())
BASE = yaml.safe_dump({key: value for key, value in LOCAL.items() if not key.startswith(("virtual_", "users"))})


@pytest.fixture
def declare(tmp_path):
    def declared(text):
        (tmp_path / "local.yaml").write_text(BASE + text)
        return declarations(load_environment("local", tmp_path))

    return declared


def team(keys):
    return f"virtual_hosts: {{shop: {{owner: checkout, {keys}}}}}\n"


def users(*names):
    return f"users: {json.dumps({name: {'virtual_host': '/'} for name in names})}"


def test_a_team_inherits_what_it_does_not_set(declare):
    found = declare(
        team("queues: {max_length_bytes: 2MiB}, max_queues: 0")
        + "users: {orders: {virtual_host: shop, permissions: {/: {read: ^a}}}}"
    )
    assert (found.caps("shop").max_length_bytes, found.caps("shop").max_length) == (2 * 1024**2, 1_000_000)
    assert found.virtual_hosts["shop"].limits == {"max-queues": 3}
    assert found.users["orders"].permissions == {
        "shop": {"configure": ".*", "write": ".*", "read": ".*"},
        "/": {"configure": "", "write": "", "read": "^a"},
    }


def test_limits_for_all_teams_apply_where_a_team_sets_none(declare):
    shop = team("max_connections: 0")
    assert declare(shop).virtual_hosts["shop"].limits == {"max-connections": 0}
    found = declare(shop + "virtual_host_limits: {max_queues: 7, max_connections: 9, max_bytes: 2MiB}")
    stored = Declarations.parse(found.packed()).virtual_hosts["shop"]
    assert (stored.limits, stored.max_bytes) == ({"max-connections": 0, "max-queues": 10}, 2 * 1024**2)


@pytest.mark.parametrize("name", ["local", "development", "staging", "production"])
def test_shipped_environments_limit_every_team(name):
    environment = load_environment(name, ENVIRONMENTS)
    limits = environment.virtual_host_limits
    assert (limits.max_queues, limits.max_connections) == (200, 500)
    assert (limits.max_channels, limits.max_consumers) == (4000, 2000)
    assert declarations(environment).queues.stream_bytes == 1024**3


def test_a_stream_gets_the_lower_of_its_two_caps(declare):
    for queues, mib in (("max_stream_bytes: 2MiB", 2), ("max_stream_bytes: 9MiB, max_length_bytes: 3MiB", 3)):
        stored = Declarations.parse(declare(team(f"queues: {{{queues}}}")).packed())
        assert (stored.caps("shop").stream_bytes, stored.caps("other").stream_bytes) == (mib * 1024**2, 1024**3)


@pytest.mark.parametrize(
    ("instance", "share"),
    [("m7i.large", 0.5), ("t3.small", 0.125), ("r7i.large", 0.5), ("c7i.2xlarge", 1), ("m7i.24xlarge", 2)],
)
def test_the_alarm_on_queues_scales_with_the_scarcer_of_cpu_and_memory(tmp_path, instance, share):
    for alarms, expected in (({}, int(TESTED_QUEUES * share)), ({"max_queues": 7}, 7)):
        file = LOCAL | {"instance": LOCAL["instance"] | {"type": instance}, "alarms": alarms}
        (tmp_path / "local.yaml").write_text(yaml.safe_dump(file))
        assert load_environment("local", tmp_path).queue_alarm_threshold == expected


def test_a_budget_needs_the_plugin(tmp_path):
    old = {"rabbitmq": "4.0.5", "erlang": "27.3.4.1", "delayed_plugin": "4.0.7"}
    versions = LOCAL["versions"] | {
        name: {"version": version, "source": "distribution"} for name, version in old.items()
    }
    file = LOCAL | {"versions": versions, "virtual_host_limits": {"max_bytes": "1GiB"}}
    (tmp_path / "local.yaml").write_text(yaml.safe_dump(file))
    with pytest.raises(EnvironmentErrors, match="budgets need RabbitMQ"):
        load_environment("local", tmp_path)


def test_arguments_keep_their_types_and_never_become_references(declare):
    found = declare(team("definitions: {queues: [{name: 007, arguments: {a: 1, b: '1', c: true, d: ['{{x}}']}}]}"))
    assert "{{" not in found.packed()
    arguments = Declarations.parse(found.packed()).virtual_hosts["shop"].queues["007"]["arguments"]
    assert json.dumps(arguments) == '{"a": 1, "b": "1", "c": true, "d": ["{{x}}"]}'


@pytest.mark.parametrize(
    ("policy", "exchange"),
    [
        ("definition: {message-ttl: 1}", "dead-letter.filter"),
        ("definition: {dead-letter-exchange: own}", "own"),
        ("definition: {message-ttl: 1}, apply-to: all", "dead-letter.filter"),
        ("definition: {message-ttl: 1}, apply_to: queues", "dead-letter.filter"),
        ("definition: {max-age: 1D}, apply_to: queues", None),
    ],
)
def test_a_quorum_queue_policy_inherits_dead_lettering(declare, policy, exchange):
    found = declare(team(f"policies: {{p: {{pattern: x, {policy}}}}}")).virtual_hosts["shop"].policies["p"]
    assert found["definition"].get("dead-letter-exchange") == exchange


@pytest.mark.parametrize("target", ["all", "queues", "quorum_queues", "classic_queues", "streams", "exchanges"])
@pytest.mark.parametrize(
    "definition",
    [
        {"message-ttl": 1},
        {"max-length-bytes": 1},
        {"delivery-limit": 1},
        {"max-age": "1D"},
        {"alternate-exchange": "other"},
        {"dead-letter-routing-key": "key"},
        {"dead-letter-exchange": "dead-letter"},
        {"dead-letter-strategy": "at-most-once"},
    ],
    ids=str,
)
def test_inheriting_dead_lettering_changes_nothing_else(declare, target, definition):
    asked = {"pattern": "x", "apply-to": target, "priority": 3, "definition": definition}
    written = {"p": {"pattern": "x", "apply_to": target, "priority": 3, "definition": definition}}
    written["p:classic_queues"] = {"pattern": "^other$", "definition": {"expires": 1}}
    made = Declarations.parse(declare(team(f"policies: {json.dumps(written)}")).packed()).virtual_hosts["shop"].policies
    assert made["p:classic_queues"]["pattern"] == "^other$"
    assert list(made)[-1] == "p", "it is narrowed only after its other parts exist"
    ours = {"dead-letter-exchange": "dead-letter.filter", "dead-letter-strategy": "at-least-once"}
    for kind in KINDS:
        applied = [one for one in made.values() if one["pattern"] == "x" and kind in reach(one, NEWEST)]
        wanted = [(ours if kind == QUORUM else {}) | definition] if kind in reach(asked, NEWEST) else []
        assert [one["definition"] for one in applied] == wanted
        assert all(one["priority"] == 3 for one in applied)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (users("administrator-2"), "reserves"),
        (users("erlang_cookie"), "reserves"),
        (users("api", "api-2"), "when its secret rotates"),
        (users("a/b"), "part of a secret's name"),
        (users("a*"), "part of a secret's name"),
        (users(*map(str, range(1001))), "the limit is 1,000"),
        (team("") + "users: {a: {virtual_host: shpo}}", "Did you mean shop?"),
        ("users: {a: }", "a mapping"),
        ("virtual_hosts: {a: 1}", "a mapping"),
        ("virtual_hosts: {..: {owner: x}}", "cannot address"),
        (f"virtual_hosts: {{{'é' * 128}: {{owner: x}}}}", "255 bytes"),
        (team("definitions: {bindings: [{source: a, destination: b, routing_key: a~b, arguments: {n: 1}}]}"), "fails"),
        (team("queues: {max_length: 1}"), "below the minimum"),
        (team("policies: {quorum-queues: {pattern: x, definition: {a: 1}}}"), "reserves"),
        (team("policies: {p: {pattern: x, definition: {a: }}}"), "not a string"),
        (team(f"policies: {{p: {{pattern: x, definition: {{message-ttl: {2**63 - 1}}}}}}}"), "200 years"),
        (team(f"definitions: {{queues: [{{name: a, arguments: {{x-consumer-timeout: {10**13}}}}}]}}"), "200 years"),
        (team("definitions: {queues: [{name: dead-letter}]}"), "reserves"),
        ("virtual_hosts: {rabbitmq-ec2-probe: {owner: x}}", "reserves"),
        (team("definitions: {queues: [{name: a}, {name: a}]}"), "declared twice"),
        (team("definitions: {queues: [{name: a, vhost: other}]}"), "listed under shop"),
        (team("definitions: {queues: [{name: a, durabel: true}]}"), "Did you mean `durable`?"),
        (team(f"policies: {{p: {{pattern: {random.randbytes(80_000).hex()}, definition: {{a: 1}}}}}}"), "compressed"),
    ],
    ids=lambda value: value[-30:] if len(value) < 500 else "large",
)
def test_a_mistake_is_one_finding(declare, text, reason):
    with pytest.raises(EnvironmentErrors) as raised:
        declare(text)
    [finding] = raised.value.findings
    assert reason in str(finding)


def test_a_read_only_user_has_a_tag_and_no_permissions(declare):
    user = declare("users: {dev: {virtual_host: /, read_only: true}}").users["dev"]

    assert (user.tags, user.permissions) == (["read-only:%2F"], {})


@pytest.mark.parametrize("more", ["tags: [management]", "permissions: {/: {read: '.*'}}"])
def test_a_read_only_user_can_have_no_other_access(declare, more):
    with pytest.raises(EnvironmentErrors, match="a read-only user can have no other access"):
        declare(f"users: {{dev: {{virtual_host: /, read_only: true, {more}}}}}")


def test_a_read_only_users_virtual_host_must_fit_into_its_tag(declare):
    def declared(name):
        return declare(
            f"virtual_hosts: {{{name}: {{owner: a}}}}\nusers: {{dev: {{virtual_host: {name}, read_only: true}}}}"
        )

    assert len(declared("x" * 245).users["dev"].tags[0]) == 255
    with pytest.raises(EnvironmentErrors, match="does not fit into a user's tag"):
        declared("x" * 246)
