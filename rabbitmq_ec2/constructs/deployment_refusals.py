"""Stops the CDK CLI from deploying settings that `check` refuses."""

from pathlib import Path

import aws_cdk as cdk
from constructs import Construct

from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.load import deployment_refusals


def annotate_refusals(scope: Construct, environment: Environment) -> None:
    """As errors and not as an exception, because `cdk destroy` runs the app too, and ignores them."""
    # The CDK writes no report when it finds nothing, so its CLI would repeat an error that has been corrected.
    if isinstance(app := scope.node.root, cdk.Stage):
        Path(app.outdir, "validation-report.json").unlink(missing_ok=True)

    for refusal in deployment_refusals(environment):
        cdk.Annotations.of(scope).add_error(refusal)
