"""The backup format: a ZIP file, whose directory and CRCs reveal truncation and corruption.

    definitions.json   RabbitMQ's definitions format. An object with arguments also has `table`: the same arguments
                       with their types, as an AMQP 0-9-1 field table in Base64
    messages/Q/N       the Nth run of messages, all of the manifest's Qth queue. So one queue can be read alone
    manifest.json      see Manifest

Messages are frames of one byte for the kind, four for the length, and the payload. A QUEUE frame, `[vhost, name]` in
JSON, applies to the BATCH frames after it. A batch is a four-byte count, then each message as a four-byte length and
the Erlang term that a quorum queue stores. Integers are big-endian.

Format 1 has no `table` and no findings, and all its frames are in the one member `messages`.

The S3 key is KIND/CLUSTER_ID.zip, with a version for each backup. Only noncurrent versions expire, and a new cluster
has a new ID, so a cluster's last backup is never displaced or deleted. A backup that finds a queue unreadable at its
start, as while a node is down, goes to messages/partial/CLUSTER_ID.zip, so that the last complete one stays current.
The next complete one supersedes it with an empty object.
"""

from __future__ import annotations

import json
import struct
import zipfile
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass, replace
from typing import IO, Any, Callable

from rabbitmq_ec2.cluster.backup.definitions import Definitions
from rabbitmq_ec2.cluster.backup.findings import Finding

FORMAT = 2
DEFINITIONS, MESSAGES = "definitions", "messages"
"""The kinds of backup. A message backup includes the definitions."""

PARTIAL = f"{MESSAGES}/partial"

QUEUE, BATCH, FINDING, ALIVE, END, FAILED = b"Q", b"M", b"F", b"K", b"E", b"X"
"""Frame kinds. Only the broker's response has the last four."""

Frame = tuple[bytes, bytes]
Queue = tuple[str, str]

_HEADER = struct.Struct(">cI")


@dataclass(frozen=True)
class Manifest:
    """What a backup holds, and where it came from."""

    cluster_id: str
    started_at: str
    rabbitmq: str
    queues: Sequence[Sequence[Any]] = ()
    """Virtual host, name and message count."""
    restored: bool = False
    """Whether the cluster had been restored from another one."""
    format: int = FORMAT
    finished_at: str = ""
    """When the last message had been read. Format 1 lacks it."""
    findings: Sequence[Finding] = ()
    marks: Sequence[Sequence[str]] = ()
    """Virtual host, name and mark of the delay queues. A live queue with the same mark still holds what is not due."""

    @property
    def counts(self) -> dict[Queue, int]:
        """Messages by queue."""
        return {(vhost, name): count for vhost, name, count in self.queues}


def write(
    file: IO[bytes],
    manifest: Manifest,
    definitions: Definitions,
    frames: Iterable[Frame] | None,
    now: Callable[[], str] = str,
) -> Manifest:
    """Write a backup in one pass, and return its manifest with what the frames add to it."""
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        archive.writestr("definitions.json", json.dumps(definitions))
        manifest = replace(_write_messages(archive, manifest, frames or ()), finished_at=now())
        archive.writestr("manifest.json", json.dumps(asdict(manifest)))
    return manifest


def _write_messages(archive: zipfile.ZipFile, manifest: Manifest, frames: Iterable[Frame]) -> Manifest:
    findings, marks = list(manifest.findings), {}
    counts: Counter[Queue] = Counter()
    numbers: dict[Queue, int] = {}

    def messages() -> Iterator[Frame]:
        for kind, payload in frames:
            if kind == FINDING:
                findings.append(Finding(**json.loads(payload)))
                continue
            if kind == QUEUE and (named := json.loads(payload))[2:]:
                marks[named[0], named[1]] = named[2]
            yield kind, payload

    with ExitStack() as run:
        current = None
        for queue, count, data in batches(messages()):
            if queue != current:
                run.close()
                name = f"{MESSAGES}/{numbers.setdefault(queue, len(numbers))}/{len(archive.filelist)}"
                current, member = queue, run.enter_context(archive.open(name, "w", force_zip64=True))
                _write_frame(member, QUEUE, json.dumps(queue).encode())
            _write_frame(member, BATCH, count.to_bytes(4, "big"), data)
            counts[queue] += count
    return replace(
        manifest,
        queues=[[*queue, count] for queue, count in counts.items()],
        findings=findings,
        marks=[[*queue, mark] for queue, mark in marks.items()],
    )


def _write_frame(file: IO[bytes], kind: bytes, *parts: bytes) -> None:
    for part in (_HEADER.pack(kind, sum(map(len, parts))), *parts):
        file.write(part)


def members(archive: zipfile.ZipFile, manifest: Manifest, queues: Collection[Queue]) -> list[zipfile.ZipInfo]:
    """The ZIP members that hold the messages of these queues, in order."""
    if manifest.format == 1:
        return [archive.getinfo(MESSAGES)] if queues else []
    wanted = {f"{MESSAGES}/{number}" for number, queue in enumerate(manifest.counts) if queue in queues}
    return [member for member in archive.infolist() if member.filename.rpartition("/")[0] in wanted]


def read_frames(file: IO[bytes]) -> Iterator[Frame]:
    """Raises EOFError if the file ends within a frame."""
    while header := file.read(_HEADER.size):
        kind, size = _HEADER.unpack(header.ljust(_HEADER.size))
        if len(payload := file.read(size)) < size:
            raise EOFError("the messages end within a frame")
        yield kind, payload


def batches(frames: Iterable[Frame]) -> Iterator[tuple[Queue, int, bytes]]:
    """Queue, count and encoded messages. Raises ValueError for an unexpected frame."""
    queue = None
    for kind, payload in frames:
        if kind == QUEUE:
            vhost, name, *_ = json.loads(payload)
            queue = vhost, name
        elif kind == BATCH and queue:
            yield queue, int.from_bytes(payload[:4], "big"), payload[4:]
        else:
            raise ValueError(f"unexpected frame {kind!r}")
