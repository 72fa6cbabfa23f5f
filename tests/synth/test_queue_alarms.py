"""Per-queue metrics and team alarms through the construct."""

import pytest
import yaml
from aws_cdk import aws_ecs as ecs
from aws_cdk import aws_sns as sns

from rabbitmq_ec2 import RabbitMqCluster
from tests.synth.test_construct import imported_vpc, new_stack, of_type, template_of
from tests.unit.docs.manual import PROJECT, tokens


def test_workers_scale_on_a_queue_and_each_team_gets_only_its_own_alarms():
    stack = new_stack()
    vpc = imported_vpc(stack)
    teams = {
        "a": {"queues": {"b/c": {"max_depth": 0}, "jobs": {}}, "recipients": ["a@example.com"]},
        "a/b": {"queues": {"c": {"max_depth": 7}}, "topic_arn": sns.Topic(stack, "Pager").topic_arn},
    }
    vhosts = {name: {"owner": name, "monitoring": monitoring} for name, monitoring in teams.items()}
    broker = RabbitMqCluster(stack, "Broker", vpc=vpc, virtual_hosts=vhosts)
    task = ecs.FargateTaskDefinition(stack, "Task")
    task.add_container("Worker", image=ecs.ContainerImage.from_registry("worker"))
    service = ecs.FargateService(stack, "Workers", cluster=ecs.Cluster(stack, "Ecs", vpc=vpc), task_definition=task)
    steps = [{"upper": 0, "change": -1}, {"lower": 100, "change": 2}]
    scaling = service.auto_scale_task_count(max_capacity=10)
    scaling.scale_on_metric("Depth", metric=broker.metric_queue_depth("a", "jobs"), scaling_steps=steps)
    with pytest.raises(ValueError, match="publishes no metrics"):
        broker.metric_queue_consumers("a", "c")

    template = template_of(stack)
    _, scale_out = of_type(template, "CloudWatch::Alarm", "Workers").values()
    assert scale_out["MetricName"] == "QueueDepth"
    assert [one["Value"] for one in scale_out["Dimensions"]] == ["shop-broker", "jobs", "a"]
    mailed, paged = of_type(template, "CloudWatch::Alarm", "BrokerMonitoringTeam").values()
    [subscription] = of_type(template, "SNS::Subscription").values()
    assert (mailed["Threshold"], mailed["AlarmActions"]) == (0, [subscription["TopicArn"]])
    assert subscription["TopicArn"] != stack.resolve(broker.alarm_topic.topic_arn)
    assert paged["AlarmActions"] == [stack.resolve(teams["a/b"]["topic_arn"])]
    assert mailed["AlarmName"] != paged["AlarmName"]


def test_a_team_is_alarmed_at_the_first_dropped_message_until_the_metric_ends():
    stack = new_stack()
    monitoring = {"queues": {"jobs": {"max_dropped": 0}}, "recipients": ["a@example.com"]}
    RabbitMqCluster(
        stack, "Broker", vpc=imported_vpc(stack), virtual_hosts={"a": {"owner": "a", "monitoring": monitoring}}
    )

    [alarm] = of_type(template_of(stack), "CloudWatch::Alarm", "BrokerMonitoringTeam").values()
    keys = ("MetricName", "Threshold", "EvaluationPeriods", "TreatMissingData")
    assert [alarm[key] for key in keys] == ["QueueDropped", 0, 1, "notBreaching"]


def test_the_messenger_recipe_mails_the_team_about_one_failed_job():
    settings = (token.content for token in tokens(PROJECT / "docs/frameworks.md") if token.info == "yaml")
    [environment] = (text for text in settings if "dead-letter.discard" in text)
    stack = new_stack()
    RabbitMqCluster(stack, "Broker", vpc=imported_vpc(stack), **yaml.safe_load(environment))

    template = template_of(stack)
    [alarm] = of_type(template, "CloudWatch::Alarm", "BrokerMonitoringTeam").values()
    [subscription] = of_type(template, "SNS::Subscription").values()
    assert "failed" in [one["Value"] for one in alarm["Dimensions"]]
    assert (alarm["Threshold"], alarm["AlarmActions"]) == (0, [subscription["TopicArn"]])
