"""What is left on the source, and of the migration itself. The migration is complete when nothing is."""

from collections.abc import Collection
from datetime import UTC, datetime, timedelta

from rabbitmq_ec2.cluster.errors import Rejected, ServerError
from rabbitmq_ec2.cluster.limits import DEAD_LETTER, DELAYED, UNROUTABLE
from rabbitmq_ec2.operations.migrate.federation import Federation
from rabbitmq_ec2.operations.migrate.ledger import Ledger
from rabbitmq_ec2.operations.migrate.migration_file import Migration
from rabbitmq_ec2.operations.migrate.plugins import temporary
from rabbitmq_ec2.operations.migrate.progress import missing, strangers
from rabbitmq_ec2.operations.migrate.shovels import Shovels
from rabbitmq_ec2.operations.migrate.sides import PREFIX, Side, Sides
from rabbitmq_ec2.operations.migrate.view import Place, View, look
from rabbitmq_ec2.operations.migrate.waves import Wave

SHOVELS = "shovels"
"""The ledger entry for the time at which shovels began to empty the source's queues."""


def full_queues(
    side: Side, view: View, places: Collection[Place] | None = None, unchecked: list[str] | None = None
) -> dict[Place, int]:
    """The queues that hold messages, with their counts. Unreadable queues go to `unchecked`, or raise without it.

    Statistics are seconds old, and 0 just after a leader change, so an empty queue without consumers is also peeked at.
    No other is: before RabbitMQ 4.3, peeks count toward the delivery limit (`return_one`, rabbit_fifo.erl).
    A stream refuses a peek, so its count stands.
    """
    found: dict[Place, int] = {}
    for place, count in view.messages.items():
        if place[1].startswith("federation: ") or (places is not None and place not in places):
            continue
        # A delay queue has an internal consumer that the API does not list, and it must stay the only one.
        is_consumed = view.consumers.get(place) or place[1].startswith(DELAYED)
        try:
            if count or (not is_consumed and place not in view.streams and side.broker.peek(*place)):
                found[place] = max(count, 1)
        except (Rejected, ServerError) as error:
            if unchecked is None:
                raise
            unchecked.append(f"queue {place[1]} ({place[0]}) looks empty, but cannot be read: {error}")
    return found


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


def leftovers(
    migration: Migration, sides: Sides, plan: Collection[Wave], federation: Federation, absent: Collection[str] = ()
) -> list[str]:
    """Describe everything that keeps the migration from being complete. Read-only."""
    source, target = look(sides.source), look(sides.target)
    shovels, ledger = Shovels(sides), Ledger(sides.target)
    left = [
        f"{name} (wave {wave.number}): {why}"
        for wave in plan
        for name, why in missing(wave, "target", source, target, absent).items()
    ]
    queues = migration.queues()
    left += [f"{name} is connected to the source" for name in sorted(strangers(queues, migration.services, source))]
    unchecked: list[str] = []
    left += [
        f"{count} messages wait on the source in {queue} ({vhost})"
        for (vhost, queue), count in full_queues(sides.source, source, unchecked=unchecked).items()
    ]
    left += unchecked
    left += [f"{count} dead letters wait on the target in {vhost}" for vhost, count in dead_letters(target).items()]
    until = last_delay_over(migration, ledger)
    delayed = any(item["type"] == "x-delayed-message" for item in sides.source.broker.get("exchanges", list))
    if until and until > datetime.now(UTC):
        left.append(f"delayed messages may come out of the source until {until:%Y-%m-%d %H:%M} UTC")
    elif delayed and not until:
        left.append("the source has delayed exchanges, and no shovel has been waiting for what they hold")
    left += federation.left()
    left += [f"shovel {PREFIX}{shovel.name}" for shovel in shovels.there()]
    left += [f"user {PREFIX}{name} on the source" for name in shovels.users()]
    if sides.target.deployment and (lent := temporary(sides.target) & sides.target.plugins()):
        left.append(f"plugins of the migration on the target: {', '.join(sorted(lent))} (`migrate plugins off`)")
    return left
