"""The section `backup` of an environment file."""

from typing import Annotated

from pydantic import Field

from rabbitmq_ec2.settings.fields import Section, Shape

VAULT_HOUR = 5
"""When the daily AWS Backup job is due, in UTC."""

STAGING_MINUTE = 60 * VAULT_HOUR - 15
"""The minute of the day from which the newest backups are copied into the staging bucket for that job."""

STAGED_DAYS = 1
"""How long a superseded copy stays in the staging bucket: the least that S3 allows."""

RESTORED_DAYS = 7
"""How long a recovery point stays in the restore bucket."""

FILE_SYSTEM_DAYS = 35
"""The least retention of the file system's recovery points: that of EFS's automatic backups."""

READER_STATEMENT = "BackupReader"
"""The `Sid` of the statement in a backup bucket's policy that names its reader role."""

READER_TAG = "rabbitmq-backup-reader"
"""A role or user whose tag has the cluster's name as its value can read backups without assuming the reader role."""

VaultArn = Annotated[
    str,
    Shape(
        r"arn:aws(-cn|-us-gov)?:backup:[a-z0-9-]+:\d{12}:backup-vault:[A-Za-z0-9_-]{2,50}",
        "not the ARN of a backup vault",
        "Copy it from `aws backup list-backup-vaults`: arn:aws:backup:REGION:ACCOUNT:backup-vault:NAME.",
    ),
]


def vault_prefix(cluster_name: str) -> str:
    """A cluster's vault has this name, followed by eight hexadecimal digits. Names are limited to 50 characters."""
    return f"{cluster_name[-41:]}-"


class Backup(Section):
    """Message backups and their copies. Definitions are always backed up."""

    messages: bool = Field(default=True, description="Back up messages on a schedule. Needs RabbitMQ 4.3 or later.")
    interval_minutes: int = Field(
        default=60,
        ge=5,
        le=1440,
        description="Minutes between message backups, 5 to 1440: what a total loss can cost. Each is a full copy of "
        "the backlog, streams included. `rabbitmq-ec2 capacity` shows what they cost.",
    )
    retention_days: int = Field(
        default=7,
        ge=2,
        le=365,
        description="Days to keep superseded message backups and the vault's daily recovery points, 2 to 365. "
        "Superseded definitions are kept for at least 90. A cluster's last backups never expire from the bucket.",
    )
    copy_vault_arn: VaultArn | None = Field(
        default=None,
        description="An existing vault, usually in a second region, that gets a copy of each daily recovery point. "
        "Needs efs.backups or ebs.backups.",
    )
