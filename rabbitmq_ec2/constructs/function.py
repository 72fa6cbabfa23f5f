"""What the cluster's Lambda functions have in common."""

from collections.abc import Mapping, Sequence
from typing import Any

import aws_cdk as cdk
from aws_cdk import aws_events as events
from aws_cdk import aws_iam as iam
from aws_cdk import aws_lambda as lambda_
from aws_cdk import aws_logs as logs
from constructs import Construct


def function_log(scope: Construct) -> logs.LogGroup:
    """A log group that is deleted with its function."""
    return logs.LogGroup(scope, "Log", retention=logs.RetentionDays.ONE_MONTH, removal_policy=cdk.RemovalPolicy.DESTROY)


def function_role(
    scope: Construct, policy_name: str, statements: Sequence[iam.PolicyStatement], description: str | None = None
) -> iam.Role:
    """A role whose only permissions are `statements`, in an inline policy."""
    service, policy = iam.ServicePrincipal("lambda.amazonaws.com"), iam.PolicyDocument(statements=statements)
    return iam.Role(scope, "Role", assumed_by=service, description=description, inline_policies={policy_name: policy})


def python_function(
    scope: Construct, role: iam.Role, log_group: logs.LogGroup, variables: Mapping[str, str] | None = None, **props: Any
) -> lambda_.CfnFunction:
    """`variables` are its environment variables, and `props` the other arguments of `CfnFunction`."""
    return lambda_.CfnFunction(
        scope,
        "Function",
        runtime=lambda_.Runtime.PYTHON_3_14.name,
        role=role.role_arn,
        logging_config=lambda_.CfnFunction.LoggingConfigProperty(log_group=log_group.log_group_name),
        environment=lambda_.CfnFunction.EnvironmentProperty(variables=variables) if variables else None,
        **props,
    )


def invoke_on_schedule(
    scope: Construct,
    id: str,
    function: lambda_.CfnFunction,
    *,
    target: str,
    every: str,
    description: str | None = None,
    event: str | None = None,
) -> None:
    """An EventBridge rule that invokes `function`. `target` is the target's ID, and `every` a rate: `5 minutes`.

    `event` is JSON that the function gets instead of EventBridge's own event.
    """
    targets = [events.CfnRule.TargetProperty(id=target, arn=function.attr_arn, input=event)]
    rule = events.CfnRule(scope, id, description=description, schedule_expression=f"rate({every})", targets=targets)
    lambda_.CfnPermission(
        scope,
        "MayBeCalled",
        action="lambda:InvokeFunction",
        function_name=function.attr_arn,
        principal="events.amazonaws.com",
        source_arn=rule.attr_arn,
    )
