"""Finds the consumers on the target that have a backlog and acknowledge nothing."""

from collections.abc import Collection
from dataclasses import dataclass

from rabbitmq_ec2.migration.clusters.sides import Side
from rabbitmq_ec2.migration.clusters.view import Place, View

STALL_SECONDS = 30
"""Without an acknowledgment, before a queue is named. That is several updates of the statistics."""

LATE_SECONDS = 6.0
"""Channels and queues report separately, so an acknowledgment can be counted this long after a later backlog."""


@dataclass
class _Backlog:
    since: float
    acknowledged: int
    messages: int
    progressed_at: float | None = None


class Stalls:
    """Follows queues over time. Times are monotonic seconds."""

    def __init__(self, places: Collection[Place]) -> None:
        self._places = places
        self._backlogs: dict[Place, _Backlog] = {}

    def observe(self, target: View, now: float) -> None:
        """Compare with the previous view."""
        backlogs = {}
        for place in _saturated(self._places, target):
            acknowledged = target.queues[place].acknowledged
            messages = target.messages[place]
            before = self._backlogs.get(place, _Backlog(now, acknowledged, messages))

            has_progressed = acknowledged > before.acknowledged or messages < before.messages
            counts = has_progressed and now - before.since > LATE_SECONDS
            backlogs[place] = _Backlog(before.since, acknowledged, messages, now if counts else before.progressed_at)
        self._backlogs = backlogs

    def unproven(self) -> set[Place]:
        """The queues whose consumers have finished no message since their backlog began."""
        return {place for place, backlog in self._backlogs.items() if backlog.progressed_at is None}

    def warnings(self, now: float) -> list[str]:
        """One for each queue without progress for STALL_SECONDS."""
        last = {place: backlog.progressed_at or backlog.since for place, backlog in self._backlogs.items()}
        return [_warning(place) for place, time in last.items() if now - time >= STALL_SECONDS]


def stalled_consumers(places: Collection[Place], side: Side, target: View) -> list[str]:
    """The same warnings for a command that looks only once, from the history in the target's statistics."""
    if not (saturated := _saturated(places, target)):
        return []

    path = f"queues?columns=vhost,name,message_stats.ack_details&msg_rates_age={STALL_SECONDS}&msg_rates_incr=5"
    working = {
        (item["vhost"], item["name"])
        for item in side.broker.get(path, list)
        if (item.get("message_stats") or {}).get("ack_details", {}).get("avg_rate")
    }
    return [_warning(place) for place in saturated if place not in working]


def _saturated(places: Collection[Place], target: View) -> list[Place]:
    """The queues whose consumers hold messages and take no more. With automatic acknowledgment, they hold none."""
    consumed = (target.consumers.keys() & target.queues.keys()).intersection(places).difference(target.streams)
    due = {place: target.messages[place] - target.queues[place].delayed for place in consumed}
    return sorted(place for place, count in due.items() if 0 < target.queues[place].ready < count)


def _warning(place: Place) -> str:
    return (
        f"{place[1]} in {place[0]} has a backlog on the target, and its consumers have acknowledged nothing in the "
        f"last {STALL_SECONDS} s. Unless their jobs take that long, they are stalled, as Celery workers are by "
        "countdown tasks until they get `worker_prefetch_multiplier = 0` "
        "(docs/migration.md#consumers-that-acknowledge-nothing)."
    )
