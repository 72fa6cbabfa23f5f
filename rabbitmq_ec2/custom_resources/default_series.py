"""Rejects a series upgrade that a new default of the construct would cause, because it could not be undone."""

import json
from collections.abc import Collection

from rabbitmq_ec2.cluster.rabbitmq_versions import dotted, numbers, required_patch, series
from rabbitmq_ec2.custom_resources.protocol import RejectedError


def reject_unchosen_series(default: str, known: Collection[str], *, adopts_data: bool) -> None:
    """For a construct that names no RabbitMQ version. `known` are those that the cluster runs or was deployed with.

    The settings come early in each message, because CloudFormation cuts a long reason short.
    """
    if adopts_data and not known:
        raise RejectedError(
            f"The construct adopts existing data and names no RabbitMQ version, so {default} could convert that data",
            f"Name the series that last ran on it, in the form {_settings(default)}. See docs/upgrades.md#constructs.",
        )

    older = [version for version in known if series(version) < series(default)]
    if not older:
        return

    current = max(older, key=numbers)
    what = f"The construct names no RabbitMQ version, and its default would upgrade {current} to {default} for good"
    if len(older) < len(known):
        raise RejectedError(what, f"To finish the upgrade that has begun, pass {_settings(default)}.")

    patch = required_patch(current) or current
    raise RejectedError(
        what,
        f"To stay on {dotted(series(current))}, pass {_settings(patch)}. To upgrade, pass {_settings(default)}, "
        "after reading docs/upgrades.md#constructs. No node was changed.",
    )


def _settings(version: str) -> str:
    return "settings=" + json.dumps({"versions": {"rabbitmq": {"version": version}}})
