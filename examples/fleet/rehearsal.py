"""A complete migration of the fleet, with the operators' commands, and with what goes wrong on such a day.

Half of the lines move their producers first, to compare. At the end every order must have taken effect exactly once in
each of its consumers.
"""

import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from threading import Timer
from typing import Any

import yaml
from rich.console import Console
from rich.table import Table

from examples.fleet.services import DEAD, DELAY_SECONDS, KINDS, LATER, ORDERS, PAYMENTS, Fleet
from rabbitmq_ec2.cluster.broker import Broker, quoted

PASSWORD = "of-the-fleet"  # noqa: S105  of services that exist for minutes
REFUSED = 5
"""Plugins of plain brokers are nobody's but their operator's."""
QUIET_SECONDS = 90.0
"""Without a new effect for so long, what is missing does not come."""
FOLLOW_SECONDS = 400.0
"""For a command that waits for people. It is killed then, and the rehearsal fails."""
OWNERS = 100
"""Services that can move at the same time: all of a wave."""

console = Console(highlight=False, soft_wrap=True)


def declare(broker: Broker, lines: int) -> None:
    """The old cluster's exchanges, classic queues and users, as somebody once made them by hand."""

    def put(path: str, **body: Any) -> None:
        broker.change("PUT", path, body)

    def queue(name: str, **arguments: Any) -> None:
        put(f"queues/%2F/{name}", durable=True, arguments={"x-queue-type": "classic", **arguments})

    for exchange in (ORDERS, PAYMENTS, LATER):
        put(f"exchanges/%2F/{exchange}", type="topic", durable=True)
    queue(DEAD)
    queue(LATER, **{"x-message-ttl": int(DELAY_SECONDS * 1000), "x-dead-letter-exchange": ORDERS})
    broker.change("POST", f"bindings/%2F/e/{LATER}/q/{LATER}", {"routing_key": "#"})
    for line in range(lines):
        for kind in KINDS:
            name = f"{kind.name}-{line}"
            put(f"users/{name}", password=PASSWORD, tags="")
            rights = f"^({name}|{ORDERS}|{PAYMENTS}|{LATER}|amq\\.default)$"
            put(f"permissions/%2F/{name}", configure="^$", write=rights, read=rights)
            if kind.consumes:
                queue(name)
                broker.change("POST", f"bindings/%2F/e/{kind.consumes}/q/{name}", {"routing_key": f"line.{line}"})


def write_sheet(file: Path, lines: int, sides: Mapping[str, Any], wave_size: int) -> None:
    """What the owners would have filled in. The producers of every other line move first."""
    services = {
        f"{kind.name}-{line}": {
            "owner": f"team {kind.name}",
            "risk": 2 + line % 3,
            **({"consumes": [f"{kind.name}-{line}"], "idempotent": True} if kind.consumes else {}),
            **({"publishes": [kind.publishes] + ([LATER] if not kind.consumes else [])} if kind.publishes else {}),
            **({"wave": 1} if not kind.consumes and moves_producers_first(line) else {}),
        }
        for line in range(lines)
        for kind in KINDS
    }
    sheet = {
        **sides,
        "longest_delay_hours": DELAY_SECONDS / 3600,
        "wave_size": wave_size,
        "settle_seconds": 3,
        "services": services,
    }
    file.write_text(yaml.safe_dump(sheet, sort_keys=False))


def moves_producers_first(line: int) -> bool:
    """Whether this line does what one should not."""
    return line % 2 == 1


@dataclass
class WarRoom:
    """The tool, and the people who do what it says."""

    sheet: Path
    fleet: Fleet
    project: Path
    """Where the commands run: the target may be one of its environments."""
    began: float = field(default_factory=time.monotonic)

    def call(self, *arguments: str, expect: Sequence[int] = (0,)) -> str:
        """Run one command to its end."""
        self._say(*arguments)
        done = subprocess.run(
            self._command(*arguments), cwd=self.project, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )
        assert done.returncode in expect, done.stdout
        return done.stdout

    def follow(self, *arguments: str, at: Mapping[int, Callable[[], None]] | None = None, kill_in: int = 0) -> None:
        """Run a command that waits for people, and move each service that it names. `at`: what happens as a wave
        begins. `kill_in`: the wave in whose middle the tool is killed."""
        self._say(*arguments)
        tool = subprocess.Popen(
            self._command(*arguments),
            cwd=self.project,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            bufsize=1,
        )
        assert tool.stdout
        limit = Timer(FOLLOW_SECONDS, tool.kill)
        limit.start()
        side, wave, moves = "", 0, []
        with ThreadPoolExecutor(OWNERS) as people:
            for line in tool.stdout:
                console.print(f"  {line.rstrip()}", markup=False)
                if found := re.match(r"Wave (\d+): these (move|return)", line):
                    wave, side = int(found[1]), "target" if found[2] == "move" else "source"
                    if at and wave in at:
                        at[wave]()
                elif found := re.match(r"  (\S+) \(", line):
                    moves.append(people.submit(self.fleet.move, found[1], side))
                if kill_in and wave == kill_in and moves:
                    tool.kill()
        limit.cancel()
        for move in moves:
            move.result()
        code = tool.wait()
        assert code == (-9 if kill_in else 0), f"`migrate {' '.join(arguments)}` ended with exit code {code}"

    def _say(self, *arguments: str) -> None:
        seconds = time.monotonic() - self.began
        console.print(f"{seconds:4.0f} s $ migrate {' '.join(arguments)}", style="bold", markup=False)

    def _command(self, *arguments: str) -> list[str]:
        return [sys.executable, "-m", "rabbitmq_ec2", "migrate", *arguments, "--sheet", str(self.sheet)]


Story = Callable[[WarRoom], Mapping[str, float]]
"""Moves everybody. Returns how long each service waited for a message at most."""


def rehearse(sheet: Path, fleet: Fleet, story: Story, project: Path = Path()) -> list[str]:
    """A whole migration. Returns what went wrong; nothing, if each order took effect once everywhere.

    What is missing then, or when a command fails, is looked for on both clusters while they are there.
    """
    room = WarRoom(sheet, fleet, project)
    fleet.start("source")
    try:
        waited = story(room)
        moved = time.monotonic() - room.began
        fleet.close_shops()
        expected = fleet.expected()
        missing, since = len(expected), time.monotonic()
        while missing and time.monotonic() - since < QUIET_SECONDS:
            time.sleep(1)
            if (left := len(expected - fleet.effects().keys())) < missing:  # a backlog may take its time
                missing, since = left, time.monotonic()
        closed = [f"--absent={name}" for name in fleet.services if name.startswith("checkout")]
        verified = room.call("verify", *closed, expect=(0, 1)).splitlines()
        wrong = report(fleet, expected, waited, moved) + [line for line in verified if line.startswith("left")]
        if wrong:
            search(room)
    except BaseException:
        fleet.ledger.is_closed = True
        search(room)
        raise
    finally:
        fleet.stop()
    return wrong + fleet.ledger.broken


def straight_on(room: WarRoom, *, federates: bool = False) -> Mapping[str, float]:
    """A day on which nothing happens."""
    _prepare(room, federates=federates)
    room.follow("run", "--yes")
    waited = dict(room.fleet.ledger.waited)
    _finish(room, federates=federates)
    return waited


def with_everything_that_happens(
    room: WarRoom, disturbance: Callable[[], None] = lambda: None, *, federates: bool = False
) -> Mapping[str, float]:
    """The tool is killed and run again, all is aborted and begun anew, and one wave returns and moves again.
    `disturbance`: comes as the third wave moves."""
    _prepare(room, federates=federates)
    room.follow("run", "--yes", kill_in=2)
    room.follow("abort")
    if federates:
        room.follow("federate", "on")
    room.fleet.ledger.waited.clear()
    room.follow("run", "--yes", kill_in=2)
    room.follow("run", "--yes", at={3: disturbance})
    waited = dict(room.fleet.ledger.waited)
    room.follow("back", "2")
    room.follow("run", "--yes")
    _finish(room, federates=federates)
    return waited


def _prepare(room: WarRoom, *, federates: bool) -> None:
    time.sleep(5)  # until the source's statistics know the services
    room.call("plugins", "on")
    room.call("topology", "--yes")
    console.print(room.call("preflight", expect=(0, 6)), markup=False)
    console.print(room.call("plan"), markup=False)
    if federates:
        room.follow("federate", "on")


def _finish(room: WarRoom, *, federates: bool) -> None:
    room.follow("shovel", "on")
    if federates:
        room.call("federate", "off")
    room.call("plugins", "off", expect=(0, REFUSED))


def search(room: WarRoom) -> None:
    """Prints where the effects are that have not happened: in which queue of which cluster, or in the services."""
    fleet = room.fleet
    missing = [effect.split("/") for effect in sorted(fleet.expected() - fleet.effects().keys())]
    kinds = Counter(service.rpartition("-")[0] for service, _ in missing)
    delivered = sum((service, order) in fleet.ledger.deliveries for service, order in missing)
    console.print(f"missing, by kind of service: {dict(kinds)}; of them delivered, without an effect: {delivered}")
    console.print(f"in the services' outboxes: {fleet.unpublished()}; services that broke: {fleet.ledger.broken}")
    console.print(room.call("status", expect=range(256)), markup=False)


def report(fleet: Fleet, expected: set[str], waited: Mapping[str, float], seconds: float) -> list[str]:
    """Prints the accounts. Returns what is wrong with them."""
    effects, ledger = fleet.effects(), fleet.ledger
    missing, unknown = expected - effects.keys(), effects.keys() - expected
    twice = [effect for effect, times in effects.items() if times != 1]
    table = Table("metric", "value", box=None, title=f"{len(fleet.services)} services moved in {seconds:.0f} s")
    rows: dict[str, object] = {
        "orders confirmed": len(ledger.placed),
        "of them delayed": sum(order.delay > 0 for order in ledger.placed),
        "effects expected": len(expected),
        "effects missing": len(missing),
        "effects that happened twice": len(twice),
        "duplicates ignored": ledger.duplicates(),
        "delayed orders that came early": ledger.early,
    }
    for first, words in ((False, "consumers first"), (True, "producers first")):
        waits = [wait for name, wait in waited.items() if moves_producers_first(int(name.rpartition("-")[2])) == first]
        rows[f"longest wait for a message, {words}"] = f"{max(waits, default=0):.1f} s"
    for what, figure in rows.items():
        table.add_row(what, str(figure))
    console.print(table)
    wrong = {"missing": missing, "of no confirmed order": unknown, "twice": set(twice)}
    early = [f"{ledger.early} delayed orders came early"] if ledger.early else []
    return [f"{len(found)} effects {what}: {sorted(found)[:5]}" for what, found in wrong.items() if found] + early


def user_url(address: str, name: str) -> str:
    """For a service, of a cluster's address `amqp://host:port`."""
    scheme, _, place = address.partition("://")
    return f"{scheme}://{quoted(name)}:{PASSWORD}@{place}/%2F"
