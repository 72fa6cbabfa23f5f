"""Quorum queues are deleted and declared again while the third broker is away. Its old replicas must do no harm.

All cases share one absence, each with a queue of its own.
"""

import re
import time
import urllib.error
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field

import pika
import pytest

from rabbitmq_ec2.drills import redeclared_queues
from rabbitmq_ec2.operations.clients.broker import broker_at
from rabbitmq_ec2.operations.clients.deployment import Credentials
from rabbitmq_ec2.operations.status.diverged_replicas import diverged_replicas
from rabbitmq_ec2.operations.status.leftover_replicas import leftover_replicas
from tests.lab.backup.test_message_backup import Team
from tests.lab.plugin.test_safeguard_names import CHANGE_RECORDED_ID, DELAYED, DELETE_RECORD
from tests.lab.queues.absent_nodes import LOCAL, cut_off, frozen
from tests.lab.queues.test_queue_semantics import eventually
from tests.lab.support import brokers as plain
from tests.lab.support.brokers import AMQP, API, broker_image, plain_brokers
from tests.lab.upgrade.test_shared_names import rabbitmqctl
from tests.releases import PROJECT

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("leftovers")]

VHOST, RECREATED = "kept", "recreated"
EXPIRES = {"x-expires": 4000}
SINGLE = {"x-quorum-initial-group-size": 1}
DELAY = pika.BasicProperties(headers={"x-delay": 100})

RECORD = 'element(2, rabbit_amqqueue:lookup(rabbit_misc:r(<<"%s">>, queue, <<"%s">>)))'
NAME = f"element(1, amqqueue:get_pid({RECORD}))"
MOVE_LEADER = "ok = ra:transfer_leadership({%s, node()}, {%s, b3@localhost})."
TIME_NAMING = """
Name = fun() -> rabbit_queue_type_util:qname_to_internal_name(rabbit_misc:r(<<"/">>, queue, <<"timed">>)) end,
lists:min([element(1, timer:tc(safeguard_incarnations, declare, [Name])) || _ <- [1, 2, 3]]).
"""
LEFTOVERS = """
Recorded = [element(1, amqqueue:get_pid(Q)) || Q <- rabbit_amqqueue:list()],
[Name || {Name, _} <- ra_directory:list_registered(quorum_queues), is_pid(whereis(Name))] -- Recorded.
"""


@dataclass(frozen=True)
class Case:
    leader: int = 1
    """Of the old queue."""
    old: int = 20
    new: int = 30
    """Messages in the old queue, and in the new one before the node returns."""
    vhost: str = VHOST
    arguments: dict = field(default_factory=dict)
    """Of the old queue."""
    is_declared_later: bool = False
    is_moved: bool = False
    """Whether the returned node gets the leader, as in a roll."""


CASES = {
    "follower": Case(),
    "leader": Case(leader=3),
    "shorter-follower": Case(new=2),
    "shorter-leader": Case(leader=3, new=2),
    "empty": Case(old=0),
    "moved": Case(is_moved=True),
    "later-follower": Case(is_declared_later=True),
    "later-leader": Case(leader=3, new=2, is_declared_later=True),
    "expired-follower": Case(arguments=EXPIRES),
    "expired-leader": Case(leader=3, arguments=EXPIRES),
    "only-replica": Case(leader=3, arguments=SINGLE),
    "of-vhost": Case(leader=3, vhost=RECREATED),
}
AFTER_RETURN = 4
WITH_KNOWN_FILES = ("follower", "leader", "later-follower", "of-vhost", "only-replica")


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("brokers"), count=3, cluster=13) as brokers:
        yield brokers


def together(*calls):
    with ThreadPoolExecutor(len(calls)) as pool:
        for result in [pool.submit(*call) for call in calls]:
            result.result()


def connect(brokers, number, stack):
    """A channel without confirms or heartbeats, which survives a freeze."""
    parameters = pika.ConnectionParameters("127.0.0.1", brokers.port(AMQP, number), VHOST, heartbeat=0)
    return stack.enter_context(pika.BlockingConnection(parameters)).channel()


def bodies(prefix, start, end):
    return [f"{prefix}{number}" for number in range(start, end)]


def publish(brokers, queue, texts, number=1, vhost=VHOST, arguments=None):
    """Also declares the queue, with its leader on that broker."""
    with brokers.channel(number, vhost=vhost) as channel:
        channel.queue_declare(queue, durable=True, arguments=LOCAL | (arguments or {}))
        for text in texts:
            channel.basic_publish("", queue, text)


def consume(brokers, queue, number, count, vhost=VHOST):
    """Waits for `count` messages, and a moment for any more."""
    found = []
    with brokers.channel(number, vhost=vhost) as channel:
        channel.basic_consume(queue, lambda *delivery: found.append(delivery[3].decode()), auto_ack=True)
        deadline = time.monotonic() + 30
        while len(found) < count and time.monotonic() < deadline:
            channel.connection.process_data_events(0.1)
        channel.connection.sleep(0.2)
        assert channel.queue_declare(queue, passive=True).method.message_count == 0
    return found


def delete(brokers, queue):
    with brokers.channel(vhost=VHOST) as channel:
        channel.queue_delete(queue)


def exists(brokers, queue):
    return queue in [one["name"] for one in brokers.api("GET", f"queues/{VHOST}?disable_stats=true&columns=name")]


def declare_delayed(brokers, vhost, number, exchange):
    with brokers.channel(number, vhost=vhost) as channel:
        channel.exchange_declare(exchange, **DELAYED)
        channel.queue_declare("due", durable=True)
        channel.queue_bind("due", exchange)


def findings(brokers):
    return diverged_replicas(broker_at(f"http://127.0.0.1:{brokers.port(API)}", Credentials("guest", "guest")))


def warnings(brokers):
    return "\n".join(leftover_replicas(brokers.api("GET", "plugin-status")))


def kept(brokers, number):
    [node] = (node for node in brokers.api("GET", "plugin-status") if node["node"] == f"b{number}@localhost")
    return node["leftover_replicas"]


def directory(brokers, number, vhost, queue):
    """Of the queue's replica on that broker."""
    replica = f"ra_directory:uid_of(quorum_queues, {NAME % (vhost, queue)})"
    path = brokers.evaluate(f"unicode:characters_to_list(ra_env:server_data_dir(quorum_queues, {replica})).", number)
    found = brokers.root / path.strip('"').lstrip("/")
    assert (found / "config").exists()
    return found


def delete_files(brokers, number, internal_name=None):
    """Runs the runbook's command for one replica, or for all."""
    section = (PROJECT / "docs/runbook.md").read_text().split("## Leftover replicas\n")[1].split("\n## ")[0]
    one, every = re.findall(r"^sudo rabbitmqctl (.*)$", section, re.MULTILINE)
    command = one if internal_name else every
    return rabbitmqctl(brokers, command, {"INTERNAL_NAME": internal_name}, number).output.strip()


@contextmanager
def away(brokers, how):
    with cut_off(brokers, 3, [1, 2]) if how == "cut" else frozen(brokers, 3):
        eventually(lambda: all("b3@" not in brokers.evaluate("nodes().", number) for number in (1, 2)), 90)
        yield


class Absence:
    """Runs all cases, and keeps the clients that were connected throughout."""

    def __init__(self, brokers, how, stack):
        self.brokers = brokers
        for vhost in (VHOST, RECREATED):
            brokers.api("PUT", f"vhosts/{vhost}", {})
        self.prepare(how, stack)

        with away(brokers, how):
            self.publisher.basic_publish("", "watched", "unconfirmed")
            together(
                *((self.replace, name, case) for name, case in CASES.items() if case.vhost == VHOST),
                *((self.replace, name, Case()) for name in ("known", "watched", "saved")),
                (self.replace_vhost,),
                (self.replace_delayed_exchange,),
                (self.keep_using,),
                (self.declare_first,),
            )

        together(*((self.finish, name, case) for name, case in CASES.items()))

    def prepare(self, how, stack):
        brokers = self.brokers
        for name, leader in {"known": 1, "watched": 3, "saved": 1, "live": 3}.items():
            publish(brokers, name, [], leader)
        publish(brokers, "live", bodies("live", 0, 20))
        declare_delayed(brokers, VHOST, 3, "later")
        declare_delayed(brokers, RECREATED, 3, "later")
        self.live_replica = brokers.evaluate(f"pid_to_list(whereis({VHOST}_live)).", 3)

        self.idle = {(number, use): connect(brokers, number, stack) for number in (1, 3) for use in range(3)}
        for channel in self.idle.values():
            channel.basic_get("known")

        self.events = []
        self.consumer = connect(brokers, 3, stack)
        self.consumer.add_on_cancel_callback(lambda _: self.events.append("canceled"))
        self.consumer.basic_consume("watched", lambda *delivery: self.events.append(delivery[3].decode()), True)

        # Pika's own confirm mode would block until the node has returned.
        self.answers = []
        self.publisher = connect(brokers, 3, stack)
        self.publisher._impl.confirm_delivery(lambda frame: self.answers.append(frame.method.NAME), lambda _: None)
        self.publisher.basic_publish("", "watched", "confirmed")
        eventually(lambda: self.publisher.connection.sleep(0.1) or self.answers)

        def fill(name, case):
            publish(brokers, name, bodies("old", 0, case.old), case.leader, case.vhost, case.arguments)

        together(*((fill, name, case) for name, case in CASES.items() if case.arguments != EXPIRES))
        self.files = {name: directory(brokers, 3, CASES[name].vhost, name) for name in WITH_KNOWN_FILES}
        together(
            *((fill, name, case) for name, case in CASES.items() if case.arguments == EXPIRES),
            (publish, brokers, "in-use", ["kept"], 3, VHOST, {"x-expires": 9000 if how == "cut" else 40000}),
        )
        self.user = connect(brokers, 1, stack)

    def replace(self, name, case):
        if case.arguments == EXPIRES:
            eventually(lambda: time.sleep(0.5) or not exists(self.brokers, name), 60)
        else:
            delete(self.brokers, name)
        if not case.is_declared_later:
            publish(self.brokers, name, bodies("new", 0, case.new))

    def replace_vhost(self):
        self.brokers.evaluate(f'ok = rabbit_vhost:delete(<<"{RECREATED}">>, <<"test">>).')
        self.brokers.api("PUT", f"vhosts/{RECREATED}", {})
        publish(self.brokers, "of-vhost", bodies("new", 0, CASES["of-vhost"].new), vhost=RECREATED)
        declare_delayed(self.brokers, RECREATED, 1, "later")

    def replace_delayed_exchange(self):
        with self.brokers.channel(vhost=VHOST) as channel:
            channel.exchange_delete("later")
        eventually(lambda: time.sleep(0.5) or not exists(self.brokers, "amq.delayed.later"), 90)
        declare_delayed(self.brokers, VHOST, 1, "later")

    def keep_using(self):
        """The absent leader sees no consumer, so to it the queue expires."""
        self.user.basic_qos(prefetch_count=1)
        self.user.basic_consume("in-use", lambda *_: None)

    def declare_first(self):
        publish(self.brokers, "first", bodies("new", 0, 5))
        self.naming_microseconds = int(self.brokers.evaluate(TIME_NAMING))

    def finish(self, name, case):
        if case.is_declared_later:
            eventually(lambda: self.brokers.evaluate("length(nodes()).") == "2")
            publish(self.brokers, name, bodies("new", 0, case.new))
        publish(self.brokers, name, bodies("new", case.new, case.new + AFTER_RETURN), vhost=case.vhost)


@pytest.fixture(scope="module", params=["cut", pytest.param("frozen", marks=pytest.mark.drill)])
def absence(brokers, request):
    with ExitStack() as stack:
        yield Absence(brokers, request.param, stack)
    together(*((brokers.api, "DELETE", f"vhosts/{vhost}") for vhost in (VHOST, RECREATED)))


@pytest.mark.parametrize("name", CASES)
def test_a_queue_that_was_declared_again_has_its_confirmed_messages_and_no_others(brokers, absence, name):
    case = CASES[name]
    if case.is_moved:
        internal = NAME % (case.vhost, name)
        eventually(lambda: brokers.evaluate(f"quorum_repair:replica({internal}).", 3) == "follower")
        brokers.evaluate(MOVE_LEADER % (internal, internal))

    expected = bodies("new", 0, case.new + AFTER_RETURN)
    assert consume(brokers, name, 1 if case.is_moved else 3, len(expected), case.vhost) == expected


def test_a_consumer_on_the_returned_node_need_not_wait_for_a_queue_that_is_new(brokers, absence):
    assert consume(brokers, "first", 3, 5) == bodies("new", 0, 5)


@pytest.mark.parametrize("vhost", [VHOST, RECREATED])
def test_a_delayed_exchange_that_was_declared_again_works_on_the_returned_node(brokers, absence, vhost):
    internal = NAME % (vhost, "amq.delayed.later")
    eventually(lambda: brokers.evaluate(f"quorum_repair:replica({internal}).", 3) in ("follower", "leader"))
    brokers.evaluate(f"ra:transfer_leadership({{{internal}, node()}}, {{{internal}, b3@localhost}}).")
    eventually(lambda: brokers.evaluate(f"quorum_repair:replica({internal}).", 3) == "leader")

    with brokers.channel(3, vhost=vhost) as channel:
        channel.basic_publish("later", "", "due", DELAY)
    assert consume(brokers, "due", 3, 1, vhost) == ["due"]


def test_the_leftovers_are_stopped_and_a_live_replica_is_not(brokers, absence):
    eventually(lambda: brokers.evaluate(LEFTOVERS, 3) == "[]")

    assert brokers.evaluate(f"pid_to_list(whereis({VHOST}_live)).", 3) == absence.live_replica
    assert consume(brokers, "live", 3, 20) == bodies("live", 0, 20)
    assert findings(brokers) == ([], [])


def test_a_leftovers_files_are_kept_and_named(brokers, absence):
    expected = {f"{CASES[name].vhost}_{name}" for name in absence.files}
    eventually(lambda: expected <= set(kept(brokers, 3)))
    assert warnings(brokers).startswith("b3@localhost keeps the files of replicas that belong to no queue: ")
    assert all((files / "config").exists() for files in absence.files.values())


def test_a_stopped_leftover_has_no_raft_metrics(brokers, absence):
    """They would have the labels of the new queue's."""
    stopped = f"{{whereis({VHOST}_follower), ra_counters:fetch({{{VHOST}_follower, node()}})}}."
    eventually(lambda: brokers.evaluate(stopped, 3) == "{undefined,undefined}")


def test_the_clients_of_a_deleted_queue_are_told_when_their_node_returns(absence):
    eventually(lambda: absence.consumer.connection.sleep(0.1) or "canceled" in absence.events)
    assert absence.events == ["confirmed", "canceled"]

    eventually(lambda: absence.publisher.connection.sleep(0.1) or len(absence.answers) == 2)
    absence.publisher.basic_publish("", "watched", "again")
    eventually(lambda: absence.publisher.connection.sleep(0.1) or len(absence.answers) == 3)
    assert absence.answers == ["Basic.Ack", "Basic.Nack", "Basic.Ack"]
    assert consume(absence.brokers, "watched", 3, 31) == [*bodies("new", 0, 30), "again"]


@pytest.mark.parametrize("number", [1, 3])
def test_a_channel_that_knew_the_deleted_queue_reaches_its_successor(brokers, absence, number):
    getter, publisher, consumer = (absence.idle[number, use] for use in range(3))
    assert getter.basic_get("known", auto_ack=True)[2].startswith(b"new")

    publisher.confirm_delivery()
    publisher.basic_publish("", "known", "new")

    consumer.basic_qos(prefetch_count=1)
    assert next(consumer.consume("known", inactivity_timeout=30))[2].startswith(b"new")


def test_a_queue_in_use_outlives_the_return_of_a_leader_to_which_it_has_expired(brokers, absence):
    assert exists(brokers, "in-use")


def listed_and_backed_up(brokers, monkeypatch, queue):
    """The number of messages that `messages` and a backup find."""
    listing = {"vhost": VHOST, "queue": queue, "id": None, "limit": 100, "skip": 0, "bodies": False}
    listed = brokers.api("POST", "messages", listing, number=3)["messages"]

    return len(listed), Team(brokers, monkeypatch).back_up().manifest.counts[VHOST, queue]


def test_messages_and_backups_find_a_renamed_queue(brokers, absence, monkeypatch):
    assert "~" in brokers.evaluate(NAME % (VHOST, "saved") + ".")
    eventually(lambda: brokers.evaluate(f"quorum_repair:replica({NAME % (VHOST, 'saved')}).", 3) == "follower")
    assert listed_and_backed_up(brokers, monkeypatch, "saved") == (30, 30)


def test_choosing_a_name_does_not_wait_for_the_absent_node(absence):
    """A request to it would take a second."""
    assert absence.naming_microseconds < 500_000


def test_a_renamed_queue_can_shrink_and_grow_and_its_name_is_used_again(brokers, absence):
    """The usual name stays taken by the files that the third node has kept."""
    publish(brokers, "only-replica", [])
    delete(brokers, "only-replica")
    publish(brokers, "only-replica", [])
    internal = brokers.evaluate(NAME % (VHOST, "only-replica") + ".")
    assert internal.startswith(f"'{VHOST}-only-replica~")

    delete(brokers, "only-replica")
    publish(brokers, "only-replica", ["kept"])
    assert brokers.evaluate(NAME % (VHOST, "only-replica") + ".") == internal

    brokers.api("DELETE", f"queues/quorum/{VHOST}/only-replica/replicas/delete", {"node": "b2@localhost"})
    grow = {"strategy": "all", "vhost_pattern": f"^{VHOST}$", "queue_pattern": "^only-replica$"}
    brokers.api("POST", "queues/quorum/replicas/on/b2@localhost/grow", grow)
    assert len(brokers.api("GET", f"queues/quorum/{VHOST}/only-replica/status")) == 3
    assert consume(brokers, "only-replica", 2, 1) == ["kept"]


def test_the_runbook_deletes_the_files_that_a_node_has_kept(brokers, absence):
    assert delete_files(brokers, 3, f"{VHOST}_only-replica") == "ok"
    assert not absence.files["only-replica"].exists()

    delete_files(brokers, 3)
    assert not any(files.exists() for files in absence.files.values())

    brokers.evaluate(CHECK_NOW, 3)
    eventually(lambda: not warnings(brokers))


@contextmanager
def without_the_check_for_leftovers(brokers):
    each = "[ok = sys:%s({'leftover-replicas', Node}, 30000) || Node <- [node() | nodes()]]."
    brokers.evaluate(each % "suspend")
    try:
        yield
    finally:
        brokers.evaluate(each % "resume")


OVERWRITE_NAME = """
rabbit_amqqueue:update(rabbit_misc:r(<<"/">>, queue, <<"overwritten">>),
                       fun(Q) -> amqqueue:set_pid(Q, {old, node()}) end),
"""
"""What a leftover leader on release 0.13 does."""


def test_a_queue_whose_record_has_another_name_for_a_moment_keeps_its_replicas_and_publishers(brokers):
    publish(brokers, "overwritten", [], 1, "/")
    with brokers.channel(2) as channel:
        channel.basic_publish("", "overwritten", "before")
        brokers.evaluate(OVERWRITE_NAME + CHECK_NOW, 2)
        channel.basic_publish("", "overwritten", "during")
        eventually(lambda: brokers.evaluate(NAME % ("/", "overwritten") + ".", 2) == "'%2F_overwritten'")
        channel.basic_publish("", "overwritten", "after")
    assert consume(brokers, "overwritten", 2, 3, "/") == ["before", "during", "after"]


HIDE_FROM_CACHE = """
QName = rabbit_misc:r(<<"/">>, queue, <<"hidden">>),
Change = fun(Fun) -> sys:replace_state(rabbitmq_metadata, fun(State) -> Fun(), State end) end,
[Record] = ets:lookup(rabbit_khepri_queue, QName),
Before = whereis('%2F_hidden'),
Change(fun() -> ets:delete(rabbit_khepri_queue, QName) end),
{error, not_found} = rabbit_amqqueue:lookup(QName),
'leftover-replicas' ! {nodeup, node()},
timer:sleep(1500),
sys:get_state('leftover-replicas'),
Change(fun() -> ets:insert(rabbit_khepri_queue, Record) end),
is_pid(Before) andalso whereis('%2F_hidden') =:= Before.
"""


def test_a_replica_whose_node_does_not_know_its_queue_yet_keeps_running(brokers):
    publish(brokers, "hidden", ["kept"], 1, "/")
    assert brokers.evaluate(HIDE_FROM_CACHE, 3) == "true"


CHECK_NOW = "'leftover-replicas' ! {nodeup, node()}."

TICK = """
Name = '%s', QName = rabbit_misc:r(<<"/">>, queue, <<"%s">>),
{ok, _, Overview} = quorum_compat_queue:ask({Name, node()}, overview, [], 5000),
Tick = monitor(process, rabbit_quorum_queue:handle_tick(QName, Overview, [node()])),
receive {'DOWN', Tick, _, _, _} -> ok end,
sys:replace_state(Name, fun(State) -> rabbit_quorum_queue:spawn_deleter(QName), State end),
timer:sleep(1000).
"""
"""What a leader does every 5 s, with and without an expiry."""


def test_the_leader_of_a_deleted_queue_leaves_its_successor_alone(brokers):
    """It has no peers, so that it is its own majority."""
    publish(brokers, "usurped", [], 3, "/", SINGLE)
    with without_the_check_for_leftovers(brokers):
        brokers.evaluate(f'ok = rabbit_amqqueue:internal_delete({RECORD % ("/", "usurped")}, <<"test">>).')
        publish(brokers, "usurped", ["kept"], 1, "/")
        leader = f"amqqueue:get_pid({RECORD % ('/', 'usurped')})."
        before = brokers.evaluate(leader)

        brokers.evaluate(TICK % ("%2F_usurped", "usurped"), 3)
        assert brokers.evaluate(leader) == before
    assert consume(brokers, "usurped", 3, 1, "/") == ["kept"]


def test_a_replica_that_its_queue_does_not_know_is_named_and_replaced_unless_the_queue_needs_it(brokers):
    """As after a node of release 0.13 has declared the queue again. The second queue knows none of its replicas."""
    changed = {"one": [3], "all": [1, 2, 3]}
    processes = "[pid_to_list(whereis(Name)) || Name <- ['%2F_all']]."
    with without_the_check_for_leftovers(brokers):
        for queue, numbers in changed.items():
            publish(brokers, queue, ["kept"], 1, "/")
            for number in numbers:
                brokers.evaluate(CHANGE_RECORDED_ID % ("/", queue), number)
        before = brokers.evaluate(processes, 3)
        files = {queue: directory(brokers, 3, "/", queue) for queue in changed}

        [everywhere, on_one], _ = findings(brokers)
        assert everywhere.startswith("quorum queue all in / has diverged on b1@localhost, b2@localhost, b3@localhost,")
        assert on_one.startswith("quorum queue one in / has diverged on b3@localhost,")

    brokers.evaluate(CHECK_NOW, 3)
    eventually(lambda: findings(brokers) == ([everywhere], []))
    assert brokers.evaluate(processes, 3) == before
    assert [queue for queue in changed if files[queue].exists()] == ["all"]
    for queue in changed:
        assert consume(brokers, queue, 3, 1, "/") == ["kept"]
        brokers.api("DELETE", f"queues/%2F/{queue}")


LOOK = "safeguard_leftover_files:look()."
LEAVE_ONLY_A_STOPPED_REPLICA = """
ok = ra:stop_server(quorum_queues, {'%2F_last', node()}),
[ok = ra:force_delete_server(quorum_queues, {'%2F_last', Node}) || Node <- nodes()].
"""


def test_the_last_replica_of_a_queue_keeps_its_files(brokers):
    """Without the record, it is as if the peers had been restored from before the declaration."""
    publish(brokers, "last", ["kept"], 1, "/")
    files = directory(brokers, 3, "/", "last")
    brokers.evaluate(LEAVE_ONLY_A_STOPPED_REPLICA, 3)

    brokers.evaluate(LOOK, 3)
    assert "no leftover replica of that name" in delete_files(brokers, 3, "%2F_last")
    assert (files / "config").exists()
    assert "last" not in warnings(brokers)

    brokers.evaluate(DELETE_RECORD % ("/", "last"), 3)
    brokers.evaluate(LOOK, 3)
    assert (files / "config").exists()
    eventually(lambda: "%2F_last" in kept(brokers, 3))


def test_a_queue_that_has_lost_only_its_record_keeps_its_files(brokers):
    publish(brokers, "unrecorded", ["kept"], 1, "/")
    files = [directory(brokers, number, "/", "unrecorded") for number in (1, 2, 3)]

    brokers.evaluate(DELETE_RECORD % ("/", "unrecorded"))
    together(*((brokers.evaluate, CHECK_NOW, number) for number in (1, 2, 3)))
    eventually(lambda: all("%2F_unrecorded" in kept(brokers, number) for number in (1, 2, 3)))
    assert all((one / "config").exists() for one in files)


LEAD_METADATA = """
Store = {rabbitmq_metadata, node()},
ra:transfer_leadership(Store, Store),
timer:sleep(200),
maps:get(state, ra:key_metrics(Store)).
"""
DELAY_QUEUE = 'rabbit_misc:r(<<"/">>, queue, <<"amq.delayed.revived">>)'
DECLARE_DELAY_QUEUE = f"""
ok = sys:suspend(delayed_exchange_manager),
Arguments = [{{<<"x-queue-type">>, longstr, <<"quorum">>}}, {{<<"x-quorum-initial-group-size">>, long, 1}},
             {{<<"x-queue-leader-locator">>, longstr, <<"client-local">>}}],
{{new, _}} = rabbit_amqqueue:declare({DELAY_QUEUE}, true, false, Arguments, none, <<"test">>), ok.
"""
"""That of a deleted exchange, without the worker that would remove it.

With one member, it answers on a node that is cut off, as any queue does once that node is back.
"""


def test_the_metadata_stores_former_leader_neither_deletes_nor_answers_by_what_it_knew(brokers, request):
    def cancel():
        with pytest.raises(urllib.error.HTTPError, match="503"):
            brokers.api("POST", "delayed-messages/cancel", {"vhost": "/", "exchange": "unseen", "id": "1"}, number=3)

    def remove():
        assert brokers.evaluate(f"delayed_exchange_queue:remove_if_unused({DELAY_QUEUE}).", 3) == "kept"
        assert brokers.evaluate("is_pid(whereis('%2F_amq.delayed.revived')).", 3) == "true"

    brokers.evaluate(DECLARE_DELAY_QUEUE, 3)
    request.addfinalizer(lambda: brokers.evaluate("sys:resume(delayed_exchange_manager).", 3))
    eventually(lambda: brokers.evaluate(LEAD_METADATA, 3) == "leader")

    with away(brokers, "cut"):
        with brokers.channel() as channel:
            for exchange in ("revived", "unseen"):
                channel.exchange_declare(exchange, **DELAYED)
        assert brokers.evaluate("maps:get(state, ra:key_metrics({rabbitmq_metadata, node()})).", 3) == "leader"
        together((cancel,), (remove,))

    assert brokers.evaluate("plugin_metadata:catch_up([node() | nodes()], 30000).") == "ok"
    assert brokers.evaluate('rabbit_exchange:exists(rabbit_misc:r(<<"/">>, exchange, <<"unseen">>)).', 3) == "true"


def test_the_drills_client_reads_what_it_has_published_last(brokers):
    for step, texts in (("replace", ["old"]), ("replace", ["a", "b"]), ("read", ["a", "b"])):
        with brokers.channel() as channel:
            found = redeclared_queues.run(channel.connection.channel(), step, {"drilled": texts})
    assert found == {"drilled": ["a", "b"]}


AS_SEEN_FROM_OUTSIDE = """
Check = whereis('leftover-replicas'),
Before = whereis('%2F_foreign'),
unregister('leftover-replicas'),
pong = net_adm:ping(b4@localhost),
timer:sleep(2500),
sys:get_state({'leftover-replicas', b4@localhost}, 30000),
register('leftover-replicas', Check),
is_pid(Before) andalso whereis('%2F_foreign') =:= Before.
"""
"""A node of release 0.13, or one that boots, has replicas but no such process."""


def test_a_node_that_has_founded_its_own_cluster_stops_no_replica_of_another(brokers, monkeypatch):
    """As a rebuilt node can. Its metadata store has no queues."""
    publish(brokers, "foreign", ["kept"], 1, "/")
    monkeypatch.setattr(plain, "CONFIGURATION", plain.CONFIGURATION.replace("{nodes}", "").replace("{count}", "1"))

    brokers.start(4)
    try:
        eventually(lambda: "Server startup complete" in (brokers.root / "srv/4/output").read_text(), 90)
        assert brokers.evaluate(AS_SEEN_FROM_OUTSIDE, 3) == "true"
    finally:
        brokers.kill(4)
