"""Synthesis warns before the load balancer's security group exceeds its quota of inbound rules."""

import aws_cdk as cdk
from aws_cdk import aws_ec2 as ec2
from aws_cdk import aws_iam as iam

from rabbitmq_ec2 import RabbitMqCluster


def test_the_rule_beyond_the_quota_warns_and_a_shared_group_does_not(tmp_path):
    app = cdk.App(outdir=str(tmp_path), builtin_cloud_formation_validation=False)
    env = cdk.Environment(account="111122223333", region="eu-west-1")
    stack, clients = cdk.Stack(app, "Broker", env=env), cdk.Stack(app, "Clients", env=env)
    vpc = ec2.Vpc(stack, "Vpc")
    users = {"orders": {"virtual_host": "/"}}
    broker = RabbitMqCluster(stack, "Broker", vpc=vpc, protocols={"mqtt": True}, users=users)
    role = iam.Role(clients, "Role", assumed_by=iam.AccountRootPrincipal())
    groups = [ec2.SecurityGroup(clients, f"Service{number}", vpc=vpc) for number in range(31)]

    def warnings():
        [group] = broker.connections.security_groups
        return [entry.data for entry in group.node.metadata if "inbound rules" in str(entry.data)]

    for group in (*groups[:30], groups[0]):  # two protocols each
        broker.user("orders").grant_connect(role, group)
    assert warnings() == []

    broker.user("orders").grant_connect(role, groups[30])
    [warning] = warnings()
    assert "shared security group" in warning
