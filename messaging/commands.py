"""The commands of `python -m messaging`. Each takes the parsed arguments and returns an exit code."""

import json
import os
import shlex
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from functools import partial
from itertools import islice
from typing import Any

import boto3
import pika
from pika.exceptions import AMQPError

from messaging import discarding, schema
from messaging import hand_over as handing
from messaging.database import Database, client_config
from messaging.dead_letter import DeadLetter, described
from messaging.endpoints import connection_parameters, split_urls, urls_problem
from messaging.errors import ConfigurationError, UnavailableError
from messaging.inbox import inbox_owner
from messaging.leases import PRESENCE_EXPIRES_AFTER
from messaging.outbox import Outbox
from messaging.ownership import OwnerRecord, Trait
from messaging.ownership import described as owner_in_words
from messaging.parking import Parking, events
from messaging.secret import BrokerSecret
from messaging.store import Store
from messaging.sweep import DRY_RUN_LOOKS_AT, Act, Outcome, SelectionError, Sweep
from messaging.terminal import duration, printable, table

DONE, ATTENTION = 0, 1
"""Exit codes."""

OLD_SECONDS = 300
"""An event that waits for longer is a trouble; the alarm has the same limit."""
ALIVE_SECONDS = 60
"""A relay says every 10 s that it is there."""
BROKER_SECONDS = 10
SHOWN = 200
"""Rows of a table for people. JSON has all."""

Item = dict[str, Any]


class UsageError(Exception):
    """The arguments are wrong, or what the environment has in their place."""


def status(given: Any) -> int:
    """One row for each place where something can wait, with what is wrong there."""
    rows: list[Item] = []
    if _database_url(given) or _table_name(given):
        rows += _or_trouble("outbox", lambda: _outbox_status(_outbox(given)))
    for queue in given.queue:
        rows += _or_trouble(f"queue {queue}", partial(_queue_status, given, queue))
    if not rows:
        raise UsageError("nothing to check: pass --table OUTBOX or --database URL, or the names of queues, or both")
    if given.json:
        print(json.dumps(rows, indent=2))
    else:
        cells = [(row["place"], row["count"], _age(row["since"]), row["trouble"]) for row in rows]
        print(table(("RESOURCE", "PENDING", "AGE", "PROBLEM"), cells))
    return ATTENTION if any(row["trouble"] for row in rows) else DONE


def waiting(given: Any) -> int:
    """List events that wait."""
    return _list(given, events(_outbox(given), schema.pending))


def parked(given: Any) -> int:
    """List parked events."""
    return _list(given, Parking(_outbox(given)).all())


def park(given: Any) -> int:
    """Set waiting events aside."""
    if not (given.key or given.id):
        raise UsageError("park requires --key or --id")
    outbox = _outbox(given)
    rows = []
    for item in events(outbox, schema.pending):
        if _fits(given, item):
            if given.yes:
                Parking(outbox).park(item, given.reason)
            rows.append(_event(item))
    return _report(given, rows, "parked")


def discard(given: Any) -> int:
    """Delete a parked event that can never be published."""
    if not given.id:
        raise UsageError("discard requires --id: `parked` lists the IDs")

    outbox = _outbox(given)
    try:
        items = discarding.select(outbox, given.id, given.key, allow_several=given.all)
        if given.yes and given.save is not None:
            discarding.save(items, given.save)
    except (ValueError, OSError) as error:
        raise UsageError(f"nothing was discarded: {error}") from None

    if given.yes:
        outbox.remove(items)
    _report(given, [_event(item) for item in items], "discarded")

    for key in sorted({item["key"] for item in items if given.yes and "key" in item}):
        command = printable(f"release --key={shlex.quote(key)} --yes")
        print(f"later events with its key stay parked until you run `{command}`", file=sys.stderr)
    return DONE


def release(given: Any) -> int:
    """Put parked events back."""
    parking = Parking(_outbox(given))
    rows = [_event(item) for item in parking.all() if _fits(given, item)]
    if given.yes:
        parking.release(lambda item: _fits(given, item))
    _report(given, rows, "released")
    return DONE


def dead(given: Any) -> int:
    """Look at dead letters, which stay where they are."""
    outcome = _sweep(given, Act.LOOK)
    if given.json:
        print(json.dumps(_summary(outcome) | {"messages": [letter.as_dict() for letter in outcome.done]}, indent=2))
        return DONE
    since = f", oldest: {_age(_since(outcome))}" if _since(outcome) else ""
    print(f"{outcome.waiting} in {printable(given.queue)}{since}")
    if given.messages:
        for letter in outcome.done:
            print("", *described(letter), sep="\n")
    else:
        _print_groups(outcome)
    for note in outcome.notes:
        print(f"note: {printable(note)}", file=sys.stderr)
    return DONE


def replay(given: Any) -> int:
    """Put dead letters back. Each leaves the dead letters only after its own queue has confirmed it."""
    return _act(given, Act.REPLAY, "replayed", force=given.force)


def purge(given: Any) -> int:
    """Delete the dead letters that a dry run has shown."""
    if given.yes and not given.expect:
        raise UsageError("purge --yes needs --expect: run it without --yes first, and add the options that it prints")
    try:
        return _act(given, Act.DELETE, "deleted", expect=given.expect)
    except SelectionError as error:
        remedy = "Repeat the dry run, narrowed with --id, --from or --reason, and use the options that it prints."
        print(f"error: nothing was deleted: {error}\n  remedy: {remedy}", file=sys.stderr)
        return ATTENTION


def move_tables(given: Any) -> int:
    """Take inbox and outbox from another PostgreSQL schema."""
    url = given.database or os.environ.get("MESSAGING_DATABASE_URL")
    if not url:
        raise UsageError("no database specified: pass --database, or set MESSAGING_DATABASE_URL")
    try:
        from messaging.postgresql import existing, move
    except ImportError as error:
        raise UsageError(f"{error}: install the library's extra `postgresql`") from None
    try:
        engine = existing.engine_of(url)
        counts = move.move_tables(engine, given.source, exchanges=given.exchange, empty=given.empty, apply=given.yes)
    except ValueError as error:
        raise UsageError(str(error)) from None
    if given.json:
        print(json.dumps({"done": given.yes, **counts}, indent=2))
    else:
        print(
            table(
                ("TAKEN" if given.yes else "WOULD BE TAKEN", "ROWS"),
                [(n.replace("_", " "), c) for n, c in counts.items()],
            )
        )
    if not given.yes:
        _say_dry_run()
    return DONE


def hand_over(given: Any) -> int:
    """Show or change whose the tables are."""
    wanted = {Trait.SERVICE: given.service, Trait.VIRTUAL_HOST: given.virtual_host}
    if "" in (*given.service, *given.virtual_host):
        raise UsageError("--service and --virtual-host cannot be empty")
    if given.yes and not any(wanted.values()):
        raise UsageError("hand-over --yes requires the new owner: pass --virtual-host, or on PostgreSQL --service")

    outbox = _outbox(given)
    transfers = handing.plan(_owner_records(given, outbox), wanted)
    risks = [] if given.force else handing.risks(outbox, transfers, relays=_relays(outbox))
    is_done = given.yes and not risks
    if is_done:
        handing.apply(transfers)

    _print_transfers(given, transfers, is_done=is_done)
    if risks:
        remedy = "Let the old owner publish its events, and stop it. If they are the new owner's own, add --force."
        print(f"error: nothing was changed: {'; '.join(risks)}\n  remedy: {remedy}", file=sys.stderr)
        return ATTENTION
    if not given.yes and any(wanted.values()):
        _say_dry_run()
    return DONE


def _owner_records(given: Any, outbox: Store) -> list[OwnerRecord]:
    if not isinstance(outbox, Outbox):
        return outbox.owner_records()

    if given.service:
        raise UsageError("--service is for PostgreSQL: DynamoDB tables belong to a virtual host")
    # The environment's inbox may not belong to an outbox that an option names.
    inbox = given.inbox_table or ("" if given.table else _configured_table("inbox"))
    if not inbox:
        raise UsageError("no inbox specified: pass --inbox-table, or set MESSAGING_INBOX_TABLE and omit --table")
    return [*outbox.owner_records(), inbox_owner(outbox.database, inbox)]


def _print_transfers(given: Any, transfers: Sequence[handing.Transfer], *, is_done: bool) -> None:
    if given.json:
        rows = [
            {"tables": each.record.tables, "by": each.record.trait, "before": each.before, "after": each.after}
            for each in transfers
        ]
        print(json.dumps({"done": is_done, "owners": rows}, indent=2))
        return

    for each in transfers:
        trait = each.record.trait
        owner = owner_in_words(trait, each.before) if each.before else f"no {trait.replace('-', ' ')} yet"
        if each.after != each.before:
            owner = f"{'now' if is_done else 'would be'} {owner_in_words(trait, each.after)} (before: {owner})"
        print(printable(f"owner of {each.record.tables}: {owner}"))


def _act(given: Any, act: Act, done: str, **options: Any) -> int:
    outcome = _sweep(given, act, dry_run=not given.yes, **options)
    count = outcome.counts.total()
    if given.json:
        selection = {"selection": outcome.selection} if act is Act.DELETE else {}
        print(json.dumps(_summary(outcome) | {"done": given.yes} | selection, indent=2))
    else:
        print(f"{count} {done if given.yes else f'would be {done}'}")
        _print_groups(outcome)
        for why, number in outcome.left.most_common():
            print(f"{number} {'not' if given.yes else 'would not be'} replayed: {printable(why)}")

    for note in outcome.notes:
        print(f"note: {printable(note)}", file=sys.stderr)
    if not given.yes:
        how = f"--yes --limit {count} --expect {outcome.selection} deletes them permanently"
        if not count:
            how = "pass --limit to search the whole queue" if outcome.looked < outcome.waiting else ""
        _say_dry_run(how if act is Act.DELETE else "")

    is_short = outcome.left and count != given.limit
    return ATTENTION if is_short and given.yes else DONE


def _say_dry_run(how: str = "") -> None:
    print(f"dry run: nothing was changed; {how or 'pass --yes to apply'}", file=sys.stderr)


def _report(given: Any, rows: Sequence[Item], done: str) -> int:
    if given.json:
        print(json.dumps({"done": given.yes, "events": rows}, indent=2))
    else:
        print(f"{_events(rows)} {done if given.yes else f'would be {done}'}")
        _print_events(rows)
    if not given.yes:
        _say_dry_run()
    return DONE


def _list(given: Any, items: Iterable[Item]) -> int:
    rows = [_event(item) for item in items if _fits(given, item)]
    if given.json:
        print(json.dumps(rows, indent=2))
    else:
        print(_events(rows))
        _print_events(rows)
    return DONE


def _fits(given: Any, item: Item) -> bool:
    return given.key in (None, item.get("key")) and given.id in (None, item["id"])


def _event(item: Item) -> Item:
    """What is shown of an event: without its body, for there may be many."""
    seconds = float(item["parked_at"]) if "parked_at" in item else float(item["created_at_ms"]) / 1000
    content = {name: item.get(name) for name in ("id", "exchange", "routing_key", "key")}
    return {**content, "since": _stamp(seconds), "reason": item.get("parked_reason")}


def _stamp(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="seconds")


def _age(stamp: str | None) -> str:
    return duration(time.time() - datetime.fromisoformat(stamp).timestamp()) if stamp else ""


def _events(rows: Sequence[Item]) -> str:
    return "1 event" if len(rows) == 1 else f"{len(rows)} events"


def _print_events(rows: Sequence[Item]) -> None:
    if rows:
        columns = ["id", "key", "exchange", "routing_key", *(["reason"] if rows[0]["reason"] else [])]
        cells = [(_age(row["since"]), *(row[name] or "" for name in columns)) for row in rows[:SHOWN]]
        print(table(["AGE", *(name.upper().replace("_", " ") for name in columns)], cells))
    if len(rows) > SHOWN:
        print(f"and {len(rows) - SHOWN} more; --json lists all")


def _table_name(given: Any) -> str:
    return str(given.table or _configured_table("outbox"))


def _configured_table(kind: str) -> str:
    prefix = os.environ.get("MESSAGING_TABLE_PREFIX")
    return os.environ.get(f"MESSAGING_{kind.upper()}_TABLE") or (f"{prefix}-{kind}" if prefix else "")


def _database_url(given: Any) -> str:
    return str(given.database or ("" if given.table else os.environ.get("MESSAGING_DATABASE_URL", "")))


def _outbox(given: Any) -> Store:
    outbox = _existing_outbox(given)
    if given.shards not in (None, outbox.shards):
        raise UsageError(f"--shards is {given.shards}, but {outbox.name} has {outbox.shards}: omit the option")
    return outbox


def _existing_outbox(given: Any) -> Store:
    """The outbox, with as many shards as it says itself. All else here is the same for every database."""
    if url := _database_url(given):
        try:
            from messaging.postgresql.existing import existing_outbox
        except ImportError as error:
            raise UsageError(f"{error}: install the library's extra `postgresql`") from None
        try:
            return existing_outbox(url)
        except ValueError as error:
            raise UsageError(str(error)) from None
    name = _table_name(given)
    if not name:
        raise UsageError(
            "no outbox specified: pass --table, or set MESSAGING_OUTBOX_TABLE; for PostgreSQL --database or "
            "MESSAGING_DATABASE_URL"
        )
    database = Database(boto3.client("dynamodb", endpoint_url=given.endpoint, config=client_config()))
    record = database.get(schema.outbox_table(name), {"pk": schema.CONTROL, "sk": "outbox"})
    if record is None:
        raise UsageError(f"no service has used {name} as an outbox: is it the right table, region and account?")
    return Outbox(database, name, shards=int(record["shards"]))


def _or_trouble(place: str, look: Callable[[], Iterable[Item]]) -> list[Item]:
    """What cannot be looked at must not hide the rest."""
    try:
        return list(look())
    except UnavailableError as error:
        return [_row(place, "?", None, str(error))]


def _outbox_status(outbox: Store) -> Iterator[Item]:
    waiting = islice(events(outbox, schema.pending), DRY_RUN_LOOKS_AT)
    times = [float(item["created_at_ms"]) / 1000 for item in waiting]
    oldest = min(times, default=None)
    trouble = ""
    if oldest is not None and time.time() - oldest > OLD_SECONDS:
        trouble = "the broker rejects them: see the relay log" if _relays(outbox) else "no relay is running: start one"
    more = "at least " if len(times) == DRY_RUN_LOOKS_AT else ""
    yield _row(f"outbox {outbox.name}", f"{more}{len(times)}", oldest, trouble)
    aside = [(float(item["parked_at"]), item["parked_reason"]) for item in Parking(outbox).all()]
    since = min((parked_at for parked_at, _ in aside), default=None)
    yield _row("parked events", len(aside), since, aside[0][1] if aside else "")


def _relays(outbox: Store) -> int:
    """How many have said lately that they are alive."""
    relays = [row for name, row in outbox.beats().items() if name.startswith(schema.relay(""))]
    signs = [int(row[schema.EXPIRES_AT]) - PRESENCE_EXPIRES_AFTER for row in relays]
    return sum(time.time() - sign < ALIVE_SECONDS for sign in signs)


def _queue_status(given: Any, queue: str) -> Iterator[Item]:
    parameters, messages, consumers = _found(given, queue)
    if not messages or consumers:
        yield _row(f"queue {queue}", messages, None, "")
        return
    if messages > DRY_RUN_LOOKS_AT:  # to keep their order, a look may have to fetch them all
        yield _row(f"queue {queue}", messages, None, "no consumers")
        return
    # Only a queue without consumers is looked into: nobody is kept waiting for what this takes for a moment.
    outcome = Sweep(parameters, queue, Act.LOOK, limit=1, may_be_live=True).run()
    letter = next(iter(outcome.done), None)
    since = letter.since.timestamp() if letter and letter.since else None
    yield _row(f"queue {queue}", messages, since, letter.reason if letter and letter.reason else "no consumers")


def _row(place: str, count: int | str, since: float | None, trouble: str) -> Item:
    return {"place": place, "count": count, "since": None if since is None else _stamp(since), "trouble": trouble}


def _sweep(given: Any, act: Act, *, dry_run: bool = True, **options: Any) -> Outcome:
    def wanted(letter: DeadLetter) -> bool:
        return (
            given.origin in ("", letter.queue) and given.id in ("", letter.message_id) and given.reason in letter.reason
        )

    if given.limit is not None and given.limit < 1:
        raise UsageError(f"--limit is {given.limit}, but must be at least 1")

    parameters, _, _ = _found(given, given.queue)
    options |= {"dry_run": dry_run, "look_at": DRY_RUN_LOOKS_AT if dry_run else None}
    return Sweep(parameters, given.queue, act, wanted=wanted, limit=given.limit, **options).run()


def _found(given: Any, queue: str) -> tuple[pika.URLParameters, int, int]:
    """How to connect to the first broker that answers, and how many messages and consumers the queue has there."""
    problems = []
    for parameters in _brokers(given):
        try:
            with pika.BlockingConnection(parameters) as connection:
                declared = connection.channel().queue_declare(queue, passive=True).method
                return parameters, declared.message_count or 0, declared.consumer_count or 0
        except (AMQPError, OSError) as error:
            # Without the broker's words: pika's errors often have none, and the cause among their arguments.
            words = getattr(error, "reply_text", "") or repr(error)
            problems.append(f"{words} ({parameters.host}:{parameters.port})")
    raise UnavailableError("; ".join(problems))


def _brokers(given: Any) -> list[pika.URLParameters]:
    name = "python -m messaging"
    if secret := given.secret or (not given.url and os.environ.get("MESSAGING_AMQP_SECRET")):
        if "://" in secret or secret.startswith("{"):
            raise UsageError("pass the secret's name or ARN, not its value")
        try:
            found = BrokerSecret(secret, server_name=os.environ.get("MESSAGING_AMQP_SERVER_NAME", ""))
        except ConfigurationError as error:
            raise UsageError(error.problems[0]) from None
        return found.parameters(name, BROKER_SECONDS)
    urls = given.url or os.environ.get("MESSAGING_AMQP_URL")
    if not urls:
        raise UsageError(
            "no broker specified: pass --secret CLUSTER/users/NAME/credentials or "
            "--url amqps://USER:PASSWORD@HOST:5671/%2F, or set MESSAGING_AMQP_SECRET or MESSAGING_AMQP_URL"
        )
    if problem := urls_problem(split_urls(urls)):
        raise UsageError(f"the broker's URL: {problem}")
    brokers = [connection_parameters(url, name, BROKER_SECONDS) for url in split_urls(urls)]
    if not given.url and (user := os.environ.get("MESSAGING_AMQP_USERNAME")):
        for parameters in brokers:
            parameters.credentials = pika.PlainCredentials(user, os.environ.get("MESSAGING_AMQP_PASSWORD", ""))
    return brokers


def _summary(outcome: Outcome) -> Item:
    groups = [{"queue": queue, "reason": reason, "count": n} for (queue, reason), n in outcome.counts.most_common()]
    return {"waiting": outcome.waiting, "groups": groups, "left": dict(outcome.left)}


def _since(outcome: Outcome) -> str | None:
    times = [letter.since for letter in outcome.done if letter.since]
    return min(times).isoformat() if times else None


def _print_groups(outcome: Outcome) -> None:
    if outcome.counts:
        rows = [(n, queue, reason) for (queue, reason), n in outcome.counts.most_common()]
        print(table(("MESSAGES", "FROM", "REASON"), rows))
    if unseen := outcome.waiting - outcome.looked:
        print(f"{unseen} of {outcome.waiting} were not inspected")
