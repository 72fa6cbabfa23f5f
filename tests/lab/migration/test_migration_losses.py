"""A backlog that expires while no command runs is reported, and two migrations do not cut each other off."""

from contextlib import ExitStack
from itertools import count

import pytest

from rabbitmq_ec2.migration.clusters.view import look
from rabbitmq_ec2.migration.definitions import topology
from rabbitmq_ec2.migration.shovel.shovels import Shovels
from rabbitmq_ec2.operations.errors import ExitCode
from tests.lab.migration.migrating import Migrating, declare, publish, target_broker, until
from tests.lab.support.brokers import broker_image, plain_brokers, quoted
from tests.releases import check_out

pytestmark = [
    pytest.mark.lab,
    pytest.mark.drill,
    # A shovel or link restarts when its destination or its login is gone.
    pytest.mark.expects_crash(
        process="rabbit_shovel|rabbit_federation", reason="shutdown|NOT_FOUND|noproc|auth_failure", loops=True
    ),
    pytest.mark.expects_crash(
        process="amqp_gen_consumer",
        reason="unexpected_delivery_and_no_default_consumer|reached_max_restart_intensity",
        loops=True,
    ),
]

RELEASE_0_12 = "528d66da"


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    with (
        plain_brokers(broker_image(), tmp_path_factory.mktemp("old"), 1, plugins=(), cluster=55) as source,
        target_broker(tmp_path_factory.mktemp("new"), cluster=58) as target,
    ):
        yield source, target


@pytest.fixture(scope="module")
def second_target(tmp_path_factory):
    with target_broker(tmp_path_factory.mktemp("other"), cluster=59) as target:
        target.api("PUT", "cluster-name", {"name": "other"})
        yield target


@pytest.fixture
def new_shop(tmp_path):
    """Makes a migration with its own virtual host, in which each queue has an exchange of the same name."""
    numbers = count()

    def new_shop(source, target, queues, **arguments):
        name = f"worker{next(numbers)}"
        (tmp_path / name).mkdir()
        shop = stack.enter_context(Migrating(source, target, tmp_path / name, **{name: {"consumes": queues}}))
        with shop.channel(source) as channel:
            for queue in queues:
                declare(channel, queue, queue, **arguments)
        shop.copy_topology()
        return shop, name

    with ExitStack() as stack:
        yield new_shop


def leftovers(side):
    paths = ("users", "policies", "parameters", "exchanges", "global-parameters")
    names = {item["name"] for path in paths for item in side.api("GET", path)}
    return sorted(name for name in names if name.startswith("migration") and not name.startswith("migration moved "))


def test_only_the_queue_that_expired_with_a_backlog_fails_a_rollback(pair, new_shop):
    queues = ["filled", "empty"]
    shop, worker = new_shop(*pair, queues, expires=3_600_000)

    with ExitStack() as consumers:
        for queue in queues:
            consumers.enter_context(shop.consuming(shop.target, worker, lambda _, queue=queue: queue, []))
        until(lambda: len(look(shop.sides.target).consumers) == 2)
        shop.call("run", "--yes")
    assert topology.compare(shop.sides).missing == []

    # No command runs. The shovel fills the target's queue, which expires, and is declared again.
    with shop.channel(shop.source) as channel:
        publish(channel, "filled", range(40))
    until(lambda: look(shop.sides.target).messages[shop.vhost, "filled"] == 40)
    soon = {"pattern": "^(filled|empty)$", "apply-to": "queues", "priority": 99, "definition": {"expires": 1000}}
    shop.target.api("PUT", f"policies/{shop.vhost}/soon", soon)
    until(lambda: not {(shop.vhost, queue) for queue in queues} & look(shop.sides.target).queues.keys())
    shop.target.api("DELETE", f"policies/{shop.vhost}/soon")
    shop.copy_topology()

    for command in ("verify", "back 1", "abort"):
        said = shop.call(*command.split(), "--absent", worker, expect=1)
        assert f"queue filled ({shop.vhost}) expired on the target" in said
        assert "queue empty" not in said
        assert "safe:" not in said

    assert "safe:" in shop.call("abort", "--absent", worker, "--accept-expired", "filled")
    assert leftovers(shop.source) == leftovers(shop.target) == []


@pytest.mark.parametrize("targets", [1, 2])
@pytest.mark.not_in_qualify
def test_a_migration_of_0_12_is_protected_and_can_be_finished(pair, new_shop, targets, request, tmp_path):
    source, target = pair
    first, worker = new_shop(source, target, ["jobs"])
    second, mailer = new_shop(source, target if targets == 1 else request.getfixturevalue("second_target"), ["jobs"])
    old = check_out(RELEASE_0_12, tmp_path / "0.12")

    received = []
    with first.consuming(target, worker, lambda _: "jobs", received):
        first.call("federate", "on", checkout=old)
        first.call("run", "--yes", checkout=old)

        for command in ("run --yes", "federate off", "shovel on", "abort"):
            assert first.vhost in second.call(*command.split(), expect=ExitCode.REFUSED)

        with first.channel(source) as channel:
            publish(channel, "jobs", range(40))
        until(lambda: len(received) >= 80)
        for command in ("shovel on", "federate off", "verify"):
            first.call(*command.split())

    assert sorted(received) == sorted([*range(40)] * 2)
    assert leftovers(source) == leftovers(target) == []
    second.call("shovel", "on")
    second.call("verify", "--absent", mailer)


@pytest.mark.parametrize("targets", [1, 2])
def test_takeover_ends_an_abandoned_migration_and_keeps_its_messages(pair, new_shop, targets, request):
    source, target = pair
    first, worker = new_shop(source, target, ["jobs"])
    second, mailer = new_shop(source, target if targets == 1 else request.getfixturevalue("second_target"), ["jobs"])
    first.call("federate", "on")
    first.call("run", "--yes", "--absent", worker)

    second.call("run", "--yes", "--absent", mailer, expect=ExitCode.REFUSED)
    assert "dry run" in second.call("takeover")
    assert len(Shovels(first.sides).there()) == 1

    second.call("takeover", "--yes")
    assert second.sides.source.users() == []
    for shop in (first, second):
        with shop.channel(source) as channel:
            publish(channel, "jobs", range(40))
    second.call("run", "--yes", "--absent", mailer)
    first.call("abort", "--absent", worker, expect=ExitCode.REFUSED)

    moved = []
    until(lambda: moved.extend(second.take(second.target, "jobs")) or len(moved) >= 40)
    assert moved == first.take(source, "jobs") == list(range(40))
    second.call("shovel", "on")

    # Only the other target could have taken this link's backlog.
    if targets == 2:
        link = "federation: jobs -> new"
        assert f"40 messages wait on the source in {link}" in second.call("verify", "--absent", mailer, expect=1)
        source.api("DELETE", f"queues/{first.vhost}/{quoted(link)}")
    second.call("verify", "--absent", mailer)
