"""The errors of boot steps and agent tasks."""

from __future__ import annotations


class Refusal(Exception):
    """Needs an operator, because a retry would not help or would harm data.

    `what` is wrong, `where` it was seen, and `remedy` is what to do. `event` replaces the text of the CloudFormation
    event, where a long name must survive the limit of 64 characters.
    """

    def __init__(self, what: str, where: str, remedy: str, event: str = "") -> None:
        super().__init__(what, where, remedy)
        self.what = what
        self.where = where
        self.remedy = remedy
        self.event = event

    def __str__(self) -> str:
        return f"{self.what} (in {self.where})"


class NotYet(Exception):
    """Something did not answer or does not exist yet. The caller retries."""


class NeedsReplacement(NotYet):
    """Waiting does not help on this instance, but another instance may succeed."""


class Conflict(NotYet):
    """An agent task finished, except where somebody else's object conflicts with it."""


class Unreachable(NotYet):
    """RabbitMQ or Consul on this host does not answer, or answers with an error.

    `status` is the HTTP status of RabbitMQ's answer, or 0 without one. `reason` is the whole reason of a refusal.
    """

    def __init__(self, *args: object, status: int = 0, reason: str = "") -> None:
        super().__init__(*args)
        self.status = status
        self.reason = reason


class ServerError(Unreachable):
    """RabbitMQ answered, but failed while it handled this request. Other requests may work."""


class Rejected(Unreachable):
    """RabbitMQ answered, and refused the change."""
