"""A cluster's own shovels and upstreams are no services, and a rollback is not complete while one feeds the target."""

import time

import pytest
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.migration.cli import wave_commands
from rabbitmq_ec2.migration.clusters.view import look
from rabbitmq_ec2.migration.file.model import Service
from rabbitmq_ec2.migration.plan.progress import missing
from rabbitmq_ec2.migration.plan.waves import Wave
from rabbitmq_ec2.migration.preflight.checks import roles
from rabbitmq_ec2.migration.preflight.facts import read_case
from rabbitmq_ec2.migration.shovel.directions import Intent, direction
from tests.unit.migration.fake_pair import FakePair
from tests.unit.migration.fake_side import connect, queue
from tests.unit.migration.test_checks import World
from tests.unit.migration.test_draft import drafted

HERE = "amqp:///%2F"
PARTNER = "amqps://me:s3cret@partner:5671/theirs?verify=verify_peer"
WITH_LOGIN = "amqps://app:s3cret@source:5671/%2f"
AT_TWIN = "amqp://app:s3cret@twin/%2f"


def shovel(origin, destination, vhost="/"):
    value = {"src-uri": origin, "dest-uri": destination}
    return {"component": "shovel", "vhost": vhost, "name": "feed", "value": value}


def upstream(uri=PARTNER, vhost="/"):
    return {"component": "federation-upstream", "vhost": vhost, "name": "feed", "value": {"uri": uri}}


@pytest.fixture
def pair(monkeypatch):
    pair = FakePair()
    monkeypatch.setattr(time, "sleep", lambda _: None)
    monkeypatch.setattr(wave_commands, "open_sheet", lambda _: (pair.migration, pair.sides))
    return pair


def abort(*options):
    result = CliRunner().invoke(app, ["migrate", "abort", "--absent", "app", *options])
    assert "s3cret" not in result.output
    return result.exit_code, " ".join(result.output.split())


@pytest.mark.parametrize(
    "relay",
    [
        upstream(),
        shovel(PARTNER, HERE),
        shovel(PARTNER, "amqp://"),
        shovel(PARTNER, WITH_LOGIN),
        shovel([HERE, PARTNER], [PARTNER, "amqp://app:s3cret@[::1]:5672"]),
        shovel(PARTNER, "amqp://broker/ignored?hostname=vhost:%2F"),
        shovel(HERE, HERE),
        shovel("amqp:///other", HERE, vhost="other"),
    ],
)
def test_abort_fails_while_one_can_deliver_to_the_target_unless_it_is_kept(pair, relay):
    pair.target.lists["parameters"] = [relay]
    name = f"the target's {relay['component']} feed in {relay['vhost']}"

    code, said = abort("--keep", "another")
    assert (code, "safe:" in said) == (1, False)
    assert f"left {name} can still deliver there" in said
    assert "--keep feed" in said

    code, said = abort("--keep", "feed")
    assert code == 0
    assert f"{name} stays" in said
    assert pair.target.lists["parameters"] == [relay]


@pytest.mark.parametrize(
    ("relay", "is_named"),
    [
        (shovel(HERE, PARTNER), True),
        (shovel(HERE, "amqp://me:s3cret@partner"), True),
        (shovel(WITH_LOGIN, PARTNER), True),
        (shovel(PARTNER, "amqp:///other", vhost="other"), False),
        (upstream(vhost="other"), False),
    ],
)
def test_one_that_delivers_elsewhere_does_not_fail_an_abort(pair, relay, is_named):
    pair.target.lists["parameters"] = [relay]
    code, said = abort()
    assert (code, "feed" in said) == (0, is_named)


def test_abort_ends_although_the_queue_is_never_empty_and_leaves_its_shovel_running(pair, monkeypatch):
    monkeypatch.setattr(time, "sleep", lambda _: pytest.fail("it waits for the queue"))
    pair.target.lists["parameters"] = [shovel(PARTNER, HERE)]
    pair.target.holds(queue("q", 5))

    assert abort()[0] == 1
    assert pair.shovels() == ["back q"]


def test_abort_ends_although_a_kept_one_refills_a_queue_whenever_its_shovel_is_removed(pair, monkeypatch):
    waits = iter(range(20))
    monkeypatch.setattr(time, "sleep", lambda _: next(waits, None) is not None or pytest.fail("it never ends"))
    pair.target.lists["parameters"] = [shovel(PARTNER, HERE)]
    pair.target.holds(queue("q", type="quorum"))
    pair.target.messages = {"q"}

    code, said = abort("--keep", "feed")
    assert code == 0
    assert "q (/) was emptied, and has received messages since" in said
    assert any(method == "PUT" and path.endswith("back q") for method, path, _ in pair.target.calls)


def test_the_backlog_of_a_shovel_that_was_never_on_the_source_does_not_fail_an_abort(pair):
    pair.target.lists["parameters"] = [shovel(WITH_LOGIN, PARTNER)]
    pair.target.holds(queue("q"), queue("native", 5))
    connect(pair.target, "native", name="Shovel feed")
    assert abort()[0] == 0


@pytest.mark.parametrize("name", ["Shovel theirs", "forgotten"])
def test_abort_fails_while_an_unlisted_client_publishes_on_the_target(pair, name):
    connect(pair.target, user="partner", name=name, published=3)
    connect(pair.target, user="idle")

    code, said = abort()
    assert code == 1
    assert f"still publish on the target: {name} (user partner). Point" in said
    assert abort("--keep", "partner")[0] == 0


@pytest.mark.parametrize(
    ("relay", "name"),
    [
        (shovel(WITH_LOGIN, PARTNER), "Shovel feed"),
        (shovel(PARTNER, WITH_LOGIN), "Shovel feed"),
        (shovel(WITH_LOGIN, WITH_LOGIN), "Shovel feed"),
        (shovel("amqp://app:s3cret@[::1]", "amqp://me:s3cret@partner"), "Shovel feed"),
        (upstream(WITH_LOGIN, vhost="other"), "Federation link (upstream: feed, policy: all)"),
    ],
)
def test_one_that_logs_in_is_not_drafted_and_does_not_hold_up_a_service_with_its_user(pair, relay, name):
    pair.source.lists["parameters"] = [relay]
    connect(pair.source, "export", name=name, published=5)
    connect(pair.target, "q")
    wave = Wave(1, {"app": Service(owner="team", user="app", consumes=("q",))})

    assert drafted(pair.source) is None
    assert missing(wave, "target", look(pair.sides.source), look(pair.sides.target)) == {}


@pytest.mark.parametrize("own", [[], [shovel(HERE, PARTNER)], [shovel(WITH_LOGIN, PARTNER) | {"name": "fee"}]])
def test_another_brokers_shovel_is_drafted(pair, own):
    pair.source.lists["parameters"] = own
    connect(pair.source, "q", name="Shovel feed")
    assert list(drafted(pair.source)) == ["Shovel feed"]


@pytest.mark.parametrize("side", ["source", "target"])
@pytest.mark.parametrize("user", ["app", "none"])
def test_a_wave_waits_for_a_stopped_shovel_that_has_the_name_of_a_local_one(pair, side, user):
    pair.source.lists["parameters"] = [shovel(WITH_LOGIN, PARTNER)]
    connect(pair.source, name="Shovel feed", user=user)
    wave = Wave(1, {"Shovel feed": Service(owner="team", consumes=("q",))})

    assert missing(wave, side, look(pair.sides.source), look(pair.sides.target)).keys() == {"Shovel feed"}


def test_a_wave_waits_for_another_brokers_shovel_that_has_the_name_of_a_local_one(pair):
    pair.source.lists["parameters"] = [shovel(HERE, PARTNER)]
    connect(pair.source, name="Shovel feed", user="none")
    connect(pair.source, "q", name="Shovel feed")
    wave = Wave(1, {"Shovel feed": Service(owner="team", consumes=("q",))})

    assert missing(wave, "target", look(pair.sides.source), look(pair.sides.target)).keys() == {"Shovel feed"}


@pytest.mark.parametrize(
    ("own", "name"),
    [
        (shovel(HERE, AT_TWIN), "Shovel feed"),
        (shovel(AT_TWIN, HERE), "Shovel feed"),
        (shovel(WITH_LOGIN, AT_TWIN), "Shovel feed"),
        (shovel("amqp://local:s3cret@localhost/%2f", AT_TWIN), "Shovel feed"),
        (shovel("amqp:///out", AT_TWIN), "Shovel feed"),
        (shovel(HERE, "amqp://app:s3cret@localhost:5673"), "Shovel feed"),
        (upstream(AT_TWIN), "Federation link (upstream: feed, policy: all)"),
        (upstream(AT_TWIN, vhost="other"), "Federation link (upstream: feed, policy: all)"),
    ],
)
def test_the_counterpart_on_a_site_from_the_same_template_is_drafted(pair, own, name):
    pair.source.lists["parameters"] = [own]
    connect(pair.source, "q", name=name)
    assert len(drafted(pair.source) or ()) == 1


def test_a_queue_returns_to_the_sources_shovel_that_logs_in_until_the_target_has_its_copy(pair):
    pair.source.lists["parameters"] = [shovel(WITH_LOGIN, PARTNER)]
    pair.target.holds(queue("q", 5))
    connect(pair.source, "q", name="Shovel feed")

    def wanted():
        views = look(pair.sides.source), look(pair.sides.target)
        return direction(("/", "q"), *views, None, Intent(returning=[("/", "q")]))

    assert wanted() == "back"
    connect(pair.target, "q", name="Shovel feed", user="none")
    assert wanted() is None


def test_a_kept_shovel_excuses_only_the_queue_that_it_feeds(pair, monkeypatch):
    waits = iter(range(20))
    monkeypatch.setattr(time, "sleep", lambda _: next(waits, None) is not None or pair.target.messages.clear())
    relay = shovel(PARTNER, HERE)
    relay["value"]["dest-queue"] = "native"
    pair.target.lists["parameters"] = [relay]
    pair.target.messages = {"q"}

    code, said = abort("--keep", "feed")
    assert (code, "They stay on the target" in said, pair.target.messages) == (0, False, set())


def test_preflight_does_not_take_a_shovel_for_the_service_whose_user_it_has():
    world = World()
    world.services["billing"]["user"] = "app"
    world.source.lists["connections"] = [{"name": "billing-address", "user": "app", "vhost": "/"}]
    world.source.lists["connections"].append(
        {"name": "own", "user": "app", "vhost": "/", "user_provided_name": "Shovel feed"}
    )
    consumer = {"queue": {"vhost": "/", "name": "export"}, "channel_details": {"connection_name": "own"}}
    world.source.lists["consumers"].append(consumer)
    world.source.lists["parameters"] = [shovel(WITH_LOGIN, PARTNER)]

    assert list(roles(read_case(*world.sheet()))) == []
