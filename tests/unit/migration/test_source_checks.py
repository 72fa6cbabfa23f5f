"""What the commands say about the source's parameters, users and limits, and about the target's series."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.migration.cli import switch_commands, wave_commands
from rabbitmq_ec2.migration.clusters.view import look
from rabbitmq_ec2.migration.definitions import parameters
from rabbitmq_ec2.migration.file.model import Service
from rabbitmq_ec2.migration.shovel.following import Follower
from rabbitmq_ec2.operations.errors import OperationError
from tests.unit.migration.fake_pair import FakePair
from tests.unit.migration.fake_side import queue
from tests.unit.migration.test_checks import World


def parameter(component, name="feed"):
    return {"component": component, "vhost": "other", "name": name, "value": {"uri": "amqp://me:s3cret@partner"}}


@pytest.mark.parametrize("is_copied", [False, True])
@pytest.mark.parametrize("component", ["shovel", "federation-upstream"])
def test_what_moves_messages_is_named_until_it_has_left_the_source(component, is_copied):
    world = World()
    world.source.lists["parameters"] = [parameter(component), parameter("vhost-limits")]
    world.target.lists["parameters"] = [parameter(component)] * is_copied

    [finding] = world.findings()
    [left] = parameters.left_behind(world.sheet()[1])
    assert finding.severity == "unknown"
    assert f"{component} feed in other is {'on both' if is_copied else 'not copied'}" in left
    assert "s3cret" not in f"{finding}{left}"


def test_other_parameters_are_notes_until_the_target_has_them():
    world = World()
    names = ("cluster_name", "internal_cluster_id", "mqtt_default_vhosts", "copied")
    world.source.lists["global-parameters"] = [{"name": name} for name in names]
    world.target.lists["global-parameters"] = [{"name": "copied"}]

    [note] = parameters.notes(world.sheet()[1])
    assert "mqtt_default_vhosts" in note
    assert [finding.severity for finding in world.findings()] == ["note"]


def test_plugins_off_keeps_a_copied_shovel_running():
    pair = FakePair()
    pair.target.lists["parameters"] = [parameter("shovel")]
    plugins = []
    environment = SimpleNamespace(broker=SimpleNamespace(plugins=plugins))
    target = replace(pair.sides.target, deployment=SimpleNamespace(environment=environment))

    with pytest.raises(OperationError, match="would stop the target's shovel feed"):
        parameters.require_unused(target)
    plugins.append("rabbitmq_shovel")
    parameters.require_unused(target)


@pytest.mark.parametrize(("name", "severities"), [("app", ["unknown"]), ("unused", [])])
def test_a_user_that_is_left_out_matters_if_a_service_logs_in_with_it(name, severities):
    world = World()
    world.definitions["users"] = [{"name": name, "password_hash": "", "hashing_algorithm": "", "tags": ["protected"]}]
    assert [finding.severity for finding in world.findings()] == severities


@pytest.mark.parametrize(
    ("source", "target", "expected"),
    [
        (14, None, {"source": "no-go", "target": "no-go"}),
        (15, -1, {"source": "note"}),
        (None, 0, {"target": "no-go"}),
        (17, 17, {}),
    ],
)
def test_twelve_shovels_and_two_clients_are_compared_with_both_limits(source, target, expected):
    world = World()
    world.source.lists["queues"] += [queue(f"parked{number}", durable=True) for number in range(11)]
    world.source.lists["queues"] += [queue("log", type="stream"), queue("own", exclusive=True), queue("q", vhost="x")]
    world.source.lists["connections"].append({"name": "running", "user": "migration / forward billing", "vhost": "/"})
    for api, limit in ((world.source, source), (world.target, target)):
        api.lists["vhost-limits"] = [] if limit is None else [{"vhost": "/", "value": {"max-connections": limit}}]

    found = {one.where: one.severity for one in world.findings() if "`max-connections` to 17" in one.remedy}
    assert found == {f"the {side}'s operator": severity for side, severity in expected.items()}


@pytest.mark.parametrize("version", ["4.2.9", "4.5.0", "4.30.0", "5.0.0-rc.1"])
def test_preflight_names_an_untested_series(version):
    world = World()
    world.target.lists["overview"]["rabbitmq_version"] = version
    [finding] = world.findings()
    assert finding.severity == "unknown"
    assert "too large" in finding.what


@pytest.mark.parametrize("version", ["4.3.9", "4.4.2", "4.5.0"])
@pytest.mark.parametrize("command", ["run", "back 1", "abort", "shovel on"])
def test_a_command_warns_of_an_untested_series_before_its_first_shovel(command, version, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    pair = FakePair()
    pair.target.lists["overview"]["rabbitmq_version"] = version
    monkeypatch.setattr(Follower, "follow", interrupt)
    for module in (switch_commands, wave_commands):
        monkeypatch.setattr(module, "open_sheet", lambda _: (pair.migration, pair.sides))

    result = CliRunner().invoke(app, ["migrate", *command.split()])
    assert result.exit_code == 130, result.output
    assert ("may lose messages" in result.output) == (version == "4.5.0")


def test_renewing_an_expiring_queue_takes_a_connection_on_the_source():
    world = World()
    world.source.lists["queues"][0]["arguments"] = {"x-expires": 60_000}
    world.source.lists["vhost-limits"] = [{"vhost": "/", "value": {"max-connections": 4}}]
    assert [one.severity for one in world.findings() if "max-connections" in one.remedy] == ["no-go", "note"]


@pytest.mark.parametrize(("tags", "expected"), [(["managed:cluster"], ["orders", "orders-2"]), ([], ["orders-2"])])
def test_a_service_is_recognized_under_the_second_login_of_a_managed_user(tags, expected):
    pair = FakePair()
    pair.target.lists["users"] = [{"name": "orders-2", "tags": tags}]
    pair.target.lists["connections"] = [{"name": "a -> b", "vhost": "/", "user": "orders-2"}]

    view = look(pair.sides.target)
    assert [user for user in ("orders", "orders-2") if view.of("shop", Service(owner="team", user=user))] == expected
