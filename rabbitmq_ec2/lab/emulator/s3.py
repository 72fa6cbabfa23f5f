"""What moto's S3 lacks: a template's versioning, lifecycle rules and tag removals, a change of owner, ranged reads."""

import mmap
from datetime import datetime, timedelta
from itertools import pairwise
from typing import Any

from moto.s3.models import FakeBucket, FakeKey, S3Backend, s3_backends
from moto.s3.responses import S3Response

from rabbitmq_ec2.lab.emulator.ec2.shared_vpcs import OWNER_TAG
from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT
from rabbitmq_ec2.lab.emulator.overrides import around, completes


@completes(FakeBucket)
def update_bucket(bucket: FakeBucket, properties: dict[str, Any]) -> None:
    """Apply the template's versioning, lifecycle rules and tags."""
    vars(bucket)["lab_rules"] = properties.get("LifecycleConfiguration", {}).get("Rules", [])
    bucket.versioning_status = properties.get("VersioningConfiguration", {}).get("Status")
    tags = {tag["Key"]: tag["Value"] for tag in properties.get("Tags", [])}
    s3_backends[bucket.account_id]["aws"].put_bucket_tagging(bucket.name, tags)


@around(S3Backend, "put_bucket_tagging")
def _give_away(original: Any, self: S3Backend, bucket_name: str, tags: dict[str, str]) -> None:
    """The tag `lab:owner` moves a bucket into that account, with its objects and policy."""
    original(self, bucket_name, tags)
    if owner := (tags or {}).get(OWNER_TAG):
        bucket = self.get_bucket(bucket_name)
        del s3_backends[bucket.account_id][self.partition].buckets[bucket_name]
        bucket.account_id = owner
        s3_backends[owner][self.partition].buckets[bucket_name] = bucket
        s3_backends.bucket_accounts[bucket_name] = self.partition, owner


def expire_versions(now: datetime) -> None:
    """Days count from when a current version was written, or a noncurrent one's successor, to the next midnight UTC.

    https://docs.aws.amazon.com/AmazonS3/latest/userguide/intro-lifecycle-rules.html
    """

    def is_due(since: datetime, days: Any) -> bool:
        return bool(days) and now.date() > since.date() + timedelta(days=int(days))

    s3 = s3_backends[ACCOUNT]["aws"]
    for bucket in s3.buckets.values():
        for rule in vars(bucket).get("lab_rules", []):
            for name in [name for name in bucket.keys if name.startswith(rule.get("Prefix", ""))]:
                versions = list(bucket.keys.getlist(name))
                for version, successor in pairwise(versions):
                    if is_due(
                        successor.last_modified, rule.get("NoncurrentVersionExpiration", {}).get("NoncurrentDays")
                    ):
                        s3.delete_object(bucket.name, name, version.version_id)
                current = versions[-1]
                if isinstance(current, FakeKey) and is_due(current.last_modified, rule.get("ExpirationInDays")):
                    s3.delete_object(bucket.name, name)


@around(S3Response, "get_object")
def _read_only_the_range(original: Any, self: S3Response) -> Any:
    """moto reads a whole object for each range, so reading a large one in ranges would take quadratic time."""
    key, not_modified = self._get_key()
    if not_modified or "Range" not in self.headers or key.size < 32 * 1024**2:
        return original(self)
    key._value_buffer.flush()
    return 200, {**key.response_dict, **key.metadata}, mmap.mmap(key._value_buffer.fileno(), 0)
