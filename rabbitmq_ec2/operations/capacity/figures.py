"""What is known of a load, from wherever, and what is assumed where nothing is known."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from rabbitmq_ec2.operations.capacity.writes import EFS_COPIES, EFS_HEADERS, SYNC_BYTES, metered_bytes, syncs_per_second
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.environment import ZONES
from rabbitmq_ec2.settings.text_file import read_json

KIB, MIB, GIB = 1024, 1024**2, 1024**3

NEW_CREDITS_GIB = 2.1 * 1024

CORE_SECONDS = 2 / 8_300 + 2 / 50_000
"""Of all nodes together, for one message of 1 KiB: published with confirms to a quorum queue, and consumed."""

LOG_GIB = 4 * 128 / 1024


Amount = Annotated[float, Field(ge=0, le=1e9)]
Size = Annotated[float, Field(gt=0, le=1e9)]


class Figures(BaseModel):
    """What is known. Options, a load test's JSON and CloudWatch's answers all end up here, under these names."""

    model_config = ConfigDict(extra="ignore", allow_inf_nan=False)

    messages: Amount | None = None
    """Published a second, on average."""
    peak_messages: Amount | None = None
    """The same in the busiest minutes."""
    overall_messages: Amount | None = None
    """The same over a whole load test, which also waits for delayed messages or drains a backlog."""
    message_bytes: Size | None = None
    """Mean size of a payload."""
    batch_size: Annotated[float, Field(ge=1, le=1e6)] | None = None
    """Messages that are published together."""
    efs_mibps: Amount | None = None
    """MiB/s as EFS meters them: writes, and a third of the reads. On average."""
    peak_efs_mibps: Amount | None = None
    efs_per_byte: Size | None = None
    """Metered bytes for each byte of payload."""
    stored_gib: Amount | None = None
    """On the file system, of all nodes together."""
    backup_gib: Amount | None = None
    """Of one compressed message backup."""
    credits_gib: Amount | None = None
    """Burst credits that are left."""
    peak_cores: Amount | None = None
    """Processor cores busy in the busiest minutes, of all nodes together."""
    memory_gib: Amount | None = None
    """Of the broker that uses most."""
    uses_streams: bool = False
    """Instead of quorum queues."""


@dataclass(frozen=True)
class Assumption:
    """Something that nobody measured, and where it comes from."""

    what: str
    source: str


@dataclass(frozen=True)
class Load:
    """A whole load: the fields of `Figures`, none of them missing."""

    messages: float
    peak_messages: float
    message_bytes: float
    efs_mibps: float
    peak_efs_mibps: float
    syncs: float
    """Synced writes a second of all nodes, on average. 0 where EFS itself metered, which knows them."""
    stored_gib: float
    credits_gib: float
    peak_cores: float
    memory_gib: float
    peak_syncs: float = 0
    backup_gib: float = 0
    uses_streams: bool = False

    @property
    def payload_mibps(self) -> float:
        """What is published, on average."""
        return self.messages * self.message_bytes / MIB


def check(given: dict[str, Any], where: str) -> Figures:
    """`given` as figures. Raises OperationError with everything that is wrong with them."""
    try:
        figures = Figures.model_validate(given)
    except ValidationError as error:
        problems = [f"{'.'.join(map(str, e['loc'])) or 'all'} = {e['input']}: {e['msg']}" for e in error.errors()]
    else:
        problems = [
            f"peak_{name} = {peak:g} is less than {name} = {mean:g}, the average"
            for name in ("messages", "efs_mibps")
            if (peak := getattr(figures, f"peak_{name}")) is not None
            and (mean := getattr(figures, name)) is not None
            and peak < mean
        ]
        if not problems:
            return figures
    raise OperationError(
        f"{where}: {'; '.join(problems)}",
        "Correct the value; `capacity --help` lists the units.",
        ExitCode.BAD_INPUT,
    )


def read_load_test(file: Path) -> dict[str, Any]:
    """A load test's figures, by the names of `Figures`; what else the file holds is left alone."""
    found = read_json(file, "Pass a load test's report.json.")
    known = {name: found[name] for name in Figures.model_fields if name in found} if isinstance(found, dict) else {}
    if not known:
        raise OperationError(
            f"{file} has none of the required keys",
            f"Expected a JSON object with some of {', '.join(Figures.model_fields)}.",
            ExitCode.BAD_INPUT,
        )
    match found:
        case {"seconds": int() | float() as seconds, "account": {"confirmed": int() as confirmed}} if seconds > 0:
            known["overall_messages"] = confirmed / seconds
    match found:
        case {"options": {"protocol": "stream"}}:
            return known | {"uses_streams": True}
    return known


def at_rate(test: Figures, wanted: Figures) -> Figures:
    """`wanted`, corrected if it is slower than the load test: fewer messages then share each fsync."""
    rate, size = wanted.messages, wanted.message_bytes or KIB
    if not (rate and test.efs_per_byte and rate < (test.messages or 0)):
        return wanted
    estimate = metered_bytes(rate, size, wanted.batch_size or 1) / rate / size
    return wanted.model_copy(update={"efs_per_byte": None}) if estimate > test.efs_per_byte else wanted


def with_tested_cores(test: Figures, wanted: Figures) -> Figures:
    """`wanted`, with a load test's CPU if that shows the estimate to be too high, as it is for streams.

    More or larger messages cost at most that many times as much. Fewer may cost the same, because they batch less.
    The test says nothing about a batch size that is given.
    The test's CPU is a minute's mean, and it may have published for only a part of that minute.
    """
    peak = max(wanted.messages or 0, wanted.peak_messages or 0)
    tested = test.overall_messages or test.peak_messages or test.messages
    if wanted.peak_cores is not None or wanted.batch_size or not (test.peak_cores and tested):
        return wanted
    if 2 * tested < (test.messages or 0):  # it mostly waited, so CloudWatch's whole minutes may have missed its load
        return wanted

    larger = _ratio(wanted.message_bytes, test.message_bytes) or 1
    most = test.peak_cores * max(1, peak / tested) * max(1, larger)
    return wanted.model_copy(update={"peak_cores": most}) if most < peak * CORE_SECONDS else wanted


def complete(known: Figures) -> tuple[Load, list[Assumption]]:
    """The whole load, and what had to be assumed for it. At least `messages` or `efs_mibps` must be known."""
    assumed: list[Assumption] = []

    def either(value: float | None, otherwise: float, what: str, source: str) -> float:
        if value is None:
            assumed.append(Assumption(what, source))
            return otherwise
        return value

    def written(size: float) -> float:
        """Bytes to EFS of a message."""
        per_byte = EFS_COPIES * (1 + EFS_HEADERS / size)
        source = "a load test measures it (--load-test). More if messages wait for long, or come one by one"
        what = f"{per_byte:.1f} bytes go to EFS for each byte of payload"
        return size * either(known.efs_per_byte, per_byte, what, source)

    messages, size, efs = known.messages, known.message_bytes, known.efs_mibps
    if size is None and messages and efs:
        each = efs * MIB / messages
        size = each / known.efs_per_byte if known.efs_per_byte else max(1.0, each / EFS_COPIES - EFS_HEADERS)
        assumed.append(Assumption(f"a message has {size:,.0f} bytes", "derived from EFS metrics (--message-bytes)"))
    size = either(size, KIB, "a message has 1,024 bytes", "default (--message-bytes)")
    peak, peak_efs = known.peak_messages, known.peak_efs_mibps
    syncs = peak_syncs = 0.0
    if efs is None:
        rates = (messages or 0, max(messages or 0, peak or 0))
        batch = either(known.batch_size, 1, "messages are published one at a time", "the costliest case (--batch-size)")
        syncs, peak_syncs = (syncs_per_second(rate, batch) for rate in rates)
        if known.efs_per_byte:
            efs = rates[0] * written(size) / MIB
        else:
            efs, at_peak = (metered_bytes(rate, size, batch) / MIB for rate in rates)
            peak_efs = at_peak if peak and peak_efs is None else peak_efs
            what = f"{syncs:,.0f} fsyncs a second add {SYNC_BYTES // KIB} KiB each to {EFS_COPIES} times the messages"
            assumed.append(Assumption(what, "measured in the lab. Backlogs write more (--load-test)"))
    if messages is None:
        messages = efs * MIB / written(size)

    if peak is None and peak_efs is None:
        assumed.append(Assumption("peak load equals average load", "default (--peak-messages)"))
    growth = max(1.0, _ratio(peak, messages) or _ratio(peak_efs, efs) or 1.0)
    peak = messages * growth if peak is None else max(peak, messages)
    stored = either(
        known.stored_gib, 1.0, "1 GiB is stored", "a broker whose consumers keep up stores little (--stored-gib)"
    )
    return (
        Load(
            messages=messages,
            peak_messages=peak,
            message_bytes=size,
            efs_mibps=efs,
            peak_efs_mibps=efs * growth if peak_efs is None else max(peak_efs, efs),
            syncs=syncs,
            peak_syncs=peak_syncs,
            stored_gib=stored,
            backup_gib=either(
                known.backup_gib,
                stored / ZONES,
                f"a message backup has {stored / ZONES:,.2f} GiB",
                "one replica of what is stored, uncompressed. `backup list` shows the size (--backup-gib)",
            ),
            credits_gib=either(
                known.credits_gib,
                NEW_CREDITS_GIB,
                "2.1 TiB of burst credits are left",
                "as on a new file system (--credits-gib)",
            ),
            peak_cores=either(
                known.peak_cores,
                peak * CORE_SECONDS,
                f"a message takes {1000 * CORE_SECONDS:.2f} ms of CPU across all nodes",
                "a high estimate from the lab, with 1 KiB messages, that includes the client's CPU (--load-test)",
            ),
            memory_gib=either(
                known.memory_gib,
                LOG_GIB,
                "a broker uses 0.5 GiB of memory with empty queues",
                "four times the 128 MiB write-ahead log. Thousands of connections need more",
            ),
            uses_streams=known.uses_streams,
        ),
        assumed,
    )


def _ratio(part: float | None, whole: float | None) -> float | None:
    return part / whole if part is not None and whole else None
