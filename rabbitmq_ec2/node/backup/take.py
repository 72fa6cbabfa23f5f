"""Takes one backup on this node, and records the outcome."""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import asdict, replace
from datetime import timedelta
from http.client import HTTPConnection
from itertools import chain
from typing import Callable

from rabbitmq_ec2.cluster import loopback
from rabbitmq_ec2.cluster.aws import AwsError
from rabbitmq_ec2.cluster.backup import archive
from rabbitmq_ec2.cluster.backup.archive import DEFINITIONS, MESSAGES, PARTIAL, Frame, Manifest
from rabbitmq_ec2.cluster.backup.definitions import cluster_id, export, has_topology, identities, is_managed
from rabbitmq_ec2.cluster.backup.findings import Finding
from rabbitmq_ec2.cluster.backup.state import RATE_TAG, RESTORED, State, read_state
from rabbitmq_ec2.cluster.broker import PORT
from rabbitmq_ec2.cluster.clock import parse_stamp
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node.backup.upload import upload
from rabbitmq_ec2.node.credentials import logins
from rabbitmq_ec2.node.host import Host

SILENCE_SECONDS = 300
"""The broker sends nothing while it looks at every queue."""

PROGRESS_SECONDS = 5.0

REPORTED = 20
"""Lines of a report in the node table, whose items are limited to 400 KB."""

SETTLE_SECONDS, SETTLE_ATTEMPTS = 2.0, 10
"""A virtual host is deleted object by object. Its last backup should not be one of the remains."""

REPEAT_WITHIN = timedelta(hours=1)
"""Enough for a rolling update to end, and for the backup to be repeated."""


class _GaveWay(NotYet):
    """The copy was stopped so that its node can drain."""


def setting(host: Host, tag: str) -> float:
    """A number in the bucket's tags."""
    tags = host.aws.s3.get_bucket_tagging(Bucket=host.instance.backup_bucket)["TagSet"]
    try:
        return float({one["Key"]: one["Value"] for one in tags}[tag])
    except (KeyError, ValueError):
        raise NotYet(f"the backup bucket's tag {tag} is missing or not a number") from None


def is_undisturbed(host: Host) -> bool:
    """Whether all nodes run and none is being replaced. One that drains or catches up also counts as running."""
    try:
        return all(host.broker().running_nodes().values()) and not host.lock.read_unexpired()
    except (NotYet, *AwsError):
        return False


def take(host: Host, kind: str, progress: Callable[[int], None] | None = None) -> State:
    """A failure leaves the last good backup in place. With `progress`, even unchanged definitions are saved."""
    last = read_state(host.table, kind)
    try:
        state = _take(host, kind, last, "" if progress else last.digest, progress or (lambda _: None))
    except Exception as error:  # whatever it is, `status` and `backup create` must show it
        log.warning("backup of %s failed: %r", kind, error)
        state = replace(last, error=str(error) or type(error).__name__, gave_way=isinstance(error, _GaveWay))
    host.table.put(f"backup/{kind}", asdict(state))
    return state


def _take(host: Host, kind: str, last: State, saved: str, progress: Callable[[int], None]) -> State:
    broker, started = host.broker("administrator"), host.clock.stamp()
    findings: list[Finding] = []
    cluster, (version, definitions) = cluster_id(broker), export(broker, findings.append)
    restored = broker.has(RESTORED)

    def digest() -> str:
        content = [cluster, version, restored, definitions, sorted(map(str, findings))]
        return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()

    if kind == DEFINITIONS and digest() == saved:
        return _reporting(State(started, digest=saved), findings)
    for _ in range(SETTLE_ATTEMPTS):
        host.clock.sleep(SETTLE_SECONDS)
        before, started, findings = identities(definitions), host.clock.stamp(), []
        version, definitions = export(broker, findings.append)
        if before <= identities(definitions):
            break
    has_tenants = len(definitions["vhosts"]) > 1 or not all(map(is_managed, definitions["users"]))
    if not (has_topology(definitions) or findings or (kind == DEFINITIONS and has_tenants)):
        return State(started, empty=True)
    was_disturbed = kind == MESSAGES and not is_undisturbed(host)
    folder, frames = _with_folder(_messages(host, progress)) if kind == MESSAGES else (kind, None)
    bucket = host.instance.backup_bucket
    manifest = Manifest(cluster, started, version, restored=restored, findings=findings)
    with upload(host.aws.s3, bucket, f"{folder}/{cluster}.zip", {"started": started}) as file:
        manifest = archive.write(file, manifest, definitions, frames, host.clock.stamp)
    if folder == MESSAGES and last.missing:  # nodes may not delete
        host.aws.s3.put_object(Bucket=bucket, Key=f"{PARTIAL}/{cluster}.zip", Body=b"")
    state = _reporting(State(started, messages=sum(manifest.counts.values()), digest=digest()), manifest.findings)
    log.info("backup of %s saved, as of %s", kind, started)
    if state.missing:
        log.warning("backup of %s is incomplete: %s", kind, state.problem)
    is_catching_up = not last.missing and any("replica_is_behind" in one.reason for one in manifest.findings)
    if kind == MESSAGES and state.missing and (was_disturbed or is_catching_up or not is_undisturbed(host)):
        until = last.excused_until if last.missing else (parse_stamp(started) + REPEAT_WITHIN).isoformat()
        return replace(state, repeat=True, excused_until=until)
    return state


def _with_folder(frames: Iterator[Frame]) -> tuple[str, Iterator[Frame]]:
    """Where the backup belongs, and all its frames. The broker reports unreadable queues before it copies any."""
    first = []
    for frame in frames:
        first.append(frame)
        if frame[0] != archive.FINDING:
            break
    is_partial = any(Finding(**json.loads(payload)).is_missing for kind, payload in first if kind == archive.FINDING)
    return PARTIAL if is_partial else MESSAGES, chain(first, frames)


def _reporting(state: State, findings: Sequence[Finding]) -> State:
    first = sorted(findings, key=lambda one: not one.is_missing)[:REPORTED]
    return replace(state, missing=sum(one.is_missing for one in findings), findings=[str(one)[:1000] for one in first])


def _messages(host: Host, progress: Callable[[int], None]) -> Iterator[Frame]:
    """From the plugin (plugin/src/backup/message_backup_export.erl). Raises unless the copy reaches its end."""
    login, rate = logins.stored(host.paths, "administrator"), int(setting(host, RATE_TAG) * 1024**2)
    token = base64.b64encode(f"{login.username}:{login.password}".encode()).decode()
    size, reported = 0, host.clock.monotonic()
    with closing(HTTPConnection(loopback.HOST, PORT, timeout=SILENCE_SECONDS)) as connection:
        path = f"/api/message-backup?rate={rate}&format={archive.FORMAT}"
        connection.request("GET", path, headers={"Authorization": f"Basic {token}"})
        response = connection.getresponse()
        if response.status != 200:
            raise NotYet(f"GET /api/message-backup: HTTP {response.status}")
        for kind, payload in archive.read_frames(response):
            if kind == archive.END:
                return
            if kind == archive.FAILED:
                raise NotYet(payload.decode())
            if host.leaving.is_set() and host.stopping.is_set():  # the wait for its turn can take an hour
                raise _GaveWay("gave way because this node is being replaced")
            size += len(payload)
            if host.clock.monotonic() - reported > PROGRESS_SECONDS:
                progress(size)
                reported = host.clock.monotonic()
            if kind != archive.ALIVE:
                yield kind, payload
    raise NotYet("RabbitMQ ended the copy early")
