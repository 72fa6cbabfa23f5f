"""What is left on the source, and of the migration itself. The migration is complete when nothing is."""

import json
import time
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

from rabbitmq_ec2.cluster.errors import Rejected, ServerError, Unreachable
from rabbitmq_ec2.cluster.limits import DEAD_LETTER, DELAYED, UNROUTABLE
from rabbitmq_ec2.migration.clusters import queue_marks, source_token
from rabbitmq_ec2.migration.clusters.claim import Claim
from rabbitmq_ec2.migration.clusters.delivery_limits import POLICY, DeliveryLimits, fixed_limit, version_of
from rabbitmq_ec2.migration.clusters.plugins import temporary
from rabbitmq_ec2.migration.clusters.queue_state import LINK_QUEUE
from rabbitmq_ec2.migration.clusters.sides import PREFIX, Side, Sides
from rabbitmq_ec2.migration.clusters.stored_state import Ledger
from rabbitmq_ec2.migration.clusters.view import Place, View, look
from rabbitmq_ec2.migration.definitions import parameters
from rabbitmq_ec2.migration.federate.federation import Federation
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.migration.plan.progress import missing
from rabbitmq_ec2.migration.plan.recognition import owners
from rabbitmq_ec2.migration.plan.waves import Wave
from rabbitmq_ec2.migration.procedure.unlisted_clients import without
from rabbitmq_ec2.migration.shovel.expiry import Expirations
from rabbitmq_ec2.migration.shovel.inlets import Inlets
from rabbitmq_ec2.migration.shovel.renewal import Renewal
from rabbitmq_ec2.migration.shovel.shovels import Shovels
from rabbitmq_ec2.operations.errors import ExitCode, OperationError

SHOVELS = "shovels"
"""The ledger entry for the time at which shovels began to empty the source's queues."""

RECOUNT_SECONDS = 6.0
"""A quorum queue publishes its length every 5 s (`quorum_tick_interval`)."""

PEEKS_AT_ONCE = 8
"""Each opens a connection within the broker. An HTTP session keeps 10 of its own open."""


def full_queues(
    side: Side, view: View, places: Collection[Place] | None = None, unchecked: list[str] | None = None
) -> dict[Place, int]:
    """The queues that hold messages, with their counts. Unreadable queues go to `unchecked`, or raise without it.

    Statistics are seconds old, and 0 just after a leader change, so a queue that looks empty is checked. A classic
    queue says its present length. Any other is peeked at, or else counted again. One that can hold delayed messages
    gets both, because a peek misses those. Streams are left out, because they never become empty.
    """
    chosen = [place for place in view.messages if place not in view.streams and (places is None or place in places)]
    found = {place: view.messages[place] for place in chosen if view.messages[place]}
    doubtful = [place for place in chosen if place not in found]
    errors: dict[Place, str] = {}

    classic = [place for place in doubtful if view.queues[place].kind == "classic" and _allows_peek(view, place)]
    present = _present_lengths(side, classic)
    found |= {place: count for place, count in present.items() if count}
    doubtful = [place for place in doubtful if place not in present]

    quorum = {place for place in doubtful if view.queues[place].kind == "quorum" and _allows_peek(view, place)}
    delaying = quorum if quorum and version_of(side) >= (4, 3) else set()
    uncertain = [place for place in doubtful if place in delaying or not _allows_peek(view, place)]

    for place, count in recount(side, uncertain).items():
        if count is None:
            errors[place] = "it reports no length"
        elif count:
            found[place] = count

    for place, result in _peek(side, [one for one in doubtful if one not in found and _allows_peek(view, one)]).items():
        if isinstance(result, str):
            errors[place] = result
        elif result:
            found[place] = 1

    texts = [f"queue {name} ({vhost}) looks empty, but cannot be read: {why}" for (vhost, name), why in errors.items()]
    if unchecked is not None:
        unchecked += texts
    elif texts:
        raise OperationError(texts[0], f"Repair it on the {side.name}, and run this again.", ExitCode.NOT_READY)
    return found


def _present_lengths(side: Side, classic: Collection[Place]) -> dict[Place, int]:
    """Of the classic queues that answer. One request asks them all, so one that hangs can cost the others' answers."""
    try:
        lengths = _reported_lengths(side) if classic else {}
    except Unreachable:
        return {}
    return {place: count for place in classic if (count := lengths.get(place)) is not None}


def _peek(side: Side, places: Sequence[Place]) -> dict[Place, bool | str]:
    """Whether each queue has a message, or why it cannot be read."""

    def peek(place: Place) -> bool | str:
        try:
            return side.broker.peek(*place)
        except (Rejected, ServerError) as error:
            has_expired = error.status == 404
            return False if has_expired else str(error)

    with ThreadPoolExecutor(PEEKS_AT_ONCE) as pool:
        return dict(zip(places, pool.map(peek, places), strict=True))


def _allows_peek(view: View, place: Place) -> bool:
    """Whether a peek is conclusive and harmless. Before RabbitMQ 4.3, it counts toward the delivery limit."""
    queue = view.queues[place]
    # A delay queue has an internal consumer that the API does not list, and it must stay the only one.
    is_consumed = place in view.consumers or place in view.relayed or queue.name.startswith((DELAYED, LINK_QUEUE))
    refuses = queue.is_temporary or queue.arguments.get("x-single-active-consumer")
    return not (is_consumed or refuses) and fixed_limit(queue) is None


def recount(side: Side, places: Collection[Place]) -> dict[Place, int | None]:
    """The lengths as the queues report them, bypassing the statistics. None for a queue that is unavailable."""
    if not places:
        return {}

    time.sleep(RECOUNT_SECONDS)
    counts = _reported_lengths(side)
    return {place: counts[place] for place in places if place in counts}


def _reported_lengths(side: Side) -> dict[Place, int | None]:
    path = "queues?disable_stats=true&enable_queue_totals=true&columns=vhost,name,state,messages"
    counts: dict[Place, int | None] = {}
    for item in side.broker.get(path, list):
        is_available = item.get("state") not in ("down", "minority", "crashed", "stopped")
        counts[item["vhost"], item["name"]] = item.get("messages") if is_available else None
    return counts


def kept_streams(migration: Migration, side: Side) -> list[str]:
    """Describe the streams whose history stays on this side."""
    view = look(side)
    return [
        f"stream {name} ({vhost}) keeps its messages on the {side.name}, because a stream's history does not move"
        for vhost, name in sorted(view.streams)
        if vhost in migration.vhosts()
    ]


def lifted_limits(sides: Sides) -> list[str]:
    """Describe the delivery limits that are lifted for shovels."""
    return [
        f"policy {POLICY}{queue} in {vhost} lifts that queue's delivery limit on the {side.name}"
        for side in (sides.source, sides.target)
        for vhost, queue in DeliveryLimits(side).lifted()
    ]


def dead_letters(target: View) -> dict[str, int]:
    """The number of dead-lettered and unroutable messages, by virtual host."""
    found: dict[str, int] = {}
    for (vhost, name), count in target.messages.items():
        if name in (DEAD_LETTER, UNROUTABLE) and count:
            found[vhost] = found.get(vhost, 0) + count
    return found


def last_delay_over(migration: Migration, ledger: Ledger) -> datetime | None:
    """When the source's last delayed message is due at the latest; None until shovels have been started."""
    since = ledger.read().get(SHOVELS)
    return since + timedelta(hours=migration.longest_delay_hours) if since else None


def close_verified(migration: Migration, sides: Sides) -> None:
    """Forget a complete migration. A later `verify` must still know that its delayed messages have been awaited."""
    _close(migration, sides, is_verified=bool(_delayed_exchanges(sides.source)))


def close_aborted(migration: Migration, sides: Sides) -> None:
    """Forget a migration that was rolled back, even if it had been verified."""
    _close(migration, sides, is_verified=False)


def _close(migration: Migration, sides: Sides, *, is_verified: bool) -> None:
    # A queue that was only just declared again looks like an unavailable one, so it is not yet reported as a loss.
    if unmarked := Expirations(migration, sides).unmarked():
        vhost, name = min(unmarked)
        remedy = "Run this again once the source shows that queue's length. If its node is down, start that node."
        raise OperationError(f"queue {name} ({vhost}) may have expired on the source", remedy, ExitCode.NOT_READY)

    Ledger(sides).close(_scope(migration, sides), is_verified=is_verified)

    queue_marks.remove_all(sides.source)
    if token := source_token.read(sides.source):
        queue_marks.remove_all(sides.target, token)
    Claim(migration, sides).release()


def _scope(migration: Migration, sides: Sides) -> str:
    """It names the source, because the target can have further migrations."""
    return json.dumps([sides.source.address, *migration.vhosts()])


def _delayed_exchanges(side: Side) -> dict[Place, int]:
    """Each with the number of messages that it reports. The archived plugin counts only those of one node."""
    return {
        (item["vhost"], item["name"]): int(item.get("messages_delayed", 0))
        for item in side.broker.get("exchanges", list)
        if item["type"] == "x-delayed-message"
    }


def _delayed_leftovers(migration: Migration, sides: Sides) -> list[str]:
    ledger = Ledger(sides)
    until = last_delay_over(migration, ledger)
    if until and until > datetime.now(UTC):
        return [f"delayed messages may come out of the source until {until:%Y-%m-%d %H:%M} UTC"]

    exchanges = _delayed_exchanges(sides.source)
    if exchanges and not (until or ledger.is_verified(_scope(migration, sides))):
        return [
            "the source has delayed exchanges, and no shovel has been waiting for what they hold (`migrate shovel on`)"
        ]

    return [
        f"{count} delayed messages wait on the source in {name} ({vhost}). Repeat `migrate shovel on` when they are due"
        for (vhost, name), count in exchanges.items()
        if count
    ]


def leftovers(
    migration: Migration,
    sides: Sides,
    plan: Collection[Wave],
    federation: Federation,
    absent: Collection[str] = (),
    ignored: Collection[str] = (),
) -> list[str]:
    """Describe everything that keeps the migration from being complete. Read-only."""
    source = without(ignored, migration, look(sides.source))
    target = look(sides.target)
    shovels = Shovels(sides)
    left = [
        f"{name} (wave {wave.number}): {why}"
        for wave in plan
        for name, why in missing(wave, "target", source, target, absent).items()
    ]
    unreported = {one.name for one in source.connections if set(owners(one, migration.services)).issubset(absent)}
    left += [f"{name} is connected to the source" for name in sorted(unreported)]
    unchecked: list[str] = []
    left += [
        f"{count} messages wait on the source in {queue} ({vhost})"
        for (vhost, queue), count in full_queues(sides.source, source, unchecked=unchecked).items()
    ]
    left += unchecked
    left += Expirations(migration, sides).losses(source, target)
    left += [f"{count} dead letters wait on the target in {vhost}" for vhost, count in dead_letters(target).items()]
    left += _delayed_leftovers(migration, sides)
    left += parameters.left_behind(sides)
    left += federation.left()
    left += [f"shovel {PREFIX}{shovel.name}" for shovel in shovels.there()]
    left += [f"user {PREFIX}{name} on the source" for name in shovels.users()]
    left += [f"{name} on the target" for name in Inlets(sides).leftovers()]
    left += lifted_limits(sides)
    left += Renewal(sides).leftovers()
    if sides.target.deployment and (lent := temporary(sides.target) & sides.target.plugins()):
        left.append(f"plugins of the migration on the target: {', '.join(sorted(lent))} (`migrate plugins off`)")
    return left
