"""Plain brokers of the host image on this machine: no hosts, no cluster of EC2 instances. One starts in seconds."""

import fcntl
import hashlib
import json
import os
import shutil
import signal
import socket
import subprocess
import time
import urllib.error
import urllib.request
from base64 import b64encode
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import quote
from uuid import uuid4

import pika
import pytest
from pika.adapters.blocking_connection import BlockingChannel

from rabbitmq_ec2.cluster.commands import Result
from rabbitmq_ec2.cluster.commands import run as run_program
from rabbitmq_ec2.cluster.rabbitmq_versions import numbers
from rabbitmq_ec2.lab.images.debian import DEBIAN
from rabbitmq_ec2.lab.images.generic_unix import recipe_with
from rabbitmq_ec2.lab.images.image import Recipe, ensure_image
from rabbitmq_ec2.lab.mounts import unmount
from rabbitmq_ec2.lab.network import in_namespace
from rabbitmq_ec2.lab.paths import cache_directory
from rabbitmq_ec2.lab.system import clean_environment, run
from rabbitmq_ec2.node.packages.compile_plugin import NAME, build
from rabbitmq_ec2.node.steps.rabbitmq_files import series_config, with_parts_off
from rabbitmq_ec2.settings.lab_release import lab_release
from tests.lab.broker_logs import BROKER_LOGS
from tests.lab.deployed import PROJECT

EPMD, AMQP, DISTRIBUTION, API, STREAM = 14370, 15610, 15620, 15630, 15640
"""Ports on loopback, to which a cluster's and a broker's number are added."""
PORTS = 100
"""Between two clusters."""

CONFIGURATION = """
cluster_formation.peer_discovery_backend = classic_config
{nodes}
cluster_formation.target_cluster_size_hint = {count}
default_queue_type = quorum
log.console = true
log.console.use_colors = off
log.file = b{number}@localhost.log
loopback_users = none
management.tcp.ip = 127.0.0.1
management.tcp.port = {api}
"""

INSIDE = """
mount -t proc proc "$0/proc"
mount --bind /dev "$0/dev"
exec chroot "$0" "$@"
"""

EVALUATE = """
try
    [Node, Hex] = init:get_plain_arguments(),
    {ok, Tokens, _} = erl_scan:string(unicode:characters_to_list(binary:decode_hex(list_to_binary(Hex)))),
    {ok, Expressions} = erl_parse:parse_exprs(Tokens),
    {value, Value, _} = erpc:call(list_to_atom(Node), erl_eval, exprs, [Expressions, []], 55000),
    io:format("~p~n", [Value]),
    halt()
catch Class:Reason -> io:format(standard_error, "~p~n", [{Class, Reason}]), halt(1)
end.
"""
"""Prints what `rabbitmqctl eval` prints, but starts several times as fast and needs no port mapper."""


@dataclass
class Brokers:
    """A cluster of as many brokers as were asked for."""

    root: Path
    """The host image. What is written there goes into a layer above it."""
    count: int
    plugins: Sequence[str] = (NAME,)
    cluster: int = 0
    """Below 125, and another one for each cluster that runs at the same time."""
    namespace: str = ""
    """The network that they are in, on all its addresses; by default this machine's loopback."""
    processes: dict[int, subprocess.Popen[bytes]] = field(default_factory=dict)
    parts_off: Sequence[str] = ()
    """Of the plugin, from a broker's next start on."""

    def start(self, number: int) -> None:
        """Start one, from 1; its data is kept."""
        home = Path(f"srv/{number}")
        (self.root / home).mkdir(exist_ok=True)
        nodes = "\n".join(
            f"cluster_formation.classic_config.nodes.{n} = b{n}@localhost" for n in range(1, self.count + 1)
        )
        text = CONFIGURATION.format(nodes=nodes, count=self.count, number=number, api=self.port(API, number))
        if "rabbitmq_stream" in self.plugins:
            text += f"stream.listeners.tcp.1 = 127.0.0.1:{self.port(STREAM, number)}\n"
            text += "stream.advertised_host = 127.0.0.1\n"
        if NAME in self.plugins:
            text += series_config(PROJECT / "userdata/rabbitmq", _version_in(self.root))
            advanced = with_parts_off((PROJECT / "userdata/rabbitmq/advanced.config").read_text(), self.parts_off)
            (self.root / home / "advanced.config").write_text(advanced)
        (self.root / home / "rabbitmq.conf").write_text(text)
        (self.root / home / "enabled_plugins").write_text(f"[{','.join(['rabbitmq_management', *self.plugins])}].\n")
        settings = {
            "HOME": f"/{home}",
            "ERL_EPMD_PORT": str(self.port(EPMD, 0)),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "RABBITMQ_ERLANG_COOKIE": "brokers",
            "RABBITMQ_NODENAME": f"b{number}@localhost",
            "RABBITMQ_NODE_IP_ADDRESS": "0.0.0.0" if self.namespace else "127.0.0.1",
            "RABBITMQ_NODE_PORT": str(self.port(AMQP, number)),
            "RABBITMQ_DIST_PORT": str(self.port(DISTRIBUTION, number)),
            "RABBITMQ_MNESIA_BASE": f"/{home}/data",
            "RABBITMQ_LOG_BASE": f"/{home}/log",
            "RABBITMQ_PID_FILE": f"/{home}/pid",
            "RABBITMQ_CONFIG_FILE": f"/{home}/rabbitmq",
            "RABBITMQ_ADVANCED_CONFIG_FILE": f"/{home}/advanced.config",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"/{home}/enabled_plugins",
        }
        bound = ["setpriv", "--pdeathsig", "KILL", "unshare", "--mount", "--pid", "--fork", "--kill-child", "--"]
        inside = ["sh", "-euc", INSIDE, str(self.root), "/usr/lib/rabbitmq/bin/rabbitmq-server"]
        with (self.root / home / "output").open("ab") as output:
            self.processes[number] = subprocess.Popen(
                in_namespace(self.namespace, *bound, *inside) if self.namespace else [*bound, *inside],
                env=clean_environment(settings),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        # The console, because a killed broker loses the end of its log file. The upper layer outlives the mount.
        BROKER_LOGS.watch_file(self.root / "srv", f"b{number}", self.root.parent / "upper" / home / "output")

    def port(self, kind: int, number: int = 1) -> int:
        """AMQP or API of a broker."""
        return kind + PORTS * self.cluster + number

    def kill(self, number: int) -> None:
        """As by a power cut: whatever it did not write is gone."""
        process = self.processes.pop(number)
        process.send_signal(signal.SIGKILL)
        process.wait()

    def wait(self, limit: float = 120) -> None:
        """Until all that were started run, as one cluster."""
        deadline = time.monotonic() + limit
        while True:
            try:
                running = [
                    node["name"] for node in self.api("GET", "nodes?columns=name,running") if node.get("running")
                ]
                is_complete = NAME not in self.plugins or "x-delayed-message" in self._exchange_types()
                if len(running) == self.count and is_complete:
                    return
            except OSError:
                running = []
            assert time.monotonic() < deadline, f"only {running} run after {limit} s: see {self.root}/srv/*/log"
            time.sleep(0.3)

    def _exchange_types(self) -> list[str]:
        return [item["name"] for item in self.api("GET", "overview?columns=exchange_types")["exchange_types"]]

    def api(self, method: str, path: str, body: Any = None, number: int = 1) -> Any:
        """Ask the management API. Raises urllib.error.HTTPError."""
        headers = {"Authorization": f"Basic {b64encode(b'guest:guest').decode()}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.port(API, number)}/api/{path}", data=data, headers=headers, method=method
        )
        with urllib.request.urlopen(request, timeout=30) as answer:
            text = answer.read()
        return json.loads(text) if text else None

    @contextmanager
    def channel(self, number: int = 1, *, vhost: str = "/", user: str = "guest") -> Iterator[BlockingChannel]:
        """A channel with confirmations. The password is the user's name."""
        credentials = pika.PlainCredentials(user, user)
        parameters = pika.ConnectionParameters("127.0.0.1", self.port(AMQP, number), vhost, credentials, heartbeat=30)
        with pika.BlockingConnection(parameters) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            yield channel

    def load(self, library: str) -> None:
        """Start a library that RabbitMQ brings along for plugins which are not enabled here."""
        paths = 'filelib:wildcard("/usr/lib/rabbitmq/lib/*/plugins/*/ebin")'
        self.evaluate(f"code:add_pathsz({paths}), {{ok, _}} = application:ensure_all_started({library}).")

    def evaluate(self, expression: str, number: int = 1) -> str:
        """Have a broker evaluate Erlang."""
        link = ["-start_epmd", "false", "-dist_listen", "false", "-erl_epmd_port", str(self.port(DISTRIBUTION, number))]
        link += ["-kernel", "net_tickintensity", "60"]  # a tick a second, or the broker disconnects a long call
        client = ["erl", "+S", "1", "+sbwt", "none", "-noinput", "-sname", f"test{uuid4().hex}@localhost", *link]
        arguments = ["-setcookie", "brokers", "-eval", EVALUATE, "-extra", f"b{number}@localhost"]
        command = ["env", "LC_ALL=C.UTF-8", *client, *arguments, expression.encode().hex()]
        return run(["chroot", self.root, *command], timeout=60).stdout.strip()


def broker_image(recipe: Recipe = DEBIAN) -> Path:
    """The recipe's image. The default gives way to the release files of `make qualify`, and then to RABBITMQ."""
    if recipe is DEBIAN:
        if qualified := os.environ.get("BROKER_IMAGE"):
            return Path(qualified)
        if release := lab_release():
            recipe = recipe_with(release)
    return ensure_image(cache_directory(), recipe)


def broker_version() -> tuple[int, ...]:
    """Of the RabbitMQ in `broker_image()`, such as (4, 4, 2)."""
    return numbers(_version_in(broker_image()))


TOO_OLD = "needs at least RabbitMQ"
"""Begins the only reason for a skip that `make qualify` accepts."""


def skip_before(*version: int, because: str) -> None:
    if broker_version() < version:
        pytest.skip(f"{TOO_OLD} {'.'.join(map(str, version))}, because {because}")


def _version_in(root: Path) -> str:
    """Of the RabbitMQ that starts there."""
    server = os.path.realpath(root / "usr/lib/rabbitmq/bin/rabbitmq-server")
    return Path(server).parents[1].name.removeprefix("rabbitmq_server-")


@contextmanager
def plain_brokers(
    image: Path, directory: Path, count: int, *, plugins: Sequence[str] = (NAME,), cluster: int = 0, namespace: str = ""
) -> Iterator[Brokers]:
    """Brokers until the context ends; nothing of them is left. By default with the delayed-message exchange."""
    root, upper, work = (directory / name for name in ("root", "upper", "work"))
    for place in (root, upper, work):
        place.mkdir(parents=True)
    run(["mount", "-t", "overlay", "overlay", "-o", f"lowerdir={image},upperdir={upper},workdir={work}", root])
    brokers = Brokers(root, count, plugins, cluster, namespace)
    try:
        if NAME in plugins:
            _build_delayed_exchange(root, image)
        if not namespace:
            _require_free(brokers.port(EPMD, 0))
        for number in range(1, count + 1):
            brokers.start(number)
        brokers.wait()
        yield brokers
    finally:
        for number in list(brokers.processes):
            brokers.kill(number)
        unmount(root)


def _require_free(port: int) -> None:
    """Or the test would talk to another run's brokers. Those that were just killed need a moment."""
    deadline = time.monotonic() + 10
    while True:
        try:
            socket.create_server(("127.0.0.1", port)).close()
            return
        except OSError:
            assert time.monotonic() < deadline, f"port {port} is in use: other brokers have this `cluster` number"
            time.sleep(0.2)


def _build_delayed_exchange(root: Path, image: Path) -> None:
    """Starts from this checkout's last build for the image, which a node's own check replaces if it is outdated."""
    sources = root / "srv/sources"
    run(["cp", "-r", PROJECT / "plugin/src", sources])

    builder = (PROJECT / "rabbitmq_ec2/node/packages/compile_plugin.py").read_text()
    key = hashlib.sha256(f"{image} {image.stat().st_ctime_ns} {builder}".encode()).hexdigest()[:16]
    kept = PROJECT / ".pytest_cache/plugin-builds" / key
    kept.mkdir(parents=True, exist_ok=True)
    installed = root / "usr/lib/rabbitmq/plugins" / NAME

    with (kept / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if (kept / "complete").exists():
            shutil.rmtree(installed, ignore_errors=True)
            shutil.copytree(kept / NAME, installed)

        build_plugin(sources, root)

        (kept / "complete").unlink(missing_ok=True)
        shutil.rmtree(kept / NAME, ignore_errors=True)
        shutil.copytree(installed, kept / NAME)
        (kept / "complete").touch()


def build_plugin(sources: Path, root: Path, parts_off: Sequence[str] = ()) -> None:
    """Compile and install sources that are below `root`, as a node does."""

    def inside(command: Sequence[str], *, limit: float) -> Result:
        return run_program(["chroot", str(root), *(word.replace(str(root), "") for word in command)], limit=limit)

    build(sources, root, inside, parts_off)


def quoted(name: str) -> str:
    """A name as a part of an address."""
    return quote(name, safe="")
