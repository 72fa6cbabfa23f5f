"""What the teams are doing right now, as the plugin measures it (plugin/src/inspect/inspect_activity_api.erl)."""

import queue
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Self

from rabbitmq_ec2.operations.clients.login import Login
from rabbitmq_ec2.operations.errors import ExitCode, OperationError

Item = dict[str, Any]

LOAD_FLOORS = {
    "publish_rate": 100,
    "deliver_rate": 100,
    "bytes_in_rate": 1024**2,
    "bytes_out_rate": 1024**2,
    "messages": 10_000,
    "bytes": 100 * 1024**2,
    "memory": 256 * 1024**2,
    "connections": 1000,
    "connect_rate": 20,
    "channels": 2000,
    "consumers": 2000,
}
"""A team's share is of the cluster's total or of this, so that all of next to nothing does not rank first."""

IDLE_BYTES_PER_SECOND = 1024
"""Heartbeats stay below this."""
IDLE_SHARE = 0.25
"""A team without traffic or messages is still shown if its connections or queues take this much."""

LEAKABLE = ("connections", "channels", "consumers")
"""Of these, IDLE_SHARE of the floor is enough, however many the other teams have."""

_UNKNOWN_TO_0_13 = dict.fromkeys(("connect_rate", "channels", "consumers", "unmeasured_connections"), 0)
"""A node of that release can answer during an upgrade."""

ATTEMPTS = 3
"""One for each node, to which the load balancer sends requests in turn."""
PATIENCE_SECONDS = 3.0
"""A node that works answers within 2.5 s, even if another one hangs."""
TIMEOUT_SECONDS = 8.0

_ABSENCES = {
    "away": "is down or cut off",
    "late": "did not answer in time",
    "earlier_release": "runs an earlier release",
}


@dataclass(frozen=True)
class Activity:
    """Rates are per second, and sizes in bytes. A number that no node has reported is None."""

    nodes: Mapping[str, str]
    """`answered`, or why not, by node."""
    alarms: Sequence[Item]
    teams: Sequence[Item]
    """The greatest load first. Each has `queues` only if it was asked for by name."""
    connections: Sequence[Item]
    is_confined: bool
    """Whether these are only the virtual hosts of the user who asked."""

    @classmethod
    def of(cls, answer: Mapping[str, Any]) -> Self:
        """Ranks the plugin's answer, so that what needs attention comes first."""
        measured = [_UNKNOWN_TO_0_13 | team for team in answer["teams"]]
        totals = {key: max(floor, sum(team[key] for team in measured)) for key, floor in LOAD_FLOORS.items()}
        teams = [_ranked(team, totals) for team in measured]
        teams.sort(key=lambda team: (team["is_idle"], -team["share"], team["vhost"]))

        connections = [_rounded(one) | {"node": _host(one["node"])} for one in answer["connections"]]
        connections.sort(key=_connection_rank)

        nodes = {_host(node): state for node, state in sorted(answer["nodes"].items())}
        alarms = [one | {"node": _host(one["node"])} for one in answer["alarms"]]
        return cls(nodes, alarms, teams, connections, answer["is_confined"])

    @property
    def problems(self) -> list[str]:
        """What stops clients right now."""
        found = [
            f"{alarm['resource']} alarm on {alarm['node']}: publishers are blocked on all nodes"
            for alarm in self.alarms
        ]

        if 2 * list(self.nodes.values()).count("away") >= len(self.nodes):
            found.append("the node that answered has no majority: replicated queues are stopped, with old numbers")

        over = [team["vhost"] for team in self.teams if team["is_over_budget"]]
        return found + [f"virtual host {vhost} is over its max_bytes, so its publishers are refused" for vhost in over]

    @property
    def unseen(self) -> list[str]:
        """What is missing from the numbers."""
        found = [
            f"{node} {_ABSENCES.get(state, 'failed to measure')}: its connections and their traffic are missing"
            for node, state in self.nodes.items()
            if state != "answered"
        ]

        if count := sum(team["unseen_queues"] for team in self.teams):
            found.append(f"the depth and memory of {counted(count, 'queue')}: new, or with no leader that answered")
        return found

    @property
    def notes(self) -> list[str]:
        """What is left out even of a healthy cluster's numbers."""
        found = ["this user sees only its own virtual hosts"] if self.is_confined else []

        if count := sum(team["uncounted_connections"] for team in self.teams):
            connections = f"{counted(count, 'connection')} with AMQP 1.0, MQTT or the stream protocol"
            found.append(f"the message rates and unroutable counts leave out {connections}; the byte rates do not")

        if count := sum(team["unmeasured_connections"] for team in self.teams):
            found.append(f"byte rates with +? leave out {counted(count, 'connection')} that closed too soon to be read")
        return found

    @property
    def exit_code(self) -> ExitCode:
        """As for `status` without options."""
        if self.problems:
            return ExitCode.NOT_READY
        return ExitCode.UNKNOWN if self.unseen else ExitCode.OK


def measure(login: Login, vhost: str | None) -> Activity:
    """One virtual host in detail, or the totals of all that the user may inspect. Raises OperationError."""
    activity = Activity.of(_first_answer(login, vhost))
    if vhost is not None and not activity.teams:
        raise OperationError(f"there is no virtual host {vhost}", "`status --teams` lists them.", ExitCode.BAD_INPUT)
    return activity


def counted(count: int, noun: str) -> str:
    """Such as `1 queue` or `1,200 queues`."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def _first_answer(login: Login, vhost: str | None) -> Item:
    """Asks twice at once, because the load balancer still sends requests to a node that has just been lost."""
    outcomes: queue.SimpleQueue[Item | Exception] = queue.SimpleQueue()

    def ask() -> None:
        try:
            outcomes.put(login.ask("activity", {"vhost": vhost}, TIMEOUT_SECONDS))
        except Exception as error:  # raised by the waiting thread
            outcomes.put(error)

    # Daemons, so that a request that hangs does not delay the exit.
    unsent = [threading.Thread(target=ask, daemon=True) for _ in range(ATTEMPTS)]
    unsent.pop().start()

    failed = 0
    while True:
        if unsent:
            unsent.pop().start()

        try:
            outcome = outcomes.get(timeout=PATIENCE_SECONDS)
        except queue.Empty:
            continue
        if not isinstance(outcome, Exception):
            return outcome

        failed += 1
        may_pass = isinstance(outcome, OperationError) and outcome.code is not ExitCode.REFUSED
        if failed == ATTEMPTS or not may_pass:
            raise outcome


def _ranked(team: Item, totals: Mapping[str, float]) -> Item:
    share, load = max((team[key] / total, key) for key, total in totals.items())

    has_traffic = team["bytes_in_rate"] + team["bytes_out_rate"] > IDLE_BYTES_PER_SECOND
    has_work = any(team[key] for key in ("publish_rate", "deliver_rate", "connect_rate", "messages"))
    holds_much = share >= IDLE_SHARE or any(team[key] >= IDLE_SHARE * LOAD_FLOORS[key] for key in LEAKABLE)
    is_idle = not (has_traffic or has_work or holds_much or team["blocked_connections"] or team["unseen_queues"])

    queues = sorted(map(_rounded, team["queues"]), key=_queue_rank)
    return _rounded(team) | {"share": round(share, 3), "share_of": load, "is_idle": is_idle, "queues": queues}


def _queue_rank(item: Item) -> tuple[Any, ...]:
    traffic = item["publish_rate"] + item["deliver_rate"]
    return -(item["messages"] or 0), -traffic, item["messages"] is not None, -(item["consumers"] or 0), item["name"]


def _connection_rank(item: Item) -> tuple[Any, ...]:
    return item["state"] != "blocked", -item["bytes_in_rate"] - item["bytes_out_rate"], item["name"], item["address"]


def _rounded(item: Item) -> Item:
    return {key: round(value, 1) if key.endswith("_rate") else value for key, value in sorted(item.items())}


def _host(node: str) -> str:
    return node.removeprefix("rabbit@")
