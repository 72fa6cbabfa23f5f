"""CloudFormation: applies a template to a stack, resource by resource.

moto compares templates as they are written. So a resource that refers to a changed one (a group whose launch template
has a new version) would stay as it was. Here the *resolved* properties are compared of every resource whose text has
changed, or something that it refers to. Where AWS replaces a resource, a new one is made first, and the old one is
deleted in the end. `UPDATES` says how the other changes are made. Resources that do not depend on each other change at
the same time.
"""

import logging
from collections.abc import Callable
from copy import copy
from dataclasses import dataclass
from typing import Any

from moto.autoscaling.models import FakeAutoScalingGroup
from moto.awslambda.models import LambdaFunction
from moto.cloudformation import parsing
from moto.cloudformation.models import Stack
from moto.cloudformation.parsing import clean_json
from moto.dynamodb.models.table import Table
from moto.ec2.models import ec2_backends
from moto.ec2.models.core import TaggedEC2Resource
from moto.ec2.models.elastic_block_store import Volume
from moto.ec2.models.security_groups import SecurityGroup
from moto.efs.models import FileSystem
from moto.elbv2.models import FakeLoadBalancer, FakeTargetGroup
from moto.kms.models import Key
from moto.logs.models import LogGroup
from moto.s3.models import FakeBucket

from rabbitmq_ec2.constructs.template_changes import name_property, references, replaced_for
from rabbitmq_ec2.lab.emulator import corrections, efs, elb, functions, in_use, logs, s3
from rabbitmq_ec2.lab.emulator.autoscaling import groups
from rabbitmq_ec2.lab.emulator.cloudformation import exports, rolling, security_groups, signals
from rabbitmq_ec2.lab.emulator.cloudformation.custom import CustomResource, is_custom
from rabbitmq_ec2.lab.emulator.cloudformation.deletion import delete_resource
from rabbitmq_ec2.lab.emulator.cloudformation.events import ResourceError, add_event, words
from rabbitmq_ec2.lab.emulator.cloudformation.names import refuse_taken
from rabbitmq_ec2.lab.emulator.cloudformation.properties import refuse_wrong
from rabbitmq_ec2.lab.emulator.cloudformation.resources import Resource, Unmodelled
from rabbitmq_ec2.lab.emulator.cloudformation.templates import (
    after,
    in_order,
    is_retained,
    refuse_failing_rules,
    seconds,
)
from rabbitmq_ec2.lab.emulator.ec2.volume_changes import update_volume
from rabbitmq_ec2.lab.emulator.overrides import around
from rabbitmq_ec2.lab.emulator.progress import Work, side_by_side
from rabbitmq_ec2.lab.emulator.refusals import Refused

log = logging.getLogger("lab.emulator")

Update = Callable[[Any, dict[str, Any]], None]

UPDATES: dict[type, Update] = {
    FakeAutoScalingGroup: groups.update_group,
    FakeLoadBalancer: elb.update_load_balancer,
    FakeTargetGroup: elb.update_target_group,
    FileSystem: efs.update_file_system,
    SecurityGroup: security_groups.update_group,
    Table: in_use.update_table,
    Key: corrections.update_key,
    FakeBucket: s3.update_bucket,
    LambdaFunction: functions.update_function,
    LogGroup: logs.update_log_group,
    Volume: update_volume,
}
"""How a resource of one of moto's types changes in place."""

MOTO_UPDATES_WELL = frozenset(
    {
        "AWS::CloudWatch::Dashboard",
        "AWS::EC2::LaunchTemplate",
        "AWS::ElasticLoadBalancingV2::Listener",
        "AWS::IAM::Policy",
        "AWS::IAM::Role",
        "AWS::KMS::Alias",
        "AWS::Route53::RecordSet",
        "AWS::SSM::Parameter",
    }
)
"""Types that moto updates well: it changes what it should, and keeps the physical id. For all others a change is logged
and not made."""

ROLLS = ("LaunchTemplate", "VPCZoneIdentifier")
"""Properties of a group for which its instances are replaced, if it has an update policy."""


@dataclass(frozen=True)
class Old:
    """A resource that is deleted in the end: it was replaced, or is no longer in the template."""

    resource: Any
    json: dict[str, Any]
    properties: dict[str, Any]
    is_retained: bool


class Application:
    """A template applied to a stack. After `run`, or when it has failed, `touched` says what it dealt with.

    With `only`, the other resources are left alone: a rollback undoes what was done and nothing else.
    """

    def __init__(self, stack: Stack, only: set[str] | None = None) -> None:
        self._stack, self._only = stack, only
        self._map = stack.resource_map
        self._json = self._map._resource_json_map
        self._parsed = self._map._parsed_resources
        self._resolved: dict[str, Any] = vars(self._map).setdefault("lab_resolved", {})
        """Properties of the stack's resources as they were when they were last created or changed."""
        self._leftovers: list[tuple[str, Old]] = vars(stack).setdefault("lab_leftovers", [])
        """New resources of an update that failed, which its rollback deletes in the end."""
        self.touched: set[str] = set()
        self._replaced: dict[str, Old] = {}
        self._changed: set[str] = set()

    def run(self) -> Work:
        """Create and change. What is in the template no more stays until `clean_up`."""
        template = self._stack.template_dict
        refuse_failing_rules(template)
        before = dict(self._map.resolved_parameters)
        self._map._template = template
        self._map.load_mapping()
        self._map.load_parameters()
        self._map.load_conditions()
        now = self._map.resolved_parameters
        self._changed = {name for name in now if now[name] != before.get(name)}
        self._map.tags.update(
            {"aws:cloudformation:stack-name": self._stack.name, "aws:cloudformation:stack-id": self._stack.stack_id}
        )
        exports.demand(self._stack)
        self._wanted = {
            logical_id: json
            for logical_id, json in template["Resources"].items()
            if "Condition" not in json or self._map.lazy_condition_map[json["Condition"]]
        }
        works = {
            logical_id: self._resource(logical_id, self._wanted[logical_id])
            for logical_id in in_order(self._wanted)
            if self._only is None or logical_id in self._only
        }
        yield from side_by_side(works, after(self._wanted))

    def clean_up(self) -> Work:
        """Delete what was replaced and what is in the template no more. What cannot be deleted stays, as in AWS."""
        going = [*self._leftovers, *self._replaced.items()]
        self._leftovers.clear()
        for logical_id in reversed(in_order(self._json)):
            if logical_id not in self._wanted:
                json, properties = self._json.pop(logical_id), self._resolved.pop(logical_id, {})
                if resource := self._parsed.pop(logical_id, None):
                    stays = is_retained(json, undoes_creation=self._only is not None)
                    going.append((logical_id, Old(resource, json, properties, stays)))
        going = [(logical_id, old) for logical_id, old in going if not old.is_retained]
        # Again and again, as long as that gets rid of one more: some go only after others.
        remaining = None
        while len(going) != remaining:
            remaining = len(going)
            for logical_id, old in list(going):
                try:
                    yield from delete_resource(self._stack, old.resource, old.json)
                    going.remove((logical_id, old))
                except Exception as error:
                    log.info("stack %s: %s is not deleted yet: %s", self._stack.name, logical_id, words(error))
        for logical_id, old in going:
            log.warning("stack %s: %s (%s) could not be deleted", self._stack.name, logical_id, old.json["Type"])

    def restore_replaced(self) -> None:
        """After a failure: the old resources are the stack's again, and the rollback deletes or retains the new."""
        for logical_id, old in self._replaced.items():
            if new := self._parsed.get(logical_id):
                # Undocumented, but measured: https://github.com/go-to-k/cdkd/pull/2634
                stays = self._json[logical_id].get("UpdateReplacePolicy") == "Retain"
                self._leftovers.append((logical_id, Old(new, self._json[logical_id], {}, stays)))
            self._parsed[logical_id], self._json[logical_id] = old.resource, old.json
            self._resolved[logical_id] = old.properties

    # -- one resource ------------------------------------------------------------------------------------------------

    def _resource(self, logical_id: str, json: dict[str, Any]) -> Work:
        exists = logical_id in self._parsed
        if exists and not self._may_change(logical_id, json):
            self._json[logical_id] = json
            return
        verb = "UPDATE" if exists else "CREATE"
        try:
            if exists:
                yield from self._change(logical_id, json)
            else:
                yield from self._create(logical_id, json)
        except GeneratorExit:
            add_event(self._stack, logical_id, json["Type"], f"{verb}_FAILED", f"Resource {verb.lower()} cancelled")
            raise
        except Exception as error:
            failure = (
                error if isinstance(error, ResourceError) else ResourceError(logical_id, json["Type"], words(error))
            )
            add_event(self._stack, logical_id, json["Type"], f"{verb}_FAILED", failure.reason)
            raise failure from error

    def _may_change(self, logical_id: str, json: dict[str, Any]) -> bool:
        if self._only is not None or self._json.get(logical_id) != json:
            return True
        return bool(self._changed & set(references(json))) or "Fn::ImportValue" in str(json)

    def _create(self, logical_id: str, json: dict[str, Any]) -> Work:
        kind = json["Type"]
        self.touched.add(logical_id)
        self._changed.add(logical_id)
        add_event(self._stack, logical_id, kind, "CREATE_IN_PROGRESS")
        if is_custom(kind):
            yield from self._custom(logical_id, json)
        else:
            self._make(logical_id, json)
        if policy := json.get("CreationPolicy", {}).get("ResourceSignal"):
            count, timeout = int(policy.get("Count", 1)), str(policy.get("Timeout", "PT5M"))
            when = f"Resource creation Initiated - Waiting on {count} resource signal(s) with a timeout of {timeout}"
            yield from signals.expect(self._stack, logical_id, kind, count, seconds(timeout), when)
        add_event(self._stack, logical_id, kind, "CREATE_COMPLETE")

    def _make(self, logical_id: str, json: dict[str, Any]) -> None:
        account, region = self._stack.account_id, self._stack.region_name
        properties = clean_json(json.get("Properties", {}), self._map)
        refuse_wrong(logical_id, json["Type"], region, properties)
        refuse_taken(json["Type"], properties, account, region)
        self._json[logical_id] = json
        try:
            resource: Any = self._map[logical_id]  # which creates it
        except Exception:
            del self._json[logical_id]
            raise
        self._resolved[logical_id] = properties
        if isinstance(resource, TaggedEC2Resource):
            tags = {**self._map.tags, "aws:cloudformation:logical-id": logical_id}
            ec2_backends[self._stack.account_id][self._stack.region_name].create_tags(
                [resource.physical_resource_id],  # type: ignore[attr-defined]
                tags,
            )

    def _custom(self, logical_id: str, json: dict[str, Any]) -> Work:
        """Create or update a custom resource. A new physical ID means that its function replaced it."""
        old = self._old(logical_id) if logical_id in self._parsed else None
        now = clean_json(json["Properties"], self._map)
        new = copy(old.resource) if old else CustomResource(self._stack, logical_id, json["Type"])
        self._parsed[logical_id], self._json[logical_id], self._resolved[logical_id] = new, json, now
        yield from new.apply(now)
        if old and old.resource.physical_resource_id != new.physical_resource_id:
            self._replaced[logical_id] = old

    def _old(self, logical_id: str) -> Old:
        json, properties = self._json[logical_id], self._resolved.get(logical_id, {})
        return Old(self._parsed[logical_id], json, properties, json.get("UpdateReplacePolicy") == "Retain")

    def _replace(self, logical_id: str, json: dict[str, Any], before: dict[str, Any], now: dict[str, Any]) -> None:
        """Make a new one. The old one goes when all is done: until then others may hold on to it."""
        name = name_property(json["Type"], self._stack.region_name)
        if name and now.get(name) is not None and now[name] == before.get(name):
            raise Refused("named-replacement", name=now[name])
        reason = "Requested update requires the creation of a new physical resource; hence creating one."
        add_event(self._stack, logical_id, json["Type"], "UPDATE_IN_PROGRESS", reason)
        old = self._old(logical_id)
        del self._json[logical_id], self._parsed[logical_id]
        try:
            self._make(logical_id, json)
        except Exception:
            self._parsed[logical_id], self._json[logical_id] = old.resource, old.json
            raise
        self._replaced[logical_id] = old

    def _change(self, logical_id: str, json: dict[str, Any]) -> Work:
        kind, resource = json["Type"], self._parsed[logical_id]
        before = self._resolved.get(logical_id, {})
        now = clean_json(json.get("Properties", {}), self._map)
        if resource is None or before == now:
            self._json[logical_id] = json
            return
        self.touched.add(logical_id)
        self._changed.add(logical_id)
        if replaced_for(kind, self._stack.region_name, before, now):
            self._replace(logical_id, json, before, now)
            add_event(self._stack, logical_id, kind, "UPDATE_COMPLETE")
            return
        add_event(self._stack, logical_id, kind, "UPDATE_IN_PROGRESS")
        if is_custom(kind):
            yield from self._custom(logical_id, json)
            add_event(self._stack, logical_id, kind, "UPDATE_COMPLETE")
            return
        refuse_wrong(logical_id, kind, self._stack.region_name, now)
        self._json[logical_id] = json
        if change := UPDATES.get(type(resource)):
            change(resource, clean_json(json["Properties"], self._map))
        elif isinstance(resource, Resource) or kind in MOTO_UPDATES_WELL:
            account, region = self._stack.account_id, self._stack.region_name
            changed: Any = parsing.parse_and_update_resource(
                logical_id, json, self._map, account_id=account, region_name=region
            )
            self._parsed[logical_id] = changed
        else:
            log.warning("a change of %s (%s) is not emulated: it stays as it was", logical_id, kind)
        self._resolved[logical_id] = now
        policy = json.get("UpdatePolicy", {}).get("AutoScalingRollingUpdate")
        if policy and any(before.get(name) != now.get(name) for name in ROLLS):
            yield from rolling.roll(self._stack, logical_id, resource, policy)
        add_event(self._stack, logical_id, kind, "UPDATE_COMPLETE")


@around(parsing, "resource_class_from_type")
def _class_or_unmodelled(original: Any, resource_type: str) -> Any:
    if resource_type in parsing.NULL_MODELS:
        return original(resource_type)
    known = parsing.get_model_map().get(resource_type)
    if known is None:
        log.info("%s is not emulated: it is in its stack and does nothing", resource_type)
    return known or Unmodelled
