"""Keeps queues from expiring during a restore. RabbitMQ counts `expires` from a queue's last use by a client."""

import json
import math
import time
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from threading import Event, Thread
from typing import Self

from rabbitmq_ec2.cluster.backup.archive import Queue
from rabbitmq_ec2.cluster.backup.definitions import Definitions, Item
from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.limits import DISCARD, FILTER
from rabbitmq_ec2.operations.backup.policies import Policies

LEASES_API = "message-restore-leases"
"""An endpoint of the plugin since release 0.7 (plugin/src/backup/message_backup_api.erl)."""

RENEWALS_PER_PERIOD, ROUND_SECONDS, LAST_ATTEMPTS = 4, 0.2, 3


@dataclass(frozen=True)
class Lease:
    """A queue that RabbitMQ deletes once it has been unused for `seconds`."""

    queue: Queue
    seconds: float
    forwards_after: float | None
    """The TTL in seconds, if it dead-letters the messages within that time. Such a queue needs no consumer."""


def leases_of(definitions: Definitions, queues: Collection[Queue]) -> list[Lease]:
    """Those of `queues` that expire, by an argument or a policy. The shortest comes first."""
    policies, found = Policies(definitions), []
    for item in definitions["queues"]:
        if (queue := (item["vhost"], item["name"])) in queues:
            settings = policies.settings(item)
            expires, ttl = (
                min((one[key] / 1000 for one in settings if isinstance(one.get(key), int)), default=math.inf)
                for key in ("expires", "message-ttl")
            )
            forwards = ttl < expires and _forwards_expired(settings)
            if expires < math.inf:
                found.append(Lease(queue, expires, ttl if forwards else None))
    return sorted(found, key=lambda lease: lease.seconds)


def _forwards_expired(settings: Sequence[Item]) -> bool:
    """The cluster's default dead-letter exchanges discard expired messages. An argument overrides the policies."""
    arguments, *policies = (one.get("dead-letter-exchange") for one in settings)
    exchanges = [name for name in policies if name is not None] if arguments is None else [arguments]
    return bool(exchanges) and not any(name in (FILTER, DISCARD) for name in exchanges)


class Renewal:
    """A context in which the queues do not expire, and at whose end each gets its whole period."""

    def __init__(self, broker: Broker, leases: Sequence[Lease]) -> None:
        self._broker, self._began = broker, time.monotonic()
        self._renewed = dict.fromkeys(leases, -math.inf)
        self._ended, self._thread = Event(), Thread(target=self._keep, daemon=True)
        self.failed: dict[Lease, float] = {}
        """Those whose last renewal failed, with the seconds by which their period may be shorter."""

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        self._ended.set()
        if error is None:
            self._thread.join()
        left = list(self._renewed)
        for _attempt in range(1 if error else LAST_ATTEMPTS):  # an interrupted restore has filled queues too
            left = self._renew(left)
        self.failed = {one: time.monotonic() - max(self._renewed[one], self._began) for one in left}

    def _keep(self) -> None:
        due = dict.fromkeys(self._renewed, -math.inf)
        while not self._ended.is_set():
            now = time.monotonic()
            leases = [lease for lease, at in due.items() if at <= now]
            self._renew(leases)
            due |= {lease: now + lease.seconds / RENEWALS_PER_PERIOD for lease in leases}
            self._ended.wait(ROUND_SECONDS)

    def _renew(self, leases: Sequence[Lease]) -> list[Lease]:
        """Returns those that failed: all, unless the plugin lists their positions."""
        now, failed = time.monotonic(), []
        try:
            if leases:
                self._broker.change("POST", LEASES_API, {"queues": [lease.queue for lease in leases]})
        except Unreachable as error:
            code, _, positions = error.reason.partition(" ")
            failed = [leases[at] for at in json.loads(positions)] if code == "not_renewed" else list(leases)
        self._renewed |= dict.fromkeys(set(leases).difference(failed), now)
        return failed
