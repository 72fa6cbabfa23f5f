"""Queues under a policy without a dead-letter exchange, while leaders move between old and new nodes."""

import itertools
import shutil
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.cluster.errors import Rejected
from rabbitmq_ec2.cluster.held_dead_letters import Change, held_dead_letters, require_kept
from rabbitmq_ec2.cluster.inheritance import is_inherited
from rabbitmq_ec2.cluster.limits import DEAD_LETTER
from rabbitmq_ec2.node.packages.compile_plugin import NAME
from rabbitmq_ec2.node.reconcile.limits import ReconcileLimits
from rabbitmq_ec2.node.reconcile.run import Run
from tests.lab.ordinary_applications import queue, to
from tests.lab.queues.test_queue_semantics import depth, drain, eventually, management, send
from tests.lab.support.brokers import broker_image, build_plugin, plain_brokers
from tests.releases import RELEASES, check_out

pytestmark = [pytest.mark.lab, pytest.mark.drill]

WITHOUT_INHERITANCE = RELEASES[11]
POLICY = {"pattern": "^ui", "apply-to": "queues", "priority": 0, "definition": {"max-length": 500_000}}
TICKS = 12
"""Seconds in which a leader compares its settings twice, or a node surveys the others and the leader then does."""

REPLICAS = """
Keys = [num_messages, num_discarded, num_discard_checked_out, config],
Overviews = [begin {ok, _, O} = quorum_compat_queue:ask({'%2F_QUEUE', N}, overview, [], 10000), maps:with(Keys, O) end
             || N <- rabbit_nodes:list_members()],
case lists:usort(Overviews) of
    [#{config := #{dead_letter_handler := {Kind, _}}}] -> Kind;
    [#{config := #{dead_letter_handler := Handler}}] -> Handler;
    Different -> Different
end.
"""


class Cluster:
    """Three brokers, each with the plugin of the `old` release or the `new` one."""

    def __init__(self, brokers, directory, old=WITHOUT_INHERITANCE):
        self.brokers = brokers
        root = brokers.root
        installed = root / "usr/lib/rabbitmq/plugins" / NAME
        shutil.copytree(installed, root / "srv/new" / NAME)

        for number in (1, 2, 3):
            self._stop(number)
        shutil.copytree(check_out(old, directory) / "plugin/src", root / "srv/old-sources")
        build_plugin(root / "srv/old-sources", root)
        shutil.copytree(installed, root / "srv/old" / NAME)

        [server] = root.glob("usr/lib/rabbitmq/lib/*/plugins")
        (root / "etc/rabbitmq/rabbitmq-env.conf").write_text(f"PLUGINS_DIR=$HOME/plugins:/{server.relative_to(root)}\n")
        for number in (1, 2, 3):
            self._start(number, "old")
        brokers.wait(400)

    def _stop(self, number):
        self.brokers.evaluate("init:stop().", number)
        self.brokers.processes.pop(number).wait(120)

    def _start(self, number, release):
        link = self.brokers.root / f"srv/{number}/plugins"
        link.unlink(missing_ok=True)
        link.symlink_to(f"../{release}")
        self.brokers.start(number)

    def replace(self, number, release):
        self._stop(number)
        self._start(number, release)
        self.brokers.wait(400)
        self.brokers.evaluate("rabbit:await_startup().", number)

    def lead(self, number):
        """Moves the leaders there. That includes `due`, whose election loses at-most-once letters on any release."""
        expression = f"""lists:usort([begin
            {{ok, _, Leader}} = ra:members(amqqueue:get_pid(Q), 20000),
            ra:transfer_leadership(Leader, {{element(1, Leader), b{number}@localhost}})
        end || Q <- rabbit_amqqueue:list(), amqqueue:get_type(Q) =:= rabbit_quorum_queue])."""
        eventually(lambda: self.brokers.evaluate(expression) == "[already_leader]", 120)

    def expect(self, name, handler):
        """Until all replicas have the same settings and counts."""
        eventually(lambda: self.brokers.evaluate(REPLICAS.replace("QUEUE", name)) == handler, 60)

    def reject(self, name):
        with self.brokers.channel() as channel:
            assert send(channel, name, 10) == 10
            for _ in range(10):
                channel.basic_reject(channel.basic_get(name)[0].delivery_tag, requeue=False)

    def take(self, name, count):
        with self.brokers.channel() as channel:
            eventually(lambda: depth(channel, name) >= count)
            assert len(drain(channel, name)) == count

    @contextmanager
    def expiring(self):
        """Messages keep expiring in `ui.wait`. Release 0.12 forwards them all to `due`."""

        def publish():
            with self.brokers.channel() as channel:
                for number in itertools.takewhile(lambda _: not done.wait(0.01), itertools.count()):
                    channel.basic_publish("", "ui.wait", str(number))
            return number + 1

        done = threading.Event()
        with ThreadPoolExecutor() as pool:
            publisher = pool.submit(publish)
            try:
                yield
            finally:
                done.set()

        confirmed = publisher.result()
        time.sleep(3)
        with self.brokers.channel() as channel:
            arrived = Counter(drain(channel, "due"))
        print(f"{confirmed} confirmed, {len(arrived)} arrived, {arrived.total() - len(arrived)} twice")
        assert sorted(arrived) == list(range(confirmed))


def test_a_roll_and_its_rollback_keep_every_letter_that_the_old_release_keeps(tmp_path):
    with plain_brokers(broker_image(), tmp_path, count=3, cluster=16) as brokers:
        cluster = Cluster(brokers, tmp_path / "old")
        api = management(brokers)
        ReconcileLimits().hold(Run(api, Declarations(Queues(10**6, 10**9, 20, 1000))))
        brokers.api("PUT", "policies/%2F/ui", POLICY)
        with brokers.channel() as channel:
            queue(channel, "due")
            queue(channel, "ui.jobs")
            queue(channel, "ui.old", **to("nowhere"))
            queue(channel, "found", max_length=1, overflow="reject-publish")
            send(channel, "found", 5)
            queue(channel, "stuck", **to("found"))
        cluster.reject("stuck")
        cluster.expect("ui.jobs", "undefined")

        # One new node. Only a queue without an exchange of its own follows its leader.
        cluster.replace(1, "new")
        with brokers.channel() as channel:
            queue(channel, "ui.wait", message_ttl=200, **to("due"))
        for leader, handler in ((1, "at_least_once"), (2, "undefined"), (1, "at_least_once")):
            cluster.lead(leader)
            with cluster.expiring():
                time.sleep(TICKS)
            cluster.expect("ui.jobs", handler)
            cluster.expect("ui.wait", "at_most_once")
        cluster.reject("ui.jobs")
        cluster.take(DEAD_LETTER, 10)

        # An old leader would delete what is held, so the check still refuses the policy.
        covering = POLICY | {"pattern": "^stuck"}
        assert not is_inherited(api)
        with pytest.raises(Rejected, match=r"queue stuck \(10\)"):
            require_kept(api, "/", [Change("policies", "covering", covering)])

        cluster.replace(2, "new")
        with cluster.expiring():
            cluster.replace(3, "new")
            time.sleep(TICKS)
        cluster.expect("ui.wait", "at_least_once")
        cluster.expect("ui.old", "at_least_once")

        # A node that is merely down changes nothing.
        require_kept(api, "/", [Change("policies", "covering", covering)])
        brokers.api("PUT", "policies/%2F/covering", covering)
        cluster.replace(3, "new")
        time.sleep(TICKS)
        cluster.expect("ui.old", "at_least_once")
        assert {one.name: one.messages for one in held_dead_letters(api, "/")} == {"stuck": 10}

        # The changelog's step before a downgrade: an old node can win an election as soon as it has started.
        with brokers.channel() as channel:
            channel.queue_delete("found")
            queue(channel, "found")
        cluster.take("found", 10)

        cluster.lead(1)
        with cluster.expiring():
            cluster.replace(3, "old")
            time.sleep(TICKS)
        cluster.expect("ui.wait", "at_most_once")

        cluster.lead(3)
        with cluster.expiring():
            time.sleep(TICKS)
        cluster.expect("ui.jobs", "undefined")
        cluster.expect("stuck", "at_most_once")
