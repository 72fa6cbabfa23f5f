"""The stacks of a cloud assembly, each with the template that CloudFormation has now."""

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from rabbitmq_ec2.operations.clients.aws import Aws, none_if
from rabbitmq_ec2.operations.clients.stacks import all_stacks
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.plan.model import StackChange
from rabbitmq_ec2.operations.plan.obstacles import Template, document
from rabbitmq_ec2.operations.preflight.background import in_background

DECLARATIONS = "Custom::RabbitMqDeclarations"
_NESTED = "AWS::CloudFormation::Stack"


@dataclass(frozen=True)
class Synthesized:
    """A stack, or a nested stack with the logical IDs that lead to it from the stack `root`."""

    root: str
    nesting: tuple[str, ...]
    place: str
    """`aws://ACCOUNT/REGION`"""
    template: Template
    assets: Mapping[str, Path]
    """Files by their key in the CDK's bucket."""

    @property
    def name(self) -> str:
        return "/".join((self.root, *self.nesting))

    @property
    def clusters(self) -> list[str]:
        """The names of those whose teams it declares."""
        return [one["Properties"]["Cluster"] for one in resources(self.template, DECLARATIONS).values()]


@dataclass(frozen=True)
class Versions:
    """A stack before and after the deployment. `deployed` is None if it does not exist yet."""

    stack: Synthesized
    deployed: Template | None
    obstacle: str = ""
    """Why CloudFormation would not update it now."""

    @property
    def before(self) -> Template:
        return self.deployed or {"Resources": {}}

    @property
    def after(self) -> Template:
        return self.stack.template

    def change(self) -> StackChange | None:
        """None if the deployment leaves the stack as it is."""
        old, new = (_comparable(template["Resources"]) for template in (self.before, self.after))
        updated = sorted(name for name in old.keys() & new.keys() if old[name] != new[name])
        created, deleted = sorted(new.keys() - old.keys()), sorted(old.keys() - new.keys())

        has_other_outputs = in_ascii(self.before.get("Outputs")) != in_ascii(self.after.get("Outputs"))
        if not (created or updated or deleted or has_other_outputs):
            return None
        return StackChange(self.stack.name, self.deployed is None, created, updated, deleted)


def resources(template: Template, kind: str) -> dict[str, Any]:
    return {name: one for name, one in template.get("Resources", {}).items() if one["Type"] == kind}


def in_ascii(value: Any) -> Any:
    """GetTemplate returns a question mark for each other character: https://github.com/aws/aws-cdk/issues/10523"""
    return json.loads(re.sub(r"[^\x00-\x7f]", "?", json.dumps(value, ensure_ascii=False)))


def _comparable(found: Mapping[str, Any]) -> dict[str, Any]:
    kept = {name: one for name, one in found.items() if one["Type"] != "AWS::CDK::Metadata"}
    return {name: {**one, "Metadata": None} for name, one in in_ascii(kept).items()}


def read_assembly(directory: Path) -> list[Synthesized]:
    """With those of stages, and nested stacks. Raises OperationError."""
    try:
        return list(_stacks_in(directory))
    except (OSError, ValueError, LookupError, TypeError) as error:
        raise OperationError(
            f"{directory} is not a cloud assembly: {error}",
            "Pass the directory that `cdk synth` writes, which is cdk.out by default.",
            ExitCode.BAD_INPUT,
        ) from error


def _stacks_in(directory: Path) -> Iterator[Synthesized]:
    """As the manifest lists them, because templates of earlier syntheses may lie beside them."""
    artifacts = json.loads((directory / "manifest.json").read_bytes()).get("artifacts", {})
    assets = {
        destination["objectKey"]: directory / file["source"]["path"]
        for artifact in artifacts.values()
        if artifact["type"] == "cdk:asset-manifest"
        for file in json.loads((directory / artifact["properties"]["file"]).read_bytes()).get("files", {}).values()
        for destination in file["destinations"].values()
        if "path" in file["source"]
    }

    for name, artifact in artifacts.items():
        properties = artifact.get("properties", {})
        if artifact["type"] == "cdk:cloud-assembly":
            yield from _stacks_in(directory / properties["directoryName"])
        elif artifact["type"] == "aws:cloudformation:stack":
            template = json.loads((directory / properties["templateFile"]).read_bytes())
            stack = Synthesized(properties.get("stackName", name), (), artifact["environment"], template, assets)
            yield from _with_nested(stack)


def _with_nested(stack: Synthesized) -> Iterator[Synthesized]:
    yield stack
    for logical_id, resource in resources(stack.template, _NESTED).items():
        url = json.dumps(resource["Properties"].get("TemplateURL"))
        for file in (file for key, file in stack.assets.items() if key in url):
            nesting = (*stack.nesting, logical_id)
            template = json.loads(file.read_bytes())
            yield from _with_nested(Synthesized(stack.root, nesting, stack.place, template, stack.assets))


def with_deployed(stacks: list[Synthesized], aws: Aws) -> list[Versions]:
    """Reads the templates at the same time."""
    client = aws.cloudformation
    existing = {stack.name: stack for stack in all_stacks(aws) if stack.is_created}
    blocked = {name: f"stack {name} is {one.status}. {one.remedy}" for name, one in existing.items() if one.is_blocked}

    def deployed(stack: Synthesized) -> Template | None:
        if stack.root not in existing:
            return None

        name = stack.root
        for logical_id in stack.nesting:
            found = none_if(
                "ValidationError", client.describe_stack_resource, StackName=name, LogicalResourceId=logical_id
            )
            if not found or not (name := found["StackResourceDetail"].get("PhysicalResourceId", "")):
                return None
        return document(client.get_template(StackName=name)["TemplateBody"])

    templates = [in_background(deployed, stack) for stack in stacks]
    return [
        Versions(stack, template.result(), blocked.get(stack.root, ""))
        for stack, template in zip(stacks, templates, strict=True)
    ]
