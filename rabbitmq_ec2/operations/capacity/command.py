"""`rabbitmq-ec2 capacity`."""

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import typer

from rabbitmq_ec2.operations.capacity.cloudwatch import measure
from rabbitmq_ec2.operations.capacity.figures import (
    Figures,
    at_rate,
    check,
    complete,
    read_load_test,
    with_tested_cores,
)
from rabbitmq_ec2.operations.capacity.plan import Wishes, plan
from rabbitmq_ec2.operations.capacity.screen import show
from rabbitmq_ec2.operations.cli import Env, Json, console, reported, sized
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.environment import find_environment
from rabbitmq_ec2.operations.errors import ExitCode
from rabbitmq_ec2.operations.logs import begin


@reported
def capacity(
    env: Env = "local",
    messages: Annotated[float | None, typer.Option(help="Average messages published per second.")] = None,
    peak_messages: Annotated[float | None, typer.Option(help="The same at peak.")] = None,
    message_bytes: Annotated[float | None, sized("bytes", help="Average payload size in bytes.")] = None,
    efs_mibps: Annotated[
        float | None, sized("mibps", help="Average MiB/s that EFS meters (reads count one third), or written to EBS.")
    ] = None,
    peak_efs_mibps: Annotated[float | None, sized("mibps", help="The same at peak.")] = None,
    efs_per_byte: Annotated[float | None, typer.Option(help="Bytes written to EFS per payload byte.")] = None,
    stored_gib: Annotated[float | None, sized("gib", help="GiB stored by all nodes. Default: 1.")] = None,
    credits_gib: Annotated[
        float | None, sized("gib", help="GiB of burst credits left. Default: as on a new file system.")
    ] = None,
    load_test: Annotated[Path | None, typer.Option(help="A load test's report.json.")] = None,
    since: Annotated[str, typer.Option(help="Start of the CloudWatch window: 1h, 7d, or an ISO 8601 time.")] = "7d",
    headroom: Annotated[int, typer.Option(min=0, max=1000, help="Headroom above peak load, in percent.")] = 50,
    queues: Annotated[int, typer.Option(min=1, max=1_000_000, help="Queues that share the messages evenly.")] = 1,
    outage_minutes: Annotated[
        int, typer.Option(min=0, max=1_000_000, help="Consumer outage that queues must absorb.")
    ] = 60,
    as_json: Json = False,
    batch_size: Annotated[int | None, typer.Option(help="Messages that are published together. Default: 1.")] = None,
    backup_gib: Annotated[
        float | None, sized("gib", help="GiB of one compressed message backup. Default: a third of what is stored.")
    ] = None,
) -> None:
    """Estimate the capacity and cost of a load. Exit code 1: the environment is undersized.

    Without --messages, --efs-mibps or --load-test, the load is read from CloudWatch.
    """
    by_hand = {name: value for name, value in locals().items() if name in Figures.model_fields and value is not None}
    environment = find_environment(env)
    tested = read_load_test(load_test) if load_test else {}
    given = dict(tested)
    if messages is not None or peak_messages is not None:  # another load than the test's
        given = {name: value for name, value in given.items() if name not in ("peak_messages", "peak_cores")}
    given |= by_hand
    known, origin = check(given, "the given values"), "as given"
    test = check(tested, str(load_test))
    known = with_tested_cores(test, known)
    if efs_per_byte is None:
        known = at_rate(test, known)
    if known.messages is None and known.efs_mibps is None:
        begun = begin(since)
        measured = measure(Deployment(environment), begun).model_dump(exclude_none=True)
        if peak_messages is not None:  # what was measured belongs to another peak
            measured = {name: value for name, value in measured.items() if name not in ("peak_efs_mibps", "peak_cores")}
        known = check(measured | given, "the given values")
        origin = f"CloudWatch, since {begun:%Y-%m-%d %H:%M} UTC"
    load, assumed = complete(known)
    found = plan(environment, load, assumed, Wishes(headroom / 100, queues, outage_minutes), datetime.now(UTC))
    if as_json:
        print(json.dumps(found.as_dict(), indent=2, default=str))
    else:
        show(console, environment, found, origin)
    if not found.is_enough:
        raise typer.Exit(ExitCode.NOT_READY)
