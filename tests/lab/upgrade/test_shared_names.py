"""The runbook's own commands separate queues that release 0.5 gave one internal name, and the brokers then upgrade."""

import itertools
import re
import shlex
import shutil
import time

import pytest

from rabbitmq_ec2.cluster.commands import run
from rabbitmq_ec2.cluster.queue_names import internal_name, shared_names
from rabbitmq_ec2.drills.crashes import Pattern
from rabbitmq_ec2.node.packages.compile_plugin import NAME
from rabbitmq_ec2.operations.clients.broker import broker_at
from rabbitmq_ec2.operations.clients.deployment import Credentials
from tests.lab.support import brokers as plain
from tests.releases import PROJECT, check_out

pytestmark = [pytest.mark.lab, pytest.mark.drill]

RELEASE = "9ba9afa"
BODIES = [b"%d" % number for number in range(50)]
OLDER, NEWER = "shop_eu", "shop"
NODES = (1, 2, 3)
LATE = b"late"

OF_DELETED_FILES = (
    Pattern("ra_(server|log|worker)|rabbit_vhost", "enoent|unwrap|missing_|reached_max_restart", loops=True),
    Pattern("Error in process", "enoent|SHOP_E.*file already exists|simple_one_for_one.*ra_server_proc"),
)
"""A starting broker deletes the files of a shared replica that already runs."""


def runbook():
    page = (PROJECT / "docs/recovery.md").read_text()
    section = page.split("## Queues that share a name\n")[1].split("\n## ")[0]
    return re.findall(r"^ +sudo rabbitmqctl (.*)$", section, re.MULTILINE)


def rabbitmqctl(brokers, command, values, number=3):
    filled = re.sub(r"\b[A-Z_]{5,}\b", lambda found: values[found[0]], command)
    settings = [f"ERL_EPMD_PORT={brokers.port(plain.EPMD, 0)}", "HOME=/srv", "LC_ALL=C.UTF-8"]
    program = ["/usr/lib/rabbitmq/bin/rabbitmqctl", "--erlang-cookie", "brokers", "-n", f"b{number}@localhost"]
    return run(["chroot", str(brokers.root), "env", *settings, *program, *shlex.split(filled)], limit=120)


def until(holds, what):
    deadline = time.monotonic() + 120
    while not holds():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.5)


def join(brokers, name):
    with brokers.channel(3, vhost=OLDER) as channel:
        channel.queue_declare(name, durable=True)
    with brokers.channel(3, vhost=NEWER) as channel:
        channel.queue_declare(f"eu_{name}", durable=True)
        for body in BODIES:
            channel.basic_publish("", f"eu_{name}", body)


def restart(brokers, number):
    brokers.kill(number)
    brokers.start(number)
    brokers.wait()
    until(lambda: brokers.evaluate("rabbit:is_booted().", number) == "true", "the boot")


def admit(brokers, vhost):
    brokers.api("PUT", f"permissions/{vhost}/guest", dict.fromkeys(("configure", "write", "read"), ".*"))


def count(brokers, vhost, queue):
    if queue not in [one["name"] for one in brokers.api("GET", f"queues/{vhost}?disable_stats=true")]:
        return None
    with brokers.channel(3, vhost=vhost) as channel:
        return channel.queue_declare(queue, passive=True).method.message_count


def must(brokers, command, values, number=3):
    result = rabbitmqctl(brokers, command, values, number)
    assert result.ok, result.output


def divert(brokers, name, numbers):
    """The temporary queues of a pair, by virtual host. Each gets a message that arrives during the work."""
    temporary = {vhost: f"rescue-{next(numbers)}" for vhost in (OLDER, NEWER)}
    for vhost, queue in temporary.items():
        with brokers.channel(3, vhost=vhost) as channel:
            channel.queue_declare(queue, durable=True)
            channel.basic_publish("", queue, LATE + name.encode())
    return temporary


def save_and_delete(brokers, name):
    owner, shrink, add_vhost, shovel, stop, *delete, _ = runbook()
    saved = internal_name(OLDER, name)
    values = {"INTERNAL_NAME": saved, "VHOST": NEWER, "QUEUE": f"eu_{name}", "OTHER_VHOST": OLDER, "OTHER_QUEUE": name}
    answers = {number: rabbitmqctl(brokers, owner, values, number) for number in NODES}
    # The third node never restarted, so it is the runbook's choice: it has the whole log and the longest uptime.
    assert answers[3].ok, answers
    assert f"'eu_{name}' in vhost '{NEWER}'" in answers[3].output
    agree = len({answer.output for answer in answers.values()}) == 1
    for command in (*([] if agree else [shrink]), add_vhost, shovel):
        must(brokers, command, values)
    admit(brokers, "rescue")
    until(lambda: (count(brokers, "rescue", saved) or 0) >= len(BODIES), "the shovel")
    for command in (stop, *delete):
        must(brokers, command, values)


def move(brokers, source, destination):
    *_, stop, _, _, shovel = runbook()
    values = dict(zip(("FROM_VHOST", "FROM_QUEUE", "TO_VHOST", "TO_QUEUE"), (*source, *destination), strict=True))
    total = count(brokers, *source) + count(brokers, *destination)
    must(brokers, shovel, values)
    until(lambda: count(brokers, *destination) >= total, "the shovel back")
    must(brokers, stop, values)


def declare_and_return(brokers, name, temporary):
    queues = {OLDER: name, NEWER: f"renamed-{name}"}
    for vhost, queue in queues.items():
        brokers.api("PUT", f"queues/{vhost}/{queue}", {"durable": True})
    move(brokers, ("rescue", internal_name(OLDER, name)), (NEWER, queues[NEWER]))
    for vhost, queue in queues.items():
        move(brokers, (vhost, temporary[vhost]), (vhost, queue))


def bodies(brokers, vhost, queue):
    with brokers.channel(3, vhost=vhost) as channel:
        return set(iter(lambda: channel.basic_get(queue, auto_ack=True)[2], None))


@pytest.mark.expects_crash(*OF_DELETED_FILES)
def test_the_runbook_separates_pairs_after_up_to_two_restarts_and_the_cluster_upgrades(tmp_path, monkeypatch):
    monkeypatch.setattr(plain, "PROJECT", check_out(RELEASE, tmp_path / "release"))
    plugins = (NAME, "rabbitmq_shovel")
    with plain.plain_brokers(plain.broker_image(), tmp_path / "brokers", 3, plugins=plugins, cluster=27) as brokers:
        api = broker_at(f"http://127.0.0.1:{brokers.port(plain.API)}", Credentials("guest", "guest"))
        for vhost in (OLDER, NEWER):
            brokers.api("PUT", f"vhosts/{vhost}", {})
            admit(brokers, vhost)
        join(brokers, "twice")
        restart(brokers, 1)
        join(brokers, "once")
        restart(brokers, 2)
        join(brokers, "never")
        names = ("never", "once", "twice")
        for name, line in zip(names, shared_names(api.quorum_queues()), strict=True):
            assert f"eu_{name} in shop and {name} in shop_eu share the internal name shop_eu_{name}," in line

        numbers = itertools.count(1)
        temporary = {name: divert(brokers, name, numbers) for name in names}
        for name in names:
            save_and_delete(brokers, name)
        for number in NODES:
            restart(brokers, number)
        for name in names:
            declare_and_return(brokers, name, temporary[name])
        assert shared_names(api.quorum_queues()) == []

        monkeypatch.setattr(plain, "PROJECT", PROJECT)
        plain.build_plugin(shutil.copytree(PROJECT / "plugin/src", brokers.root / "srv/current"), brokers.root)
        for number in NODES:
            restart(brokers, number)
            until(lambda: states(api) == {("follower", "follower", "leader")}, "three working members of each queue")
        for name in names:
            late = LATE + name.encode()
            assert bodies(brokers, OLDER, name) == {late}
            assert bodies(brokers, NEWER, f"renamed-{name}") == {*BODIES, late}


def states(api):
    return {tuple(sorted(one["Raft State"] for one in members)) for members in api.quorum_statuses().values()}
