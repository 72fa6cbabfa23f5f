"""Secrets: readable by root alone, and never where others can read them."""

import json
from pathlib import Path

import pytest

from rabbitmq_ec2.cluster.commands import Result
from rabbitmq_ec2.cluster.consul import gossip_config
from rabbitmq_ec2.cluster.errors import Refusal
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.node.credentials import logins
from rabbitmq_ec2.node.machine.services import RABBITMQ
from rabbitmq_ec2.node.steps.consul import consul
from rabbitmq_ec2.node.steps.rabbitmq import rabbitmq
from rabbitmq_ec2.node.steps.secrets import secrets
from tests.unit.node.world import COOKIE, GOSSIP_KEY, INSTANCE, USERS, World, cluster_of, mode_of

PASSWORDS = [login.password for login in USERS.values()]
ALL = [*PASSWORDS, COOKIE.value, GOSSIP_KEY.value]


def readable_by_others(root: Path) -> str:
    files = [path for path in root.rglob("*") if path.is_file() and path.stat().st_mode & 0o004]
    return "\n".join(path.read_text(errors="replace") for path in files)


def test_secrets_come_from_their_arns_with_their_version(world: World) -> None:
    found = logins.fetch(world.aws.secretsmanager, INSTANCE.secrets, {})
    assert found.users == USERS
    assert (found.erlang_cookie, found.consul_gossip_key) == (COOKIE, GOSSIP_KEY)


def test_stored_logins_are_for_root_alone(world: World) -> None:
    secrets(world.boot())
    assert mode_of(world.paths.secrets) == "0o700"
    files = sorted(world.paths.secrets.iterdir())
    assert [path.name for path in files] == ["administrator.json", "monitoring.json"]
    assert {mode_of(path) for path in files} == {"0o600"}
    assert logins.stored(world.paths, "monitoring") == USERS["monitoring"]


def test_a_second_fetch_takes_over_a_rotated_password(world: World) -> None:
    secrets(world.boot())
    rotated = (json.dumps({"username": "monitoring", "password": "rotated"}), "next")
    world.secrets.values["arn:monitoring"] = rotated
    secrets(world.boot())
    assert logins.stored(world.paths, "monitoring").password == "rotated"


@pytest.mark.parametrize(
    ("arn", "value"),
    [
        ("arn:erlang_cookie", "too-short"),
        ("arn:erlang_cookie", "C" * 31 + "\n"),
        ("arn:consul_gossip_key", "G" * 33),
        ("arn:administrator", "no JSON at all"),
        ("arn:administrator", '{"username": "administrator"}'),
        ("arn:monitoring", '{"username": "", "password": "secret-thing"}'),
        ("arn:monitoring", '{"username": "monitoring", "password": 7}'),
        ("arn:monitoring", "[]"),
    ],
)
def test_a_secret_of_the_wrong_form_is_refused_by_name_and_without_its_content(
    arn: str, value: str, world: World
) -> None:
    world.secrets.values[arn] = (value, "1")
    with pytest.raises(Refusal) as refused:
        logins.fetch(world.aws.secretsmanager, INSTANCE.secrets, {})
    assert refused.value.where == arn
    assert value not in str(refused.value) + refused.value.remedy


def test_nothing_secret_is_in_arguments_logs_or_files_that_others_can_read(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    world.cluster_runs(*cluster_of("local").node_names)
    world.loopback.on("GET /v1/agent/self", {})
    world.loopback.on("GET /v1/status/leader", "10.77.1.5:8300")
    context = world.boot()
    for step in (secrets, consul, rabbitmq):
        step(context)
    said = caplog.text + json.dumps(world.programs.calls) + json.dumps(world.dynamodb.item(f"boot/{context.host.node}"))
    for secret in ALL:
        assert secret not in said
        assert secret not in readable_by_others(world.paths.root)


def test_a_starting_broker_imports_nothing(world: World) -> None:
    world.cluster_runs(*cluster_of("local").node_names)
    world.loopback.on("GET /v1/status/leader", "10.77.1.5:8300")
    definitions, imported = world.paths.rabbitmq_etc / "definitions.json", []
    world.systemd.on_start[RABBITMQ] = lambda: imported.append(json.loads(definitions.read_text()))
    rabbitmq(world.boot())
    assert imported == [{}]


@pytest.mark.parametrize("failures", [0, 3])
def test_a_new_cluster_gets_both_users_although_imports_fail_halfway(world: World, failures: int) -> None:
    world.cluster_runs(*cluster_of("local").node_names)
    world.loopback.on("GET /v1/status/leader", "10.77.1.5:8300")
    tags, permitted, codes = {}, set(), [70] * failures

    def whoami(_):
        name = world.loopback.logins[-1][0]
        return Answer(200, {"tags": tags[name]}) if name in tags else Answer(401, {})

    def import_file(call):
        document = json.loads(Path(call[2]).read_text())
        tags.update({user["name"]: user["tags"] for user in document["users"]})
        if codes:
            return Result(codes.pop(), "timeout")
        permitted.update(one["user"] for one in document["permissions"])
        return Result(0, "")

    world.loopback.answers["GET /api/whoami"] = whoami
    world.programs.react("rabbitmqctl", "import_definitions", reaction=import_file)
    rabbitmq(world.boot())
    assert permitted == {"administrator", "monitoring"}
    assert not (world.paths.rabbitmq_etc / "login.json").exists()


def test_printing_credentials_shows_no_secret() -> None:
    shown = repr(logins.Secrets(USERS, COOKIE, GOSSIP_KEY))
    assert [secret for secret in ALL if secret in shown] == []


def test_the_gossip_key_is_32_bytes_for_consul(world: World) -> None:
    import base64

    key = json.loads(gossip_config(GOSSIP_KEY.value))["encrypt"]
    assert base64.b64decode(key) == GOSSIP_KEY.value.encode()
    assert len(base64.b64decode(key)) == 32
