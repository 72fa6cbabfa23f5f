"""The CDK CLI deploys no RabbitMQ release with known vulnerabilities, and still destroys its stacks."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from rabbitmq_ec2 import RabbitMqCluster
from tests.synth.synthesis import PROJECT
from tests.synth.test_construct import imported_vpc, new_stack
from tests.synth.test_construct_in_apps import messages
from tests.unit.settings.environment_files import changed


def test_a_construct_has_an_error_that_names_the_patch():
    stack = new_stack()
    RabbitMqCluster(stack, "Broker", vpc=imported_vpc(stack), settings={"versions": {"rabbitmq": {"version": "4.3.8"}}})

    [error] = messages(stack, "aws:cdk:error")
    assert error.startswith("versions.rabbitmq.version: RabbitMQ 4.3.8")
    assert "`version: 4.3.9`" in error


def test_the_report_of_an_earlier_synthesis_does_not_repeat_a_corrected_error():
    stack = new_stack()
    report = Path(stack.node.root.outdir, "validation-report.json")
    report.write_text("{}")

    RabbitMqCluster(stack, "Broker", vpc=imported_vpc(stack))

    assert not report.exists()


@pytest.mark.drill
def test_the_cdk_cli_refuses_to_synthesize_and_to_deploy_but_not_to_destroy(aws, tmp_path):
    (tmp_path / "environments").mkdir()
    settings = changed("development", {"versions.rabbitmq.version": "4.3.8"})
    (tmp_path / "environments/development.yaml").write_text(json.dumps(settings))
    context = json.loads((PROJECT / "cdk.json").read_text())["context"] | {"environment": "development"}
    app = f"{sys.executable} {PROJECT / 'rabbitmq_ec2/operations/init/template/app.py'}"
    (tmp_path / "cdk.json").write_text(json.dumps({"app": app, "context": context}))
    variables = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")} | {
        "PYTHONPATH": str(PROJECT),
        "AWS_ENDPOINT_URL": f"http://localhost:{aws.port}",
        "AWS_REGION": "eu-west-1",
        "AWS_ACCESS_KEY_ID": "emulated",
        "AWS_SECRET_ACCESS_KEY": "emulated",
        "AWS_EC2_METADATA_DISABLED": "true",
        "CDK_DISABLE_CLI_TELEMETRY": "true",
        "CDK_DISABLE_VERSION_CHECK": "true",
    }

    def cdk(*arguments):
        command = [PROJECT / "node_modules/.bin/cdk", *arguments, "--no-notices"]
        options = {"cwd": tmp_path, "env": variables, "stdin": subprocess.DEVNULL, "timeout": 300}
        done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
        return done.returncode, done.stdout + done.stderr

    for arguments in (["synth", "--quiet"], ["deploy", "--all", "--require-approval", "never"]):
        code, output = cdk(*arguments)
        assert (code, "`version: 4.3.9`" in output) == (1, True), output
    assert aws.emulator.stacks() == []

    # It then stops, because the example's account is not the emulator's.
    _, output = cdk("destroy", "--all", "--force")
    assert "destroying... [1/6]" in output, output

    (tmp_path / "environments/development.yaml").write_text(json.dumps(settings).replace("4.3.8", "4.3.9"))
    code, output = cdk("synth", "--quiet")
    assert code == 0, output
