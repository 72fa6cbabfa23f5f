"""Reads the service, operation and parameters of an HTTP request, in each of AWS's protocols."""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from io import BufferedReader, BytesIO
from typing import Any
from urllib.parse import parse_qsl, unquote
from xml.etree import ElementTree

from botocore.parsers import BaseCBORParser

from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT

_PREFIXES = {"monitoring": "cloudwatch"}
"""IAM's name of a service, where it is not the one in signatures."""

_INVOCATION = re.compile(r"/2015-03-31/functions/(?P<function>[^/]+)/invocations")
_FUNCTION = re.compile(r"GET /2015-03-31/functions/(?P<function>[^/]+)")


@dataclass(frozen=True)
class Request:
    """A request, read as far as policies need it."""

    region: str
    service: str
    operation: str
    parameters: Mapping[str, Any]

    def arn(self, rest: str) -> str:
        """The ARN of something of this service, in this account and region."""
        return f"arn:aws:{self.service}:{self.region}:{ACCOUNT}:{rest}"


def read(environ: Mapping[str, Any], body: bytes, region: str, signed_for: str) -> Request:
    """A request from its parts: headers, path, body, and the service that it was signed for."""
    service = _PREFIXES.get(signed_for, signed_for)
    if service == "s3":
        operation, parameters = _s3(environ, body)
    elif service == "elasticfilesystem":
        operation, parameters = _efs(environ)
    elif service == "backup":
        operation, parameters = _backup(environ, body)
    elif service == "lambda" and (found := _INVOCATION.fullmatch(unquote(environ["PATH_INFO"]))):
        operation, parameters = "InvokeFunction", found.groupdict()
    elif service == "lambda" and (found := _FUNCTION.fullmatch(f"{environ['REQUEST_METHOD']} {environ['PATH_INFO']}")):
        operation, parameters = "GetFunction", found.groupdict()
    elif target := environ.get("HTTP_X_AMZ_TARGET"):
        operation, parameters = target.rpartition(".")[2], json.loads(body or b"{}")
    elif "/operation/" in environ["PATH_INFO"]:  # CloudWatch's binary protocol
        operation = environ["PATH_INFO"].rpartition("/")[2]
        parameters = BaseCBORParser().parse_data_item(BufferedReader(BytesIO(body))) if body else {}
    else:
        parameters = dict(parse_qsl(body.decode("utf-8", "replace") or environ.get("QUERY_STRING", "")))
        operation = parameters.get("Action") or f"{environ['REQUEST_METHOD']} {environ['PATH_INFO']}"
    return Request(region, service, operation, parameters)


# -- S3, whose requests name no operation ------------------------------------------------------------------------------


def _s3(environ: Mapping[str, Any], body: bytes) -> tuple[str, dict[str, Any]]:
    host, path = environ["HTTP_HOST"], unquote(environ["PATH_INFO"]).lstrip("/")
    if in_host := _S3_HOST.match(host):
        bucket, key = in_host[1], path
    else:
        bucket, _, key = path.partition("/")
    about = environ.get("QUERY_STRING", "").partition("&")[0].partition("=")[0]
    if (environ["REQUEST_METHOD"], about) == ("POST", "delete"):
        named = ElementTree.fromstring(body).findall("{*}Object")  # noqa: S314 - from the lab's own clients
        objects = [(one.findtext("{*}Key"), bool(one.findtext("{*}VersionId"))) for one in named]
        return "POST bucket?delete", {"Bucket": bucket, "Objects": objects}
    if key and (call := f"{environ['REQUEST_METHOD']} {about}") in _S3_OBJECT_CALLS:
        return call, {"Bucket": bucket, "Key": key}
    call = f"{environ['REQUEST_METHOD']} {'object' if key else f'bucket?{about}' if about in _S3_ABOUT else 'bucket'}"
    return call, {"Bucket": bucket, "Key": key, "CopySource": environ.get("HTTP_X_AMZ_COPY_SOURCE")}


_S3_HOST = re.compile(r"(.+)\.(?:s3\.|localhost)")
_S3_ABOUT = ("encryption", "location", "policy", "tagging", "versions")
_S3_OBJECT_CALLS = ("DELETE uploadId", "DELETE versionId", "GET versionId", "HEAD versionId")


# -- AWS Backup, whose requests name a path ----------------------------------------------------------------------------


def _backup(environ: Mapping[str, Any], body: bytes) -> tuple[str, dict[str, Any]]:
    call = f"{environ['REQUEST_METHOD']} {unquote(environ['PATH_INFO']).rstrip('/')}"
    for pattern, operation in _BACKUP_ACTIONS.items():
        if found := re.fullmatch(pattern, call):
            return operation, json.loads(body or b"{}") | found.groupdict()
    return call, {}


_BACKUP_ACTIONS = {
    "GET /backup-vaults": "ListBackupVaults",
    "GET /backup-vaults/(?P<vault>[^/]+)/recovery-points": "ListRecoveryPointsByBackupVault",
    "DELETE /backup-vaults/[^/]+/recovery-points/(?P<RecoveryPointArn>.+)": "DeleteRecoveryPoint",
    "GET /backup-jobs": "ListBackupJobs",
    "GET /copy-jobs": "ListCopyJobs",
    "PUT /restore-jobs": "StartRestoreJob",
    "GET /restore-jobs/[^/]+": "DescribeRestoreJob",
}


# -- EFS, whose requests name a path -----------------------------------------------------------------------------------


def _efs(environ: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
    _, collection, identifier, about = (*environ["PATH_INFO"].strip("/").split("/"), "", "")[:4]
    if collection in ("access-points", "mount-targets"):
        about = collection
    call = f"{environ['REQUEST_METHOD']} {about}".strip()
    query = dict(parse_qsl(environ.get("QUERY_STRING", "")))
    return _EFS_ACTIONS.get(call, call), {"FileSystemId": identifier or query.get("FileSystemId", "*")}


_EFS_ACTIONS = {
    "GET": "DescribeFileSystems",
    "PUT": "UpdateFileSystem",
    "GET access-points": "DescribeAccessPoints",
    "GET backup-policy": "DescribeBackupPolicy",
    "GET mount-targets": "DescribeMountTargets",
    "GET policy": "DescribeFileSystemPolicy",
}
