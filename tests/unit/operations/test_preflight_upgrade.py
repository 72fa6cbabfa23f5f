"""Which RabbitMQ and Erlang may take over a running cluster node by node, and what it must have done before."""

import socket
from typing import Any

import pytest

from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.operations.clients.broker import broker_at
from rabbitmq_ec2.operations.clients.deployment import Credentials
from rabbitmq_ec2.operations.preflight import run, upgrade
from tests.unit.node.fakes import Loopback
from tests.unit.operations.preflight_world import World

CLUSTER = "rabbitmq-production"
NODES = [f"{CLUSTER}-eu-west-1{zone}" for zone in "abc"]
ERLANG = "27.3.4.2"


class Running:
    """A cluster that runs, and tells its versions."""

    def __init__(self, world: World) -> None:
        self.world, self.api = world, Loopback()
        key: Any = {"AttributeName": "id", "KeyType": "HASH"}
        attribute: Any = {"AttributeName": "id", "AttributeType": "S"}
        world.aws.dynamodb.create_table(
            TableName="nodes", KeySchema=[key], AttributeDefinitions=[attribute], BillingMode="PAY_PER_REQUEST"
        )
        world.aws.ssm.put_parameter(Name=f"/rabbitmq/{CLUSTER}/node-table", Value="nodes", Type="String")
        world.monkeypatch.setattr(upgrade, "broker_of", lambda _: Broker(self._request))
        self.api.on(
            "GET /api/feature-flags", [self.flag("rabbitmq_4.2.0"), self.flag("next", stability="experimental")]
        )
        self.api.on("GET /api/quorum-status", status=404)
        self.api.on("GET /api/whoami", {"name": "administrator"})
        self.queues(orders=7, bills=7)

    def _request(self, method: str, path: str, **more: Any) -> Any:
        return self.api(method, path, port=15672, **more)

    @staticmethod
    def flag(name: str, state: str = "enabled", stability: str = "stable") -> dict[str, str]:
        return {"name": name, "state": "disabled" if stability == "experimental" else state, "stability": stability}

    def queues(self, **machines: int) -> None:
        """Quorum queues, each with the machine that its slowest member runs."""
        queue = {"vhost": "/", "type": "quorum", "leader": "a", "members": "ab", "online": "ab"}
        self.api.on("GET /api/queues", [{"name": name, **queue} for name in machines])
        for name, version in machines.items():
            members = [
                {"Node Name": "a", "Machine Version": max(version, 7)},
                {"Node Name": "b", "Machine Version": version},
            ]
            self.api.on(f"GET /api/queues/quorum/%2F/{name}/status", members)

    def versions(self, rabbitmq: str, erlang: str = ERLANG, *, last: str = "") -> None:
        """What the nodes run; the last of them perhaps something else."""
        self.api.on("GET /api/overview", {"rabbitmq_version": rabbitmq})
        for node in NODES:
            release = last if last and node == NODES[-1] else rabbitmq
            told = {"rabbitmq": {"S": release}, "erlang": {"S": erlang}}
            item = {"id": {"S": f"health/{node}"}, "instance_id": {"S": "i-1"}, "updated_at": {"S": ""}}
            self.world.aws.dynamodb.put_item(TableName="nodes", Item={**item, "versions": {"M": told}})

    def findings(self, rabbitmq: str, erlang: str = ERLANG, source: str = "distribution") -> list[str]:
        """What stands between the running cluster and a profile."""
        versions = {
            "rabbitmq": {"version": rabbitmq, "source": source},
            "erlang": {"version": erlang, "source": "distribution"},
            "consul": {"version": "1.22.7", "source": "distribution"},
        }
        if source != "distribution":
            versions["rabbitmq"]["sha256"] = "0" * 64
        if rabbitmq < "4.3":
            versions["delayed_plugin"] = {"version": rabbitmq, "source": "distribution"}
        report = self.world.report({"versions": versions}, "upgrade")
        assert all(finding.severity == "fault" and finding.remedy for finding in report.findings)
        return [finding.what for finding in report.findings]


@pytest.fixture
def running(world: World) -> Running:
    return Running(world)


@pytest.mark.parametrize(
    ("before", "wanted", "refusal"),
    [
        ("4.2.9", "4.2.9", None),
        ("4.2.9", "4.2.10", None),
        ("4.0.9", "4.2.9", None),
        ("4.2.9", "4.3.8", None),
        ("4.3.8", "4.4.1", None),
        ("4.0.5", "4.3.6", "can join a cluster of 4.2 only"),
        ("4.1.8", "4.3.6", "can join a cluster of 4.2 only"),
        ("4.2.9", "4.4.1", "can join a cluster of 4.3 only"),
        ("4.3.8", "4.2.9", "cannot be downgraded"),
    ],
)
def test_a_series_follows_those_that_its_authors_say(
    before: str, wanted: str, refusal: str | None, running: Running
) -> None:
    running.versions(before)
    if before >= "4.3":
        running.queues(orders=8)
    found = running.findings(wanted)
    assert (refusal is None) == (found == [])
    assert refusal is None or refusal in found[0]


def test_a_patch_release_is_not_taken_back_but_a_distribution_has_what_it_has(running: Running) -> None:
    running.versions("4.3.8")
    assert running.findings("4.3.6") == []
    url = "https://example.com/rabbitmq-server-{version}.tar"
    assert "4.3.8 is running and cannot be downgraded to 4.3.6" in running.findings("4.3.6", source=url)[0]


def test_every_node_counts_in_a_cluster_of_two_releases(running: Running) -> None:
    running.versions("4.2.9", last="4.0.5")
    assert [found[:14] for found in running.findings("4.3.8")] == ["RabbitMQ 4.0.5"]


def test_erlang_28_comes_once_rabbitmq_can_bring_its_metadata_along(running: Running) -> None:
    running.versions("4.3.6")
    running.queues(orders=8)
    assert "does not support a rolling upgrade to Erlang 29.0" in running.findings("4.4.1", "29.0")[0]
    running.versions("4.3.7")
    assert running.findings("4.4.1", "29.0") == []


def test_another_series_wants_all_feature_flags_and_the_newest_queues(running: Running) -> None:
    running.versions("4.2.9")
    running.api.on("GET /api/feature-flags", [running.flag("khepri_db", "disabled"), running.flag("rabbitmq_4.2.0")])
    running.queues(orders=7, bills=5)
    assert running.findings("4.3.8") == [
        "feature flags are not enabled: khepri_db",
        "quorum queues run on an older state machine: bills",
    ]
    assert running.findings("4.2.10") == []


def test_an_interrupted_upgrade_can_be_finished(running: Running) -> None:
    running.versions("4.3.8", last="4.2.9")
    running.api.on("GET /api/feature-flags", [running.flag("rabbitmq_4.3.0", "disabled")])
    assert "cannot be downgraded" in running.findings("4.2.9")[0]
    assert running.findings("4.3.8") == []


def test_an_unreachable_management_api_leaves_the_check_to_the_stack(running: Running) -> None:
    running.versions("4.2.9")

    def no_answer(_: object) -> Broker:
        raise Unreachable("no answer")

    running.world.monkeypatch.setattr(upgrade, "broker_of", no_answer)
    wanted = {"versions.rabbitmq.version": "4.3.8", "versions.delayed_plugin": None}
    [found] = running.world.report(wanted, "upgrade").findings
    assert (found.severity, found.what) == ("unknown", "cannot check RabbitMQ's upgrade readiness: no answer")
    assert running.findings("4.2.10") == []


def test_no_queue_hides_another_of_its_name_in_another_virtual_host(running: Running) -> None:
    running.versions("4.2.9")
    queue = {"name": "orders", "type": "quorum", "leader": "a", "members": "a", "online": "a"}
    running.api.on("GET /api/queues", [{"vhost": vhost, **queue} for vhost in ("old", "new")])
    for vhost, version in (("old", 5), ("new", 7)):
        member = {"Node Name": "a", "Machine Version": version}
        running.api.on(f"GET /api/queues/quorum/{vhost}/orders/status", [member])
    assert running.findings("4.3.8") == ["quorum queues run on an older state machine: orders"]


@pytest.mark.parametrize(("deployed", "is_refused"), [("0.5.0", True), ("0.6.0", False)])
def test_queues_that_share_a_name_are_separated_before_the_upgrade(
    running: Running, deployed: str, is_refused: bool
) -> None:
    running.versions("4.3.8")
    running.world.aws.ssm.put_parameter(Name=f"/rabbitmq/{CLUSTER}/version", Value=deployed, Type="String")
    assert running.findings("4.3.8") == []
    pair = [("shop", "eu_orders"), ("shop_eu", "orders")]
    running.api.on("GET /api/queues", [{"vhost": vhost, "name": name, "type": "quorum"} for vhost, name in pair])
    found = running.findings("4.3.8")
    assert ["eu_orders in shop and orders in shop_eu share" in what for what in found] == [True] * is_refused


@pytest.mark.parametrize(("before", "severities"), [("4.3.8", ["note"]), ("4.2.9", ["unknown", "note"])])
def test_a_silent_management_api_is_reported_within_the_time_limit(
    running: Running, monkeypatch: pytest.MonkeyPatch, before: str, severities: list[str]
) -> None:
    running.versions(before)
    running.world.aws.ssm.put_parameter(Name=f"/rabbitmq/{CLUSTER}/version", Value="0.5.0", Type="String")
    monkeypatch.setattr(run, "LIMIT_SECONDS", run.LIMIT_SECONDS / 10)
    monkeypatch.setattr(upgrade, "ANSWER_SECONDS", upgrade.ANSWER_SECONDS / 10)
    wanted = {"rabbitmq": "4.3.8", "erlang": ERLANG, "consul": "1.22.7"}
    versions = {name: {"version": version, "source": "distribution"} for name, version in wanted.items()}
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        monkeypatch.setattr(upgrade, "broker_of", lambda _: broker_at(url, Credentials("user", "password")))
        found = running.world.report({"versions": versions}, "upgrade").findings
    assert [one.severity for one in found] == severities
    assert "share an internal name: the management API did not answer" in found[-1].what
