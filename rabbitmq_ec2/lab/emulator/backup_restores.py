"""AWS Backup's restore jobs for S3. They finish at once, under their role, and write each object's latest version.

AWS does not say whether it rejects bad metadata at once or fails the job. Here the job fails.
https://docs.aws.amazon.com/aws-backup/latest/devguide/restoring-s3.html
"""

import json
import time
import uuid
from typing import Any

from moto.backup import urls
from moto.backup.exceptions import ResourceNotFoundException
from moto.backup.responses import BackupResponse
from moto.s3.models import FakeKey, s3_backends

from rabbitmq_ec2.lab.emulator.backup import RecoveryPoint, is_allowed, recovery_points, require, store
from rabbitmq_ec2.lab.emulator.iam import actions
from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT
from rabbitmq_ec2.lab.emulator.overrides import adds
from rabbitmq_ec2.lab.emulator.refusals import Refused

for _path in ("restore-jobs", "restore-jobs/(?P<job>[^/]+)"):
    urls.url_paths[f"{{0}}/{_path}$"] = BackupResponse.dispatch

_NOTIFY = "To get notified of these failures, enable SNS event notifications."


@adds(BackupResponse, "start_restore_job")
def _start(self: BackupResponse) -> str:
    request = json.loads(self.body)
    if not (point := recovery_points(self.region).get(arn := request["RecoveryPointArn"])):
        raise ResourceNotFoundException(arn)
    try:
        status, message = _restore(self.region, point, request)
    except Refused as refusal:
        status, message = "FAILED", refusal.message
    job = {"RestoreJobId": str(uuid.uuid4()), "RecoveryPointArn": arn, "CreationDate": time.time(), "Status": status}
    store(self.region, "RestoreJobs")[str(job["RestoreJobId"])] = job | ({"StatusMessage": message} if message else {})
    return json.dumps({"RestoreJobId": job["RestoreJobId"]})


def _restore(region: str, point: RecoveryPoint, request: dict[str, Any]) -> tuple[str, str]:
    """Status and status message. An object whose key exists is skipped, which neither of them shows."""
    s3, options, role = s3_backends[ACCOUNT]["aws"], request["Metadata"], request["IamRoleArn"]
    bucket = s3.buckets.get(options["DestinationBucketName"])
    if not (bucket and bucket.is_versioned and bucket.region_name == region):
        raise Refused("restore-destination")
    if options.get("RestoreACLs", "true").lower() != "false":  # S3 disables them by default, and so do our buckets
        raise Refused("restore-acls")
    encryption = options.get("EncryptionType", "original")
    if encryption == "original" and point.region != region:
        raise Refused("restore-original-encryption")
    if encryption == "SSE-KMS":
        require(region, role, "kms:GenerateDataKey", actions.key_through(options["KMSKey"], region, "s3"))
    if not (latest := [version for version in point.versions if version.is_latest]):
        return "COMPLETED", f"There are no objects that match the restore request for {request['RecoveryPointArn']}."
    needed = ("s3:GetObjectVersion", "s3:PutObject")
    allowed = [one for one in latest if all(is_allowed(region, role, action, bucket, one.key) for action in needed)]
    for version in allowed:
        if not isinstance(bucket.keys.get(version.key), FakeKey):
            s3.put_object(bucket.name, version.key, version.content).set_metadata(version.metadata)
    where = f"from {request['RecoveryPointArn']} to {bucket.name}. {_NOTIFY}"
    if not allowed:
        return "FAILED", f"No objects were restored {where}"
    return "COMPLETED", f"One or more objects failed to be restored {where}" if allowed != latest else ""


@adds(BackupResponse, "describe_restore_job")
def _describe(self: BackupResponse) -> str:
    if not (job := store(self.region, "RestoreJobs").get(identifier := self.path.split("/")[2])):
        raise ResourceNotFoundException(identifier)
    return json.dumps(job)
