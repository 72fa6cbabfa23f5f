"""A plan. The names and values of its fields are the JSON output of `rabbitmq-ec2 plan`."""

from dataclasses import dataclass, field
from typing import Literal

from rabbitmq_ec2.operations.errors import ExitCode

Action = Literal["create", "update", "delete", "orphan", "adopt"]

Loss = Literal["none", "possible", "expected"]
"""Whether messages are deleted or lose a route. `possible` means that the broker could not tell."""


@dataclass(frozen=True)
class StackChange:
    """The logical IDs of the resources that change in one CloudFormation stack."""

    name: str
    is_new: bool
    created: list[str]
    updated: list[str]
    deleted: list[str]


@dataclass(frozen=True)
class Replacement:
    """The nodes that get a new instance, and why. Both are empty if none does."""

    nodes: list[str] = field(default_factory=list)
    reasons: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Change:
    """One object in RabbitMQ. An orphan stays although it is no longer declared, and an adopted one exists already."""

    action: Action
    kind: str
    vhost: str | None
    name: str
    detail: str = ""


@dataclass(frozen=True)
class Effect:
    """What clients or messages are in for. `name` is the user, queue, exchange or policy that it is about."""

    kind: Literal["connections", "ttl", "expiry", "limit", "route", "delayed", "orphan"]
    vhost: str | None
    name: str
    count: int | None
    """Of the connections or messages in `text`. None if it is unknown."""
    text: str
    loss: Loss = "none"


@dataclass
class Plan:
    """Everything that a deployment is expected to do to one cluster."""

    cluster: str
    is_new: bool = False
    has_seen_broker: bool = False
    stacks: list[StackChange] = field(default_factory=list)
    replacement: Replacement = field(default_factory=Replacement)
    changes: list[Change] = field(default_factory=list)
    effects: list[Effect] = field(default_factory=list)
    refusals: list[str] = field(default_factory=list)
    """Why the deployment would fail."""
    drift: list[str] = field(default_factory=list)
    unseen: list[str] = field(default_factory=list)
    """What the plan could not check."""

    def with_loss(self, loss: Loss) -> list[Effect]:
        return [effect for effect in self.effects if effect.loss == loss]

    @property
    def code(self) -> ExitCode:
        if self.refusals:
            return ExitCode.NOT_READY
        return ExitCode.UNKNOWN if self.with_loss("expected") or self.with_loss("possible") else ExitCode.OK
