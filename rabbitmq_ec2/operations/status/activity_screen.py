"""`status --teams` and `status --vhost`, as text and as JSON."""

from collections.abc import Iterator, Sequence

from rich.console import RenderableType
from rich.table import Column, Table

from rabbitmq_ec2.operations.status.activity import Activity, Item, counted
from rabbitmq_ec2.terminal import Console, Text, plain_table

MAX_ROWS = 40
"""Of queues and of connections, so that both fit on a few screens. JSON has all."""

MAX_NAME_WIDTH = 60

KIB, MIB = 1024, 1024**2


def teams_document(activity: Activity) -> Item:
    """The JSON of `status --teams`."""
    teams = [{key: value for key, value in team.items() if key != "queues"} for team in activity.teams]
    return _findings_document(activity) | {"teams": teams}


def vhost_document(activity: Activity) -> Item:
    """The JSON of `status --vhost`."""
    team = {key: value for key, value in activity.teams[0].items() if key not in ("queues", "share", "share_of")}
    details = {"team": team, "queues": activity.teams[0]["queues"], "connections": activity.connections}
    return _findings_document(activity) | details


def teams_screen(activity: Activity) -> Iterator[RenderableType]:
    """One row for each busy team, and one line for the others."""
    yield from _findings(activity)

    if busy := [team for team in activity.teams if not team["is_idle"]]:
        yield _unsqueezed(_teams_table(busy))

    if idle := [team for team in activity.teams if team["is_idle"]]:
        queues, connections, memory = (
            sum(one[key] for one in idle) for key in ("queue_count", "connections", "memory")
        )
        use = f"{counted(queues, 'queue')}, {counted(connections, 'connection')}, {_number(memory, MIB)} MiB of memory"
        yield Text(f"{len(idle):,} idle ({use}): {', '.join(sorted(team['vhost'] for team in idle))}")


def vhost_screen(activity: Activity) -> Iterator[RenderableType]:
    """One team's totals, queues and connections."""
    team = activity.teams[0]
    yield from _findings(activity)

    owner = f" ({team['owner']})" if team["owner"] else ""
    connections = f"{counted(team['connections'], 'connection')}, {team['blocked_connections']:,} blocked"
    yield Text(f"{team['vhost']}{owner}: {counted(team['queue_count'], 'queue')}, {connections}", style="bold")
    yield Text(f"Messages a second: {team['publish_rate']:,.0f} published, {team['deliver_rate']:,.0f} delivered")
    held = f"{counted(team['channels'], 'channel')}, {counted(team['consumers'], 'consumer')}"
    yield Text(f"Clients: {held}, {team['connect_rate']:,.0f} new connections a second")
    unroutable = f"{team['unroutable_dropped']:,} dropped, {team['unroutable_returned']:,} returned to their publishers"
    yield Text(f"Unroutable since the nodes started: {unroutable}")

    for noun, items, table in (
        ("queue", team["queues"], _queues_table),
        ("connection", activity.connections, _connections_table),
    ):
        if items:
            yield Text()
            yield _unsqueezed(table(items[:MAX_ROWS]))
        if len(items) > MAX_ROWS:
            yield Text(f"and {counted(len(items) - MAX_ROWS, 'more ' + noun)}, which --json lists")


def _findings_document(activity: Activity) -> Item:
    findings = {"problems": activity.problems, "not_seen": activity.unseen, "notes": activity.notes}
    return findings | {"nodes": activity.nodes, "alarms": activity.alarms}


def _findings(activity: Activity) -> list[Text]:
    lines = [Text(f"problem: {line}", style="red") for line in activity.problems]
    lines += [Text(f"not seen: {line}", style="yellow") for line in activity.unseen]
    lines += [Text(f"note: {line}") for line in activity.notes]
    return [*lines, Text()] if lines else []


def _teams_table(teams: Sequence[Item]) -> Table:
    rates = ("Publish\n/s", "Deliver\n/s", "In\nKiB/s", "Out\nKiB/s")
    clients = ("Clients", "Blocked", "New\n/s", "Channels", "Consumers")
    table = _table(("Virtual host", "Owner"), (*rates, "Backlog", "Backlog\nMiB", "Memory\nMiB", *clients))
    for team in teams:
        table.add_row(
            Text(team["vhost"]),
            Text(team["owner"] or "-"),
            *_rates(team),
            *(rate + ("+?" if team["unmeasured_connections"] else "") for rate in _byte_rates(team)),
            _number(team["messages"]) + ("+?" if team["unseen_queues"] else ""),
            _number(team["bytes"], MIB),
            _number(team["memory"], MIB),
            _number(team["connections"]),
            _number(team["blocked_connections"]),
            _number(team["connect_rate"]),
            _number(team["channels"]),
            _number(team["consumers"]),
        )
    return table


def _queues_table(queues: Sequence[Item]) -> Table:
    numbers = ("Messages", "Unacked", "Consumers", "Publish/s", "Deliver/s", "MiB")
    table = _table(("Queue", "Type"), numbers)
    for item in queues:
        table.add_row(
            Text(item["name"]),
            Text(item["type"]),
            _number(item["messages"]),
            _number(item["unacknowledged"]),
            "-" if item["type"] == "delayed" else _number(item["consumers"]),
            *_rates(item),
            _number(item["bytes"], MIB),
        )
    return table


def _connections_table(connections: Sequence[Item]) -> Table:
    names = ("Connection", "User", "Address", "Node", "Protocol", "State")
    table = _table(names, ("In KiB/s", "Out KiB/s"))
    for item in connections:
        texts = (Text(item[key] or "-") for key in ("name", "user", "address", "node", "protocol"))
        state = Text(item["state"], style="red" if item["state"] == "blocked" else "")
        table.add_row(*texts, state, *_byte_rates(item))
    return table


def _table(names: Sequence[str], numbers: Sequence[str]) -> Table:
    texts = [Column(heading, overflow="fold", max_width=MAX_NAME_WIDTH) for heading in names]
    return plain_table(*texts, *(Column(heading, justify="right") for heading in numbers))


def _unsqueezed(table: Table) -> Table:
    """In a narrow terminal, lines wrap instead of numbers."""
    table.width = Console(width=10_000).measure(table).maximum
    return table


def _rates(item: Item) -> tuple[str, str]:
    return _number(item["publish_rate"]), _number(item["deliver_rate"])


def _byte_rates(item: Item) -> tuple[str, str]:
    return _number(item["bytes_in_rate"], KIB), _number(item["bytes_out_rate"], KIB)


def _number(value: float | None, unit: int = 1) -> str:
    return "?" if value is None else f"{value / unit:,.0f}"
