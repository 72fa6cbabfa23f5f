"""Release 0.13 lets a deleted queue's replica join its successor. That is found and repaired during an upgrade."""

import re
import shutil

import pytest

from rabbitmq_ec2.node.packages.compile_plugin import NAME
from tests.lab.plugin import test_safeguard_leftovers as queues
from tests.lab.plugin.test_safeguard_leftovers import VHOST, bodies, consume, findings, publish, together
from tests.lab.support import brokers as plain
from tests.lab.upgrade.test_shared_names import rabbitmqctl, restart, until
from tests.releases import PROJECT, check_out

pytestmark = [pytest.mark.lab, pytest.mark.drill]

RELEASE = "6e23a86b"
OLD, NEW = bodies("old", 0, 20), bodies("confirmed", 0, 30)

LOAD_PLUGIN = f"{{ok, Modules}} = application:get_key({NAME}, modules), code:ensure_modules_loaded(Modules)."
"""The brokers share their files, so each must keep the code with which it has started."""

RECORD_LEFTOVERS_ID = f"""
Id = erpc:call(b3@localhost, ra_directory, uid_of, [quorum_queues, {VHOST}_spread]),
rabbit_amqqueue:update(rabbit_misc:r(<<"{VHOST}">>, queue, <<"spread">>), fun(Q) ->
    #{{nodes := Ids}} = State = amqqueue:get_type_state(Q),
    amqqueue:set_type_state(Q, State#{{nodes := Ids#{{b3@localhost := Id}}}})
end), ok.
"""
"""As if a leftover had passed its messages on to a member that the queue knows."""

HURRY_REPAIR = "[quorum_repair ! timeout || _ <- lists:seq(1, 8)], sys:get_state(quorum_repair, 50000), ok."
"""Its checks are 10 s apart."""


def runbook():
    section = (PROJECT / "docs/runbook.md").read_text().split("## Diverged replicas\n")[1].split("\n## ")[0]
    return re.findall(r"^ *sudo rabbitmqctl (.*)$", section, re.MULTILINE)


def declare_again_without_third(brokers, number, *names):
    def replace(name):
        with brokers.channel(number, vhost=VHOST) as channel:
            channel.queue_delete(name)
        publish(brokers, name, NEW, number)

    with queues.away(brokers, "cut"):
        together(*((replace, name) for name in names))


def has_replica(brokers, queue):
    brokers.evaluate(HURRY_REPAIR, 3)
    return brokers.evaluate(f"quorum_repair:replica({queues.NAME % (VHOST, queue)}).", 3) in ("follower", "leader")


def test_the_runbook_repairs_a_diverged_replica_and_a_renamed_queue_outlasts_a_rollback(tmp_path, monkeypatch):
    find, remedy = runbook()
    monkeypatch.setattr(plain, "PROJECT", check_out(RELEASE, tmp_path / "release"))

    with plain.plain_brokers(plain.broker_image(), tmp_path / "brokers", 3, cluster=25) as brokers:
        installed = brokers.root / "usr/lib/rabbitmq/plugins" / NAME
        earlier = shutil.copytree(installed, tmp_path / "earlier")
        together(*((brokers.evaluate, LOAD_PLUGIN, number) for number in (2, 3)))
        brokers.api("PUT", f"vhosts/{VHOST}", {})

        for name in ("joined", "spread", "intact"):
            publish(brokers, name, OLD, 2)
        declare_again_without_third(brokers, 2, "joined", "spread")
        until(lambda: brokers.evaluate("length(nodes()).", 3) == "2", "the return")
        brokers.evaluate(RECORD_LEFTOVERS_ID)  # the third node would update the record that it knew before
        printed = rabbitmqctl(brokers, find, {}, 1).output
        assert re.findall(r'queue,<<"(\w+)">>},\s*(\w+)@', printed) == [("joined", "b3")], printed
        assert findings(brokers) == ([], [])

        plain.build_plugin(shutil.copytree(PROJECT / "plugin/src", brokers.root / "srv/current"), brokers.root)
        restart(brokers, 1)
        expected = [f"quorum queue {name} in {VHOST} has diverged on b3@localhost" for name in ("joined", "spread")]
        until(lambda: [line.partition(",")[0] for line in findings(brokers)[0]] == expected, "the findings")

        for name in ("joined", "spread"):
            assert rabbitmqctl(brokers, remedy, {"VHOST": VHOST, "QUEUE": name}).output.strip() == "ok"
        for name in ("joined", "spread"):
            until(lambda name=name: has_replica(brokers, name), "the new replica")
            assert findings(brokers) == ([], [])
            assert consume(brokers, name, 3, len(NEW)) == NEW

        # The third node still runs the release, and its leftover is a leader.
        publish(brokers, "renamed", OLD, 3)
        declare_again_without_third(brokers, 1, "renamed")
        until(lambda: brokers.evaluate(f"whereis({VHOST}_renamed).", 3) == "undefined", "the leftover's end")
        until(lambda: "~" in brokers.evaluate(queues.NAME % (VHOST, "renamed") + ".", 3), "the record")
        until(lambda: has_replica(brokers, "renamed"), "the new replica")

        shutil.rmtree(installed)
        shutil.copytree(earlier, installed)
        restart(brokers, 1)
        assert brokers.evaluate("code:which(safeguard_leftovers).") == "non_existing"
        publish(brokers, "renamed", ["late"], 2)
        assert queues.listed_and_backed_up(brokers, monkeypatch, "renamed") == (31, 31)
        [members] = [one["members"] for one in brokers.api("GET", "quorum-status") if one["name"] == "renamed"]
        assert sorted(member["Raft State"] for member in members) == ["follower", "follower", "leader"]
        assert consume(brokers, "renamed", 1, 31) == [*NEW, "late"]
        assert consume(brokers, "intact", 3, len(OLD)) == OLD
