"""All that can go wrong in a migration, asked before it begins."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from rabbitmq_ec2.cluster.health import named
from rabbitmq_ec2.cluster.limits import DELAYED, DISCARD, shields
from rabbitmq_ec2.migration.clusters.view import Place
from rabbitmq_ec2.migration.definitions.topology import MANUALLY, RETYPED
from rabbitmq_ec2.migration.federate.link_queues import PLUGIN_TYPE
from rabbitmq_ec2.migration.plan.progress import strangers
from rabbitmq_ec2.migration.plan.recognition import SERVER_NAMED, candidates
from rabbitmq_ec2.migration.plan.shared_users import shared_users
from rabbitmq_ec2.migration.plan.unmovable import ends_with_client
from rabbitmq_ec2.migration.plan.waves import downstream, feeds, queues_by_exchange, too_early
from rabbitmq_ec2.migration.preflight.connection_limits import connection_limits
from rabbitmq_ec2.migration.preflight.facts import Case
from rabbitmq_ec2.migration.preflight.frameworks import celery_workers, nameko, symfony_messenger
from rabbitmq_ec2.migration.preflight.queue_checks import (
    changed_policies,
    client_behavior,
    dropping_limits,
    expiring_queues,
    fixed_delivery_limits,
    overflowing_queues,
    refused_by_quorum_queues,
    unrouted_dead_letters,
)
from rabbitmq_ec2.migration.preflight.source_checks import uncopied_parameters, uncopied_users, uncopied_vhosts
from rabbitmq_ec2.migration.preflight.unmovable_checks import direct_replies, unmovable_queues
from rabbitmq_ec2.migration.shovel import tested_series
from rabbitmq_ec2.migration.shovel.inlets import Inlets
from rabbitmq_ec2.migration.shovel.shovels import PLUGIN as SHOVEL
from rabbitmq_ec2.settings.findings import Finding, Severity

SOURCE, TARGET = "the source's operator", "the target's operator"

OLDEST = (3, 10)
"""Of a source. Nothing older was tried, and its definitions differ."""

ROOM = 0.5
"""Share of a queue's cap on the target that a backlog may take, and still leave room for publishers there."""

WAITING_ROOM = frozenset({"x-message-ttl", "x-dead-letter-exchange"})
"""Arguments of a delay queue, if no service consumes it."""

Check = Callable[[Case], Iterator[Finding]]


def versions(case: Case) -> Iterator[Finding]:
    """Both are of a series that this was made for."""
    old, new = (_version(overview) for overview in (case.source_overview, case.target_overview))
    if old < OLDEST:
        text = f"the source runs {case.source_overview['rabbitmq_version']}, and migration needs 3.10 or later"
        yield Finding("no-go", SOURCE, text, "Upgrade it to 3.10 or later first.")
    if new < old:
        text = f"the target runs an older series ({case.target_overview['rabbitmq_version']}) than the source"
        yield Finding("no-go", TARGET, text, "Upgrade the target; features that services rely on may be missing there.")
    if risk := tested_series.risk(case.target_overview["rabbitmq_version"]):
        yield Finding("unknown", TARGET, risk, tested_series.REMEDY)


def plugins(case: Case) -> Iterator[Finding]:
    """The target has what it pulls messages with."""
    if SHOVEL not in case.sides.target.plugins():
        remedy = "`migrate plugins on` enables it, or says how. Nothing restarts."
        yield Finding("no-go", TARGET, f"not every node has {SHOVEL}", remedy)

    if not Inlets(case.sides).keeps_exchanges():
        text = "the target lacks this release's plugin, so moved messages will not show their original exchange"
        yield Finding("note", TARGET, text, "If consumers read the exchange's name, deploy this release there first.")


def exchange_types(case: Case) -> Iterator[Finding]:
    """The target has every type of exchange in use."""
    known = {item["name"] for item in case.target_overview["exchange_types"]}
    known.add(PLUGIN_TYPE)  # of links' own exchanges, which are not copied
    for kind in sorted({item["type"] for item in case.definitions["exchanges"]} - known):
        names = [item["name"] for item in case.definitions["exchanges"] if item["type"] == kind]
        text = f"the target has no exchange type {kind}, which {named(names)} need"
        yield Finding("no-go", TARGET, text, "Enable the plugin that provides it.")


def short_lived_queues(case: Case) -> Iterator[Finding]:
    """Transient queues are not copied. `unmovable_queues` has those that end with their client."""
    ours = set(case.migration.vhosts())
    names = [
        item["name"]
        for item in case.queues
        if item["vhost"] in ours and not item.get("durable") and not ends_with_client(item)
    ]
    if names:
        text = f"{len(names)} queues are transient, and are not copied: {named(names)}"
        remedy = "Their clients must declare them on the target, or their messages stay on the source."
        yield Finding("note", "their owners", text, remedy)


def differing(case: Case) -> Iterator[Finding]:
    """What is on both sides is the same on both."""
    for ours, theirs in case.difference.differing:
        if ours.kind == "user":  # two hashes of one password differ, too
            text = f"{ours} is on both clusters; the passwords cannot be compared"
            yield Finding(
                "unknown", TARGET, text, "Try a login, or give its services the target's password as they move."
            )
            continue
        severity: Severity = "no-go" if ours.kind in ("queue", "exchange") else "unknown"
        text = f"{ours} is on the target already, and differs: {ours.content} here, {theirs.content} there"
        yield Finding(
            severity, TARGET, text, "Decide which one is right, and change the other. `topology` changes neither."
        )


def inexact_copies(case: Case) -> Iterator[Finding]:
    """Every object of the migration's virtual hosts can be copied with its meaning."""
    vhosts = case.migration.vhosts()
    for vhost, text in case.difference.manual:
        yield Finding("no-go" if vhost in vhosts else "note", SOURCE, f"cannot be copied: {text}", MANUALLY)
    if names := [str(item) for item in case.difference.retyped if item.vhost in vhosts]:
        remedy = "If an application unbinds one, let it bind on the target, and delete the copy."
        yield Finding("note", "their owners", f"{RETYPED}: {named(names)}", remedy)


def access(case: Case) -> Iterator[Finding]:
    """The administrators see every virtual host; what one may not enter is in no list."""
    for side in (case.sides.source, case.sides.target):
        me = side.broker.get("whoami", dict)["name"]
        may_enter = {item["vhost"] for item in side.broker.get("permissions", list) if item["user"] == me}
        there = {item["name"] for item in side.broker.get("vhosts", list)}
        for vhost in sorted(there.intersection(case.migration.vhosts()) - may_enter):
            text = f"{me} has no access to virtual host {vhost} on the {side.name}, so it was not checked"
            yield Finding("no-go", f"the {side.name}'s operator", text, f"Give {me} all permissions there.")


def waiting_rooms(case: Case) -> Iterator[Finding]:
    """How many messages wait in queues until they expire. The shovels must not end before the last comes out."""
    vhosts = case.migration.vhosts()
    for queue in case.queues:
        arguments = {**case.policy_of(queue), **(queue.get("arguments") or {})}
        if queue["vhost"] not in vhosts or not arguments.keys() >= WAITING_ROOM:
            continue
        if (queue["vhost"], queue["name"]) in case.listed:
            continue
        seconds = arguments["x-message-ttl"] / 1000
        count = queue.get("messages", 0)
        text = f"{count} messages wait in queue {queue['name']} in {queue['vhost']} until they expire"
        if seconds > case.migration.longest_delay_hours * 3600 + 1:
            text += f", for up to {seconds / 3600:g} hours; "
            text += f"the migration file says {case.migration.longest_delay_hours:g}"
            yield Finding("no-go", SOURCE, text, "Correct `longest_delay_hours`: the shovels would end too early.")
        elif count:
            text += f", for up to {seconds:g} s"
            yield Finding("note", SOURCE, text, "They stay there until then, and a shovel brings what comes out.")


def delayed_messages(case: Case) -> Iterator[Finding]:
    """How many messages wait in exchanges, where neither federation nor a shovel sees them."""
    for exchange in case.exchanges:
        if exchange["type"] == "x-delayed-message":
            replicated = case.source.messages.get((exchange["vhost"], DELAYED + exchange["name"]))
            count = exchange.get("messages_delayed", replicated)
            waits = "an unknown number of messages waits" if count is None else f"{count} messages wait"
            text = f"{waits} in exchange {exchange['name']} in {exchange['vhost']} (counted on one node)"
            if latest := exchange.get("last_delayed_at"):
                text += f", the last until {datetime.fromtimestamp(latest / 1000, UTC):%Y-%m-%d %H:%M} UTC"
            remedy = (
                "Keep the source and its shovels for the longest delay. The migration file says "
                f"{case.migration.longest_delay_hours:g} hours; confirm that with the publishers' owners."
            )
            yield Finding("note", SOURCE, text, remedy)


def dead_letter_loops(case: Case) -> Iterator[Finding]:
    """Queues whose dead letters come back to them."""
    reached = queues_by_exchange(feeds(case.definitions["bindings"]))
    after: dict[Place, set[Place]] = {}
    for queue in case.definitions["queues"]:
        place = (queue["vhost"], queue["name"])
        arguments = {**case.policy_of(queue), **queue["arguments"]}
        exchange = arguments.get("x-dead-letter-exchange")
        key = arguments.get("x-dead-letter-routing-key")
        if exchange == "" and key and isinstance(key, str):
            after[place] = {(place[0], key)}
        elif exchange:
            after[place] = reached.get((place[0], exchange), set())
    for place in sorted(after):
        if place in downstream(place, after):
            text = f"dead letters of queue {place[1]} in {place[0]} can come back to it"
            remedy = (
                "A delayed retry keeps working. Without a retry limit a poison message loops forever; "
                "a quorum queue dead-letters it after 20 deliveries."
            )
            yield Finding("note", case.owners(place), text, remedy)


def idempotent_consumers(case: Case) -> Iterator[Finding]:
    """A shovel that is interrupted repeats the messages that it had not confirmed."""
    doubtful: dict[str, list[str]] = {}
    for name, service in case.migration.services.items():
        if service.consumes and not service.idempotent:
            doubtful.setdefault(service.owner, []).append(name)
    for owner, names in sorted(doubtful.items()):
        text = f"not known to be idempotent, and may get a message twice after a fault: {', '.join(names)}"
        remedy = "Add an inbox (messaging/README.md), and set `idempotent: true`. Until then they get no federation."
        yield Finding("note", owner, text, remedy)


def roles(case: Case) -> Iterator[Finding]:
    """No service does more than its sheet says: it would move at the wrong time, and its queue would not be watched."""
    short_lived = {(item["vhost"], item["name"]) for item in case.queues if _is_short_lived(item)}
    sheet = case.migration.services

    def who(names: Sequence[str]) -> str:
        return ", ".join(sorted({sheet[name].owner for name in names}))

    for place, consumers in case.source.consumers.items():
        for names in sorted({tuple(candidates(consumer, sheet)) for consumer in consumers if not consumer.is_relay}):
            is_listed = any(place[1] in sheet[name].consumes for name in names)
            if names and not is_listed and place not in short_lived:
                text = f"{' or '.join(names)} consumes {place[1]}, and the migration file does not say so"
                yield Finding("no-go", who(names), text, "Add it to `consumes`: no other queue is fed and watched.")

    addresses = {connection.address for connection in case.publishers}
    publishers = [connection for connection in case.source.connections if connection.address in addresses]
    for names in sorted({tuple(candidates(connection, sheet)) for connection in publishers}):
        if names and not any(sheet[name].publishes for name in names):
            text = f"{' or '.join(names)} has published, and the migration file names no exchange"
            yield Finding("unknown", who(names), text, "Add it to `publishes`, unless it only answers requests.")

    yield from shared_users(case.migration, case.plan, case.source)


def services(case: Case) -> Iterator[Finding]:
    """The sheet says what the brokers see."""
    known = {(item["vhost"], item["name"]) for item in case.definitions["exchanges"]}
    connections = (*case.source.connections, *case.target.connections)
    connected = {name for connection in connections for name in candidates(connection, case.migration.services)}
    for name, service in case.migration.services.items():
        for queue in service.consumes:
            place = (service.vhost, queue)
            if queue.startswith(SERVER_NAMED):
                continue  # it has another name after each restart
            if place not in case.source.messages:
                yield Finding(
                    "no-go",
                    service.owner,
                    f"{name} consumes {queue}, which the source lacks",
                    "Correct the migration file.",
                )
            elif not case.source.consumers.get(place) and not case.target.consumers.get(place):
                text = f"nobody consumes {queue} at the moment, and the migration file says that {name} does"
                yield Finding("unknown", service.owner, text, "Ask whether it is a job that runs at other times.")
        for exchange in service.publishes:
            if (service.vhost, exchange) not in known and not exchange.startswith("amq."):
                text = f"{name} publishes to {exchange}, which the source lacks"
                yield Finding("no-go", service.owner, text, "Correct the migration file.")
        if name not in connected:
            text = f"no connection of {name} was identified by name or user"
            remedy = (
                "Give `connection` or `user` in the migration file. "
                "Is it a job that runs at other times? Then `run --absent`."
            )
            yield Finding("unknown", service.owner, text, remedy)
    sheet = case.migration.services
    for stranger, queues in sorted(strangers(case.migration.queues(), sheet, case.source).items()):
        consumes = f", which consumes {named(queues)}," if queues else ""
        text = f"{stranger}{consumes} is connected to the source, but is not in the migration file"
        yield Finding("unknown", SOURCE, text, "Add it to the migration file, or stop it: it would be left behind.")
    for text in too_early(case.plan, feeds(case.definitions["bindings"])):
        remedy = (
            "Change `wave` in the migration file. Else these messages wait on the target until their consumers come."
        )
        yield Finding("unknown", "the war room", text, remedy)


def room(case: Case) -> Iterator[Finding]:
    """The target takes what waits on the source."""
    for node in case.target_nodes:
        for alarm in ("mem_alarm", "disk_free_alarm"):
            if node.get(alarm):
                text = f"{node['name']} has an alarm ({alarm}): publishers are blocked"
                yield Finding("no-go", TARGET, text, "See the runbook; wait until it is over.")
        if not node.get("running"):
            yield Finding(
                "no-go", TARGET, f"{node['name']} does not run", "Wait until the cluster is healthy (`status`)."
            )
    internal = (DISCARD, *shields())
    limits = [item["definition"] for item in case.limits if item.get("name") not in internal]
    caps = [limit["max-length"] for limit in limits if "max-length" in limit]
    for place in case.migration.queues():
        waiting = case.source.messages.get(place, 0)
        if caps and place not in case.source.streams and waiting > ROOM * min(caps):
            text = f"{waiting} messages wait in {place[1]}; a queue of the target holds {min(caps)}"
            remedy = "Let its consumers catch up before they move, or raise `queues.max_length` of the target."
            yield Finding("unknown", case.owners(place), text, remedy)


CHECKS: Sequence[Check] = (
    versions,
    access,
    plugins,
    exchange_types,
    services,
    roles,
    idempotent_consumers,
    unmovable_queues,
    direct_replies,
    short_lived_queues,
    refused_by_quorum_queues,
    dropping_limits,
    overflowing_queues,
    unrouted_dead_letters,
    expiring_queues,
    fixed_delivery_limits,
    changed_policies,
    client_behavior,
    celery_workers,
    symfony_messenger,
    nameko,
    differing,
    inexact_copies,
    uncopied_users,
    uncopied_vhosts,
    uncopied_parameters,
    connection_limits,
    waiting_rooms,
    delayed_messages,
    dead_letter_loops,
    room,
)


def _version(overview: Mapping[str, Any]) -> tuple[int, int]:
    found = re.match(r"(\d+)\.(\d+)", overview["rabbitmq_version"])
    return (int(found[1]), int(found[2])) if found else (0, 0)


def _is_short_lived(queue: Mapping[str, Any]) -> bool:
    return ends_with_client(queue) or not queue.get("durable")
