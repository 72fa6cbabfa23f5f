"""Messages follow their consumers: a shovel carries what waits in a queue whose consumers are on the other cluster.

Both directions are the target's work. A message leaves its queue once the other one has confirmed it. Shovels go from
queue to queue, past all exchanges: nothing is routed twice, and nothing goes round.

An application that still consumes the queue would compete. So a shovel is made only for a queue without a consumer,
and consumes with the lowest priority: should one appear, it gets the messages, and whoever watches ends the shovel.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Literal

from rabbitmq_ec2.cluster.broker import quoted
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.migrate.federation import demand_plugin
from rabbitmq_ec2.operations.migrate.sides import PREFIX, Sides, remove
from rabbitmq_ec2.operations.migrate.view import Place, View

PLUGIN = "rabbitmq_shovel"
PREFETCH = 1000
RECONNECT_SECONDS = 2
LAST = {"x-priority": -1000}
"""Consumers of a higher priority are served first, while they have room (rabbitmq.com/docs/consumer-priority)."""

Direction = Literal["forward", "back"]
"""forward: from source to target."""


@dataclass(frozen=True, order=True)
class Shovel:
    """One queue's messages on their way to the queue of the same name on the other cluster."""

    vhost: str
    queue: str
    direction: Direction

    @property
    def place(self) -> Place:
        """The queue."""
        return self.vhost, self.queue

    @property
    def name(self) -> str:
        """Of the shovel; the user that it has on the source is called so, too, with the virtual host."""
        return f"{self.direction} {self.queue}"


class Shovels:
    """The shovels of one migration. Each method can be repeated."""

    def __init__(self, sides: Sides) -> None:
        self._source, self._target = sides.source, sides.target

    def there(self) -> list[Shovel]:
        """Those that exist."""
        return sorted(map(_shovel, self._target.ours("parameters", "shovel")))

    def start(self, shovel: Shovel, source: View, target: View) -> None:
        """Begin to carry. Raises OperationError where an application consumes on the side that is emptied."""
        demand_plugin(self._target, PLUGIN)
        emptied, filled = (source, target) if shovel.direction == "forward" else (target, source)
        if consumers := emptied.consumers.get(shovel.place):
            raise _refused(shovel, f"{consumers[0].name} consumes it there, and would lose messages to the shovel")
        if shovel.place not in filled.messages:  # a shovel to nowhere has every message confirmed, and gone
            raise _refused(shovel, "the other cluster has no such queue")
        if any(other.place == shovel.place and other != shovel for other in self.there()):
            raise _refused(shovel, "another shovel runs the other way, so messages would loop")
        self.create(shovel)

    def create(self, shovel: Shovel) -> None:
        """Make it, whoever consumes."""
        path = f"parameters/shovel/{quoted(shovel.vhost)}/{quoted(PREFIX + shovel.name)}"
        user = f"{shovel.vhost} {shovel.name}"
        if not (self._target.broker.has(path) and user in self._source.users()):
            self._target.broker.change("PUT", path, {"value": self._definition(shovel, user)})

    def stop(self, shovel: Shovel) -> None:
        """End it. What it had not confirmed is in its queue again."""
        remove(self._target.broker, f"parameters/shovel/{quoted(shovel.vhost)}/{quoted(PREFIX + shovel.name)}")
        self._source.dismiss(f"{shovel.vhost} {shovel.name}")

    def stop_competing(self, source: View, target: View) -> Iterator[Shovel]:
        """End those whose queue an application consumes again, and say which."""
        for shovel in self.there():
            emptied = source if shovel.direction == "forward" else target
            if emptied.consumers.get(shovel.place):
                self.stop(shovel)
                yield shovel

    def reason(self, shovel: Shovel) -> str:
        """What the target says of one that does not run, in brackets; nothing where it lacks the plugin for that."""
        for item in self._target.broker.optional_list("shovels"):
            if (item["vhost"], item["name"]) == (shovel.vhost, PREFIX + shovel.name):
                return f" ({' '.join(str(item.get('reason') or item.get('state')).split())[:200]})"
        return ""

    def users(self) -> list[str]:
        """Users on the source that shovels have, or had."""
        return [name for name in self._source.users() if not name.startswith("federation ")]

    def dismiss_idle_users(self) -> None:
        """A call that was killed between a shovel's user and the shovel leaves the user."""
        needed = {f"{shovel.vhost} {shovel.name}" for shovel in self.there()}
        for name in set(self.users()) - needed:
            self._source.dismiss(name)

    def _definition(self, shovel: Shovel, name: str) -> dict[str, Any]:
        local = f"amqp:///{quoted(shovel.vhost)}"
        if shovel.direction == "forward":
            user = self._source.admit(name, shovel.vhost, read=f"^{re.escape(shovel.queue)}$")
            source, target = self._source.uri(user, shovel.vhost), local
        else:
            # Messages may name the user that published them. Only an impersonator may say another's name.
            user = self._source.admit(name, shovel.vhost, write=r"^amq\.default$", tags="impersonator")
            source, target = local, self._source.uri(user, shovel.vhost)
        return {
            "src-protocol": "amqp091",
            "src-uri": source,
            "src-queue": shovel.queue,
            "src-prefetch-count": PREFETCH,
            "src-consumer-args": LAST,
            "dest-protocol": "amqp091",
            "dest-uri": target,
            "dest-queue": shovel.queue,
            "ack-mode": "on-confirm",
            "reconnect-delay": RECONNECT_SECONDS,
        }


def _shovel(item: dict[str, Any]) -> Shovel:
    direction, _, queue = str(item["name"]).removeprefix(PREFIX).partition(" ")
    return Shovel(item["vhost"], queue, "back" if direction == "back" else "forward")


def _refused(shovel: Shovel, why: str) -> OperationError:
    return OperationError(
        f"no shovel {shovel.direction} for queue {shovel.queue} in {shovel.vhost}: {why}",
        "Move its consumers first (`migrate status` names them), or run `migrate topology`.",
        ExitCode.REFUSED,
    )
