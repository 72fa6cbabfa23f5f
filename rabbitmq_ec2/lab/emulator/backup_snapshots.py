"""The permissions with which AWS Backup copies an EBS snapshot, as AWSBackupServiceRolePolicyForBackup shows them."""

import uuid
from collections.abc import Iterator
from dataclasses import replace

from moto.ec2.models import ec2_backends

from rabbitmq_ec2.lab.emulator.iam.actions import Resource, key_through
from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT


def new_arn(region: str) -> str:
    """The ARN of a volume's recovery point, which is that of its snapshot."""
    return f"arn:aws:ec2:{region}::snapshot/snap-{uuid.uuid4().hex[:17]}"


def needed_to_copy(volume_arn: str, region: str, account: str) -> Iterator[tuple[str, Resource]]:
    """The actions and resources for a copy into a vault in `region` and `account`."""
    home = volume_arn.split(":")[3]
    snapshot = Resource(new_arn(home), context={"aws:resourcetag/aws:backup:source-resource": volume_arn})
    if account != ACCOUNT:  # the snapshot is shared, and the other account's service-linked role copies it
        yield "ec2:ModifySnapshotAttribute", snapshot
        return
    yield "ec2:CopySnapshot", snapshot
    through = {"kms:viaservice": f"ec2.{region}.amazonaws.com", "kms:grantisforawsresource": "true"}
    volume = ec2_backends[ACCOUNT][home].get_volume(volume_arn.rpartition("/")[2])
    yield "kms:ReEncryptFrom", replace(key_through(str(volume.kms_key_id), home, "ec2"), context=through)
    vault_key = Resource(f"arn:aws:kms:{region}:{account}:key/{uuid.uuid4()}", context=through)
    for action in ("DescribeKey", "CreateGrant", "GenerateDataKeyWithoutPlaintext", "ReEncryptTo"):
        yield f"kms:{action}", vault_key
