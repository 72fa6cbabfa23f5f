"""What RabbitMQ counts on this node, from its Prometheus endpoint: no password, and no walk through the statistics of
the whole cluster as in the management API."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass

from rabbitmq_ec2.cluster import loopback
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.limits import PROBE_VHOST

PORT = 15692

QUEUES = "/metrics/detailed?family=queue_coarse_metrics&family=queue_metrics"

_SAMPLE = re.compile(r"^(rabbitmq_\w+)(?:\{.*\})? (\S+)$", re.MULTILINE)
_SIZE = re.compile(r"^rabbitmq_detailed_queue_(messages|messages_bytes|consumers)\{(.*)\} (\S+)$", re.MULTILINE)
_INFO = re.compile(r'^rabbitmq_detailed_queue_info\{(.*),queue_type="([^"]*)",', re.MULTILINE)
_LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')


@dataclass
class QueueSize:
    """A queue that this node leads."""

    vhost: str
    name: str
    messages: float = 0
    """Ready and unacknowledged ones."""
    size: float = 0
    """The size of the messages, in bytes."""
    consumers: float = 0
    is_stream: bool = False
    """Always False with RabbitMQ 4.0, which does not report the type."""


def totals() -> Mapping[str, float]:
    """Every metric of this node by its name without `rabbitmq_`, summed up over its labels. Raises Unreachable."""
    found: defaultdict[str, float] = defaultdict(float)
    for name, value in _SAMPLE.findall(_text("/metrics")):
        found[name[len("rabbitmq_") :]] += float(value)
    return found


def led_queues() -> list[QueueSize]:
    """All queues that this node leads, but for the probe's. Raises Unreachable.

    A deleted queue can keep its metrics for two minutes (rabbit_core_metrics_gc.erl). It has no `queue_info`, but nor
    has any queue with RabbitMQ 4.0.
    """
    samples: defaultdict[str, dict[str, float]] = defaultdict(dict)
    text = _text(QUEUES)
    types = {_queue(labels): kind for labels, kind in _INFO.findall(text)}
    for name, labels, value in _SIZE.findall(text):
        samples[labels]["size" if name == "messages_bytes" else name] = float(value)
    found = []
    for labels, values in samples.items():
        vhost, name = key = _queue(labels)
        if vhost == PROBE_VHOST or (types and key not in types):
            continue
        if "messages" in values:  # otherwise the queue would be reported as empty
            found.append(QueueSize(vhost, name, is_stream=types.get(key) == "rabbit_stream_queue", **values))
    return found


def _queue(labels: str) -> tuple[str, str]:
    of = {name: _unescaped(label) for name, label in _LABEL.findall(labels)}
    return of.get("vhost", ""), of.get("queue", "")


def _unescaped(label: str) -> str:
    return re.sub(r"\\(.)", lambda found: "\n" if found[1] == "n" else found[1], label)


def _text(path: str) -> str:
    answer = loopback.request("GET", path, port=PORT, timeout=10)
    if answer.status != 200:
        raise Unreachable(f"GET {path}: HTTP {answer.status}: {str(answer.body)[:200]}")
    return str(answer.body)
