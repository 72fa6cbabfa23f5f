"""The stream protocol, MQTT and STOMP in the templates. The snapshots show that nothing changes without them."""

import json

import pytest
from aws_cdk import aws_ec2 as ec2

from rabbitmq_ec2 import RabbitMqCluster
from rabbitmq_ec2.cluster.protocols import target_group_prefix
from rabbitmq_ec2.operations.plan.obstacles import obstacles
from rabbitmq_ec2.settings.access import Protocols
from tests.synth.emulated_cluster import deploy
from tests.synth.synthesis import load, synthesise
from tests.synth.test_access import TARGETS, listeners
from tests.synth.test_construct import imported_vpc, new_stack, of_type, template_of
from tests.synth.test_guidelines import apply_pack, lint


@pytest.fixture(scope="module")
def enabled(tmp_path_factory):
    production = load("production")
    access = production.access.model_copy(update={"protocols": Protocols(stream=True, mqtt=True, stomp=True)})
    return synthesise(production.model_copy(update={"access": access}), tmp_path_factory.mktemp("on"), apply_pack)


def test_each_port_terminates_tls_and_leads_to_its_own_target_group(enabled):
    template = enabled.templates["access"]
    found = {}
    for port, listener in listeners(template).items():
        if logical_id := listener["DefaultActions"][0]["TargetGroupArn"].get("Ref"):
            group = template["Resources"][logical_id]["Properties"]
            assert (listener["Protocol"], group["Protocol"]) == ("TLS", "TLS")
            assert group["Name"].startswith(target_group_prefix(enabled.environment.cluster_name))
            found[port] = group["Port"]
    assert found == {**dict.fromkeys(range(5548, 5552), 5551), 8883: 8883, 61614: 61614}
    assert len(enabled.resources(TARGETS, "access")) == len(found)
    assert lint(json.dumps(template)) == []


def test_dns_drops_a_zone_that_is_out_although_its_nodes_stream_port_has_no_target(tmp_path):
    local = load("local")
    access = local.access.model_copy(update={"protocols": Protocols(stream=True)})
    aws = deploy(synthesise(local.model_copy(update={"access": access}), tmp_path))
    *left, out = local.availability_zones
    groups = [group["TargetGroupName"] for group in aws.elbv2.describe_target_groups()["TargetGroups"]]
    lost_ports = [listener.node_ports[2] for _, listener in access.listeners if listener.node_ports]
    alone = [name for name in groups if any(f"-{port}-" in name for port in lost_ports)]
    aws.emulator.report_health({name: {"i-1": "unhealthy" if name in alone else "healthy"} for name in groups})

    assert alone
    assert list(aws.emulator.zones_in_dns([out]).values()) == [left, left]


def test_endpoints_are_published_and_reach_the_secrets(enabled):
    values = {name.rpartition("/")[2]: value for name, value in enabled.parameters().items()}
    host = enabled.environment.endpoint_name("amqp")
    assert values["streams-endpoint"] == f"rabbitmq-stream+tls://{host}:5551"
    assert values["mqtts-endpoint"] == f"mqtts://{host}:8883"
    assert values["stomps-endpoint"] == f"stomp+ssl://{host}:61614"
    assert not values.keys() & {"stream-endpoint", "mqtt-endpoint", "stomp-endpoint"}
    ports = enabled.only("Custom::RabbitMqDeclarations")["Properties"]["Endpoint"]["Ports"]
    assert ports == {"stream": 5551, "mqtt": 8883, "stomp": 61614}


def test_switching_on_or_off_changes_no_export_and_no_auto_scaling_group(enabled, synthesised):
    disabled, group = synthesised("production"), "AWS::AutoScaling::AutoScalingGroup"
    for before, after in ((disabled, enabled), (enabled, disabled)):
        assert obstacles(before.templates, after.templates, "eu-west-1") == []
    assert enabled.resources(group) == disabled.resources(group)


def test_the_construct_opens_the_ports_of_enabled_protocols():
    stack = new_stack()
    vpc = imported_vpc(stack)
    admitted, granted = (ec2.SecurityGroup(stack, name, vpc=vpc) for name in ("Admitted", "Granted"))
    cluster = RabbitMqCluster(
        stack,
        "Broker",
        vpc=vpc,
        protocols={"stream": True, "mqtt": True},
        client_security_groups=[admitted],
        virtual_hosts={"shop": {"owner": "checkout"}},
        users={"orders": {"virtual_host": "shop"}},
    )
    cluster.user("orders").grant_connect(granted)
    assert {name: one.port for name, one in cluster.endpoints.items()} == {"amqp": 5671, "stream": 5551, "mqtt": 8883}
    with pytest.raises(ValueError, match=r"no field 'stomp_port'.*mqtt_username"):
        cluster.user("orders").ecs_secret("stomp_port")
    rules = of_type(template_of(stack), "EC2::SecurityGroupIngress").values()
    for name in ("Admitted", "Granted"):
        ports = {(one["FromPort"], one["ToPort"]) for one in rules if name in str(one["SourceSecurityGroupId"])}
        assert ports == {(5671, 5671), (5548, 5551), (8883, 8883)}
