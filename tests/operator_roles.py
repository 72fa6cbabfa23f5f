"""IAM roles built from the tables of operator permissions in docs/security.md.

`python -m tests.operator_roles ARGUMENTS` is `rabbitmq-ec2` with the keys in the variable ROLE_KEYS. For a lab, the
command itself always uses the lab's administrator.
"""

import json
import os
import re
from dataclasses import dataclass
from pathlib import Path

import boto3

from rabbitmq_ec2 import cli
from rabbitmq_ec2.operations.clients import aws

MANUAL = Path(__file__).parents[1] / "docs/security.md"
OPERATIONS, DEPLOYMENTS = "## Operator permissions", "### Deployment permissions"
EVERY = "every command"
KEYS = "ROLE_KEYS"


@dataclass(frozen=True)
class Row:
    commands: list[str]
    actions: list[str]
    resource: str

    def names(self, line):
        """Whether a command line has one of the row's commands, with its subcommand and flags."""
        words = line.split()
        return any(name.split()[0] == words[0] and set(name.split()) <= set(words) for name in self.commands)


def _code(text):
    return re.findall(r"`(.+?)`", text)


def _section(heading):
    return MANUAL.read_text().partition(f"\n{heading}\n")[2].partition("\n#")[0]


def rows(*headings):
    found = []
    for heading in headings or (OPERATIONS, DEPLOYMENTS):
        table = [line.split("|")[1:-1] for line in _section(heading).splitlines() if line.startswith("|")]
        found += [Row(_code(who) or [who.strip()], _code(what), on.strip()) for who, what, on in table[2:]]
    return found


def without_credentials():
    [names] = re.findall(r"(?m)^(.*) need no AWS credentials", _section(OPERATIONS))
    return _code(names)


def _resources(deployment):
    """The ARNs that an operator would write for the words of the last column."""
    environment, parameter = deployment.environment, deployment.parameter
    cluster, here = environment.cluster_name, f"{environment.region}:{environment.account}"

    def bucket(name):
        return [f"arn:aws:s3:::{parameter(name)}{objects}" for objects in ("", "/*")]

    images = "parameter/aws/service/ami-amazon-linux-latest/*"
    secrets = f"arn:aws:secretsmanager:{here}:secret:{cluster}"
    return {
        "`*`": "*",
        "`alarm:*`": f"arn:aws:cloudwatch:{here}:alarm:*",
        "`role/cdk-*`": f"arn:aws:iam::{environment.account}:role/cdk-*",
        "`parameter/rabbitmq/<cluster>/*`": f"arn:aws:ssm:{here}:parameter/rabbitmq/{cluster}/*",
        "`parameter/cdk-bootstrap/*`": f"arn:aws:ssm:{here}:parameter/cdk-bootstrap/*",
        f"`{images}`": f"arn:aws:ssm:{environment.region}::{images}",
        "the node table": f"arn:aws:dynamodb:{here}:table/{parameter('node-table')}",
        "the log group: its ARN and `:*`": f"arn:aws:logs:{here}:log-group:{parameter('log-group')}:*",
        "the file system": f"arn:aws:elasticfilesystem:{here}:file-system/{parameter('file-system-id')}",
        "the administrator's secret": parameter("administrator-secret-arn"),
        "that user's secret": [f"{secrets}/monitoring-*", f"{secrets}/users/*"],
        "the cluster's secrets": f"{secrets}/*",
        "the cluster's stacks": f"arn:aws:cloudformation:{here}:stack/{cluster}-*",
        "the three groups": [
            f"arn:aws:autoscaling:{here}:autoScalingGroup:*:autoScalingGroupName/{node.name}"
            for node in environment.nodes
        ],
        "the Region's vaults and recovery points": f"arn:aws:backup:{here}:*",
        "the role in `restore-role-arn`": parameter("restore-role-arn"),
        "the role in `backup-reader-role-arn`": parameter("backup-reader-role-arn"),
        "`function:<cluster>-rotation` and `function:<cluster>-certificate`": [
            f"arn:aws:lambda:{here}:function:{cluster}-{purpose}" for purpose in ("rotation", "certificate")
        ],
        "the CDK's asset bucket": "arn:aws:s3:::cdk-*",
        "the bucket in `restore-bucket`": bucket("restore-bucket"),
        "the backup buckets": bucket("backup-bucket"),
        "the artifact bucket and its objects": bucket("artifact-bucket"),
    }


def assume_role(deployment, line, name):
    """Creates a role with only the rows of a command line. Returns the access key, secret and token of a session."""
    resources = _resources(deployment)
    granted = [row for row in rows() if row.commands == [EVERY] or row.names(line)]
    statements = [
        {"Effect": "Allow", "Action": row.actions, "Resource": resources[row.resource]}
        for row in granted
        if row.actions
    ]
    policy = {"Version": "2012-10-17", "Statement": statements}
    trust = {"Effect": "Allow", "Principal": {"AWS": deployment.environment.account}, "Action": "sts:AssumeRole"}

    iam = deployment.aws._client("iam")
    role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=json.dumps({"Statement": trust}))["Role"]
    iam.put_role_policy(RoleName=name, PolicyName="rows", PolicyDocument=json.dumps(policy))
    keys = deployment.aws.identity.assume_role(RoleArn=role["Arn"], RoleSessionName="operator")["Credentials"]
    return keys["AccessKeyId"], keys["SecretAccessKey"], keys["SessionToken"]


def _use(keys):
    session, process_environment = boto3.Session, aws.process_environment
    variables = dict(zip(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"), keys, strict=True))
    boto3.Session = lambda *_, **options: session(*keys, **options)
    aws.process_environment = lambda environment: process_environment(environment) | variables


if __name__ == "__main__":
    _use(os.environ[KEYS].split())
    cli.app(prog_name="rabbitmq-ec2")
