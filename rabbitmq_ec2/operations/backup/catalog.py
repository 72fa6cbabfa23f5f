"""Finds backups: in the deployment's bucket, and in those that earlier deployments of the cluster left behind."""

import bisect
import heapq
import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import TYPE_CHECKING

from botocore.exceptions import ClientError

from rabbitmq_ec2.cluster.backup.archive import PARTIAL
from rabbitmq_ec2.cluster.backup.state import CLUSTER_TAG
from rabbitmq_ec2.operations.backup.stored import Backup
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.errors import ExitCode, OperationError

if TYPE_CHECKING:
    from mypy_boto3_s3 import S3Client
    from mypy_boto3_s3.type_defs import ObjectVersionTypeDef

_KEY = re.compile(r"(definitions|messages|messages/partial)/[^/]+\.zip")


def find_buckets(deployment: Deployment, warn: Callable[[str], None]) -> list[str]:
    """The deployment's own, and the retained ones that have the cluster's tag."""
    environment, s3, own = deployment.environment, deployment.aws.s3, deployment.parameter("backup-bucket")

    @contextmanager
    def searching(what: str) -> Iterator[None]:
        try:
            yield
        except ClientError as error:
            if (code := error.response["Error"]["Code"]) != "NoSuchTagSet":
                warn(f"warning: cannot search {what} for an earlier deployment's backups ({code}). Use --from BUCKET.")

    found = [own]
    with searching("the account"):
        # CloudFormation begins a bucket's name with its stack's.
        pages = s3.get_paginator("list_buckets").paginate(Prefix=own[:16], BucketRegion=environment.region)
        for name in sorted(set(pages.search("Buckets[].Name")) - {own}):
            with searching(name):
                tags = {tag["Key"]: tag["Value"] for tag in s3.get_bucket_tagging(Bucket=name)["TagSet"]}
                if tags.get(CLUSTER_TAG) == environment.cluster_name:
                    found.append(name)
    return found


def _is_placeholder(version: "ObjectVersionTypeDef") -> bool:
    """The empty object that lets the last partial backup expire. Any other empty one is a damaged backup."""
    return version["Key"].startswith(f"{PARTIAL}/") and not version["Size"]


class Catalog:
    """The backups in some buckets. Each is opened only when needed."""

    def __init__(self, s3: "S3Client", buckets: Sequence[str]) -> None:
        self.buckets = buckets
        self._versions: dict[tuple[str, str], list[Backup]] = defaultdict(list)
        for bucket in buckets:
            try:
                for version in s3.get_paginator("list_object_versions").paginate(Bucket=bucket).search("Versions"):
                    if version and _KEY.fullmatch(version["Key"]) and not _is_placeholder(version):
                        self._versions[bucket, version["Key"]].append(Backup(s3, bucket, version))
            except s3.exceptions.NoSuchBucket:
                raise OperationError(
                    f"there is no bucket {bucket}", "`aws s3 ls` lists the buckets.", ExitCode.BAD_INPUT
                ) from None

    def newest_first(self, at: datetime | None = None, *, cluster: str = "", kind: str = "") -> Iterator[Backup]:
        """Those that began at or before `at`; of one cluster ID or kind, if given."""
        series = [
            versions[bisect.bisect_left(versions, True, key=lambda one: one.time <= at) if at else 0 :]
            for versions in self._versions.values()
            if cluster in ("", versions[0].cluster_id) and kind in ("", versions[0].kind)
        ]
        return iter(heapq.merge(*series, key=lambda one: one.time, reverse=True))

    def first_seen(self) -> dict[str, datetime]:
        """The time of each cluster's oldest backup, the youngest cluster last."""
        found: dict[str, datetime] = {}
        for oldest in sorted((versions[-1] for versions in self._versions.values()), key=lambda one: one.time):
            found.setdefault(oldest.cluster_id, oldest.time)
        return found
