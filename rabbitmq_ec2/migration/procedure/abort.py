"""The end of an abort: every message on the target returns to the source, whether or not its queue has a consumer.

That includes federated copies, because a shovel cannot tell them from messages that exist only on the target.
"""

import shlex
import time
from collections.abc import Callable, Collection, Mapping

from rabbitmq_ec2.cluster.health import named
from rabbitmq_ec2.migration.clusters.relays import relays
from rabbitmq_ec2.migration.clusters.sides import Sides
from rabbitmq_ec2.migration.clusters.view import Place, View, look
from rabbitmq_ec2.migration.federate.federation import Federation
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.migration.procedure.leftovers import full_queues, recount
from rabbitmq_ec2.migration.procedure.unlisted_clients import unlisted_clients, without
from rabbitmq_ec2.migration.shovel.directions import Intent, delay_queues
from rabbitmq_ec2.migration.shovel.following import Follower
from rabbitmq_ec2.migration.shovel.shovels import Shovel, Shovels
from rabbitmq_ec2.migration.shovel.waiting_reasons import described

POLL_SECONDS = 2.0

MANUAL = "docs/migration.md#return-shovels-and-upstreams"


def inbound_relays(migration: Migration, sides: Sides, kept: Collection[str] = ()) -> list[str]:
    """Describe the target's own shovels and upstreams that can refill its queues, except those named in `kept`."""
    return [
        f"the target's {relay} can still deliver there. Return it to the source ({MANUAL}). "
        f"If it belongs on the target, pass --keep {shlex.quote(relay.name)}"
        for relay in relays(sides.target.broker)
        if relay.may_deliver_to(migration.vhosts()) and relay.name not in kept
    ]


def staying_on_target(migration: Migration, sides: Sides) -> list[str]:
    """Notes on the shovels and upstreams that a complete rollback leaves in the sheet's virtual hosts."""
    vhosts = migration.vhosts()
    return [
        f"the target's {relay} stays. If it was moved from the source, return it ({MANUAL})"
        for relay in relays(sides.target.broker)
        if relay.vhost in vhosts or relay.may_deliver_to(vhosts)
    ]


def unlisted_publishers(migration: Migration, sides: Sides, kept: Collection[str] = ()) -> list[str]:
    """Describe the clients that can refill the target's queues, except those whose name, user or address is `kept`."""
    publishers, _ = unlisted_clients(migration, sides.target, without(kept, migration, look(sides.target)))
    if not publishers:
        return []
    return [
        f"clients that are not in the migration file still publish on the target: {named(publishers)}. "
        "Point them at the source. If one belongs on the target, pass its name or user to --keep"
    ]


def return_all(
    migration: Migration, sides: Sides, federation: Federation, say: Callable[[str], None], kept: Collection[str] = ()
) -> list[str]:
    """Empty the target's queues, waiting for delayed messages, and remove links and shovels.

    The services must be back. Returns a description of each queue that could not be emptied or checked.
    While there are `inbound_relays`, it returns those at once instead, and leaves the migration's shovels running.
    """
    follower = Follower(migration, sides)
    uncounted: Collection[Place] = ()
    emptied: set[Place] = set()
    said: list[str] = []
    is_federated = bool(federation.left())

    while True:
        source, target = look(sides.source), look(sides.target)
        places = _migrated_queues(migration, source, target)
        delaying = delay_queues(migration, source, target, of=target)
        holding = {place for place in places if target.messages[place] or place in uncounted}

        returning = (holding | {shovel.place for shovel in Shovels(sides).there()}) - delaying
        intent = Intent(dict.fromkeys(returning, "back"), returning=returning, kept=holding)
        outcome = follower.follow(source, target, intent)

        # After the shovels have started, because a link cannot deliver its backlog to a full queue.
        if is_federated:
            say("federated copies return too, so the source's consumers get duplicates")
            federation.off()
            is_federated = False
            continue

        # The queues might never become empty, and would not stay so.
        if inbound := inbound_relays(migration, sides, kept):
            return inbound

        reasons = {shovel.place: one.text for shovel, one in outcome.obstacles.items() if one.is_permanent}
        consumed = places & {*target.consumers, *target.relayed}
        reasons |= dict.fromkeys(consumed, "it still has a consumer there. Stop it, or point it at the source.")
        delayed = _in_delayed_exchanges(migration, sides) + sum(target.messages[place] for place in delaying)

        if delayed or holding - reasons.keys():
            uncounted = ()
        elif not (uncounted := _still_filled(sides, outcome.shovels) - reasons.keys()):
            # Only a queue without a shovel can show that it is empty.
            follower.remove_all()
            unchecked: list[str] = []
            left = full_queues(sides.target, look(sides.target), places, unchecked)

            # What a kept shovel or upstream feeds may never be empty without the migration's shovel.
            emptied |= {shovel.place for shovel in outcome.shovels}
            refilled = _fed_by(kept, sides, (left.keys() & emptied) - reasons.keys())
            uncounted = left.keys() - reasons.keys() - refilled
            if not uncounted:
                for vhost, name in sorted(refilled):
                    say(f"{name} ({vhost}) was emptied, and has received messages since. They stay on the target")
                    del left[vhost, name]
                return _left_behind(left, reasons) + unchecked

        lines = described({shovel: one for shovel, one in outcome.obstacles.items() if shovel.place in holding})
        if delayed:
            lines.append(f"{delayed} messages on the target are not due yet; the shovels bring them once they are")
        for line in lines:
            if line not in said:
                say(line)
        said = lines
        time.sleep(POLL_SECONDS)


def _still_filled(sides: Sides, shovels: Collection[Shovel]) -> set[Place]:
    """The statistics miss a new backlog, and removing its shovel would also restore its delivery limit."""
    counts = recount(sides.target, [shovel.place for shovel in shovels])
    return {place for place, count in counts.items() if count}


def _fed_by(kept: Collection[str], sides: Sides, places: Collection[Place]) -> set[Place]:
    found = [relay for relay in relays(sides.target.broker) if relay.name in kept]
    return {
        (vhost, queue)
        for vhost, queue in places
        if any(relay.may_deliver_to({vhost}) and relay.queue in ("", queue) for relay in found)
    }


def _migrated_queues(migration: Migration, source: View, target: View) -> set[Place]:
    """The target's queues in the sheet's virtual hosts, except those of applications that were never on the source."""
    vhosts = migration.vhosts()
    native = {*target.consumers, *target.relayed} - source.queues.keys() - migration.queues().keys()
    return {place for place, queue in target.queues.items() if place[0] in vhosts and queue.is_movable} - native


def _in_delayed_exchanges(migration: Migration, sides: Sides) -> int:
    vhosts = migration.vhosts()
    exchanges = sides.target.broker.get("exchanges?columns=vhost,name,messages_delayed", list)
    return sum(int(item.get("messages_delayed", 0)) for item in exchanges if item["vhost"] in vhosts)


def _left_behind(counts: Mapping[Place, int], reasons: Mapping[Place, str]) -> list[str]:
    return [
        f"{count} messages stay on the target in {queue} ({vhost}): {reasons[vhost, queue]}"
        for (vhost, queue), count in sorted(counts.items())
    ]
