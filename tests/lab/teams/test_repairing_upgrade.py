"""An upgrade from 4.3.6 repairs the invalid record that a race with an auto-delete exchange leaves. On plain brokers.

Until then, no node can list exchanges, and the virtual host does not start again.
"""

from types import SimpleNamespace

import pytest

from rabbitmq_ec2.cluster import loopback
from rabbitmq_ec2.cluster.backup.definitions import export
from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.clock import Clock
from rabbitmq_ec2.cluster.errors import ServerError
from rabbitmq_ec2.cluster.upgrade import readiness_blockers
from rabbitmq_ec2.lab.images.debian import DEBIAN
from rabbitmq_ec2.lab.images.image import ensure_image
from rabbitmq_ec2.lab.mounts import unmount
from rabbitmq_ec2.lab.paths import cache_directory
from rabbitmq_ec2.lab.system import run
from rabbitmq_ec2.node.drain.quorum import Quorum
from rabbitmq_ec2.node.steps.ready import ClusterHealth
from tests.lab.backup.test_message_backup import drain, numbered, publish
from tests.lab.support import brokers as plain
from tests.lab.teams.test_odd_objects import TEAM, agent_pass, api
from tests.lab.test_rotation import until

pytestmark = [
    pytest.mark.lab,
    pytest.mark.drill,
    pytest.mark.expects_crash(process="request_process|cowboy_stream_h", reason="undefined"),
]

NODES = (1, 2, 3)
BREAK = 'rabbit_khepri:put(rabbit_db_exchange:khepri_exchange_path(<<"shop">>, <<"live">>), undefined).'
"""What the race stores. Provoking it takes up to a minute."""


@pytest.fixture
def old(tmp_path):
    if plain.broker_version() < (4, 3, 9):
        pytest.skip("RabbitMQ repairs the record from 4.3.9 on: set RABBITMQ")
    with plain.plain_brokers(ensure_image(cache_directory(), DEBIAN), tmp_path / "old", 3, cluster=63) as found:
        yield found


@pytest.fixture
def new(old, tmp_path):
    """The same three nodes in the newer image. None runs yet."""
    root, upper, work = (tmp_path / "new" / name for name in ("root", "upper", "work"))
    for place in (root, upper, work):
        place.mkdir(parents=True)
    image, found = plain.broker_image(), plain.Brokers(root, old.count, cluster=old.cluster)
    run(["mount", "-t", "overlay", "overlay", "-o", f"lowerdir={image},upperdir={upper},workdir={work}", root])
    try:
        plain._build_delayed_exchange(root, image)
        yield found
    finally:
        for number in list(found.processes):
            found.kill(number)
        unmount(root)


def host_of(cluster, number):
    """A node as the boot and the drain see it. They call RabbitMQ's node bN@localhost rabbit@bN."""

    def renamed(found):
        if isinstance(found, dict):
            return {key: renamed(value) for key, value in found.items()}
        if isinstance(found, list):
            return list(map(renamed, found))
        is_node = isinstance(found, str) and found.endswith("@localhost")
        return f"rabbit@{found.removesuffix('@localhost')}" if is_node else found

    def request(*arguments, **options):
        answer = loopback.request(*arguments, port=cluster.port(plain.API, number), login=("guest", "guest"), **options)
        return loopback.Answer(answer.status, renamed(answer.body))

    node, names = f"b{number}", [f"b{one}" for one in NODES]
    return SimpleNamespace(
        node=node, member=f"rabbit@{node}", peers=sorted(set(names) - {node}), clock=Clock(),
        cluster=SimpleNamespace(node_names=names), broker=lambda _: Broker(request),
    )  # fmt: skip


def upgrade(number, old, new):
    gate = Quorum(host_of(old, number))
    until(lambda: gate.missing() is None, 90)
    old.evaluate("ok = rabbit_maintenance:drain(), spawn(rabbit, stop_and_halt, []), ok.", number)
    old.processes.pop(number).wait(120)

    run(["cp", "-a", old.root / f"srv/{number}", new.root / "srv"])
    new.start(number)
    host = host_of(new, number)
    until(lambda: host.broker("").serves("/api/health/checks/ready-to-serve-clients"), 120)
    health = ClusterHealth(host)
    until(lambda: health.missing() is None, 90)


def test_the_first_upgraded_node_repairs_the_record_for_all(old, new):
    assert agent_pass(old, shop=TEAM) == []
    with old.channel(vhost="shop") as channel:
        publish(channel, "work", numbered(20))
    old.evaluate(BREAK)
    with pytest.raises(ServerError):
        api(old).get("exchanges")
    assert list(readiness_blockers(api(old))) == []

    upgrade(1, old, new)

    for number in NODES:
        assert host_of(old, number).broker("").get("exchanges/shop")

    # An older node can store the record again. The next one must still get through its boot.
    old.evaluate(BREAK, 3)
    upgrade(2, old, new)
    upgrade(3, old, new)

    assert not api(new).stopped_virtual_hosts()
    assert agent_pass(new, shop=TEAM) == []
    assert "events" in {exchange["name"] for exchange in export(api(new))[1]["exchanges"]}
    with new.channel(vhost="shop") as channel:
        channel.exchange_declare("live", "fanout", auto_delete=True)
        assert drain(channel, "work") == numbered(20)
