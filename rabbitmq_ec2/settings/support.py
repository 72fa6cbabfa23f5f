"""Warnings about a RabbitMQ version: it has not run with this project, or its series stops getting fixes."""

import re
from collections.abc import Collection, Iterable
from datetime import date, timedelta

from rabbitmq_ec2.cluster.rabbitmq_versions import SUPPORT_ENDS, TESTED_RELEASES, TESTED_SERIES, series

NOTICE = timedelta(days=60)


def release_warnings(versions: Collection[str], today: date) -> list[str]:
    """For commands. Synthesis does not use it, because `cdk --strict` would fail on a date, or on a security patch."""
    return untested_warnings(versions) + support_warnings(versions, today)


def untested_warnings(versions: Iterable[str]) -> list[str]:
    """One warning for each of these RabbitMQ versions that the tests of this release have not run on."""
    return [
        f"RabbitMQ {version} has not run with this release of rabbitmq-ec2, which was tested on "
        f"{', '.join(TESTED_RELEASES)}. Qualify it, or try it in staging: docs/upgrades.md#qualify-versions"
        for version in sorted(set(versions).difference(TESTED_RELEASES))
    ]


def support_warnings(versions: Iterable[str], today: date) -> list[str]:
    """One warning for each series of these RabbitMQ versions whose support ends within `NOTICE` or has ended."""
    found = []
    for one in sorted({series(named[0]) for version in versions if (named := re.match(r"\d+\.\d+", version))}):
        end = SUPPORT_ENDS.get(one)
        if end and today >= end - NOTICE:
            when = f"{'ends' if today <= end else 'ended'} on {end}"
        elif not end and any(later > one and today > last for later, last in SUPPORT_ENDS.items()):
            when = "has ended"
        else:
            continue
        found.append(f"community support for RabbitMQ {one[0]}.{one[1]} {when}. {_remedy(one)}")
    return found


def _remedy(ending: tuple[int, ...]) -> str:
    newest = max(TESTED_SERIES)
    if ending < newest:
        return f"Follow the upgrade path to {newest[0]}.{newest[1]}: docs/upgrades.md#rabbitmq"

    return (
        "No later series has run with this project, so keep this one on its newest patch with "
        "`rabbitmq-ec2 versions --env ENV`, or qualify the next one yourself: docs/upgrades.md#rabbitmq"
    )
