"""Whether a deployment replaces the nodes, and why: it does whenever their launch templates change."""

import io
import json
import re
import tarfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from rabbitmq_ec2.constructs.template_changes import references
from rabbitmq_ec2.operations.plan.model import Plan, Replacement
from rabbitmq_ec2.operations.plan.obstacles import Template, ending_resources, renewed
from rabbitmq_ec2.operations.plan.stacks import Versions, in_ascii, resources
from rabbitmq_ec2.operations.plan.wording import value

Download = Callable[[str, str], bytes]
"""Takes a bucket and a key."""

_PROPERTIES = {"InstanceType": "instance.type", "ImageId": "instance.ami"}

_SETTINGS = {
    "plain_amqp": "access.amqp.plain",
    "amqp_over_tls": "access.amqp.tls",
    "plugins": "broker.plugins",
    "config": "broker.config",
    "config_files": "broker.files",
    "plugin_parts_off": "broker.plugin_parts",
    "prometheus": "access.prometheus",
    "protocols": "access.protocols",
    "programs": "versions",
    "client_names": "the names in the nodes' certificates",
    "management_names": "the names in the management certificate",
    "config_secrets": "broker.secret_arns",
    "target_groups": "the load balancers' target groups",
}
"""The settings behind the fields of `cluster.json` and `instance.json`."""

_SCRIPT = re.compile(r"(?P<before>.*?)<< 'END_OF_INSTANCE'\n(?P<instance>\{.*?\})\nEND_OF_INSTANCE(?P<after>.*)", re.S)


def launch_templates(template: Template, cluster: str) -> dict[str, Any]:
    """The `LaunchTemplateData` of each node, by the node's name."""
    found = {}
    for resource in resources(template, "AWS::EC2::LaunchTemplate").values():
        data = resource.get("Properties", {}).get("LaunchTemplateData", {})
        specifications = [one for one in data.get("TagSpecifications", ()) if isinstance(one.get("Tags"), list)]
        tags = {str(tag.get("Key")): tag.get("Value") for one in specifications for tag in one["Tags"]}
        if tags.get("rabbitmq-cluster") == cluster and "rabbitmq-node" in tags:
            found[tags["rabbitmq-node"]] = data
    return found


def upgrade_check(template: Template, cluster: str) -> Mapping[str, Any]:
    """The properties of that resource, with `Versions` and `ProjectVersion`. Empty for an early release."""
    nodes = launch_templates(template, cluster).keys()
    checks = [one["Properties"] for one in resources(template, "Custom::RabbitMqUpgradeCheck").values()]
    return next((one for one in checks if nodes & set(one.get("Nodes", ()))), {})


def add_replacement(plan: Plan, stack: Versions, region: str, download: Download) -> None:
    """`stack` has the cluster's nodes."""
    old, new = (launch_templates(in_ascii(template), plan.cluster) for template in (stack.before, stack.after))
    ending = ending_resources(in_ascii(stack.before["Resources"]), in_ascii(stack.after["Resources"]), region)
    nodes = sorted(node for node in old.keys() & new.keys() if old[node] != renewed(new[node], ending))

    if nodes:
        before, after = old[nodes[0]], new[nodes[0]]
        reasons = [*_machine(before, after), *_user_data(stack, plan.cluster, before, after, download)]
        reasons += [f"{name} {ending[name]}" for name in references(after) if name in ending]
        plan.replacement = Replacement(nodes, list(dict.fromkeys(reasons)) or ["their user data changes"])

    elif old and (parameters := set(references(list(new.values()))) & stack.after.get("Parameters", {}).keys()):
        plan.unseen.append(f"the nodes are replaced if the value of parameter {', '.join(sorted(parameters))} changes")


def _machine(before: Mapping[str, Any], after: Mapping[str, Any]) -> Iterator[str]:
    for name in {**before, **after}:
        old, new = before.get(name), after.get(name)
        if old == new or name == "UserData":
            continue

        if name in _PROPERTIES:
            yield f"{_PROPERTIES[name]} {value(old)} -> {value(new)}"
        elif name == "BlockDeviceMappings" and _root_size(old) != _root_size(new):
            yield f"instance.root_volume_gib {value(_root_size(old))} -> {value(_root_size(new))}"
        else:
            yield f"a change of {'launch_tags' if name == 'TagSpecifications' else f'{name} in the launch template'}"


def _root_size(mappings: Any) -> Any:
    return mappings[0].get("Ebs", {}).get("VolumeSize") if mappings else None


def _user_data(
    stack: Versions, cluster: str, before: Mapping[str, Any], after: Mapping[str, Any], download: Download
) -> Iterator[str]:
    old, new = (_SCRIPT.fullmatch(_flat(data.get("UserData"))) for data in (before, after))
    if not (old and new):
        return

    checks = [upgrade_check(template, cluster) for template in (stack.before, stack.after)]
    releases = [check.get("ProjectVersion") for check in checks]
    software = "this project's code on the nodes changes"
    software += f" (rabbitmq-ec2 {releases[0]} -> {releases[1]})" if releases[0] != releases[1] else ""

    # The user's own script is a variable at the top.
    own = [script["before"].rpartition("\n# User-data of")[0] for script in (old, new)]
    if own[0] != own[1]:
        yield "a change of instance.user_data"
    if old["before"].removeprefix(own[0]) + old["after"] != new["before"].removeprefix(own[1]) + new["after"]:
        yield software

    try:
        instances = [json.loads(script["instance"]) for script in (old, new)]
    except ValueError:
        return

    bundles = [instance.pop("bundle") for instance in instances]
    yield from _changed_fields(*instances)
    if bundles[0]["sha256"] == bundles[1]["sha256"]:
        return

    versions = [check.get("Versions", {}) for check in checks]
    upgrades = [
        f"{name} {versions[0].get(name)} -> {to}" for name, to in versions[1].items() if versions[0].get(name) != to
    ]
    yield from upgrades

    # The deployed bundle tells which setting it is. Reading it is optional, and `cdk gc` may have deleted it.
    with suppress(BotoCoreError, ClientError, OSError, LookupError, ValueError, tarfile.TarError):
        deployed = _members(download(bundles[0]["bucket"], bundles[0]["key"]))
        wanted = _members(stack.stack.assets[bundles[1]["key"]].read_bytes())
        yield from _changed_fields(*(json.loads(members.pop("cluster.json")) for members in (deployed, wanted)))
        yield from [software] if deployed != wanted else []
        return

    if releases[0] != releases[1]:
        yield f"{software}, or the settings under broker, versions or access do"
    elif not upgrades:
        yield "a change of the settings under broker, versions or access, or of this project's code"


def _changed_fields(before: Mapping[str, Any], after: Mapping[str, Any]) -> Iterator[str]:
    """Names the keys of a mapping and not their values, which can be long or confidential."""
    for name in sorted(before.keys() & after.keys()):
        old, new = before[name], after[name]
        setting = _SETTINGS.get(name, f"the nodes' setting {name}")
        if old == new:
            continue

        if isinstance(old, dict) and isinstance(new, dict):
            keys = [key for key in sorted({**old, **new}) if old.get(key) != new.get(key)]
            yield f"a change of {setting} ({', '.join(keys)})"
        elif name in ("plain_amqp", "amqp_over_tls", "plugins", "protocols"):
            yield f"{setting} {value(old)} -> {value(new)}"
        else:
            yield f"a change of {setting}"


def _flat(value: Any) -> str:
    """Text with a word in place of each reference."""
    match value:
        case {"Fn::Base64": inner}:
            return _flat(inner)
        case {"Fn::Join": [str(separator), list(parts)]}:
            return separator.join(map(_flat, parts))
        case str():
            return value
    return re.sub(r"\W+", "-", json.dumps(value, sort_keys=True))


def _members(archive: bytes) -> dict[str, bytes]:
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        return {member.name: file.read() for member in tar if (file := tar.extractfile(member))}
