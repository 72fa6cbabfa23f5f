"""From a real broker through the node's backup code and back, without a lab around them."""

import base64
import io
import itertools
import struct
import time
import uuid
import zlib
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from types import SimpleNamespace

import pika
import pytest

from rabbitmq_ec2.cluster.backup.archive import MESSAGES
from rabbitmq_ec2.cluster.backup.definitions import Index, export, identities, same
from rabbitmq_ec2.cluster.errors import Rejected
from rabbitmq_ec2.cluster.node_table import Table
from rabbitmq_ec2.node.backup import take
from rabbitmq_ec2.operations.backup import transfer
from rabbitmq_ec2.operations.backup.transfer import Job, restore_definitions, restore_messages
from rabbitmq_ec2.operations.clients.broker import broker_at
from tests.lab.dead_letters.test_held_dead_letters import declare_blocked
from tests.lab.support.brokers import API, broker_image, plain_brokers
from tests.unit.node.fakes import DynamoDB, ManualClock
from tests.unit.operations.backup.archives import RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, stored

pytestmark = [pytest.mark.lab, pytest.mark.drill]

GUEST = SimpleNamespace(username="guest", password="guest")
TIMES = (datetime(2026, 1, 1, tzinfo=UTC) + timedelta(minutes=number) for number in itertools.count())
VALUES = {
    "text": "a",
    "int": 5,
    "long": 2**40,
    "binary": bytes(range(240, 256)),
    "void": None,
    "list": [1, "a"],
    "table": {"b": 1, "a": [None]},
    "decimal": Decimal("1.5"),
    b"caf\xe9": "latin-1",
    "\U0010ffe9": "an escape character",
}
DELAYED = {"x-delayed-type": "direct"}


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    image = broker_image()
    with plain_brokers(image, tmp_path_factory.mktemp("brokers"), count=1, cluster=3) as brokers:
        yield brokers


class Team:
    """A virtual host, and the node that backs it up."""

    def __init__(self, brokers, monkeypatch):
        self.brokers, self.monkeypatch = brokers, monkeypatch
        self.api = broker_at(f"http://127.0.0.1:{brokers.port(API)}", GUEST)
        self.vhost = self.new_vhost()

    def new_vhost(self):
        self.brokers.api("PUT", f"vhosts/{(name := uuid.uuid4().hex)}", {})
        return name

    def channel(self, vhost=None):
        return self.brokers.channel(vhost=vhost or self.vhost)

    def lookup(self, queue):
        """Erlang that binds Q."""
        return f'{{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{self.vhost}">>, queue, <<"{queue}">>))'

    def back_up(self, mibps=1000):
        file = io.BytesIO()
        self.monkeypatch.setattr(take, "PORT", self.brokers.port(API))
        self.monkeypatch.setattr(take, "setting", lambda *_: mibps)
        self.monkeypatch.setattr(take, "upload", contextmanager(lambda *_: (yield file)))
        self.monkeypatch.setattr(take.logins, "stored", lambda *_: GUEST)
        host = SimpleNamespace(
            aws=SimpleNamespace(s3=None), instance=SimpleNamespace(backup_bucket=""), clock=ManualClock(), paths=None,
            table=Table(DynamoDB(), "nodes"), broker=lambda *_: self.api, leaving=SimpleNamespace(is_set=bool),
            lock=SimpleNamespace(read_unexpired=lambda: None),
        )  # fmt: skip
        self.state = take.take(host, MESSAGES)
        assert not self.state.error
        self.content = file.getvalue()
        return stored(self.content, next(TIMES))

    def definitions(self, found, vhost=None):
        """Its own, for this or another virtual host."""
        return {
            section: [item | {"vhost": vhost or self.vhost} for item in items if item.get("vhost") == self.vhost]
            for section, items in found.items()
        }

    def restore(self, *jobs, running=True, progress=lambda _: None):
        return restore_messages(self.api, jobs, progress, running=running)


@pytest.fixture
def team(brokers, monkeypatch):
    yield Team(brokers, monkeypatch)
    for vhost in {one["name"] for one in brokers.api("GET", "vhosts?columns=name")} - {"/"}:
        brokers.api("DELETE", f"vhosts/{vhost}")


def publish(channel, key, bodies, exchange="", **headers):
    for body in bodies:
        channel.basic_publish(exchange, key, body, pika.BasicProperties(delivery_mode=2, headers=headers))


def numbered(count, size=0):
    return [f"{number:0{size}}".encode() for number in range(count)]


def drain(channel, queue):
    return list(iter(lambda: channel.basic_get(queue, auto_ack=True)[2], None))


def nothing(_):
    pass


# ---- Definitions ----


def test_arguments_keep_their_types_and_bytes(team):
    def routed(channel, name):
        channel.basic_publish("h", "", b"m", pika.BasicProperties(headers={name: VALUES[name]}))
        return drain(channel, "q") == [b"m"]

    with team.channel() as channel:
        channel.exchange_declare("h", "headers", durable=True, arguments=VALUES)
        channel.queue_declare("q", durable=True, arguments=VALUES | {"time": datetime(2026, 1, 1, tzinfo=UTC)})
        for name, value in VALUES.items():
            channel.queue_bind("q", "h", "", {"x-match": "all", name: value})
    saved, other = team.back_up().definitions(), team.new_vhost()

    assert restore_definitions(team.api, team.definitions(saved, other), nothing) == []

    assert not team.state.problem
    live = Index(export(team.api)[1])
    for section, items in team.definitions(saved, other).items():
        assert [live.find(section, item) for item in items] == items
    with team.channel(other) as channel:
        for name, value in VALUES.items():
            assert routed(channel, name), name
            channel.queue_unbind("q", "h", "", {"x-match": "all", name: value})
            assert not routed(channel, name), name


def test_bindings_that_differ_only_in_a_type_stay_two(team):
    with team.channel() as channel:
        channel.queue_declare("q", durable=True)
        for value in ("a", b"a"):
            channel.queue_bind("q", "amq.headers", "", {"k": value})
    assert len(identities({"bindings": team.definitions(team.back_up().definitions())["bindings"]})) == 2


@pytest.mark.parametrize("name", ['<<"caf", 233>>', '<<"..">>', '<<"a+b &=~ts%/">>', "<<16#10FFE9/utf8, 10>>"])
def test_a_queue_of_any_name_comes_back_with_its_messages(team, name):
    declare = f"""Name = rabbit_misc:r(<<"{team.vhost}">>, queue, {name}),
        Classic = [{{<<"x-queue-type">>, longstr, <<"classic">>}}],
        rabbit_amqqueue:declare(Name, true, false, Classic, none, <<>>),
        Fanout = rabbit_misc:r(Name, exchange, <<"amq.fanout">>),
        ok = rabbit_binding:add({{binding, Fanout, <<233>>, Name, []}}, <<>>)."""
    team.brokers.evaluate(declare)
    with team.channel() as channel:
        publish(channel, "", numbered(3), "amq.fanout")
    backup = team.back_up()
    team.brokers.api("DELETE", f"vhosts/{team.vhost}")
    team.brokers.api("PUT", f"vhosts/{team.vhost}", {})

    assert restore_definitions(team.api, team.definitions(backup.definitions()), nothing) == []
    team.restore(*(Job(backup, queue) for queue in backup.manifest.counts))

    again = team.back_up()
    assert team.definitions(again.definitions()) == team.definitions(backup.definitions())
    assert again.manifest.counts == backup.manifest.counts
    assert sum(again.manifest.counts.values()) == 3


def test_an_object_that_json_cannot_carry_is_named_and_the_rest_is_saved(team):
    team.brokers.evaluate(f"""[begin
        Name = rabbit_misc:r(<<"{team.vhost}">>, exchange, integer_to_binary(Depth)),
        Nested = lists:foldl(fun(_, Table) -> [{{<<"a">>, table, Table}}] end, [], lists:seq(1, Depth)),
        {{ok, _}} = rabbit_exchange:declare(Name, direct, true, false, false, Nested, <<>>)
        end || Depth <- [40, 2000]].""")
    # The API accepted such a number before 4.3.9.
    team.brokers.evaluate(f"""Name = rabbit_misc:r(<<"{team.vhost}">>, exchange, <<"huge">>),
        {{ok, _}} = rabbit_exchange:declare(Name, direct, true, false, false, [{{<<"n">>, long, {10**400}}}], <<>>).""")

    saved = team.definitions(team.back_up().definitions())

    assert [item["name"] for item in saved["exchanges"]] == ["40"]
    assert sorted(team.state.findings) == [
        f"not saved: exchanges: 2000 in virtual host {team.vhost} (it is nested too deeply)",
        f"not saved: exchanges: huge in virtual host {team.vhost} (it has too large a number)",
    ]


def test_the_plugin_and_rabbitmq_export_the_same_objects(team, monkeypatch):
    with team.channel() as channel:
        channel.exchange_declare("inner", "topic", durable=True, internal=True)
        channel.queue_declare("q", durable=True, arguments={"x-max-length": 5, "d": Decimal("1.5"), "v": None})
        channel.queue_bind("q", "inner", "#", {"b": b"\xff", "l": [1, {"a": "b"}]})
    team.brokers.api("PUT", f"policies/{team.vhost}/p", {"pattern": "^q", "definition": {"max-length": 9}})
    team.brokers.api("PUT", f"vhost-limits/{team.vhost}/max-queues", {"value": 9})
    typed = export(team.api)[1]
    monkeypatch.setattr(team.api, "has", lambda _: False)
    for section, items in export(team.api)[1].items():
        assert [same(one, other) for one, other in zip(items, typed[section], strict=True)] == [True] * len(items)


@pytest.mark.expects_crash(process="cowboy_stream_h", reason="invalid_byte|unexpected_end")  # RabbitMQ's own export
def test_without_the_plugin_only_the_object_with_a_latin_1_name_is_missing(team, monkeypatch):
    with team.channel() as channel:
        channel.queue_declare("q", durable=True)
        channel.queue_bind("q", "amq.headers", "", {b"caf\xe9": "yes"})
        channel.queue_bind("q", "amq.direct", "key")
    monkeypatch.setattr(team.api, "has", lambda _: False)
    findings = []
    saved = team.definitions(export(team.api, findings.append)[1])
    assert [item["source"] for item in saved["bindings"]] == ["amq.direct"]
    assert [(one.vhost, one.name) for one in findings] == [(team.vhost, "bindings: amq.headers q")]


def test_a_queue_over_the_limit_of_its_virtual_host_is_reported(team):
    team.brokers.api("PUT", f"vhost-limits/{team.vhost}/max-queues", {"value": 1})
    queues = [{"vhost": team.vhost, "name": n, "durable": True, "auto_delete": False, "arguments": {}} for n in "ab"]
    [refused] = restore_definitions(team.api, {"queues": queues}, nothing)
    assert f"queues: {team.vhost} b" in refused
    assert "queue limit" in refused


# ---- What a backup reports ----


STREAM_ENTRIES = """
    {ok, Start} = osiris:init_reader(amqqueue:get_pid(Q), first, {test, []}),
    Entries = fun Next(It) -> case osiris_log:iterator_next(It) of end_of_chunk -> []; {E, R} -> [E | Next(R)] end end,
    Chunks = fun Next(Log) ->
        case osiris_log:chunk_iterator(Log) of {ok, _, It, Rest} -> Entries(It) ++ Next(Rest); _ -> [] end end,
    lists:flatten(io_lib:format("~w", [Chunks(Start)])).
"""


@pytest.mark.parametrize("running", [True, False])
def test_a_stream_is_restored_byte_for_byte_with_plain_bytes_and_compressed_batches(team, running):
    def entries():
        return team.brokers.evaluate(f"{team.lookup('events')}, {STREAM_ENTRIES}")

    with team.channel() as channel:
        channel.queue_declare("events", durable=True, arguments={"x-queue-type": "stream"})
        publish(channel, "events", [b"before"], **{"x-stream-filter-value": "eu"})
        team.brokers.evaluate(f"""{team.lookup("events")},
            One = <<0, 16#53, 16#75, 16#a0, 1, "x">>, Two = binary:copy(<<6:32, One/binary>>, 2),
            [osiris:write(amqqueue:get_pid(Q), Entry)
             || Entry <- [{{batch, 2, 1, 20, zlib:gzip(Two)}}, One, <<"raw">>, <<>>, {{batch, 3, 0, 20, Two}}]].""")
        publish(channel, "events", [b"after"])
        backup, before = team.back_up(), entries()
        channel.queue_delete("events")
        channel.queue_declare("events", durable=True, arguments={"x-queue-type": "stream"})

    assert (backup.manifest.counts, team.state.problem) == ({(team.vhost, "events"): 7}, "")
    assert [outcome.added for outcome in team.restore(Job(backup, (team.vhost, "events")), running=running)] == [7]
    assert "batch,2,1,20" in before
    assert entries() == before


def test_a_streams_plain_bytes_become_bodies_in_a_queue_of_another_type(team):
    with team.channel() as channel:
        channel.queue_declare("events", durable=True, arguments={"x-queue-type": "stream"})
        batch = '{batch, 2, 0, 11, <<1:32, "a", 2:32, "bc">>}'
        team.brokers.evaluate(f"{team.lookup('events')}, osiris:write(amqqueue:get_pid(Q), {batch}).")
        publish(channel, "events", [b"after"])
        backup = team.back_up()
        channel.queue_delete("events")
        channel.queue_declare("events", durable=True)
        team.restore(Job(backup, (team.vhost, "events")))
        assert drain(channel, "events") == [b"a", b"bc", b"after"]


def test_a_queue_that_does_not_run_is_reported_and_the_rest_is_saved(team):
    with team.channel() as channel:
        for name in ("a", "stopped", "z"):
            channel.queue_declare(name, durable=True)
            publish(channel, name, [b"m"])
    server = f"quorum_queues, {{'{team.vhost}_stopped', node()}}"
    team.brokers.evaluate(f"ok = ra:stop_server({server}).")
    try:
        backup = team.back_up()
    finally:
        team.brokers.evaluate(f"ra:restart_server({server}).")
    assert backup.manifest.counts == {(team.vhost, "a"): 1, (team.vhost, "z"): 1}
    assert [(one.name, one.is_missing) for one in backup.manifest.findings] == [("stopped", True)]


def test_a_classic_queue_of_a_node_that_was_shut_down_keeps_its_definition_and_is_reported(team):
    with team.channel() as channel:
        for name, kind in (("away", "classic"), ("here", "quorum")):
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": kind})
            publish(channel, name, [b"m"])
    is_listed = team.brokers.evaluate(f"""{team.lookup("away")}, persistent_term:put(away, Q),
        Pid = binary_to_term(<<131, 88, 119, 12, "b9@localhost", 1:32, 0:32, 1:32>>),
        Away = amqqueue:set_state(amqqueue:set_pid(Q, Pid), stopped),
        rabbit_amqqueue:update(amqqueue:get_name(Q), fun(_) -> Away end),
        lists:member(amqqueue:get_name(Q), [amqqueue:get_name(One) || One <- rabbit_amqqueue:list()]).""")
    try:
        backup = team.back_up()
    finally:
        team.brokers.evaluate(
            "Q = persistent_term:get(away), rabbit_amqqueue:update(amqqueue:get_name(Q), fun(_) -> Q end)."
        )
    assert is_listed == "false"
    assert backup.manifest.counts == {(team.vhost, "here"): 1}
    assert [(one.name, one.is_missing) for one in backup.manifest.findings] == [("away", True)]
    assert "away" in [one["name"] for one in backup.definitions()["queues"]]


def test_held_back_dead_letters_are_counted(team):
    arguments = {
        "x-dead-letter-exchange": "blocked",
        "x-dead-letter-strategy": "at-least-once",
        "x-overflow": "reject-publish",
    }
    with team.channel() as channel:
        declare_blocked(channel)
        channel.queue_declare("q", durable=True, arguments=arguments)
        publish(channel, "q", numbered(5))
        for _ in range(2):
            channel.basic_reject(channel.basic_get("q")[0].delivery_tag, requeue=False)
        publish(channel, "q", [b"after the rejections"])
    backup = team.back_up()
    assert [(one.kind, one.name, one.count) for one in backup.manifest.findings] == [("held-back", "q", 2)]
    assert (team.state.messages, team.state.problem, len(team.state.findings)) == (6, "", 1)


def test_messages_that_leave_in_every_pass_are_counted(team):
    with team.channel() as channel:
        channel.queue_declare("busy", durable=True, arguments={"x-queue-type": "classic"})
        channel.queue_declare("a-slow-one", durable=True)
        publish(channel, "a-slow-one", [bytes(500_000)])
    team.brokers.evaluate(f"""Publish = fun(Name, Size) ->
            X = rabbit_misc:r(<<"{team.vhost}">>, exchange, <<>>),
            Content = rabbit_basic:build_content(rabbit_basic:properties([{{delivery_mode, 2}}]), <<0:Size/unit:8>>),
            {{ok, Message}} = mc_amqpl:message(X, Name, Content),
            rabbit_queue_type:publish_at_most_once(X, Message) end,
        Loop = fun Loop() ->
            {team.lookup("busy")},
            Publish(<<"a-slow-one">>, 25000), Publish(<<"busy">>, 1),
            rabbit_queue_type:dequeue(Q, true, none, <<>>, rabbit_queue_type:init()), timer:sleep(50), Loop() end,
        Publish(<<"busy">>, 1),
        spawn(fun() -> catch Loop() end).""")  # fmt: skip
    [finding] = team.back_up(mibps=0.5).manifest.findings
    assert (finding.kind, finding.name, finding.is_missing) == ("moving", "busy", False)
    assert finding.count > 0


@pytest.mark.parametrize("kind", ["quorum", "classic", "stream"])
def test_large_messages_after_small_ones_are_read_one_at_a_time(team, kind):
    bodies = numbered(200) + [bytes([number]) * 7_000_000 for number in range(6)] + numbered(3)
    with team.channel() as channel:
        channel.queue_declare("q", durable=True, arguments={"x-queue-type": kind})
        publish(channel, "q", bodies)
    team.brokers.evaluate("ra_log_wal:force_roll_over(ra_log_wal).")
    batches = [(count, data) for _, count, data in team.back_up().batches()]
    assert max(len(data) for _, data in batches) < 8_000_000
    assert sum(count for count, _ in batches) == len(bodies)
    assert [data[-1000] for _, data in batches if len(data) > 7_000_000] == list(range(6))


# ---- Importing ----


def term(annotation):
    """A valid message with one more annotation."""
    return f"""Content = rabbit_basic:build_content(rabbit_basic:properties([]), <<0:80000>>),
        {{ok, M}} = mc_amqpl:message(rabbit_misc:r(<<"/">>, exchange, <<>>), <<"q">>, Content),
        Stored = mc:set_annotation(<<"x-a">>, {annotation}, mc:prepare(store, M)),
        io:put_chars(base64:encode(term_to_binary(Stored)))."""


def test_import_decodes_only_plain_messages(team):
    def put(data):
        messages = base64.b64encode(struct.pack(">I", len(data)) + data).decode()
        body = {"backup": "b", "first": 0, "messages": messages}
        team.api.change("PUT", f"message-restore?vhost={team.vhost}&queue=q", body)

    def encoded(annotation):
        return base64.b64decode(team.brokers.evaluate(term(annotation)).removesuffix("ok"))

    with team.channel() as channel:
        channel.queue_declare("q", durable=True)
    good = encoded("undefined_function")
    new_atom = good.replace(b"undefined_function", b"never_seen_so_far_")
    compressed = b"\x83P" + struct.pack(">I", len(good) - 1) + zlib.compress(good[1:])
    for data in (new_atom, compressed, good + b"\0", good[:-1], encoded("fun lists:sum/1"), encoded("self()")):
        with pytest.raises(Rejected, match="invalid_messages"):
            put(data)
    assert "badarg" in team.brokers.evaluate('catch binary_to_existing_atom(<<"never_seen_so_far_">>).')
    put(good)
    assert team.api.get(f"message-restore?vhost={team.vhost}&queue=q", dict)["messages"] == 1


@pytest.mark.parametrize("kind", ["quorum", "classic"])
def test_a_purged_queue_gets_each_message_once_despite_an_interruption(team, monkeypatch, kind):
    def interrupt(_):
        raise InterruptedError

    monkeypatch.setattr(transfer, "BATCH_MESSAGES", 10)
    with team.channel() as channel:
        for name in ("q", "neighbor"):
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": kind})
            channel.queue_bind(name, "amq.fanout")
        publish(channel, "", numbered(150), "amq.fanout")
        job = Job(team.back_up(), (team.vhost, "q"))
        channel.queue_purge("q")
        publish(channel, "q", [b"live"])

        with pytest.raises(InterruptedError):
            team.restore(job, progress=interrupt)
        [resumed], [repeated] = team.restore(job), team.restore(job)

        assert 0 < resumed.added < 150
        assert (resumed.left, resumed.uncertain, repeated.added) == (0, 0, 0)
        assert drain(channel, "q") == [b"live", *numbered(150)]
        assert drain(channel, "neighbor") == numbered(150)
        later = Job(job.backup, job.source, attempt="again")
        assert [one.reason for one in team.restore(later, running=False)] == ["restored_from_another_backup"]
        assert [(one.added, one.reason) for one in team.restore(later, job)] == [(150, ""), (0, "")]


@pytest.mark.parametrize("kind", ["quorum", "classic"])
@pytest.mark.parametrize("overflow", ["reject-publish", "drop-head"])
@pytest.mark.parametrize("cap", [{"max-length": 10}, {"max-length-bytes": 10_500}])
def test_a_running_queue_is_filled_only_to_its_cap(team, kind, overflow, cap):
    bodies, live = numbered(25, 1000), [b"l" * 1000] * 3
    team.brokers.api("PUT", f"policies/{team.vhost}/cap", {"pattern": "^capped$", "definition": cap})
    with team.channel() as channel:
        channel.queue_declare("source", durable=True)
        channel.queue_declare("capped", durable=True, arguments={"x-queue-type": kind, "x-overflow": overflow})
        publish(channel, "source", bodies)
        publish(channel, "capped", live)
        job = Job(team.back_up(), (team.vhost, "source"), (team.vhost, "capped"))

        rounds = [(team.restore(job)[0], drain(channel, "capped")) for _ in range(3)]

    once_empty = [(18, 0), (0, 0)] if (kind, overflow) == ("quorum", "reject-publish") else [(10, 8), (8, 0)]
    assert [(outcome.added, outcome.left) for outcome, _ in rounds] == [(7, 18), *once_empty]
    assert "full" in rounds[0][0].reason
    assert [body for _, found in rounds for body in found] == live + bodies


@pytest.mark.parametrize("running", [True, False])
def test_every_restore_stops_at_a_disk_alarm(team, running):
    with team.channel() as channel:
        channel.queue_declare("q", durable=True)
        publish(channel, "q", [b"m"])
    job = Job(team.back_up(), (team.vhost, "q"))
    team.brokers.evaluate("rabbit_alarm:set_alarm({{resource_limit, disk, node()}, []}).")
    try:
        [outcome] = team.restore(job, running=running)
    finally:
        team.brokers.evaluate("rabbit_alarm:clear_alarm({resource_limit, disk, node()}).")
    assert (outcome.added, outcome.left, outcome.reason) == (0, 1, "a node has a memory or disk alarm")


def test_a_batch_that_a_failure_left_uncounted_is_reported(team):
    """The classic queue is suspended, so the import is killed between announcing its batch and counting it."""
    with team.channel() as channel:
        # A queue that may drop would be asked for its room before the announcement.
        channel.queue_declare("q", durable=True, arguments={"x-queue-type": "classic", "x-overflow": "reject-publish"})
        publish(channel, "q", numbered(4))
        job = Job(team.back_up(), (team.vhost, "q"))
        channel.queue_purge("q")
        team.brokers.evaluate(f"""{team.lookup("q")},
            Waits = {{current_function, {{message_backup_import, confirms, 3}}}},
            Kill = fun Kill() ->
                case [exit(P, kill) || P <- processes(), process_info(P, current_function) =:= Waits] of
                    [] -> timer:sleep(20), Kill();
                    _ -> sys:resume(amqqueue:get_pid(Q)) end end,
            sys:suspend(amqqueue:get_pid(Q)), spawn(Kill).""")
        data = b"".join(batch for _, _, batch in job.backup.batches())
        body = {"backup": job.key, "first": 0, "messages": base64.b64encode(data).decode()}
        with pytest.raises(Rejected):
            team.api.change("PUT", f"message-restore?vhost={team.vhost}&queue=q", body)

        [outcome] = team.restore(job)

        assert (outcome.added, outcome.uncertain) == (4, 4)
        assert drain(channel, "q") == numbered(4) * 2


# ---- Delayed messages ----


def declare_delays(channel):
    channel.exchange_declare("later", "x-delayed-message", durable=True, arguments=DELAYED)
    for name in ("q", "neighbor"):
        channel.queue_declare(name, durable=True)
        channel.queue_bind(name, "later", "both")
    channel.queue_bind("neighbor", "later", "neighbor")


def arrivals(channel, until):
    """When each message reaches each of the two queues."""
    found = {"q": [], "neighbor": []}
    while time.time() < until:
        for name, messages in found.items():
            messages += [(body, time.time()) for body in drain(channel, name)]
        time.sleep(0.05)
    return found


@pytest.mark.parametrize("accident", ["purged", "deleted", "another virtual host"])
def test_one_queues_delayed_messages_come_back_at_their_time_and_only_there(team, accident):
    source, vhost = (team.vhost, "amq.delayed.later"), team.vhost
    with team.channel() as channel:
        declare_delays(channel)
        start = time.time()
        publish(channel, "both", [b"overdue"], "later", **{"x-delay": 3000})
        publish(channel, "neighbor", [b"not for q"], "later", **{"x-delay": 3000})
        channel.basic_publish("later", "both", b"waiting", pika.BasicProperties(headers={"x-delay": 15_000}))
        backup = team.back_up()
        assert backup.count(source) == 3
        if accident == "deleted":
            channel.queue_delete("q")
        time.sleep(max(0, start + 4 - time.time()))
        assert len(drain(channel, "neighbor")) == 2
        if accident == "purged":
            channel.queue_purge("q")
    if accident == "another virtual host":
        vhost = team.new_vhost()
    assert restore_definitions(team.api, team.definitions(backup.definitions(), vhost), nothing) == []
    job = Job(backup, source, (vhost, source[1]), only="q")

    [outcome], [repeated] = team.restore(job), team.restore(job)

    is_new = vhost != team.vhost
    assert (outcome.added, outcome.waiting, outcome.left, repeated.added) == (1 + is_new, 1 - is_new, 0, 0)
    with team.channel(vhost) as channel:
        found = arrivals(channel, start + 17)
    assert [body for body, _ in found["q"]] == [b"overdue", b"waiting"]
    assert found["q"][1][1] >= start + 15
    assert [body for body, _ in found["neighbor"]] == ([] if is_new else [b"waiting"])


def test_a_delay_queue_gets_what_is_not_due_only_if_it_lost_it(team):
    source = team.vhost, "amq.delayed.later"
    with team.channel() as channel:
        declare_delays(channel)
        publish(channel, "both", numbered(3), "later", **{"x-delay": 3_600_000})
    backup = team.back_up()
    assert [(one.added, one.waiting) for one in team.restore(Job(backup, source))] == [(0, 3)]

    team.brokers.api("DELETE", f"vhosts/{team.vhost}")
    team.brokers.api("PUT", f"vhosts/{team.vhost}", {})
    with team.channel() as channel:
        declare_delays(channel)
        publish(channel, "both", [b"live"], "later", **{"x-delay": 3_600_000})
    for job, expected in ((Job(backup, source), (3, 0)), (Job(backup, source, only="q"), (0, 3))):
        assert [(one.added, one.waiting) for one in team.restore(job)] == [expected]


def test_a_purged_delay_queue_gets_everything_back_although_it_holds_new_messages(team):
    source = team.vhost, "amq.delayed.later"
    with team.channel() as channel:
        declare_delays(channel)
        publish(channel, "both", numbered(3), "later", **{"x-delay": 3_600_000})
        backup = team.back_up()
        for attempt in ("", "again"):
            time.sleep(3)  # a purge spares what the worker has not yet given back
            team.brokers.evaluate(f"{team.lookup(source[1])}, {{ok, _}} = rabbit_amqqueue:purge(Q).")
            publish(channel, "both", numbered(5), "later", **{"x-delay": 3_600_000})
            assert [(one.added, one.waiting) for one in team.restore(Job(backup, source, attempt=attempt))] == [(3, 0)]


def test_a_restored_delayed_message_never_returns_to_its_former_virtual_host(team):
    source, (second, third) = (team.vhost, "amq.delayed.later"), (team.new_vhost(), team.new_vhost())
    for vhost in (team.vhost, second, third):
        with team.channel(vhost) as channel:
            declare_delays(channel)
    start = time.time()
    with team.channel() as channel:
        publish(channel, "both", [b"m"], "later", **{"x-delay": 5000})
    team.restore(Job(team.back_up(), source, (second, source[1]), only="q"))
    team.restore(Job(team.back_up(), (second, source[1]), (third, source[1])))
    for vhost in (second, third):
        with team.channel(vhost) as channel:
            found = arrivals(channel, max(start + 7, time.time() + 0.5))
        assert (len(found["q"]), len(found["neighbor"])) == (1, 0)


# ---- Earlier releases ----


@pytest.mark.parametrize("file", [RELEASE_0_3, RELEASE_0_4, RELEASE_0_5], ids=["0.3", "0.4", "0.5"])
def test_a_released_backup_restores_whole_on_a_node_that_has_seen_no_message(team, file):
    team.brokers.kill(1)
    team.brokers.start(1)
    team.brokers.wait()
    backup = stored(file.read_bytes())
    team.vhost, saved = "shop", backup.definitions()
    team.brokers.api("PUT", "vhosts/shop", {})

    assert restore_definitions(team.api, team.definitions(saved) | {"permissions": []}, nothing) == []
    outcomes = team.restore(*(Job(backup, queue) for queue in backup.manifest.counts), running=False)

    assert [(one.added, one.left) for one in outcomes] == [(count, 0) for count in backup.manifest.counts.values()]
    live = Index(export(team.api)[1])
    for section in ("exchanges", "queues", "bindings", "policies"):
        assert all(same(live.find(section, item), item) for item in team.definitions(saved)[section])
    with team.channel() as channel:
        for name in ("quorum ü", "classic"):
            assert drain(channel, name) == numbered(3)
        assert channel.basic_get("dead")[1].headers["x-death"][0]["reason"] == "rejected"
        assert next(channel.consume("due", inactivity_timeout=10))[2] == b"overdue"
        channel.cancel()
        channel.basic_qos(prefetch_count=10)
        events = channel.consume("stream", arguments={"x-stream-offset": "first"}, inactivity_timeout=10)
        assert [body for _, _, body in itertools.islice(events, 3)] == numbered(3)
