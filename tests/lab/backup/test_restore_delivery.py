"""What consumers receive after `restore`. The command runs against a real broker, with backups in the emulated S3."""

import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from pika.adapters.blocking_connection import BlockingChannel

from rabbitmq_ec2.cluster.backup.definitions import cluster_id
from rabbitmq_ec2.cluster.limits import UNROUTABLE
from rabbitmq_ec2.operations.backup import commands, restore, transfer
from rabbitmq_ec2.operations.backup.expiry import Lease, Renewal
from rabbitmq_ec2.operations.backup.stored import timestamp
from rabbitmq_ec2.operations.backup.target import Target
from rabbitmq_ec2.settings.load import load_environment
from tests.lab.backup.test_message_backup import DELAYED, TIMES, Team, declare_delays, drain, numbered, publish
from tests.lab.dead_letters.test_held_dead_letters import declare_blocked
from tests.lab.delayed_messages.test_delayed_losses import until
from tests.lab.deployed import PROJECT
from tests.lab.support import brokers as plain
from tests.lab.support.brokers import Brokers, broker_image, build_plugin, plain_brokers
from tests.releases import check_out
from tests.unit.lab.emulated_aws import EmulatedAws
from tests.unit.operations.backup.archives import RELEASE_0_6, stored
from tests.unit.operations.backup.printed import follow, run_restore

pytestmark = [pytest.mark.lab, pytest.mark.drill]

SOON = {"x-delay": 8000}


class Operator(Team):
    """Backs a virtual host up, and restores it with the command."""

    def __init__(self, brokers: Brokers, monkeypatch: pytest.MonkeyPatch, aws: EmulatedAws) -> None:
        super().__init__(brokers, monkeypatch)
        self.s3 = aws.s3
        self.s3.create_bucket(Bucket="backups", CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
        deployment = SimpleNamespace(environment=load_environment("local", PROJECT / "environments"), aws=aws)
        monkeypatch.setattr(commands, "find_environment", str)
        monkeypatch.setattr(commands, "Deployment", lambda _: deployment)
        monkeypatch.setattr(commands, "broker_of", lambda _: self.api)

    def save(self, messages: int, cluster: str = "") -> None:
        assert sum(self.back_up().manifest.counts.values()) == messages, "messages moved before they were saved"
        self.store(self.content, cluster or cluster_id(self.api))

    def store(self, content: bytes, cluster: str) -> None:
        self.at = timestamp(next(TIMES))
        self.s3.put_object(Bucket="backups", Key=f"messages/{cluster}.zip", Body=content, Metadata={"started": self.at})

    def lose(self) -> None:
        self.api.change("DELETE", f"vhosts/{self.vhost}", None, timeout=120)

    def run(self, *arguments: str, code: int = 0) -> str:
        done = run_restore("--from", "backups", "--vhost", self.vhost, "--at", self.at, "--yes", *arguments)
        print(done.output)
        assert (done.exit_code, "restore complete" in done.output) == (code, code == 0)
        return done.output

    def received(self, queue: str, count: int, vhost: str | None = None) -> list[bytes]:
        """Sorted. It waits for `count` messages, and a second more for any beyond them."""
        found, deadline = [], time.monotonic() + 60
        with self.channel(vhost) as channel:
            while len(found) < count and time.monotonic() < deadline:
                time.sleep(0.2)
                found += drain(channel, queue)
            time.sleep(1)
            return sorted(found + drain(channel, queue))


@pytest.fixture(scope="module")
def brokers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Brokers]:
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("brokers"), count=1, cluster=86) as brokers:
        yield brokers


@pytest.fixture
def team(brokers: Brokers, monkeypatch: pytest.MonkeyPatch, aws: EmulatedAws) -> Iterator[Operator]:
    yield Operator(brokers, monkeypatch, aws)
    for vhost in {one["name"] for one in brokers.api("GET", "vhosts?columns=name")} - {"/"}:
        brokers.api("DELETE", f"vhosts/{vhost}")


def slow_down(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    """Between the definitions and the messages."""

    def late(*arguments, **options) -> list[transfer.Outcome]:
        time.sleep(seconds)
        return transfer.restore_messages(*arguments, **options)

    monkeypatch.setattr(restore, "restore_messages", late)


def delay_as_symfony(channel: BlockingChannel, job: bytes, kind: str) -> None:
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs", "x-queue-type": kind}
    arguments |= {"x-message-ttl": 10_000, "x-expires": 13_000}
    channel.queue_declare(name := f"delay-{job.decode()}", durable=True, arguments=arguments)
    publish(channel, name, [job])


def test_queues_outlast_a_restore_that_is_longer_than_their_expiry(team: Operator) -> None:
    policy = {"pattern": "^session", "definition": {"expires": 12_000}}
    team.api.change("PUT", f"policies/{team.vhost}/sessions", policy)
    with team.channel() as channel:
        for name in ("jobs", "session"):
            channel.queue_declare(name, durable=True)
        publish(channel, "session", numbered(3))
        for job, kind in zip(numbered(6), ["quorum", "classic"] * 3, strict=True):
            delay_as_symfony(channel, job, kind)
    team.save(9)
    team.lose()
    slow_down(team.monkeypatch, 20)

    output = team.run("--messages")

    assert f"{team.vhost} session expires with its messages 12 s after the restore" in output
    assert output.count("expires with") == 1
    assert (team.received("session", 3), team.received("jobs", 6)) == (numbered(3), numbered(6))
    deadline = time.monotonic() + 30
    while team.api.get(f"queues/{team.vhost}?columns=name&disable_stats=true") != [{"name": "jobs"}]:
        assert time.monotonic() < deadline, "the restored queues do not expire"
        time.sleep(0.5)


@pytest.mark.parametrize(("kind", "starts_late"), [("quorum", True), ("classic", True), ("quorum", False)])
def test_the_jobs_of_a_delay_queue_behind_a_full_queue_arrive(team: Operator, kind: str, starts_late: bool) -> None:
    with team.channel() as channel:
        channel.queue_declare("jobs", durable=True, arguments={"x-max-length": 5, "x-overflow": "reject-publish"})
        for body in numbered(8):
            publish(channel, "jobs", [body])
            channel.basic_get("jobs")  # unacknowledged messages do not count toward the limit
        for _ in range(4):
            delay_as_symfony(channel, b"due", kind)
        team.save(12)
    team.lose()

    output = team.run("--messages", code=4)

    assert "Its consumers must run" in output
    time.sleep(16 if starts_late else 0)
    arrived = team.received("jobs", 8 if starts_late else 12)
    if starts_late:
        assert follow(output) == [0]
        assert team.received("jobs", 4) == [b"due"] * 4
    else:
        assert arrived == [*numbered(8), *[b"due"] * 4]


def test_a_queue_returns_with_its_chain_of_exchanges(team: Operator) -> None:
    with team.channel() as channel:
        channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        channel.exchange_declare("Order", "direct", durable=True)
        channel.queue_declare(UNROUTABLE, durable=True)  # as a deployment does
        channel.exchange_bind("Order", "later")
        for name in ("q", "neighbor"):
            channel.exchange_declare(name, "fanout", durable=True, auto_delete=True)
            channel.exchange_bind(name, "Order", name)
            channel.queue_declare(name, durable=True)
            channel.queue_bind(name, name)
        for name in ("q", "neighbor"):
            publish(channel, name, numbered(5), "later", **SOON)
        team.save(10)
        channel.queue_delete("q")
    assert team.received("neighbor", 5) == team.received(UNROUTABLE, 5) == numbered(5)

    team.run("--queue", "q")
    team.run("--queue", "q")
    team.run("--queue", "q", "--into", "copy")

    team.api.change("PUT", "permissions/copy/guest", dict.fromkeys(("configure", "write", "read"), ".*"))
    with team.channel() as channel:
        publish(channel, "q", [b"new"], "Order")
    assert team.received("q", 6) == [*numbered(5), b"new"]
    assert (team.received("q", 5, "copy"), team.received("neighbor", 0)) == (numbered(5), [])


@pytest.mark.parametrize("arguments", [(), ("--queue", "q")], ids=["recovery", "queue"])
def test_unroutable_messages_are_counted_and_the_remedy_adds_only_them(
    team: Operator, arguments: tuple[str, ...]
) -> None:
    team.monkeypatch.setattr(transfer, "BATCH_MESSAGES", 10)
    with team.channel() as channel:
        declare_delays(channel)
        publish(channel, "both", [b"keeps the delay queue busy"], "later", **{"x-delay": 3_600_000})
        for number, body in enumerate(bodies := numbered(90, 2)):
            publish(channel, "both" if number % 3 else "unbound", [body], "later", **{"x-delay": 15_000})
    team.save(91, cluster="lost")
    team.lose()
    team.api.change("PUT", f"vhosts/{team.vhost}", {})

    for _ in range(2):
        output = team.run(*arguments, code=4)
        assert f"not restored: 30 delayed messages: {team.vhost} later" in output
    assert Target(team.api).unfinished(team.vhost) == []
    with team.channel() as channel:
        channel.queue_bind("q", "later", "unbound")

    assert follow(output) + follow(output) == [0, 0]
    assert team.received("q", 90) == bodies


@pytest.mark.parametrize("first", ["--messages", "--queue=q"])
def test_two_remedies_add_a_skipped_message_once(team: Operator, first: str) -> None:
    with team.channel() as channel:
        declare_delays(channel)
        publish(channel, "unbound", numbered(5), "later", **SOON)
    team.save(5)
    team.lose()
    outputs = {scope: team.run(scope, code=4) for scope in ("--messages", "--queue=q")}
    with team.channel() as channel:
        for name in ("q", "neighbor"):
            channel.queue_bind(name, "later", "unbound")
    assert follow(outputs[first], *outputs.values()) == [0, 0]
    team.run("--messages")
    assert team.received("q", 5) == team.received("neighbor", 5) == numbered(5)


def test_messages_that_still_wait_without_a_route_are_not_missing(team: Operator) -> None:
    with team.channel() as channel:
        declare_delays(channel)
        publish(channel, "unbound", numbered(5), "later", **SOON)
        team.save(5)
        assert "5 delayed messages still wait" in team.run("--messages")
        channel.queue_bind("q", "later", "unbound")
    assert team.received("q", 5) == numbered(5)
    team.run("--messages")
    assert team.received("q", 0) == []


def test_a_queue_that_does_not_answer_fails_only_its_own_renewal(team: Operator, brokers: Brokers) -> None:
    leases = [Lease((team.vhost, name), 600, None) for name in ("q", "stuck")]
    with team.channel() as channel:
        for lease in leases:
            channel.queue_declare(lease.queue[1], durable=True, arguments={"x-queue-type": "classic"})
    name = f'rabbit_misc:r(<<"{team.vhost}">>, queue, <<"stuck">>)'
    stuck = f"amqqueue:get_pid(element(2, rabbit_amqqueue:lookup({name})))"
    brokers.evaluate(f"sys:suspend({stuck}).")
    with Renewal(team.api, leases) as renewal:
        pass
    brokers.evaluate(f"sys:resume({stuck}).")
    assert list(renewal.failed) == leases[1:]


def test_skipped_messages_survive_a_full_delay_queue(team: Operator) -> None:
    with team.channel() as channel:
        declare_delays(channel)
        publish(channel, "unbound", numbered(9), "later", **SOON)
    team.save(9)
    team.lose()
    team.run("--messages", code=4)
    with team.channel() as channel:
        channel.queue_bind("q", "later", "unbound")
        publish(channel, "both", [b"an empty queue would take them all"], "later", **{"x-delay": 3_600_000})
    # Until the worker has returned that message, it is unacknowledged and does not count toward the limit.
    overview = "element(2, quorum_compat_queue:query(Q, overview))"
    until(team.brokers, 1, f"{team.lookup('amq.delayed.later')}, map_get(num_delayed_messages, {overview}) =:= 1")
    cap = f"operator-policies/{team.vhost}/cap"
    team.api.change("PUT", cap, {"pattern": "^amq", "apply-to": "queues", "definition": {"max-length": 5}})
    assert "5 are left" in team.run("--messages", code=4)
    team.api.change("DELETE", cap, None)
    team.run("--messages")
    assert team.received("q", 9) == numbered(9)


def test_delayed_messages_wait_for_a_queue_that_was_refused(team: Operator) -> None:
    with team.channel() as channel:
        declare_delays(channel)
        publish(channel, "both", numbered(5), "later", **SOON)
    team.save(5)
    team.lose()
    team.api.change("PUT", f"vhosts/{team.vhost}", {})
    limit = f"vhost-limits/{team.vhost}/max-queues"
    team.api.change("PUT", limit, {"value": 2})
    assert "5 are left: a binding or exchange is missing" in team.run("--messages", code=4)
    team.api.change("DELETE", limit, None)
    team.run("--messages")
    assert team.received("q", 5) == team.received("neighbor", 5) == numbered(5)


def refuse_a_delayed_exchange(team: Operator) -> None:
    with team.channel() as channel:
        channel.exchange_declare("later", "x-delayed-message", durable=True, arguments=DELAYED)
    team.save(0)
    team.lose()
    team.api.change("PUT", f"vhosts/{team.vhost}", {})
    limit = f"vhost-limits/{team.vhost}/max-queues"
    team.api.change("PUT", limit, {"value": 0})
    for _ in range(2):
        assert f"refused: exchanges: {team.vhost} later" in team.run(code=4)
        assert not team.api.has(f"exchanges/{team.vhost}/later")
    team.api.change("DELETE", limit, None)
    team.run()
    assert transfer.state_of(team.api, (team.vhost, "amq.delayed.later"))


def test_a_delayed_exchange_at_max_queues_is_refused(team: Operator) -> None:
    refuse_a_delayed_exchange(team)


@pytest.mark.parametrize("kind", ["policies", "operator-policies"])
def test_a_policy_is_refused_until_held_dead_letters_are_delivered(team: Operator, kind: str) -> None:
    holding = {"dead-letter-exchange": "blocked", "dead-letter-strategy": "at-least-once"}
    for path, priority, pattern, definition in (
        (f"policies/{team.vhost}/default", 0, "^q$", holding | {"overflow": "reject-publish"}),
        (old := f"{kind}/{team.vhost}/old", 1, "^q$", {"overflow": "drop-head"}),
        (harmless := f"{kind}/{team.vhost}/unrelated", 1, "^other$", {"overflow": "drop-head"}),
    ):
        policy = {"pattern": pattern, "priority": priority, "apply-to": "queues", "definition": definition}
        team.api.change("PUT", path, policy)
    with team.channel() as channel:
        channel.queue_declare("dead", durable=True)
        team.save(0)
        declare_blocked(channel)
        for path in (old, harmless):
            team.api.change("DELETE", path, None)
        channel.queue_declare("q", durable=True)
        publish(channel, "q", numbered(10))
        for _ in range(10):
            channel.basic_reject(channel.basic_get("q")[0].delivery_tag, requeue=False)
    wait_until_held(team, 10)

    assert "dead letters held in queue q (10). Deliver them first" in team.run(code=4)

    assert (team.api.has(old), team.api.has(harmless)) == (False, True)
    with team.channel() as channel:
        channel.queue_bind("dead", "blocked")
        channel.queue_delete("blocked")
    assert team.received("dead", 10) == numbered(10)
    team.run()
    assert team.api.has(old)


def wait_until_held(team: Operator, count: int) -> None:
    deadline = time.monotonic() + 30
    while team.api.get(f"queues/{team.vhost}/q").get("messages_dlx") != count:
        assert time.monotonic() < deadline, "the queue holds no dead letters"
        time.sleep(0.5)


def test_a_backup_of_release_0_6_delivers_everything(team: Operator) -> None:
    team.store(content := RELEASE_0_6.read_bytes(), "lost")
    [team.vhost] = {vhost for vhost, _ in stored(content).manifest.counts}
    team.run()
    expected = {"q": numbered(9), "neighbor": numbered(3), "jobs": [b"job"]}
    assert {queue: team.received(queue, len(bodies)) for queue, bodies in expected.items()} == expected


@pytest.mark.not_in_qualify
def test_a_restore_on_release_0_6_names_its_limits_and_resumes_after_the_upgrade(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, aws: EmulatedAws
) -> None:
    monkeypatch.setattr(plain, "PROJECT", check_out("4caf491", tmp_path / "0.6"))
    with plain_brokers(broker_image(), tmp_path / "brokers", count=1, cluster=87) as brokers:
        team = Operator(brokers, monkeypatch, aws)
        refuse_a_delayed_exchange(team)
        with team.channel() as channel:
            declare_delays(channel)
            channel.queue_declare("jobs", durable=True)
            publish(channel, "q", numbered(9))
            publish(channel, "neighbor", numbered(3), "later", **SOON)
            delay_as_symfony(channel, b"job", "classic")
        team.save(13)
        team.lose()
        team.api.change("PUT", f"vhosts/{team.vhost}", {})
        cap = f"policies/{team.vhost}/cap"
        team.api.change("PUT", cap, {"pattern": "^q$", "definition": {"max-length": 4}})
        slow_down(monkeypatch, 4)

        output = team.run("--messages", code=4)

        for text in ("Deploy this release first", "5 are left", "delay-job (its expiry timer was not restarted"):
            assert text in output
        assert team.received("neighbor", 3) == numbered(3)
        team.api.change("DELETE", cap, None)
        time.sleep(10)
        assert team.received("jobs", 0) == []
        brokers.kill(1)
        monkeypatch.setattr(plain, "PROJECT", PROJECT)
        build_plugin(shutil.copytree(PROJECT / "plugin/src", brokers.root / "srv/current"), brokers.root)
        brokers.start(1)
        brokers.wait()

        assert follow(output) == [0, 0]  # the remedy for the expired queue, then the one for the rest
        team.run("--messages")
        assert (team.received("q", 9), team.received("jobs", 1)) == (numbered(9), [b"job"])
        assert team.received("neighbor", 0) == []
