"""One team's alarms on its own queues."""

import hashlib
from collections.abc import Callable

from aws_cdk import aws_cloudwatch as cloudwatch
from aws_cdk import aws_cloudwatch_actions as actions
from aws_cdk import aws_sns as sns
from constructs import Construct

from rabbitmq_ec2.cluster import metric_names as names
from rabbitmq_ec2.constructs.alarms import COMPARISONS
from rabbitmq_ec2.constructs.metrics import Measures
from rabbitmq_ec2.settings.environment import Environment


def queue_alarms(
    parent: Construct,
    environment: Environment,
    vhost: str,
    measures: Measures,
    new_topic: Callable[[Construct], sns.ITopic],
) -> None:
    """Create the alarms of one virtual host's `monitoring` section, and a topic for its recipients."""
    wanted = environment.virtual_hosts[vhost].monitoring
    if not (wanted.alarm_count or wanted.recipients):
        return
    scope = Construct(parent, f"Team{_digest(vhost)}")
    topics = [sns.Topic.from_topic_arn(scope, "Existing", wanted.topic_arn)] if wanted.topic_arn else []
    if wanted.recipients:
        topics.append(new_topic(scope))
    for address in sorted(set(wanted.recipients)):
        sns.Subscription(scope, address, topic=topics[-1], protocol=sns.SubscriptionProtocol.EMAIL, endpoint=address)
    for queue, limits in wanted.queues.items():
        for metric, sign, limit, what in (
            (names.QUEUE_DEPTH, ">", limits.max_depth, f"more than {limits.max_depth} messages"),
            (names.QUEUE_CONSUMERS, "<", limits.min_consumers, f"too few consumers (minimum {limits.min_consumers})"),
            (names.QUEUE_DROPPED, ">", limits.max_dropped, f"dropped over {limits.max_dropped} messages while full"),
        ):
            if limit is None:
                continue

            # That metric covers five minutes already, and is missing while nothing is dropped.
            is_dropped = metric == names.QUEUE_DROPPED
            missing = cloudwatch.TreatMissingData.NOT_BREACHING if is_dropped else cloudwatch.TreatMissingData.IGNORE
            unique = f"{metric}-{_digest(vhost, queue)}"
            alarm = cloudwatch.Alarm(
                scope,
                unique,
                # Not CLUSTER-...: before release 0.10, `status` and `roll` take all such alarms for the cluster's.
                alarm_name=f"{environment.cluster_name}/{vhost[:60]}/{queue[:100]}/{unique}",
                alarm_description=f"Queue {queue} in virtual host {vhost} has {what}.",
                metric=measures.queue(metric, vhost, queue),
                comparison_operator=COMPARISONS[sign],
                threshold=limit,
                evaluation_periods=1 if is_dropped else limits.minutes,
                treat_missing_data=missing,  # an outage has the cluster's own alarms
            )
            for action in map(actions.SnsAction, topics):
                alarm.add_alarm_action(action)
                alarm.add_ok_action(action)


def _digest(*parts: str) -> str:
    """Names can be long and contain any separator."""
    return hashlib.sha256("\n".join(parts).encode()).hexdigest()[:8]
