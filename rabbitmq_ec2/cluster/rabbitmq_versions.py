"""Every table of RabbitMQ's releases and series, and version comparison.

contributing/new-rabbitmq-release.md says what to check before a release is added.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import date
from typing import NamedTuple


def numbers(version: str) -> tuple[int, ...]:
    """`version` in a form that compares as releases do: "4.10.0" after "4.9.1"."""
    return tuple(int(part) for part in version.split("."))


def series(version: str) -> tuple[int, ...]:
    """The release series, such as (4, 2): what a plugin must share with its server."""
    return numbers(version)[:2]


def dotted(version: Sequence[int]) -> str:
    """A release or a series as people write it: "4.3" for (4, 3)."""
    return ".".join(str(number) for number in version)


# What has run with this project

TESTED_RELEASES = ("4.3.6", "4.3.9", "4.4.2")
"""The releases on which the tests of this release of the project have run, oldest first."""

TESTED_SERIES = tuple(sorted({series(release) for release in TESTED_RELEASES}))
"""Any other series needs `allow_untested_series`, and has the plugin's failover part off by default."""

MIGRATION_SERIES = ((4, 3), (4, 4))
"""The series whose shovels are known to keep a message that the destination refuses. Qualifying the plugin is not
enough to add one: `make drill-migration` must pass on it."""

NEWEST_POLICY_SERIES = (4, 4)
"""The newest series whose `unsupported_policies` have been compared with migration's model of policies."""

LEAST_ON_AWS: Mapping[tuple[int, ...], str] = {(4, 3): "4.3.9", (4, 4): "4.4.2"}
"""The first release of a series that may be deployed outside the lab. Earlier ones have published vulnerabilities that
need no login, and a race that keeps a virtual host from starting (rabbitmq-server 18393)."""


def required_patch(version: str) -> str | None:
    """The release that AWS needs in place of `version`, if that is too old for its series."""
    least = LEAST_ON_AWS.get(series(version))
    return least if least and numbers(version) < numbers(least) else None


# What RabbitMQ documents

SUPPORT_ENDS: dict[tuple[int, ...], date] = {
    (4, 0): date(2025, 4, 15),
    (4, 2): date(2026, 7, 31),
    (4, 3): date(2027, 1, 31),
    (4, 4): date(2027, 7, 31),
}
"""The last day of community support: https://www.rabbitmq.com/release-information, as of 2027-01-08."""

PREDECESSORS: Mapping[tuple[int, ...], Sequence[tuple[int, ...]]] = {
    (4, 1): [(4, 0)],
    (4, 2): [(4, 0), (4, 1)],
    (4, 3): [(4, 2)],
    (4, 4): [(4, 3)],
}
"""The series whose clusters each series can join (https://www.rabbitmq.com/docs/upgrade). A series that is not listed
can join only the one before it."""

QUEUE_MACHINES: Mapping[tuple[int, ...], int] = {(4, 1): 7, (4, 2): 7, (4, 3): 8, (4, 4): 9}
"""Version of the state machine that a series' quorum queues run on once all nodes have it (`rabbit_fifo:version/0`)."""

FIRST_WITHOUT_MNESIA = (4, 3)
"""The first series that supports only Khepri. It is the default in 4.2, and Mnesia is before that."""

FIRST_WITH_READINESS_CHECK = (4, 1, 1)
"""The first release with a health check for load balancers that needs no login (rabbitmq-server pull request 13879)."""

ERLANG_27_TO_28_FROM = (4, 3, 7)
"""The first RabbitMQ whose Khepri supports that rolling Erlang upgrade, according to the 4.4.0 release notes."""


class ErlangRange(NamedTuple):
    """The Erlang/OTP releases that RabbitMQ runs on, from its release `since` until the next range begins."""

    since: tuple[int, ...]
    least: tuple[int, ...]
    last_major: int


ERLANG_RANGES = (
    ErlangRange((4, 3, 9), (27, 0), 29),
    ErlangRange((4, 2, 9), (27, 0), 27),
    ErlangRange((4, 0, 4), (26, 2), 27),
    ErlangRange((4, 0, 0), (26, 2), 26),
)
"""Newest first, without the releases before `LEAST_ON_AWS`. From https://www.rabbitmq.com/docs/which-erlang and
rabbitmq-website pull request 2576 (4.2.9 was the first 4.2 that does not start on Erlang 26). 4.2 accepts Erlang 28 for
new clusters. It is left out, because a cluster on Khepri cannot be brought there node by node."""
