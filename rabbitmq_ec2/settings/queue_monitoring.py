"""A virtual host's `monitoring` section: per-queue metrics, and alarms for its team."""

from typing import Annotated

from pydantic import Field

from rabbitmq_ec2.settings.fields import AsTuple, EmailAddress, Section, TopicArn


class MonitoredQueue(Section):
    """A queue's optional alarms."""

    max_depth: int | None = Field(
        default=None,
        ge=0,
        le=100_000_000,
        description="Alarm above this many ready and unacknowledged messages, 0 to 100,000,000 (the largest queue).",
    )
    min_consumers: int | None = Field(
        default=None, ge=1, le=100_000, description="Alarm below this many consumers, 1 to 100,000."
    )
    max_dropped: int | None = Field(
        default=None,
        ge=0,
        le=100_000_000,
        description="Alarm at once above this many unconfirmed messages that the full queue has dropped in five "
        "minutes, 0 to 100,000,000.",
    )
    minutes: int = Field(
        default=5,
        ge=1,
        le=1440,
        description="Minutes of breach before an alarm fires, 1 to 1,440 (CloudWatch's limit).",
    )


class QueueMonitoring(Section):
    """Queues are listed by name, so that applications cannot raise the cost."""

    queues: dict[str, MonitoredQueue] = Field(
        default_factory=dict,
        description="Queues that publish metrics such as QueueDepth, by exact name; `{}` adds no alarm.",
    )
    recipients: Annotated[tuple[EmailAddress, ...], AsTuple] = Field(
        default=(), description="Email addresses for these alarms. Each must confirm its subscription."
    )
    topic_arn: TopicArn | None = Field(
        default=None, description="An existing SNS topic for these alarms; requirements as for alarms.topic_arn."
    )

    @property
    def alarm_count(self) -> int:
        """One for each threshold."""
        limits = [
            limit for one in self.queues.values() for limit in (one.max_depth, one.min_consumers, one.max_dropped)
        ]
        return sum(limit is not None for limit in limits)
