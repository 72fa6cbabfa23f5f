"""A lab of its own, deployed with the plain CDK CLI from a release or from a copy of the working tree."""

import json
import subprocess
import sys
import time
from contextlib import contextmanager

import yaml

from rabbitmq_ec2.lab.paths import LabPaths
from rabbitmq_ec2.operations.clients.aws import process_environment
from rabbitmq_ec2.settings.lab_release import apply_lab_release
from rabbitmq_ec2.settings.load import load_environment
from tests.lab.deployed import PROJECT, Lab, copy_project, wait_until_ready
from tests.lab.observers import Publisher, Serving
from tests.releases import FIRST, check_out


class Checkouts:
    """A release and the working tree, both with the release's own environment file. Without a release they are one."""

    def __init__(self, commit, directory, name, port):
        self.commit, self.name, self.new = commit, name, copy_project(directory / "new")
        self.old = check_out(commit, directory / "old") if commit else self.new
        self.settings = yaml.safe_load((self.old / "environments/local.yaml").read_text())
        self.settings |= {"name": name, "cluster_name": f"rabbitmq-{name}", "aws_endpoint": f"http://localhost:{port}"}
        apply_lab_release(self.settings)  # an earlier release does not read the variable
        self.settings["protection"]["retain_data"] = bool(commit)
        self.save(self.old)
        self.save(self.new)

    def save(self, project):
        (project / f"environments/{self.name}.yaml").write_text(json.dumps(self.settings))

    def lab(self):
        environment = load_environment(self.name, self.new / "environments")
        return Lab(environment, LabPaths.of(environment), "")

    def run(self, project, *command, succeeds=True):
        variables = process_environment(self.lab().environment) | {"PYTHONPATH": str(project)}
        done = subprocess.run(
            command, cwd=project, env=variables, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=2400
        )
        assert (done.returncode == 0) == succeeds, done.stdout + done.stderr
        return done.stdout + done.stderr

    def cdk(self, project, *arguments, succeeds=True):
        app = ("--app", f"{sys.executable} app.py", "--context", f"environment={self.name}", "--no-notices")
        return self.run(project, PROJECT / "node_modules/.bin/cdk", *arguments, *app, succeeds=succeeds)

    def deploy(self, project, succeeds=True):
        return self.cdk(project, "deploy", "--all", "--require-approval", "never", succeeds=succeeds)

    def stack_status(self):
        lab = self.lab()
        found = lab.deployment.aws.cloudformation.describe_stacks(StackName=lab.environment.stack_name("cluster"))
        return found["Stacks"][0]["StackStatus"]

    @contextmanager
    def patched(self, path, before, after):
        """A file of the working tree's copy, changed for a while."""
        file = self.new / path
        text = file.read_text()
        assert text.count(before) == 1, f"{path} has {before!r} {text.count(before)} times"
        file.write_text(text.replace(before, after))
        try:
            yield
        finally:
            file.write_text(text)

    def refusing(self, node):
        """The working tree's copy, with a bundle that boots on every node but one."""
        line = '    zone = host.metadata.must("placement/availability-zone")\n'
        refusal = (
            f'    if host.node == "{node}":\n        raise Refusal("broken on purpose", "test", "deploy another")\n'
        )
        return self.patched("rabbitmq_ec2/node/steps/identity.py", line, refusal + line)


@contextmanager
def deployed(commit, directory, name, port, change=lambda settings: None):
    checkouts = Checkouts(commit, directory, name, port)
    change(checkouts.settings)
    checkouts.save(checkouts.old)
    checkouts.save(checkouts.new)
    if commit == FIRST:
        # Its role names the stack by id while its nodes signal by name, which today's lab refuses.
        role = checkouts.old / "stacks/permissions.py"
        role.write_text(role.read_text().replace("resources=[stack.stack_id]", 'resources=["*"]'))
    lab = (checkouts.new, sys.executable, "-m", "rabbitmq_ec2.lab")
    checkouts.run(*lab, "up", "--env", name)
    try:
        checkouts.cdk(checkouts.old, "bootstrap")
        checkouts.deploy(checkouts.old)
        yield checkouts
    finally:
        checkouts.run(*lab, "down", "--env", name)


@contextmanager
def under_traffic(lab, queue):
    """Two nodes must serve throughout, all three be ready afterwards, and no confirmed message be lost."""
    with Serving(lab) as serving, Publisher(lab, queue) as publisher:
        publisher.serving, deadline = serving, time.monotonic() + 60
        while not (serving.history and publisher.account.confirmed):  # before the test's first fault
            assert time.monotonic() < deadline, "no traffic"
            time.sleep(0.1)
        yield publisher
        nodes = wait_until_ready(lab, lambda _: True)
    account = publisher.account
    print(f"{queue}: {len(account.confirmed)} confirmed, longest gap {account.longest_gap:.1f} s, {serving.went_away}")
    assert serving.fewest >= 2, serving.history
    assert publisher.lost(lambda name, count: lab.client("consume", nodes[0].address, name, count)) == set()


def templates(lab):
    """The content of the launch template of each group, and of each instance that is not terminating."""
    aws, found = lab.deployment.aws, {}
    for group in aws.autoscaling.describe_auto_scaling_groups()["AutoScalingGroups"]:
        live = [one for one in group["Instances"] if not one["LifecycleState"].startswith("Terminating")]
        found[group["AutoScalingGroupName"]] = [
            aws.ec2.describe_launch_template_versions(
                LaunchTemplateId=one["LaunchTemplate"]["LaunchTemplateId"], Versions=[one["LaunchTemplate"]["Version"]]
            )["LaunchTemplateVersions"][0]["LaunchTemplateData"]
            for one in (group, *live)
        ]
    return found
