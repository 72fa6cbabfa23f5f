"""A first sheet, drafted from who is connected to the source, what they consume and where they publish."""

import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

import yaml

from rabbitmq_ec2.cluster.broker import quoted
from rabbitmq_ec2.operations.migrate.clusters.sides import PREFIX, Side
from rabbitmq_ec2.operations.migrate.clusters.view import Place, look, published_by
from rabbitmq_ec2.operations.migrate.file.model import stem
from rabbitmq_ec2.operations.migrate.plan.unmovable import client_queues

SAMPLE_SECONDS = 5.0
"""RabbitMQ's own statistics are that old by default."""

SCHEMA = "environments/migration.schema.json"


@dataclass
class Seen:
    """One application, as its connections show it."""

    vhost: str
    user: str
    connection: str
    consumes: set[str] = field(default_factory=set)
    publishes: set[str] = field(default_factory=set)
    own_queues: set[str] = field(default_factory=set)
    """Those of `consumes` that end with their client, and may have another name on the target."""
    published: list[int] = field(default_factory=list)
    """Messages that its channels had published by each sample."""

    @property
    def is_publisher(self) -> bool:
        """Whether it has published at all."""
        return any(self.published)

    @property
    def listed(self) -> set[str]:
        """The queues for the sheet. Its own are among them only if its entry would be empty otherwise."""
        lasting = self.consumes - self.own_queues
        return lasting if lasting or self.is_publisher else self.consumes


class Draft:
    """Looks at the source as long as it is told to, and writes down what it has seen."""

    def __init__(self, source: Side) -> None:
        self._source = source
        self.services: dict[str, Seen] = {}
        self._exchanges: dict[Place, list[int]] = {}
        self._samples = 0

    def watch(self, seconds: float, say: Callable[[str], None]) -> None:
        """Sample for so long. Jobs that are not connected meanwhile are not seen."""
        end = time.monotonic() + seconds
        while True:
            self.sample()
            say(f"{len(self.services)} services seen")
            if time.monotonic() >= end:
                return
            time.sleep(SAMPLE_SECONDS)

    def sample(self) -> None:
        """Look once."""
        view = look(self._source)
        temporary = client_queues(self._source)
        for place, consumers in view.consumers.items():
            for consumer in consumers:
                seen = self._service(consumer.vhost, consumer.user, consumer.name)
                seen.consumes.add(place[1])
                if place in temporary:
                    seen.own_queues.add(place[1])
        totals: Counter[int] = Counter()
        for connection, count in published_by(self._source.broker):
            if not connection.is_ours:
                totals[id(self._service(connection.vhost, connection.user, connection.name))] += count
        for seen in self.services.values():
            seen.published += [0] * (self._samples - len(seen.published)) + [totals[id(seen)]]
        for place, count in view.incoming.items():
            self._exchanges.setdefault(place, [0] * self._samples).append(count)
        self._samples += 1

    def sheet(self, source: Mapping[str, Any], target: Mapping[str, Any]) -> str:
        """The file. What only people know is marked."""
        self._find_exchanges()
        lines = [
            f"# yaml-language-server: $schema={SCHEMA}",
            "# Drafted from the source's connections. TODO marks what they do not show: ask the owners.",
            yaml.safe_dump({"source": dict(source), "target": dict(target)}, sort_keys=False).rstrip(),
            "longest_delay_hours: 168  # TODO the longest delay that any producer uses",
            "services:",
        ]
        for name, seen in sorted(self.services.items()):
            lines += [
                f"  {_text(name)}:",
                "    owner: TODO",
                f"    vhost: {_text(seen.vhost)}",
                *self._told_by(name, seen),
            ]
            if seen.listed:
                lines += [
                    f"    consumes: {_list(seen.listed)}",
                    "    idempotent: false  # TODO true once duplicates are harmless",
                ]
            if seen.is_publisher or not seen.consumes:
                lines.append(f"    publishes: {_list(seen.publishes)}{self._doubt(seen)}")
            lines.append("    risk: 3  # TODO 1: nobody would notice an hour without it; 5: customers cannot pay")
        return "\n".join(lines) + "\n"

    def _service(self, vhost: str, user: str, connection: str) -> Seen:
        """Clients that give no name are told by their user."""
        name = user if "->" in connection else stem(connection)
        for key in (name, f"{name}@{vhost}"):
            seen = self.services.setdefault(key, Seen(vhost, user, "" if "->" in connection else name))
            if seen.vhost == vhost:
                return seen
        raise AssertionError("a name with its virtual host is unique")

    def _told_by(self, name: str, seen: Seen) -> list[str]:
        if not seen.connection:
            return [f"    user: {_text(seen.user)}"]
        return [f"    connection: {_text(seen.connection)}"] if seen.connection != name else []

    def _find_exchanges(self) -> None:
        """RabbitMQ says who publishes where only with `management.rates_mode = detailed`. Else an exchange is ruled out
        if it took less than the service published meanwhile."""
        for vhost, exchange in [
            place for place, counts in self._exchanges.items() if counts[-1] and place[1].strip(".")
        ]:
            found = self._source.broker.get(f"exchanges/{quoted(vhost)}/{quoted(exchange)}", dict)
            for item in found.get("incoming") or ():
                details = item.get("channel_details") or {}
                for seen in self.services.values():
                    if seen.vhost == vhost and details.get("user") == seen.user and not seen.connection:
                        seen.publishes.add(exchange)
        for seen in self.services.values():
            if seen.is_publisher and not seen.publishes:
                seen.publishes = {
                    name or "amq.default"
                    for (vhost, name), counts in self._exchanges.items()
                    if vhost == seen.vhost and not name.startswith(PREFIX) and _may_hold(counts, seen.published)
                }

    def _doubt(self, seen: Seen) -> str:
        if len(seen.publishes) == 1:
            return ""
        return (
            "  # TODO one or more of these" if seen.publishes else "  # TODO it was not seen publishing to an exchange"
        )


def _may_hold(exchange: list[int], published: list[int]) -> bool:
    """Whether all that was published may have gone there. Both are counted by the same events, but asked for one after
    the other: so what came a sample earlier or later counts, too."""
    if exchange[-1] - exchange[0] <= 0 and len(exchange) > 1 and published[-1] > published[0]:
        return False
    for index in range(1, len(published)):
        ours = published[index] - published[index - 1]
        theirs = exchange[min(index + 1, len(exchange) - 1)] - exchange[max(index - 2, 0)]
        if ours > theirs:
            return False
    return exchange[-1] > 0


def _text(value: str) -> str:
    return yaml.safe_dump(str(value), width=1000).removesuffix("\n").removesuffix("\n...")


def _list(values: set[str]) -> str:
    return yaml.safe_dump(sorted(map(str, values)), default_flow_style=True, width=1000).strip()
