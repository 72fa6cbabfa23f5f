"""Warns of a target whose shovels are not known to keep a message that the destination refuses."""

from rabbitmq_ec2.cluster.rabbitmq_versions import MIGRATION_SERIES, dotted
from rabbitmq_ec2.migration.clusters.delivery_limits import release
from rabbitmq_ec2.migration.clusters.sides import Side

REMEDY = (
    f"Migrate to RabbitMQ {dotted(MIGRATION_SERIES[-1])} and upgrade afterward, or rehearse with a full queue and a "
    "message that is too large (docs/migration.md#untested-series)."
)


def risk(version: str) -> str | None:
    """What an operator must know about a target of this version. The target runs the shovels of both directions."""
    if release(version)[:2] in MIGRATION_SERIES:
        return None

    return (
        f"the target runs RabbitMQ {version}, and migration is tested only on "
        f"{' and '.join(map(dotted, MIGRATION_SERIES))}. Its shovels may lose messages that the destination refuses, "
        "such as one that is too large"
    )


def warnings(target: Side) -> list[str]:
    """The lines that a command prints before it starts shovels."""
    text = risk(target.broker.get("overview?disable_stats=true", dict)["rabbitmq_version"])
    return [f"warning: {text}. {REMEDY}"] if text else []
