"""A release of RabbitMQ that renames a function costs the guard or feature that needs it, and nothing else."""

import re
import shutil
import sys
from pathlib import Path

import pika
import pytest

from rabbitmq_ec2.drills.guard_manifest import guards
from rabbitmq_ec2.lab.system import run
from rabbitmq_ec2.node.packages.compile_plugin import NAME
from tests.lab.deployed import wait_until_ready
from tests.lab.plugin.test_safeguard_names import DELAYED
from tests.lab.support.brokers import broker_image, broker_version, build_plugin, plain_brokers
from tests.lab.support.checkouts import Checkouts
from tests.lab.upgrade.test_upgrade import has_healthy_targets

pytestmark = [pytest.mark.lab, pytest.mark.drill]

RENAME = Path(__file__).with_name("rename.escript")

GUARDS = {guard.name: guard.unprotected is not None for guard in guards()}
"""By name, whether it is optional."""

REQUIRED = ["rabbit_queue_type:declare/2", "rabbit_queue_type:arguments/1", "ra_machine:apply/4, handle_aux/6"]

CALLED = [
    *("mc:x_header/2", "mc_amqp:init_from_stream/2", "rabbit_queue_type_util:args_policy_lookup/3"),
    "rabbit_amqqueue:augment_declare_args/5",
    *(f"rabbit_queue_type:{function}" for function in ("consume/3", "deliver/4", "handle_event/3", "settle/5")),
]
"""Exported functions that delayed messages, the compatibility part or backups call, with or without their guards."""

FEATURES = {
    "aten_sink:get_failure_probabilities/0": "quorum_failover",
    "rabbit_quorum_queue:restart_server/1": "quorum_repair",
    "rabbit_fifo_dlx_sup:start_link/0": "safeguard_dead_letters",
    "rabbit_plugins:enabled_plugins/0": "safeguard_watchdog",
    "rabbit_amqp_session:list_local/0": "vhost_budget",
}


def needed():
    return [guard.name for guard in guards() if guard.is_needed(broker_version())]


def functions_of(guard):
    module, _, functions = guard.partition(":")
    return [f"{module}:{function}" for function in functions.split(", ")]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("broker"), count=1, cluster=72) as broker:
        shutil.copy(RENAME, broker.root / "srv")
        yield broker


def rename(broker, output, *functions):
    """Returns the server's directory."""
    [plugins] = (f"/{path.relative_to(broker.root)}" for path in broker.root.glob("usr/lib/rabbitmq/lib/*/plugins"))
    run(["chroot", broker.root, "escript", f"/srv/{RENAME.name}", plugins, output, *functions], timeout=300)
    return plugins


def check_with(broker, function):
    """The exit code and lines of the check before the broker's start, on a copy of the compiled plugin."""
    copy = broker.root / "srv/checked"
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(broker.root / "usr/lib/rabbitmq/plugins" / NAME / "ebin", copy / "ebin")
    (copy / "renamed").mkdir()
    plugins = rename(broker, "/srv/checked/renamed", function)
    check = ["erl", "-noinput", "-pa", "/srv/checked/ebin", "/srv/checked/renamed", "-s", "plugin_check", "main"]
    done = run(["chroot", broker.root, "env", f"ERL_LIBS={plugins}", *check], timeout=300, check=False)
    return done.returncode, done.stdout.splitlines()


def test_few_guards_are_required_and_only_on_exported_functions(broker):
    assert sorted(guard for guard, is_optional in GUARDS.items() if not is_optional) == sorted(REQUIRED)
    assert broker.evaluate("length(safeguard_code:guards()).") == str(len(needed()))
    for function in (function for guard in (*REQUIRED, *CALLED) for function in functions_of(guard)):
        assert broker.evaluate(f"plugin_check:exists({{{re.sub('[:/]', ',', function)}}}).") == "true", function


@pytest.mark.parametrize(("guard", "function"), [(guard, one) for guard in GUARDS for one in functions_of(guard)])
def test_a_guard_whose_function_is_renamed_is_left_out_alone_or_fails_the_check_by_name(broker, guard, function):
    if guard not in needed():
        pytest.skip(f"needs a version of RabbitMQ that gets the guard of {function}")
    code, lines = check_with(broker, function)
    if guard in (*REQUIRED, *CALLED):
        assert (code, len(lines)) == (1, 1)
        assert guard in lines[0]
    else:
        assert (code, [line.partition(": ")[0] for line in lines]) == (0, [guard])


def test_a_broker_runs_without_the_features_that_do_not_fit(broker):
    """Last of this broker's tests, because it changes the server."""
    rename(broker, "-", *FEATURES)
    recovery = broker.root / "srv/sources/failover/quorum_recovery.erl"
    recovery.write_text(recovery.read_text().replace("quorum_memory_alarm_handler", "a_renamed_boot_step"))
    broker.kill(1)
    build_plugin(broker.root / "srv/sources", broker.root)
    broker.start(1)
    broker.wait()
    with broker.channel() as channel:
        channel.exchange_declare("later", **DELAYED)
        channel.queue_declare("due", durable=True)
        channel.queue_bind("due", "later")
        channel.basic_publish("later", "", b"due", pika.BasicProperties(headers={"x-delay": 500}))
        assert next(channel.consume("due", inactivity_timeout=30))[2] == b"due"
    [status] = broker.api("GET", "plugin-status")
    assert {item["name"] for item in status["left_out"]} == {*FEATURES.values(), "quorum_recovery"}
    assert (set(status["parts"].values()), status["problem"]) == ({"on"}, None)
    assert broker.evaluate(f"lists:usort([whereis(M) || M <- [{','.join(FEATURES.values())}]]).") == "[undefined]"


def test_a_cluster_without_any_optional_guard_is_healthy_and_passes_verify(tmp_path):
    """Each node renames the functions before it compiles the plugin, whose own calls use the new names."""
    optional = [guard for guard in needed() if GUARDS[guard]]
    checkouts = Checkouts(None, tmp_path, "renamed", 4660)
    project, functions = checkouts.new, [function for guard in optional for function in functions_of(guard)]
    for source in (project / "plugin/src").rglob("*.erl"):
        text = source.read_text()
        for module, _, function in (called.partition("/")[0].partition(":") for called in CALLED):
            text = re.sub(rf"\b{module}:{function}\(", f"{module}:renamed_{function}(", text)
        source.write_text(text)
    line = "    shutil.rmtree(unfinished, ignore_errors=True)\n"
    renaming = (
        f"    write(plugins / '.rename', {RENAME.read_text()!r})\n"
        f"    assert run(['escript', str(plugins / '.rename'), str(servers[-1]), '-', *{functions!r}], limit=600).ok\n"
    )

    def command(*words):
        return checkouts.run(project, sys.executable, "-m", "rabbitmq_ec2", *words, "--env", checkouts.name)

    with checkouts.patched("rabbitmq_ec2/node/packages/compile_plugin.py", line, renaming + line):
        command("lab", "up")
        try:
            command("deploy", "--yes")
            lab = checkouts.lab()
            wait_until_ready(lab, lambda _: has_healthy_targets(lab))
            status, verified = command("status"), command("verify")
            print(status, verified)
        finally:
            command("lab", "down")
    assert "is healthy" in status
    for text in (status, verified):
        assert [guard for guard in optional if guard not in " ".join(text.split())] == []
