"""The real template's alarms and dashboard in the emulated CloudWatch: who is notified of what, and when."""

import json
import re
import time
from datetime import UTC, datetime

import pytest
import requests
from moto.cloudwatch.models import cloudwatch_backends

from rabbitmq_ec2.cluster import metric_names as names
from rabbitmq_ec2.lab.emulator.cloudwatch import dashboard
from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT
from tests.synth.test_observability import alarms
from tests.unit.lab.emulated_aws import REGION

BLOCKED = "publishers-blocked-memory"
NORMAL, HIGH, FULL = 50, 95, 101
"""Percent of the high watermark."""


@pytest.mark.parametrize(
    ("percents", "changes"),
    [
        ([FULL] * 2 + [NORMAL] * 6, []),
        (
            [FULL] * 9 + [NORMAL] * 6,
            [(3, BLOCKED, "ALARM"), (5, "memory", "ALARM"), (10, "memory", "OK"), (12, BLOCKED, "OK")],
        ),
        (
            [HIGH] * 5 + [FULL] * 9 + [NORMAL] * 6,
            [(5, "memory", "ALARM"), (8, BLOCKED, "ALARM"), (15, "memory", "OK"), (17, BLOCKED, "OK")],
        ),
        ([HIGH, HIGH, FULL] * 3, [(5, "memory", "ALARM")]),
    ],
    ids=["blip", "sudden", "gradual", "flapping"],
)
def test_each_stage_of_a_memory_shortage_notifies_once(aws, synthesised, request, percents, changes):
    cluster = request.node.callspec.id  # the emulator keeps the other cases' data
    resources = {}
    for number, name in enumerate(("memory", BLOCKED)):
        properties = alarms(synthesised("local"))[name] | {"AlarmName": name, "AlarmActions": [], "OKActions": []}
        properties = json.loads(json.dumps(properties).replace("rabbitmq-local", cluster))
        resources[f"Alarm{number}"] = {"Type": "AWS::CloudWatch::Alarm", "Properties": properties}
    aws.deploy("alarms", resources)

    first = int(time.time() // 60) + 10
    states = {}
    seen = []
    for minute, percent in enumerate([NORMAL] * 5 + percents, -4):
        common = {
            "Dimensions": [{"Name": names.CLUSTER, "Value": cluster}],
            "Timestamp": datetime.fromtimestamp(60 * (first + minute), UTC),
        }
        values = {names.MEMORY: percent, names.MEMORY_ALARM: int(percent == FULL)}
        data = [common | {"MetricName": name, "Value": value} for name, value in values.items()]
        aws.cloudwatch.put_metric_data(Namespace=names.NAMESPACE, MetricData=data)
        aws.emulator.watch(first + minute, {})

        before = states
        states = {alarm.name: alarm.state for alarm in aws.emulator.alarms()}
        seen += [(minute, name, state) for name, state in states.items() if minute > 0 and state != before[name]]

    assert seen == changes


def test_a_disk_alarm_has_one_alarm_on_each_kind_of_storage(synthesised):
    wanted = {"publishers-blocked-disk", "ebs-full"}
    assert alarms(synthesised("local")).keys() & wanted == {"publishers-blocked-disk"}
    assert alarms(synthesised("ebs")).keys() & wanted == {"ebs-full"}


def test_the_dashboard_names_the_queues_that_the_agents_log(aws, synthesised):
    _, parts = synthesised("local").only("AWS::CloudWatch::Dashboard")["Properties"]["DashboardBody"]["Fn::Join"]
    body = json.loads("".join(part if isinstance(part, str) else "token" for part in parts))
    body["widgets"] = [one for one in body["widgets"] if one["properties"].get("title", "").startswith(("Long", "CPU"))]
    aws.cloudwatch.put_dashboard(DashboardName="mine", DashboardBody=json.dumps(body))

    aws.logs.create_log_group(logGroupName="token")
    aws.logs.create_log_stream(logGroupName="token", logStreamName="node")
    assert table_rows(aws) == []

    logged = [("agent", 90, "a in /"), ("agent", 100, "<b> in /"), ("agent", 0, "a in /"), ("rabbitmq", 999, "c in /")]
    lines = [{"service": "agent", "message": "something else"}]
    for service, messages, queue in logged:
        lines.append({"service": service, "message": names.LONG_QUEUE_LINE.format(messages=messages, queue=queue)})
    events = [{"timestamp": int(1000 * time.time()), "message": json.dumps(line)} for line in lines]
    aws.logs.put_log_events(logGroupName="token", logStreamName="node", logEvents=events)

    assert table_rows(aws) == [("&lt;b&gt; in /", "100", "100"), ("a in /", "0", "90")]


def test_the_dashboard_shows_the_queues_of_all_nodes(aws, synthesised):
    _, parts = synthesised("local").only("AWS::CloudWatch::Dashboard")["Properties"]["DashboardBody"]["Fn::Join"]
    body = json.loads("".join(part if isinstance(part, str) else "token" for part in parts))
    body["widgets"] = [one for one in body["widgets"] if one["properties"].get("title") == "Connections and queues"]
    aws.cloudwatch.put_dashboard(DashboardName="mine", DashboardBody=json.dumps(body))

    common = {"MetricName": names.QUEUES, "Timestamp": datetime.now(UTC)}
    common["Dimensions"] = [{"Name": names.CLUSTER, "Value": "rabbitmq-local"}]
    aws.cloudwatch.put_metric_data(
        Namespace=names.NAMESPACE, MetricData=[common | {"Value": led} for led in (9, 10, 11)]
    )

    [widget] = dashboard.read(cloudwatch_backends[ACCOUNT][REGION])["mine"]
    assert list(dict(widget.lines)["queues"].values()) == [30]


def table_rows(aws):
    page = requests.get(f"http://localhost:{aws.port}/dashboard", timeout=60)
    page.raise_for_status()
    return re.findall("<tr>" + "<td>(.*?)</td>" * 3, page.text)
