"""How overdue and how incomplete backups are. Every node reports it, in case the responsible agent hangs."""

from __future__ import annotations

from contextlib import suppress

from rabbitmq_ec2.cluster import metric_names as names
from rabbitmq_ec2.cluster.aws import AwsError
from rabbitmq_ec2.cluster.backup.archive import DEFINITIONS, MESSAGES
from rabbitmq_ec2.cluster.backup.state import INTERVAL_TAG, State, read_state
from rabbitmq_ec2.cluster.clock import parse_stamp
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.node.backup.take import setting
from rabbitmq_ec2.node.host import Host

DEFINITIONS_MINUTES = 15

ROLL_MINUTES = 60
"""No message backup starts during a rolling update."""


def backup_overdue(host: Host, since: str) -> dict[str, float]:
    """One message backup may fail. Before the first backup, its age counts from `since`."""

    try:
        interval = setting(host, INTERVAL_TAG)
    except (NotYet, *AwsError):
        interval = ROLL_MINUTES  # a bucket that is gone must not silence the alarm
    allowed = {DEFINITIONS: DEFINITIONS_MINUTES} | ({MESSAGES: 2 * interval + ROLL_MINUTES} if interval else {})
    with suppress(*AwsError):
        states = {kind: read_state(host.table, kind) for kind in allowed}
        beyond = [
            (host.clock.now() - parse_stamp(state.good_at or since)).total_seconds() - 60 * allowed[kind]
            for kind, state in states.items()
        ]
        missing = max(_missing(host, state) for state in states.values())
        return {names.BACKUP_OVERDUE: max(0.0, *beyond), names.BACKUP_INCOMPLETE: missing}
    return {}


def _missing(host: Host, state: State) -> float:
    is_excused = state.excused_until and host.clock.now() < parse_stamp(state.excused_until)
    return 0 if is_excused else state.missing
