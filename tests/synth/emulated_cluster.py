"""The real templates, deployed into an emulated AWS without hosts, for whoever asks what a role may do there."""

import json
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from types import SimpleNamespace

from moto.iam.models import Role

from rabbitmq_ec2.cluster import commands
from rabbitmq_ec2.cluster.clock import Clock
from rabbitmq_ec2.constructs.bundle import describe
from rabbitmq_ec2.node.tasks.issue_management_certificate import IssueManagementCertificate
from tests.synth.synthesis import Synthesis
from tests.unit.lab.emulated_aws import EmulatedAws, empty_aws


def deploy(synthesis: Synthesis) -> EmulatedAws:
    """An AWS with all stacks, and three instances that run as far as AWS can tell."""
    aws = empty_aws()
    bring_archives(aws, synthesis)
    for kind, template in synthesis.templates.items():
        name = synthesis.environment.stack_name(kind)
        aws.cloudformation.create_stack(StackName=name, TemplateURL=aws.upload(template))
        aws.settle()
        if kind == "cluster":
            _bring_up(aws, name, list(synthesis.resources("AWS::AutoScaling::AutoScalingGroup")))
            issue_management_certificate(aws, synthesis.environment)
        [stack] = aws.cloudformation.describe_stacks(StackName=name)["Stacks"]
        assert stack["StackStatus"] == "CREATE_COMPLETE", (name, aws.events(name)[:5])
    return aws


def bring_archives(aws: EmulatedAws, synthesis: Synthesis) -> None:
    """Publish the functions' archives, as `cdk deploy` would."""
    for function in synthesis.properties("AWS::Lambda::Function"):
        if bucket := function["Code"].get("S3Bucket"):
            if bucket not in {found["Name"] for found in aws.s3.list_buckets()["Buckets"]}:
                where = {"LocationConstraint": aws.emulator.region}
                aws.s3.create_bucket(Bucket=bucket, CreateBucketConfiguration=where)
            key = function["Code"]["S3Key"]
            aws.s3.put_object(Bucket=bucket, Key=key, Body=(synthesis.directory / f"asset.{key}").read_bytes())


def issue_management_certificate(aws, environment, clock=None):
    """Run a node agent's task, without which the load balancer would wait for its certificate."""
    instance = SimpleNamespace(secrets={"certificate_authority": f"{environment.cluster_name}/certificate-authority"})
    with tempfile.TemporaryDirectory() as scratch:
        host = SimpleNamespace(
            aws=aws,
            clock=clock or Clock(),
            cluster=describe(environment),
            instance=instance,
            paths=SimpleNamespace(run=Path(scratch)),
            run=commands.run,
        )
        IssueManagementCertificate(host)()


def without_hosts(resources):
    """Remove from a template's resources what would wait for a running node."""
    for name, resource in list(resources.items()):
        resource.pop("CreationPolicy", None)
        resource["DependsOn"] = [other for other in resource.get("DependsOn", []) if "NodeReplacement" not in other]
        if "NodeReplacement" in name:
            del resources[name]


def _bring_up(aws: EmulatedAws, stack: str, groups: Sequence[str]) -> None:
    """Each group is created after the signal of the one before."""
    for group in groups:
        aws.emulator.advance()
        for machine in aws.emulator.machines():
            aws.emulator.powered_on(machine.id)
        aws.cloudformation.signal_resource(StackName=stack, LogicalResourceId=group, UniqueId="ready", Status="SUCCESS")
    aws.emulator.advance()


def granted(role: Role) -> set[str]:
    """The actions that a role's policies name."""
    statements = [s for document in role.policies.values() for s in json.loads(document)["Statement"]]
    return {action for s in statements for action in ([s["Action"]] if isinstance(s["Action"], str) else s["Action"])}


def spare(role: Role, actions: set[str], refused: Callable[[str], set[str]]) -> set[str]:
    """Those of a role's actions that nobody misses: `refused` says what is refused in the work that needs an action."""
    whole, missed = dict(role.policies), set()
    for action in actions:
        role.policies.update({name: text.replace(f'"{action}"', '"none:None"') for name, text in whole.items()})
        missed |= refused(action) & {action}
        role.policies.update(whole)
    return actions - missed
