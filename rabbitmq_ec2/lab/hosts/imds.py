"""The instance metadata service (IMDS), one per host. The lab's process serves them all.

It is version 2 only: without a token the answer is 401. A host reaches its own service at 169.254.169.254: that is an
address of the loopback interface in the host's network namespace, where the listening socket was made.

It also answers the lab's own `mount.efs`, which asks what the instance's role may do on a file system.
"""

import json
import secrets
import socket
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from ipaddress import IPv4Address
from typing import Any

from werkzeug import Request, Response
from werkzeug.serving import BaseWSGIServer, WSGIRequestHandler, make_server

from rabbitmq_ec2.lab.network import METADATA_ADDRESS, call_in_namespace, internal_domain, private_name
from rabbitmq_ec2.lab.system import LabError

TOKEN, TTL = "X-aws-ec2-metadata-token", "X-aws-ec2-metadata-token-ttl-seconds"
MAXIMUM_TTL = 21600
"""Seconds: EC2's limit for a token."""

VERSIONS = ("1.0", "2009-04-04", "2016-09-02", "2018-09-24", "2021-03-23", "2024-04-11", "latest")


@dataclass(frozen=True)
class Credentials:
    """Keys of an instance's role."""

    access_key_id: str
    secret_access_key: str
    token: str
    expiration: datetime
    last_updated: datetime = field(default_factory=lambda: datetime.now(UTC))


@dataclass(frozen=True)
class InstanceView:
    """What an instance's metadata says. Each request gets a new one, so it is always current."""

    instance_id: str
    address: str
    mac: str
    availability_zone: str
    region: str
    account: str
    instance_type: str
    image_id: str
    architecture: str = "x86_64"
    launched: datetime = field(default_factory=lambda: datetime(2026, 1, 1, tzinfo=UTC))
    user_data: bytes | None = None
    role: str | None = None
    credentials: Credentials | None = None
    lifecycle_state: str | None = None
    subnet_id: str = ""
    subnet_cidr: str = ""
    vpc_id: str = ""
    vpc_cidr: str = ""
    security_groups: tuple[str, ...] = ()

    @property
    def hostname(self) -> str:
        """EC2's private DNS name."""
        return f"{private_name(IPv4Address(self.address))}.{internal_domain(self.region)}"


View = Callable[[str], InstanceView | None]
Mounts = Callable[[str, Mapping[str, str]], tuple[bool, str]]
"""An instance, and how it mounts a file system: whether it may, and its rights or the reason."""
Tree = dict[str, "Tree | str"]


def metadata(view: InstanceView) -> Tree:
    """The tree under `meta-data`. No tags: the launch templates do not ask for them."""
    interface: Tree = {
        "device-number": "0",
        "interface-id": f"eni-{view.instance_id.removeprefix('i-')}",
        "local-hostname": view.hostname,
        "local-ipv4s": view.address,
        "mac": view.mac,
        "owner-id": view.account,
        "security-groups": "\n".join(view.security_groups),
        "subnet-id": view.subnet_id,
        "subnet-ipv4-cidr-block": view.subnet_cidr,
        "vpc-id": view.vpc_id,
        "vpc-ipv4-cidr-block": view.vpc_cidr,
        "vpc-ipv4-cidr-blocks": view.vpc_cidr,
    }
    tree: Tree = {
        "ami-id": view.image_id,
        "ami-launch-index": "0",
        "hostname": view.hostname,
        "instance-action": "none",
        "instance-id": view.instance_id,
        "instance-life-cycle": "on-demand",
        "instance-type": view.instance_type,
        "local-hostname": view.hostname,
        "local-ipv4": view.address,
        "mac": view.mac,
        "network": {"interfaces": {"macs": {view.mac: interface}}},
        "placement": {"availability-zone": view.availability_zone, "region": view.region},
        "security-groups": "\n".join(view.security_groups),
        "services": {"domain": "amazonaws.com", "partition": "aws"},
    }
    if view.lifecycle_state:
        tree["autoscaling"] = {"target-lifecycle-state": view.lifecycle_state}
    if view.role and view.credentials:
        profile = f"arn:aws:iam::{view.account}:instance-profile/{view.role}"
        info = {"Code": "Success", "LastUpdated": _stamp(view.credentials.last_updated), "InstanceProfileArn": profile}
        tree["iam"] = {
            "info": json.dumps(info),
            "security-credentials": {view.role: _role_document(view.credentials)},
        }
    return tree


def _role_document(credentials: Credentials) -> str:
    document = {
        "Code": "Success",
        "LastUpdated": _stamp(credentials.last_updated),
        "Type": "AWS-HMAC",
        "AccessKeyId": credentials.access_key_id,
        "SecretAccessKey": credentials.secret_access_key,
        "Token": credentials.token,
        "Expiration": _stamp(credentials.expiration),
    }
    return json.dumps(document, indent=2)


def _identity_document(view: InstanceView) -> str:
    document = {
        "accountId": view.account,
        "architecture": view.architecture,
        "availabilityZone": view.availability_zone,
        "imageId": view.image_id,
        "instanceId": view.instance_id,
        "instanceType": view.instance_type,
        "pendingTime": _stamp(view.launched),
        "privateIp": view.address,
        "region": view.region,
        "version": "2017-09-30",
    }
    return json.dumps(document, indent=2)


def _stamp(moment: datetime) -> str:
    return moment.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def answer(view: InstanceView, path: str) -> bytes | None:
    """What a GET of `path` returns, such as `/latest/meta-data/instance-id`; None where EC2 has nothing (404).

    A directory lists its entries, one per line. Directories end with a slash, as cloud-init's crawler expects.
    """
    version, *parts = [part for part in path.split("/") if part] or [""]
    if not version:
        return "\n".join(VERSIONS).encode()
    if version not in VERSIONS:
        return None
    if parts == ["user-data"]:
        return view.user_data
    found: Tree | str = {
        "dynamic": {"instance-identity": {"document": _identity_document(view)}},
        "meta-data": metadata(view),
    }
    for part in parts:
        if not isinstance(found, dict) or part not in found:
            return None
        found = found[part]
    if isinstance(found, str):
        return found.encode()
    entries = [f"{name}/" if isinstance(value, dict) else name for name, value in sorted(found.items())]
    if not parts and view.user_data is not None:
        entries.append("user-data")
    return "\n".join(entries).encode()


class _InstanceService:
    """One instance's service, as a WSGI application. Another instance's token is no token here."""

    def __init__(self, instance_id: str, view: View, mounts: Mounts) -> None:
        self._instance_id, self._view, self._mounts = instance_id, view, mounts
        self._token_ends: dict[str, float] = {}

    def __call__(self, environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        return self._answer(Request(environ))(environ, start_response)

    def _answer(self, request: Request) -> Response:
        if request.method == "PUT":
            return self._new_token(request)
        if request.path == "/lab/efs":
            may, text = self._mounts(self._instance_id, request.args)
            return Response(text, 200 if may else 403)
        left = self._token_ends.get(request.headers.get(TOKEN, ""), 0.0) - time.monotonic()
        if left <= 0:
            return Response(status=401)
        view = self._view(self._instance_id)
        body = answer(view, request.path) if view else None
        return Response(status=404) if body is None else Response(body, headers={TTL: str(int(left))})

    def _new_token(self, request: Request) -> Response:
        if request.path.rstrip("/") != "/latest/api/token":
            return Response(status=404)
        if request.headers.get("X-Forwarded-For"):
            return Response(status=403)
        ttl = request.headers.get(TTL, "")
        if not ttl.isdigit() or not 1 <= int(ttl) <= MAXIMUM_TTL:
            return Response(status=400)
        now, token = time.monotonic(), secrets.token_urlsafe(40)
        self._token_ends = {known: end for known, end in self._token_ends.items() if end > now}
        self._token_ends[token] = now + int(ttl)
        return Response(token, headers={TTL: ttl})


class _QuietHandler(WSGIRequestHandler):
    timeout = 30

    def log(self, type: str, message: str, *args: object) -> None:
        """Do nothing: the lines would be of no use."""


def listen_in_namespace(namespace: str, address: str, port: int) -> socket.socket:
    """A listening socket inside a network namespace, for use by this process outside of it."""
    try:
        return call_in_namespace(namespace, lambda: socket.create_server((address, port), backlog=64))
    except OSError as error:
        raise LabError(f"cannot listen at {address}:{port} in network namespace {namespace}: {error}") from None


class MetadataService:
    """The metadata services of a lab's hosts. `view` gives an instance's data, or None when there is no such one."""

    def __init__(self, view: View, mounts: Mounts) -> None:
        self._view = view
        self._mounts = mounts
        self._servers: dict[str, BaseWSGIServer] = {}

    def serve(self, instance_id: str, namespace: str) -> None:
        """Answer at 169.254.169.254:80 inside this host's namespace. To be called between `prepare` and `boot`."""
        self.serve_on(instance_id, listen_in_namespace(namespace, METADATA_ADDRESS, 80))

    def serve_on(self, instance_id: str, listener: socket.socket) -> None:
        """Answer on a socket which listens already."""
        self.withdraw(instance_id)
        service = _InstanceService(instance_id, self._view, self._mounts)
        with listener:  # the server has a copy
            server = make_server("0.0.0.0", 0, service, True, request_handler=_QuietHandler, fd=listener.fileno())
        self._servers[instance_id] = server
        threading.Thread(target=server.serve_forever, args=(0.1,), name=f"imds-{instance_id}", daemon=True).start()

    def withdraw(self, instance_id: str) -> None:
        """Stop answering. Until then the host's namespace cannot go away, because the socket is in it."""
        if server := self._servers.pop(instance_id, None):
            server.shutdown()
            server.server_close()
