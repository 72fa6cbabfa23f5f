"""The running broker as a plan may use it: only for reading, several requests at once, and until one deadline."""

import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from dataclasses import dataclass, fields
from typing import Any

from rabbitmq_ec2.cluster.broker import Broker, quoted
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.operations.preflight.background import in_background

LIMIT_SECONDS = 15.0
"""For all requests together. RabbitMQ's listings wait 10 s for a node that hangs."""

SAMPLING_SECONDS = 2.0
"""No further queue is sampled once the samples have taken this long."""

SAMPLE = 100
"""The most messages that the plugin lists (plugin/src/inspect/inspect_messages_api.erl)."""

AT_ONCE = 8

_STATISTICS = "columns=name,messages,messages_ready,message_bytes,consumers,segments,message_stats.publish"


@dataclass(frozen=True)
class Usage:
    """One queue's statistics, which lag by up to 10 s, or 35 s for a classic queue."""

    messages: int
    messages_ready: int = 0
    message_bytes: int = 0
    consumers: int = 0
    segments: int | None = None
    published: int = 0


@dataclass(frozen=True)
class Sample:
    """The first messages of a quorum queue, without their bodies."""

    messages: list[dict[str, Any]]
    total: int


class Live:
    """Asks each question once. It has no way to send a request that changes anything."""

    def __init__(self, request: Callable[..., Answer]) -> None:
        self._request = request
        self._deadline = time.monotonic() + LIMIT_SECONDS
        self._sampling_left = SAMPLING_SECONDS
        self._turns = threading.Semaphore(AT_ONCE)
        self._answers: dict[tuple[str, str], Future[Answer]] = {}
        self._usage: dict[str, dict[str, Usage]] = {}
        self.broker = Broker(self._read_only)
        self.failures: list[str] = []
        """Why numbers are missing."""

    def prefetch(self, paths: Iterable[str]) -> None:
        """Starts to read these paths below `/api/`."""
        for path in paths:
            self._start(f"/api/{path}", "")

    def get(self, path: str, accept: str = "", *, again: bool = False) -> Answer:
        """Raises Unreachable."""
        if again:
            self._answers.pop((path, accept), None)
        return self._await(self._start(path, accept), path)

    def listing(self, path: str) -> list[dict[str, Any]] | None:
        """None if the broker does not have it, or does not answer."""
        try:
            return self.broker.list_if_offered(path)
        except Unreachable as error:
            self.failures.append(str(error))
            return None

    def prefetch_usage(self, vhosts: Iterable[str]) -> None:
        self.prefetch(map(_statistics_of, vhosts))

    def usage(self, vhost: str, queue: str) -> Usage | None:
        """None for a queue without statistics: it is down, or only seconds old."""
        if vhost not in self._usage:
            listed = self.listing(_statistics_of(vhost)) or []
            self._usage[vhost] = {one["name"]: _usage(one) for one in listed if isinstance(one.get("messages"), int)}
        return self._usage[vhost].get(queue)

    def sample(self, vhost: str, queue: str, limit: int = SAMPLE) -> Sample | None:
        """None if the plugin cannot read the queue, or if there is no time left. Nothing is delivered."""
        if self._sampling_left <= 0:
            return None

        body = {"vhost": vhost, "queue": queue, "id": None, "limit": limit, "skip": 0, "bodies": False}
        began = time.monotonic()
        try:
            answer = self._await(in_background(lambda: self._request("POST", "/api/messages", body=body)), "messages")
        except Unreachable:
            return None
        finally:
            self._sampling_left -= time.monotonic() - began

        rows = answer.body.get("queues") if answer.status == 200 and isinstance(answer.body, dict) else None
        if not rows or not rows[0]["counts"] or not rows[0]["current"]:
            return None
        return Sample(answer.body["messages"], sum(rows[0]["counts"].values()))

    def _read_only(self, method: str, path: str, *, accept: str = "", **_: Any) -> Answer:
        if method != "GET":
            raise ValueError(f"a plan must not send {method} {path}")
        return self.get(path, accept)

    def _start(self, path: str, accept: str) -> Future[Answer]:
        def ask() -> Answer:
            with self._turns:
                if time.monotonic() >= self._deadline:
                    raise TimeoutError
                return self._request("GET", path, timeout=LIMIT_SECONDS, accept=accept)

        if (path, accept) not in self._answers:
            self._answers[path, accept] = in_background(ask)
        return self._answers[path, accept]

    def _await(self, answer: Future[Answer], path: str) -> Answer:
        try:
            return answer.result(max(0.0, self._deadline - time.monotonic()))
        except TimeoutError:
            resource = path.partition("?")[0]
            raise Unreachable(f"RabbitMQ did not answer {resource} within {LIMIT_SECONDS:.0f} s") from None


def _statistics_of(vhost: str) -> str:
    return f"queues/{quoted(vhost)}?{_STATISTICS}"


def _usage(queue: dict[str, Any]) -> Usage:
    numbers = {**queue, "published": dict(queue.get("message_stats") or {}).get("publish")}
    return Usage(**{one.name: numbers[one.name] for one in fields(Usage) if isinstance(numbers.get(one.name), int)})
