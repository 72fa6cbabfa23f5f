"""`verify` reports a misconfigured broker, and deletes only its own virtual hosts."""

import time
from types import SimpleNamespace

import pytest
from botocore.exceptions import ClientError

from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.node.reconcile.limits import ReconcileLimits
from rabbitmq_ec2.node.reconcile.run import Run
from rabbitmq_ec2.operations.clients.broker import broker_at
from rabbitmq_ec2.operations.clients.deployment import Credentials
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.verify.command import CHECKS, Check, run
from rabbitmq_ec2.operations.verify.sandbox import TAG, Sandbox
from rabbitmq_ec2.settings.load import load_environment
from tests.lab.support.brokers import AMQP, API, broker_image, plain_brokers

pytestmark = [pytest.mark.lab, pytest.mark.drill]

GUEST = Credentials("guest", "guest")
BROKER_CHECKS = [check for check in CHECKS if check.name not in ("tls", "protocols", "metrics", "logs")]


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    image = broker_image()
    with plain_brokers(image, tmp_path_factory.mktemp("brokers"), count=1, cluster=9) as started:
        yield started


def sandbox(brokers, seconds=60):
    """One broker as a deployment, with the agent's policies already in the virtual host."""
    local = load_environment("local")
    settings = {"nodes": local.nodes[:1], "max_delayed_messages": 1000, "is_emulated": True}
    deployment = SimpleNamespace(
        environment=SimpleNamespace(**dict(local) | settings),
        credentials=lambda _: GUEST,
        endpoints=lambda: {"amqp-endpoint": f"amqp://127.0.0.1:{brokers.port(AMQP)}"},
    )
    broker = broker_at(f"http://127.0.0.1:{brokers.port(API)}", GUEST)
    broker.running_nodes = lambda: {f"rabbit@{local.nodes[0].name}": True}
    box = Sandbox(deployment, broker, time.monotonic() + seconds)
    box.create()
    limits = Queues(**local.queues.model_dump() | {"max_delayed_messages": 1000})
    ReconcileLimits().hold(Run(broker, Declarations(limits)))
    return box


def findings(box, checks, code):
    report = run(box, checks)
    assert report.code == code, report.findings
    assert not box.broker.has(f"vhosts/{box.vhost}")
    return {answer.subject.name: finding.what for answer in report.answers for finding in answer.findings}


def test_a_correct_broker_passes(brokers):
    assert findings(sandbox(brokers), BROKER_CHECKS, ExitCode.OK) == {}


def test_each_check_reports_its_fault(brokers):
    box = sandbox(brokers)
    for kind, queue, definition in (
        ("operator-policies", "default", {"max-length": 1, "overflow": "drop-head"}),
        ("operator-policies", "capped", {"overflow": "drop-head"}),
        ("operator-policies", "leased", {"message-ttl": 1}),
        ("policies", "failing", {"dead-letter-exchange": "dead-letter"}),
    ):
        policy = {"pattern": f"^{queue}$", "apply-to": "queues", "priority": 9, "definition": definition}
        box.broker.change("PUT", f"{kind}/{box.vhost}/{queue}", policy)
    box.broker.declare_queue(box.vhost, "stream")
    box.broker.declare_fanout(box.vhost, "later", {})
    found = findings(box, BROKER_CHECKS, ExitCode.NOT_READY)
    assert found["quorum queues"] == "timed out waiting for 20 deliveries"
    assert "PRECONDITION_FAILED" in found["streams"]
    assert "PRECONDITION_FAILED" in found["delayed exchange"]
    assert found["caps"] == "a queue limited to 5 messages accepted 20"
    assert found["dead-lettering"].startswith("received expired, ")
    assert "x-expires lost its messages" in found["compatibility"]


def test_a_check_that_hangs_or_is_denied_does_not_pass(brokers):
    def denied(_):
        raise ClientError({"Error": {"Code": "AccessDenied"}}, "GetMetricData")

    hangs = Check("hangs", lambda _: time.sleep(60), "")
    assert "timed out" in findings(sandbox(brokers, seconds=1), [hangs], ExitCode.NOT_READY)["hangs"]
    assert "AccessDenied" in findings(sandbox(brokers), [Check("denied", denied, "")], ExitCode.UNKNOWN)["denied"]


def test_only_abandoned_virtual_hosts_are_removed(brokers):
    abandoned = "verify-1700000000-aaaaaa"
    vhosts = {abandoned: TAG, "verify-1700000000-bbbbbb": "", f"verify-{time.time():.0f}-cccccc": TAG, "orders": TAG}
    for name, tags in vhosts.items():
        brokers.api("PUT", f"vhosts/{name}", {"tags": tags})
    box = sandbox(brokers)
    assert [name for name in vhosts if not box.broker.has(f"vhosts/{name}")] == [abandoned]


def test_nothing_is_created_while_a_node_is_down():
    deployment = SimpleNamespace(environment=load_environment("local"))
    with pytest.raises(OperationError, match="nothing was checked"):
        run(Sandbox(deployment, SimpleNamespace(running_nodes=dict), 0))
