"""One pass over the broker, and what went wrong in it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Callable, NamedTuple

from rabbitmq_ec2.cluster.applied_objects import Ledger
from rabbitmq_ec2.cluster.aws import AwsError
from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.cluster.errors import Refusal, Rejected, Unreachable

_UNEXPECTED_DATA = (AttributeError, LookupError, TypeError, ValueError)


class Problem(NamedTuple):
    """`is_final`: RabbitMQ refused it, as opposed to not answering. `vhost` is None if it is about none."""

    text: str
    vhost: str | None
    is_final: bool
    is_cap: bool
    user: str


@dataclass
class Run:
    """What the parts of a pass share."""

    broker: Broker
    declared: Declarations
    ledger: Ledger = field(default_factory=Ledger)
    problems: list[Problem] = field(default_factory=list)
    checkpoint: Callable[[], None] = lambda: None
    """Called before each attempt. It ends the pass by raising."""
    save_ledger: Callable[[], None] = lambda: None
    """Stores the ledger at once, for what must outlast an agent that is killed."""
    listed_routes: set[tuple[str, str, str]] = field(default_factory=set)
    """Virtual host, exchange and queue of the bindings that this pass has seen. Others may exist too."""

    @contextmanager
    def attempt(
        self, *, vhost: str | None = None, user: str = "", step: str = "", is_cap: bool = False
    ) -> Iterator[None]:
        """Record a failure and go on, so that one team's mistake does not hold up the others."""
        self.checkpoint()
        try:
            yield
        except (Unreachable, Refusal, *AwsError, *_UNEXPECTED_DATA) as error:
            subject = step or (f"user {user}" if vhost is None else f"virtual host {vhost}")
            text = repr(error) if isinstance(error, _UNEXPECTED_DATA) else str(error)
            is_final = isinstance(error, (Rejected, Refusal))
            self.problems.append(Problem(f"{subject}: {text}", vhost, is_final, is_cap, user))
