"""From the arguments of `RabbitMqCluster` to an `Environment`, checked by the rules of environment files."""

import functools
import hashlib
import itertools
import json
import os
import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Literal

import aws_cdk as cdk
from constructs import Construct
from pydantic import BaseModel

from rabbitmq_ec2.constructs import lookups
from rabbitmq_ec2.constructs.units import in_unit
from rabbitmq_ec2.constructs.version_completion import complete_versions
from rabbitmq_ec2.settings import published
from rabbitmq_ec2.settings.checked_file import check
from rabbitmq_ec2.settings.construct_refusals import NOT_SETTINGS
from rabbitmq_ec2.settings.default_versions import AWS_VERSIONS, LAB_VERSIONS
from rabbitmq_ec2.settings.environment import EMULATED_ACCOUNT, Environment
from rabbitmq_ec2.settings.findings import EnvironmentErrors, Finding, Path, field_name
from rabbitmq_ec2.settings.lab_release import apply_lab_release
from rabbitmq_ec2.settings.load import RULES
from rabbitmq_ec2.settings.rules.environment import emulation_is_certain
from rabbitmq_ec2.settings.rules.existing_resources import somebody_is_allowed
from rabbitmq_ec2.settings.yaml_document import Document

_UUID = "00000000-0000-0000-0000-{n:012}"
_STAND_INS = {
    "id": "vpc-{n:017}",
    "subnets": "subnet-{n:017}",
    "cidr": "100.127.{octet}.0/24",
    "allowed_cidrs": "100.127.{octet}.0/24",
    "allowed_security_groups": "sg-{n:017}",
    "ami": "ami-{n:017}",
    "file_system_id": "fs-{n:017}",
    "zone_id": "Z{n:020}",
    "certificate_arn": "arn:aws:acm:{region}:{account}:certificate/" + _UUID,
    "kms_key_arn": "arn:aws:kms:{region}:{account}:key/" + _UUID,
    "copy_vault_arn": "arn:aws:backup:{region}:{account}:backup-vault:" + _UUID,
    "secret_arns": "arn:aws:secretsmanager:{region}:{account}:secret:" + _UUID,
    "topic_arn": "arn:aws:sns:{region}:{account}:" + _UUID,
    "managed_policy_arns": "arn:aws:iam::{account}:policy/" + _UUID,
    "permissions_boundary_arn": "arn:aws:iam::{account}:policy/" + _UUID,
}
"""The settings that may be tokens, each with a valid value that stands in for a token or a placeholder."""

_NAME_METADATA = "rabbitmq-ec2:cluster"
_MAX_DEFAULT_NAME = 40

_is_token = functools.cache(cdk.Token.is_unresolved)  # each call is a round trip to Node.js


def refusal(scope: Construct, field: str, reason: str, remedy: str) -> EnvironmentErrors:
    """The error for one wrong argument of the construct `scope`."""
    return EnvironmentErrors([Finding("fault", scope.node.path, reason, remedy, field)])


def require_account_and_region(scope: Construct) -> None:
    """Raise EnvironmentErrors in an environment-agnostic stack."""
    stack = cdk.Stack.of(scope)
    if cdk.Token.is_unresolved(stack.account) or cdk.Token.is_unresolved(stack.region):
        reason = "the stack is environment-agnostic, but nodes are named after their AZs"
        raise refusal(scope, "env", reason, "Give the stack env=Environment(account=..., region=...).")


class CheckedSettings:
    """The defaults, overridden by `settings` and by `arguments`, whose keys are dotted paths and None means unset.

    Raises EnvironmentErrors with every problem.
    """

    environment: Environment

    is_default_version = True
    """Whether the settings name no RabbitMQ version."""

    is_provisional = False
    """Whether a lookup's placeholder made the settings invalid. `environment` then has the last valid ones or the
    defaults, and errors wait for the next synthesis pass."""

    def __init__(self, scope: Construct, arguments: Mapping[str, Any], settings: Mapping[str, Any]) -> None:
        self._scope, self._reader = scope, _Reader(scope)
        self._data: dict[str, Any] = {}
        self._network = {key: arguments[key] for key in ("availability_zones", "vpc") if key in arguments}
        self._accept(self._merge(arguments, settings))
        stack, root = cdk.Stack.of(scope), scope.node.root.node
        identity = f"{stack.account}/{stack.region}/{self.environment.cluster_name}"
        if any(entry.type == _NAME_METADATA and entry.data == identity for entry in root.metadata):
            reason = "another cluster in this account and region has this name"
            raise refusal(scope, "cluster_name", reason, "Choose another.")
        if not self.is_provisional:
            root.add_metadata(_NAME_METADATA, identity)

    def add(self, section: Literal["virtual_hosts", "users"], name: str, values: Mapping[str, Any]) -> None:
        """Declare one more. Raises EnvironmentErrors, and then changes nothing."""
        declared = self._data.get(section, {})
        if name in declared:
            raise refusal(self._scope, field_name((section, name)), "already declared", "Keep one declaration.")
        if not self.is_provisional:
            self._accept(self._data | {section: declared | self._reader.read({name: values}, (section,))})

    def _merge(self, arguments: Mapping[str, Any], settings: Mapping[str, Any]) -> dict[str, Any]:
        reader = self._reader
        data: dict[str, Any] = reader.read(settings, ())
        for key in NOT_SETTINGS.keys() & data.keys():
            reader.refuse((key,), "not a setting of the construct", NOT_SETTINGS[key])
            del data[key]
        for dotted, value in arguments.items():
            path = tuple(dotted.split("."))
            if value is not None and not _set_default(data, path, reader.read(value, path)):
                reader.refuse(path, "given both as an argument and in settings", "Keep one.")
        _fill(data, _defaults(self._scope, data))
        if isinstance(data["versions"], dict):
            server = data["versions"].get("rabbitmq")
            self.is_default_version = not (isinstance(server, dict) and "version" in server)
            instance_type = str(data["instance"]["type"]) if isinstance(data["instance"], dict) else ""
            defaults = LAB_VERSIONS if data["aws_endpoint"] else AWS_VERSIONS
            for missing in complete_versions(data["versions"], defaults, instance_type):
                reader.refuse(missing.path, missing.reason, missing.remedy)
                reader.explained.add(field_name((*missing.path[:-1], "source")))
        apply_lab_release(data)
        return data

    def _accept(self, data: dict[str, Any]) -> None:
        reader = self._reader
        try:
            environment = self._check(data)
        except EnvironmentErrors:
            if not reader.kept_placeholder:
                raise
            self.is_provisional = True
            data = self._data or self._merge(self._network, {})
            environment = self._check(data)
        if reader.placeholders:
            replaced = reader.replaced_placeholder or self.is_provisional
            lookups.forbid_deployment(self._scope, reader.placeholders, replaced=replaced)
        self._data = data
        with_tokens: Environment = reader.restore(environment)
        self.environment = with_tokens.model_copy(update={"name": published.PREFIX + environment.cluster_name})

    def _check(self, data: dict[str, Any]) -> Environment:
        reader, where = self._reader, self._scope.node.path
        findings, reader.findings = reader.findings, []
        # `connections` admits clients later. Unit tests commonly use the documentation account without a lab.
        skipped = [somebody_is_allowed, *([] if data["aws_endpoint"] else [emulation_is_certain])]
        try:
            environment = check(Environment, Document(data["name"], data), [r for r in RULES if r not in skipped])
        except EnvironmentErrors as errors:
            known = {finding.field for finding in findings} | reader.explained
            others = [replace(one, where=where) for one in errors.findings if one.field not in known]
            raise EnvironmentErrors([*findings, *others]) from None
        if (size := len(json.dumps(published.to_document(environment)))) > published.MAX_BYTES:
            reason = f"{size} bytes of settings; their SSM parameter holds {published.MAX_BYTES}"
            remedy = "Use Tags.of() for tags, and `connections` for long lists of peers."
            findings += refusal(self._scope, "settings", reason, remedy).findings
        if findings:
            raise EnvironmentErrors(findings)
        return environment


def _defaults(scope: Construct, data: Mapping[str, Any]) -> dict[str, Any]:
    stack = cdk.Stack.of(scope)
    # `rabbitmq-ec2 lab exec` sets the variable.
    lab = data.get("aws_endpoint", os.environ.get("AWS_ENDPOINT_URL") if stack.account == EMULATED_ACCOUNT else None)
    efs = data["efs"] if isinstance(data.get("efs"), dict) else {}
    protection = data["protection"] if isinstance(data.get("protection"), dict) else {}
    provisioned = efs.get("throughput_mode", "provisioned") == "provisioned"
    throughput = {"throughput_mode": "provisioned", "provisioned_mibps": 32} if provisioned else {}
    return {
        "name": "construct",
        "cluster_name": _default_name(scope),
        "tier": "staging",
        "account": stack.account,
        "region": stack.region,
        "aws_endpoint": lab,
        "bootstrap_qualifier": stack.synthesizer.bootstrap_qualifier,
        "instance": {"type": "m7i.large"},
        "versions": {},
        **({"efs": throughput} if data.get("ebs") is None else {}),
        "access": {"amqp": {"plain": False, "tls": True}, "management": {}},
        "protection": {"termination": protection.get("retain_data") is not False},
    }


def _default_name(scope: Construct) -> str:
    """STACK-ID in lower case. A hash replaces what does not fit into a host name."""
    stack = cdk.Stack.of(scope)
    while stack.nested_stack_parent:
        stack = stack.nested_stack_parent
    path = stack.stack_name + scope.node.path.removeprefix(stack.node.path)
    name = re.sub("[^a-z0-9]+", "-", path.lower()).strip("-")
    if len(name) <= _MAX_DEFAULT_NAME:
        return name
    return f"{name[: _MAX_DEFAULT_NAME - 9].rstrip('-')}-{hashlib.sha256(path.encode()).hexdigest()[:8]}"


def _set_default(data: Any, path: Path, value: Any) -> bool:
    """Set `path` unless it has a value; whether it was set."""
    if not isinstance(data, dict) or (len(path) == 1 and path[0] in data):
        return False
    if len(path) > 1:
        return _set_default(data.setdefault(path[0], {}), path[1:], value)
    data[path[0]] = value
    return True


def _fill(data: dict[str, Any], defaults: Mapping[str, Any]) -> None:
    for key, default in defaults.items():
        given = data.setdefault(key, default)
        if isinstance(given, dict) and isinstance(default, dict):
            _fill(given, default)


class _Reader:
    """Copies the caller's values with stand-ins for tokens and placeholders, and puts the tokens back afterwards."""

    def __init__(self, scope: Construct) -> None:
        self._scope = scope
        self._tokens: dict[str, str] = {}
        self._numbers = itertools.count()
        self.findings: list[Finding] = []
        self.explained: set[str] = set()
        """Fields whose finding would repeat one of `findings`."""
        self.placeholders: list[str] = []
        self.kept_placeholder = self.replaced_placeholder = False

    def refuse(self, path: Path, reason: str, remedy: str) -> None:
        self.findings += refusal(self._scope, field_name(path), reason, remedy).findings

    def read(self, value: Any, path: Path) -> Any:
        if isinstance(value, Mapping):
            for key in filter(lookups.is_placeholder, value):
                self.placeholders.append(field_name((*path, key)))
                self.kept_placeholder = True
            return {key: self.read(item, (*path, key)) for key, item in value.items()}
        if isinstance(value, list | tuple):
            return [self.read(item, (*path, index)) for index, item in enumerate(value)]
        if isinstance(value, cdk.Duration | cdk.Size):
            try:
                return in_unit(value, str(path[-1]))
            except ValueError as error:
                self.refuse(path, str(error), "Pass a literal value in the setting's unit.")
                return value
        pattern = _STAND_INS.get(str(path[-1])) or _STAND_INS.get(str(path[-2:][0]))
        if path[0] in ("virtual_hosts", "users") and path[-2:] != ("monitoring", "topic_arn"):
            pattern = None  # the user's own names, which may resemble a setting's
        is_token = isinstance(value, str | int | float) and _is_token(value)
        # The CDK's own constructs accept these two, so the template can keep them as it keeps a token.
        is_harmless = (path[-1], value) == ("zone_id", lookups.ZONE_ID) or (
            path == ("kms_key_arn",) and str(value).endswith(lookups.KEY_ID)
        )
        if is_harmless or lookups.is_placeholder(value, is_id=bool(pattern)):
            self.placeholders.append(field_name(path))
            if pattern and not is_harmless:
                self.replaced_placeholder = True
                return self._stand_in(pattern)
            self.kept_placeholder |= not is_harmless
        if not (is_token or is_harmless) or "user_data" in path:
            return value
        if pattern is None or not isinstance(value, str):
            self.refuse(path, "a token, but this value must be known at synthesis", "Pass a literal value.")
            return value
        self._tokens[stand_in := self._stand_in(pattern)] = value
        return stand_in

    def _stand_in(self, pattern: str) -> str:
        stack, number = cdk.Stack.of(self._scope), next(self._numbers)
        return pattern.format(n=number, octet=number % 256, region=stack.region, account=stack.account)

    def restore(self, value: Any) -> Any:
        if isinstance(value, BaseModel):
            return value.model_copy(update={key: self.restore(getattr(value, key)) for key in value.model_fields_set})
        if isinstance(value, dict):
            return {key: self.restore(item) for key, item in value.items()}
        if isinstance(value, tuple):
            return tuple(map(self.restore, value))
        return self._tokens.get(value, value) if isinstance(value, str) else value
