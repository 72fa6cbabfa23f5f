"""One team's publishers without confirms, and what they do to the brokers and to a quiet team."""

import socket
import struct
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from threading import Event

import pika
from pika import frame, spec

from benchmarks.stock_brokers import patiently
from rabbitmq_ec2.cluster.errors import Rejected, Unreachable
from rabbitmq_ec2.cluster.limits import BUDGET_TAG, QUORUM_QUEUES
from rabbitmq_ec2.loadtest.fast_amqp import BODY, CHANNEL, FRAME, Address, Connection
from rabbitmq_ec2.loadtest.nodes import LabWatch
from rabbitmq_ec2.operations.clients.broker import amqp_parameters, broker_of
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.lab import Lab, run
from rabbitmq_ec2.operations.errors import OperationError

PUBLISHERS, SECONDS, QUIET_LIMIT_SECONDS = 500, 20, 120
SETTLED_SECONDS, BACKLOG_LIMIT_SECONDS = 10, 600
"""After a flood, for how long the queue's length must stay the same, and by when."""

SEND_BUFFER = 65536
"""Bytes. The publishers share the brokers' kernel, whose memory for TCP their default buffers would use up."""

VHOST, QUEUE, QUIET = "benchmark-flood", "flooded", "benchmark-quiet"

AWAIT_SEGMENT_WRITERS = (
    "erpc:multicall([node() | nodes()], gen_server, call, [ra_log_segment_writer, await, infinity])."
)
"""They can be minutes behind after a flood, and no new queue starts until they have caught up."""

Fault = Callable[[Deployment, str], AbstractContextManager[None]]
"""Takes the name of the node that leads the flooded queue."""


@dataclass(frozen=True)
class Flood:
    """`size` and `budget` are bytes. The queue has no consumer."""

    size: int = 1024
    arguments: dict[str, int | str] = field(default_factory=dict)
    budget: int | None = None
    fault: Fault = lambda *_: nullcontext()


class Flooder(Connection):
    """Publishes one message again and again, as fast as the broker reads."""

    def flood(self, message: bytes, stop: Event) -> None:
        self.limit(1)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # drop what is unsent

        rest = memoryview(message)
        with self._socket, suppress(ConnectionError):
            while not stop.is_set():
                with suppress(TimeoutError):
                    rest = rest[self._socket.send(rest) :] or memoryview(message)


def frames(size: int) -> bytes:
    """As many messages as fill about one frame, and at least one."""
    method = frame.Method(CHANNEL, spec.Basic.Publish(exchange="", routing_key=QUEUE)).marshal()
    header = frame.Header(CHANNEL, size, spec.BasicProperties(delivery_mode=2)).marshal()

    lengths = [min(FRAME - 8, size - start) for start in range(0, size, FRAME - 8)]
    body = b"".join(struct.pack(">BHI", BODY, CHANNEL, length) + bytes(length) + b"\xce" for length in lengths)
    return (method + header + body) * max(1, FRAME // size)


def slowest_confirm(parameters: pika.URLParameters, stop: Event) -> float:
    """If the load balancer cuts the connection, the wait includes connecting and publishing again."""
    slowest, began = 0.0, time.monotonic()
    while True:
        with suppress(pika.exceptions.AMQPError), patiently(lambda: pika.BlockingConnection(parameters)) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            while True:
                channel.basic_publish("", QUIET, b"quiet", pika.BasicProperties(delivery_mode=2))
                slowest = max(slowest, time.monotonic() - began)
                if stop.wait(0.1):
                    return slowest
                began = time.monotonic()

        if time.monotonic() - began > QUIET_LIMIT_SECONDS:
            return float("inf")


def _seconds_to_alarm(deployment: Deployment, stop: Event) -> float | None:
    broker, began = broker_of(deployment), time.monotonic()
    while not stop.wait(0.5):
        try:
            broker.get("health/checks/alarms", dict)
        except (Rejected, Unreachable) as error:
            if "503" in str(error):
                return time.monotonic() - began
    return None


@contextmanager
def teams(deployment: Deployment, flood: Flood) -> Iterator[str]:
    """The quiet queue, and the flooded one in a new virtual host. Yields the node of the latter's leader."""
    broker = broker_of(deployment)

    def require_policy() -> None:
        if not broker.has(f"policies/{VHOST}/{QUORUM_QUEUES}"):
            raise OperationError(f"{VHOST} has no policies", "See the agent's log.")

    def clean_up() -> None:
        for path in (f"vhosts/{VHOST}", f"queues/%2F/{QUIET}"):
            if broker.has(path):
                broker.change("DELETE", path, None, timeout=BACKLOG_LIMIT_SECONDS)

    clean_up()
    _evaluate(deployment, AWAIT_SEGMENT_WRITERS)
    try:
        broker.change("PUT", f"queues/%2F/{QUIET}", {"durable": True})
        tags = f"{BUDGET_TAG}{flood.budget}" if flood.budget else ""
        broker.change("PUT", f"vhosts/{VHOST}", {"tags": tags}, timeout=60)
        patiently(require_policy)
        broker.change("PUT", f"queues/{VHOST}/{QUEUE}", {"durable": True, "arguments": flood.arguments})
        yield broker.get(f"queues/{VHOST}/{QUEUE}", dict)["node"].partition("@")[2]
    finally:
        clean_up()


def _evaluate(deployment: Deployment, erlang: str) -> str:
    node = deployment.environment.nodes[0].name
    command = Lab(deployment.environment).command("shell", node, "--", "rabbitmqctl", "eval", erlang)
    return run(command, BACKLOG_LIMIT_SECONDS)


def _cut_off_in(deployment: Deployment, seconds: int) -> None:
    """Kills the flooders' connections then. Their sockets hold megabytes each, which take minutes to read."""
    _evaluate(
        deployment,
        f"""Readers = [Pid || Pid <- rabbit_networking:connections(),
            (catch rabbit_reader:info(Pid, [vhost])) =:= [{{vhost, <<"{VHOST}">>}}]],
        {PUBLISHERS} = length([erpc:call(node(Pid), timer, kill_after, [{1000 * seconds}, Pid]) || Pid <- Readers]).""",
    )


def _stored(deployment: Deployment) -> int:
    """The flooded queue's length, once the brokers have worked off what they have read.

    Clients cannot tell it: a busy queue answers a passive declaration with 0, and the management API lags.
    """
    code = f"""(fun Settle(Count, {SETTLED_SECONDS}) -> Count;
        Settle(Before, Seconds) ->
            timer:sleep(1000),
            {{ok, Queue}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{VHOST}">>, queue, <<"{QUEUE}">>)),
            case rabbit_fifo_client:stat(amqqueue:get_pid(Queue), 30000) of
                {{ok, Before, _}} when Before > 0 -> Settle(Before, Seconds + 1);
                {{ok, Count, _}} -> Settle(Count, 0)
            end
        end)(0, 0)."""
    return int(_evaluate(deployment, code))


def measure(deployment: Deployment, flood: Flood) -> dict[str, float | None]:
    """The quiet team's last confirm can come long after the flood has ended, and is waited for."""
    flooding, quiet = amqp_parameters(deployment, VHOST, "flood"), amqp_parameters(deployment, "/", "quiet")
    quiet.blocked_connection_timeout, quiet.heartbeat = QUIET_LIMIT_SECONDS, 0
    user, message, stop = deployment.credentials("administrator"), frames(flood.size), Event()
    address = Address(flooding.host, flooding.port, user.username, user.password, VHOST, timeout=30)
    watch = LabWatch(deployment)

    with ThreadPoolExecutor(PUBLISHERS + 2) as pool, teams(deployment, flood) as leader:
        flooders = [Flooder(address) for _ in range(PUBLISHERS)]
        watch.start()
        _cut_off_in(deployment, SECONDS)
        began = time.time()
        try:
            slowest = pool.submit(slowest_confirm, quiet, stop)
            alarm = pool.submit(_seconds_to_alarm, deployment, stop)
            sending = [pool.submit(flooder.flood, message, stop) for flooder in flooders]
            with flood.fault(deployment, leader):
                time.sleep(SECONDS)
            stop.set()
            for one in sending:
                one.result()
            stored = _stored(deployment)
        finally:
            stop.set()
            watch.stop()

        figures = {
            "peak GiB": watch.between(began, time.time()).peak_memory,
            "s to the alarm": alarm.result(),
            "stored": stored,
        }
        with suppress(TimeoutError):  # a memory alarm can last until the flooded queue is deleted
            slowest.result(SECONDS)
    return figures | {"slowest quiet confirm, s": slowest.result()}
