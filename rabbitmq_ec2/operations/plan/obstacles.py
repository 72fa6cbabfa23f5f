"""Changes that CloudFormation could not make, found before it is asked: the new templates against the deployed ones.

One stack cannot take back or replace what another one imports, and nothing that has a fixed name can be replaced. The
settings never ask for that, except where AWS has no way: another network, other zones, another name of the cluster.
"""

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from rabbitmq_ec2.constructs.template_changes import exports_in_use, imports, name_property, references, replaced_for
from rabbitmq_ec2.custom_resources.placement_check import STORAGE_PARAMETERS, storage_change
from rabbitmq_ec2.operations.clients.aws import Aws
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.stacks import all_stacks, read_stacks
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.plan.throughput import refuse_lowering
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.findings import shown

Template = Mapping[str, Any]

_PARAMETER = "AWS::SSM::Parameter"

REMEDY = (
    "Revert the change. A different network, zone or name requires a new cluster: copy the file, give it its own "
    "name, cluster_name and network, deploy it, and migrate the applications."
)


def refuse_impossible(environment: Environment, aws: Aws, assembly: Path) -> None:
    """Raises OperationError if CloudFormation would refuse what is in `assembly`, the folder of synthesised templates,
    or would take throughput away that was provisioned past the template.

    Reads only: the list of stacks, the template of each one that this environment has deployed, and the file system.
    """
    deployed = {
        name: document(aws.cloudformation.get_template(StackName=name)["TemplateBody"])
        for name, stack in read_stacks(environment, aws).items()
        if stack.is_created
    }
    refuse_change(environment, aws, deployed, dict(_synthesised(assembly)))


def refuse_change(
    environment: Environment, aws: Aws, deployed: Mapping[str, Template], wanted: Mapping[str, Template]
) -> None:
    """The same for templates by the names of their stacks."""
    storage = environment.stack_name("storage")
    resources = deployed.get(storage, {}).get("Resources", {}).values()
    published = {one["Properties"]["Name"].rpartition("/")[2] for one in resources if one["Type"] == _PARAMETER}
    for kind, parameter in STORAGE_PARAMETERS.items():
        if parameter in published and kind != environment.storage_kind:
            error = storage_change(environment.cluster_name, kind, environment.storage_kind)
            raise OperationError(error.what, error.remedy, ExitCode.REFUSED)
    problems = obstacles(deployed, wanted, environment.region)
    if not deployed:
        others = sorted(s.name for s in all_stacks(aws) if s.is_created and environment.signature in s.description)
        problems += [f"{name}: deployed from this file under a different cluster_name" for name in others]
    if problems:
        raise OperationError(
            "\n  ".join(["CloudFormation cannot apply this change:", *problems]), REMEDY, ExitCode.REFUSED
        )
    if storage in deployed and storage in wanted:
        refuse_lowering(Deployment(environment, aws), deployed[storage], wanted[storage])


def _synthesised(assembly: Path) -> Iterator[tuple[str, Template]]:
    """Stacks by name, as the manifest lists them: templates of earlier syntheses may lie beside them."""
    for name, artifact in json.loads((assembly / "manifest.json").read_text())["artifacts"].items():
        if artifact["type"] == "aws:cloudformation:stack":
            yield name, json.loads((assembly / artifact["properties"]["templateFile"]).read_text())


def obstacles(deployed: Mapping[str, Template], wanted: Mapping[str, Template], region: str) -> list[str]:
    """What CloudFormation would stop at, given the templates by the names of their stacks.

    Of stacks that import from each other only the first one's: the others' follow from them.
    """
    importers = {name: stack for stack, template in deployed.items() for name in imports(template)}
    found = {
        stack: list(_obstacles(deployed[stack], template, region, importers))
        for stack, template in wanted.items()
        if stack in deployed
    }
    exporters = {name: stack for stack, template in deployed.items() for name in _exports(template)}
    return [
        f"{stack}: {problem}"
        for stack, problems in found.items()
        if not any(found.get(exporters.get(name, "")) for name in imports(deployed[stack]))
        for problem in problems
    ]


def _obstacles(before: Template, now: Template, region: str, importers: Mapping[str, str]) -> Iterator[str]:
    ends = ending_resources(before["Resources"], now["Resources"], region)
    for logical_id, end in ends.items():
        if logical_id in now["Resources"]:
            name = name_property(now["Resources"][logical_id]["Type"], region)
            old, new = (template["Resources"][logical_id].get("Properties", {}).get(name) for template in (before, now))
            if new is not None and old == new:
                yield f"{logical_id} {end}, which is impossible for a resource with a fixed name, {shown(new)}"
    exported, users = _exports(before), dict[str, set[str]]()
    exported_now = {name: renewed(value, ends) for name, value in _exports(now).items()}
    for name, importer in exports_in_use(exported, exported_now, importers):
        for logical_id in references(exported[name]):
            users.setdefault(logical_id, set()).add(importer)
    for logical_id, stacks in users.items():
        yield f"{logical_id} {ends.get(logical_id, 'is exported no more')}, and {', '.join(sorted(stacks))} uses it"
    yield from _zones(before, now)


def _zones(before: Template, now: Template) -> Iterator[str]:
    """A VPC has one private zone of a name. Where records were in somebody's zone, none can be created beside it."""
    for logical_id, zone in now["Resources"].items():
        if zone["Type"] == "AWS::Route53::HostedZone" and logical_id not in before["Resources"]:
            name = zone["Properties"]["Name"]
            for record in before["Resources"].values():
                known = record.get("Properties", {})
                if record["Type"] == "AWS::Route53::RecordSet" and known["Name"].endswith(f".{name}"):
                    yield f"{logical_id} would be created, but the VPC has a zone {name}, {known['HostedZoneId']}"
                    break


def ending_resources(before: Template, now: Template, region: str) -> dict[str, str]:
    """Resources that would be deleted or replaced, with the reason; and those that refer to them and cannot change."""
    ends: dict[str, str] = {}
    while more := {
        logical_id: end
        for logical_id, resource in before.items()
        if logical_id not in ends and (end := _end(resource, now.get(logical_id), ends, region))
    }:
        ends |= more
    return ends


def _end(before: Template, now: Template | None, ends: Mapping[str, str], region: str) -> str | None:
    if now is None:
        return "would be deleted"
    old, new = before.get("Properties", {}), now.get("Properties", {})
    marked = renewed(new, ends)
    changes = [
        f"its {name} would change" if marked.get(name) != new.get(name) else _change(name, old.get(name), new.get(name))
        for name in dict.fromkeys(path.partition(".")[0] for path in replaced_for(before["Type"], region, old, marked))
    ]
    return f"would be replaced ({'; '.join(changes)})" if changes else None


def _change(name: str, old: Any, new: Any) -> str:
    """Names the innermost values that differ, because `shown` would cut them out of a long property."""
    if not (isinstance(old, Mapping) and isinstance(new, Mapping)):
        return f"{name} changes from {shown(old)} to {shown(new)}"
    keys = [key for key in {**old, **new} if old.get(key) != new.get(key)]
    return "; ".join(_change(f"{name}.{key}", old.get(key), new.get(key)) for key in keys)


def renewed(value: Any, ends: Mapping[str, str]) -> Any:
    """`value`, so changed that it differs from before wherever it refers to one of the resources that end."""
    if isinstance(value, list):
        return [renewed(item, ends) for item in value]
    if not isinstance(value, Mapping):
        return value
    if value.keys() & {"Ref", "Fn::GetAtt", "Fn::Sub"} and ends.keys() & set(references(value)):
        return {"another": value}
    return {key: renewed(item, ends) for key, item in value.items()}


def _exports(template: Template) -> dict[str, Any]:
    outputs = template.get("Outputs", {}).values()
    return {output["Export"]["Name"]: output["Value"] for output in outputs if "Export" in output}


def document(body: Any) -> Template:
    """boto3 parses a JSON template into OrderedDicts, which messages would show as such."""
    parsed: Template = json.loads(body if isinstance(body, str) else json.dumps(body))
    return parsed
