"""Checks every request before moto sees it: whether the caller may do this.

What AWS's services do for each other inside the emulator is not checked. VPC endpoint policies are taken for AWS's
default, which allows everything.
"""

import logging
import re
import warnings
from collections.abc import Mapping
from typing import Any

from moto.core.exceptions import ServiceException
from moto.core.model import OperationModel
from moto.core.request import Request, determine_request_protocol
from moto.core.serialize import get_serializer_class
from moto.core.utils import get_service_model

from rabbitmq_ec2.lab.emulator.iam import actions, api_request
from rabbitmq_ec2.lab.emulator.iam.callers import ANONYMOUS, Caller, identify
from rabbitmq_ec2.lab.emulator.iam.policies import Principal, judge
from rabbitmq_ec2.lab.emulator.refusals import Refused

log = logging.getLogger("lab.emulator")

SIGNATURE = re.compile(r"Credential=([^/]+)/\d+/([^/]+)/([^/]+)/aws4_request")

_PUBLIC = re.compile(r"\.s3\.")
"""In the host names of buckets: S3 alone has public resources."""

MODELS = {"monitoring": "cloudwatch", "elasticloadbalancing": "elbv2", "elasticfilesystem": "efs"}
"""botocore's name of a service, where it is not the one in signatures."""

_CODES: Mapping[str, Mapping[str, str]] = {
    "json": {
        "AccessDenied": "AccessDeniedException",
        "InvalidClientTokenId": "UnrecognizedClientException",
        "ExpiredToken": "ExpiredTokenException",
        "MissingAuthenticationToken": "MissingAuthenticationTokenException",
    },
    "ec2": {
        "AccessDenied": "UnauthorizedOperation",
        "InvalidClientTokenId": "AuthFailure",
        "ExpiredToken": "RequestExpired",
    },
    "s3": {"InvalidClientTokenId": "InvalidAccessKeyId", "MissingAuthenticationToken": "AccessDenied"},
}
"""Services, and protocols, that have their own words for a refusal."""


def admit(environ: Mapping[str, Any], body: bytes) -> None:
    """Raises `Refused` when the caller may not do this, `UnknownCallError` when `actions.py` does not know the call."""
    signature = SIGNATURE.search(environ.get("HTTP_AUTHORIZATION", ""))
    if signature is None:
        if not _PUBLIC.search(environ["HTTP_HOST"]):
            raise Refused("unsigned")
        for action, resource in actions.wanted(api_request.read(environ, body, "", "s3")):
            check(ANONYMOUS, action, resource)
        return
    access_key, region, service = signature.groups()
    caller = identify(access_key, environ.get("HTTP_X_AMZ_SECURITY_TOKEN"))
    if caller.is_operator and not actions.has_policies(service):
        return
    request = api_request.read(environ, body, region, service)
    if expected := environ.get("HTTP_X_AMZ_EXPECTED_BUCKET_OWNER"):
        require_owner(request.parameters["Bucket"], expected)
    try:
        for action, resource in actions.wanted(request, caller.inherited):
            check(caller, action, resource)
    except actions.UnknownCallError:
        if not caller.is_operator:
            raise


def require_owner(bucket_name: str, account: str) -> None:
    """Raises Refused if the bucket exists in another account."""
    bucket = actions.find_bucket(bucket_name)
    if bucket and bucket.account_id != account:
        raise Refused("bucket-owner")


def check(caller: Caller, action: str, resource: actions.Resource, context: Mapping[str, str] | None = None) -> None:
    """One action on one resource. `context`: condition keys that only this service knows. Raises Refused."""
    verdict = judge(
        caller.principal,
        action,
        resource.arn,
        {**_common(caller.principal, resource), **caller.context, **resource.context, **(context or {})},
        identity=caller.policies,
        boundary=caller.boundary,
        resource_policy=resource.policy,
        resource_decides=resource.decides,
        is_cross_account=caller.principal.account not in (None, resource.owner),
    )
    if not verdict.is_allowed:
        what = action if resource.arn == "*" else f"{action} on resource: {resource.arn}"
        refused = Refused("access-denied", who=caller.principal.arn, what=what, why=verdict.because)
        log.warning("%s", refused)
        raise refused


def _common(who: Principal, resource: actions.Resource) -> Mapping[str, str]:
    """Condition keys that every request has. All requests count as made over TLS. Hosts have no other way to the API,
    and the operator's requests on loopback stand for such."""
    return {
        "aws:securetransport": "true",
        "s3:tlsversion": "1.3",
        "aws:principalarn": who.arn,
        "aws:resourceaccount": resource.owner,
        "s3:resourceaccount": resource.owner,
        **({"aws:principalaccount": who.account} if who.account else {}),
    }


def answer(environ: Mapping[str, Any], error: ServiceException) -> tuple[str, dict[str, str], bytes]:
    """Status, headers and body of a refusal, in the words and the protocol of the service that was called."""
    signature = SIGNATURE.search(environ.get("HTTP_AUTHORIZATION", ""))
    service = signature[3] if signature else "s3"
    model = get_service_model(MODELS.get(service, service))
    protocol = determine_request_protocol(model, Request(dict(environ)))
    family = service if service in _CODES else "json" if "json" in protocol else ""
    error.code = _CODES.get(family, {}).get(error.code, error.code)
    serializer = get_serializer_class(model.service_name, protocol)(operation_model=OperationModel({}, model))
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # moto's, of codes that no service's model lists because all services have them
        said = serializer.serialize(error)
    headers = {name: str(value) for name, value in said["headers"].items()}
    body = said["body"].encode() if isinstance(said["body"], str) else said["body"]
    return "400 Bad Request" if family == "json" else "403 Forbidden", headers, body
