"""Goes once over what waits in a dead-letter queue, and looks, replays or deletes. It needs only AMQP 0-9-1.

A replayed message is acknowledged only after its own queue has confirmed it.
Whatever is not acknowledged when the connection ends, in whichever way, stands in the queue again. So a kill in the
middle can leave a few messages in both queues, never one in none.
"""

import hashlib
import logging
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Any

import pika
from pika.exceptions import AMQPError, NackError, UnroutableError

from messaging.dead_letter import DeadLetter, is_scheduled, read, revived, with_route
from messaging.errors import MessagingError, UnavailableError
from messaging.message import SHORT_STRING
from messaging.own_retries import may_be_retried
from messaging.properties import encoding_problem
from messaging.queue_pages import WINDOW, Delivered, QueuePages
from messaging.queue_probe import QueueProbe, answered, count_delayed, disconnect
from messaging.replay_target import PACED, Limits, Obstacle, Target
from messaging.retry_loop import BYPASSED, NEEDS_CONSUMER, WOULD_BLOCK, past_wait_queue, would_block
from messaging.terminal import printable

log = logging.getLogger("messaging.sweep")

DRY_RUN_LOOKS_AT = 10_000
"""Messages, at most: a dry run fetches them and gives them back."""

CHANGED = "the selected messages are not those of the dry run"
HELD_BACK = "{} messages wait for a retry or their delivery time, and were left alone: repeat when they are due"
NEEDS_ROUTING = (
    "it is a delayed message without a route, which only "
    "`rabbitmq-ec2 dead-letters replay VHOST --unroutable --env ENV` can send, with the plugin's backup part"
)


class SelectionError(MessagingError):
    """Nothing was deleted, because the selected messages may not be those that were shown."""


class Act(Enum):
    """What happens to the messages that are wanted."""

    LOOK = "look"
    REPLAY = "replay"
    DELETE = "delete"


@dataclass
class Outcome:
    """What a sweep did, or in a dry run would do."""

    waiting: int = 0
    """Messages in the queue when it began."""
    looked: int = 0
    done: list[DeadLetter] = field(default_factory=list)
    """The first ones, at most WINDOW."""
    counts: Counter[tuple[str, str]] = field(default_factory=Counter)
    """All that were wanted (and replayed or deleted, if that was asked for), by queue and reason."""
    left: Counter[str] = field(default_factory=Counter)
    """What could not be replayed, by the reason."""
    selection: str = ""
    """A digest of the messages to delete."""
    notes: list[str] = field(default_factory=list)


class Sweep:
    """One sweep. `limit`: how many wanted messages at most. `look_at`: how many messages of any kind at most.

    A replay does not count toward `limit` a letter that has no queue, cannot be encoded or `may_be_retried`, or it
    would never get past. `force` replays the last kind; for its other effects and `limits_of`, see `Target`.
    `expect`: the `Outcome.selection` of a dry run. Nothing is deleted without it, or if the selection has changed.
    A purge with a `limit` therefore ignores `look_at`, or the letters beyond that could never be deleted.
    `may_be_live`: the queue may be an application's, so unless it begins with a dead letter, one page is read.
    """

    def __init__(
        self,
        parameters: Any,
        queue: str,
        act: Act,
        *,
        wanted: Callable[[DeadLetter], bool] = lambda _: True,
        limit: int | None = None,
        look_at: int | None = None,
        dry_run: bool = False,
        expect: str = "",
        force: bool = False,
        limits_of: Callable[[str], Limits | None] = lambda _: None,
        may_be_live: bool = False,
    ) -> None:
        self._parameters, self._queue, self._act = parameters, queue, act
        self._wanted, self._limit = wanted, limit
        self._look_at = None if act is Act.DELETE and limit else look_at
        self._applies = act is not Act.LOOK and not dry_run
        self._expect = expect
        self._force = force
        self._limits_of = limits_of
        self._may_be_live = may_be_live

        self._outcome = Outcome()
        self._selected = 0
        self._doomed: dict[int, bytes] = {}
        """The digest of each message to delete, by delivery tag."""
        self._targets: dict[str, Target] = {}
        self._probe = QueueProbe(parameters)
        self._connection: Any = None

    def run(self) -> Outcome:
        """Raises SelectionError, or UnavailableError if the broker stops answering; that says what was done by then.

        A replay can stop early without raising. `Outcome.left` and a logged warning then say how many stayed, and why.
        """
        try:
            self._connection = pika.BlockingConnection(self._parameters)
            self._sweep(QueuePages(self._connection, self._queue))
        except (AMQPError, OSError) as error:
            has_replayed = self._applies and self._act is Act.REPLAY
            done = f" after {self._outcome.counts.total()} messages" if has_replayed else ""
            raise UnavailableError(
                f"{self._queue} in virtual host {self._parameters.virtual_host}: {str(error) or repr(error)}{done}. "
                "Nothing is lost: unfinished messages were requeued"
            ) from error
        finally:
            self._probe.close()
            disconnect(self._connection)

        if self._applies:
            for why, count in self._outcome.left.items():
                log.warning("%s: %d not replayed: %s", printable(self._queue), count, printable(why))
        return self._outcome

    def _sweep(self, pages: QueuePages) -> None:
        delayed = count_delayed(self._connection, self._queue)
        self._outcome.waiting = pages.waiting + delayed
        if delayed:
            self._note(HELD_BACK.format(delayed))

        for page in pages:
            for message in page:
                self._consider(message, pages)
            self._probe.keep_alive()
            if self._has_seen_enough() and not self._must_read_on(page, pages):
                break

        is_changed = self._act is Act.DELETE and not self._delete(pages)
        pages.give_back()
        if is_changed:
            raise SelectionError(CHANGED)

    def _has_seen_enough(self) -> bool:
        return self._outcome.looked == self._look_at or self._selected == self._limit

    def _must_read_on(self, page: list[Delivered], pages: QueuePages) -> bool:
        if self._may_be_live and not any(letter.queue for letter in self._outcome.done):
            return False
        return pages.can_keep_order and page[-1].was_seen

    def _consider(self, message: Delivered, pages: QueuePages) -> None:
        if self._has_seen_enough():
            return

        letter = read(message.properties, message.body)
        self._outcome.looked += 1
        if not self._wanted(letter):
            return

        if self._act is not Act.REPLAY:
            self._selected += 1
        if self._act is Act.DELETE:
            self._doomed[message.tag] = hashlib.sha256(ascii(letter).encode() + message.body).digest()
        elif self._act is Act.REPLAY and (problem := self._replay(message, letter, pages)):
            self._outcome.left[problem] += 1
            return

        self._outcome.counts[letter.queue, letter.reason] += 1
        if len(self._outcome.done) < WINDOW:
            self._outcome.done.append(letter)

    def _delete(self, pages: QueuePages) -> bool:
        """Deletes all selected messages. False, and deletes none, if they are not the expected ones."""
        self._outcome.selection = hashlib.sha256(b"".join(sorted(self._doomed.values()))).hexdigest()[:12]
        if (self._applies or self._expect) and self._expect != self._outcome.selection:
            return False

        if self._applies:
            for tag in self._doomed:
                pages.remove(tag)
        return True

    def _replay(self, message: Delivered, letter: DeadLetter, pages: QueuePages) -> str:
        """Returns why the letter stays, if it does."""
        if letter.reason == "no_route":
            return NEEDS_ROUTING
        if may_be_retried(letter) and not self._force:
            return Obstacle.RETRIED.value.format(letter.queue)

        addressed = self._addressed(message, letter, force=self._force)
        if addressed.queue not in ("", letter.queue):
            self._note(BYPASSED.format(letter.queue, addressed.queue))

        queue = addressed.queue
        if letter.queue and not queue:
            return WOULD_BLOCK.format(letter.queue)
        if not _is_name(queue):
            return Obstacle.NO_ORIGIN.value
        properties = with_route(revived(message.properties), addressed)
        if problem := encoding_problem(properties, self._connection._impl.params.frame_max):
            return problem

        target = self._target(queue)
        if not target.obstacle and target.is_paced and not self._applies:
            self._note(PACED.format(queue))
        if target.obstacle is not Obstacle.MISSING:
            self._selected += 1

        target.admit(len(message.body) + sum(map(len, properties.encode())), is_scheduled=is_scheduled(properties))
        if self._applies and not target.obstacle:
            target.send(
                lambda: self._publish(pages.channel, queue, message.body, properties),
                lambda: self._probe.take_back(queue, message.body, properties),
            )
        if target.obstacle is Obstacle.UNKNOWN and self._addressed(message, letter, force=True).queue != queue:
            return NEEDS_CONSUMER.format(letter.queue, queue)
        if target.obstacle:
            return target.obstacle.value.format(queue)

        if self._applies:
            pages.remove(message.tag)
        return ""

    def _addressed(self, message: Delivered, letter: DeadLetter, *, force: bool) -> DeadLetter:
        """The letter with the queue and the route that it is replayed to. It has no queue if it `would_block`."""
        was_undelivered = letter.reason in ("expired", "maxlen") and _is_name(letter.queue)
        wait = self._target(letter.queue).unconsumed if was_undelivered else None
        if not wait:
            return letter

        if letter.reason == "expired":
            addressed = past_wait_queue(letter, message, wait, force=force)
            if addressed.queue not in (letter.queue, self._queue):
                return addressed
        return replace(letter, queue="") if not force and would_block(letter, message, wait) else letter

    def _target(self, queue: str) -> Target:
        if queue not in self._targets:
            self._targets[queue] = Target(self._probe, queue, self._limits_of(queue), force=self._force)
        return self._targets[queue]

    def _note(self, note: str) -> None:
        if note not in self._outcome.notes:
            self._outcome.notes.append(note)

    def _publish(self, channel: Any, queue: str, body: bytes, properties: Any) -> Obstacle | None:
        """On the consuming channel, where each delivery allows a publish even if the team is over its budget."""
        try:
            with answered(self._connection):
                channel.basic_publish("", queue, body, properties, mandatory=True)
        except UnroutableError:
            return Obstacle.MISSING
        except NackError:
            return Obstacle.FULL
        return None


def _is_name(queue: str) -> bool:
    return 0 < len(queue.encode()) <= SHORT_STRING
