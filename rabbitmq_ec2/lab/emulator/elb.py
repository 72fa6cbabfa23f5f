"""Elastic Load Balancing: tells the lab's proxy what to do, and clients what the proxy knows about the targets.

From CloudFormation, moto creates only application load balancers. It ignores attributes and calls every target healthy.
Here each load balancer has a loopback address of its own, which is its DNS name, and a target's health is what the
lab's health checks say.
"""

from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any, Literal

from moto.elbv2 import models as elbv2_models
from moto.elbv2.models import (
    ELBv2Backend,
    FakeListener,
    FakeLoadBalancer,
    FakeTargetGroup,
    elbv2_backends,
)

from rabbitmq_ec2.lab.emulator import acm
from rabbitmq_ec2.lab.emulator.autoscaling import lifecycle
from rabbitmq_ec2.lab.emulator.overrides import adds, around, before, completes, replaces
from rabbitmq_ec2.lab.load_balancers import configuration

HOSTED_ZONES = {"application": "Z32O12XQLNTSW2", "network": "Z2IFOLAFXWLO4F"}
"""The load balancers' hosted zones (eu-west-1's): records in a private zone refer to them."""

AddressOf = Callable[[Literal["network", "application"], int], str]

_addresses: dict[str, AddressOf] = {}


def give_addresses(region: str, address_of: AddressOf) -> None:
    """The rule for the addresses of a region's load balancers: by kind, and by number among those of its kind."""
    _addresses[region] = address_of


def report_health(backend: ELBv2Backend, health: Mapping[str, Mapping[str, str]]) -> None:
    """What the health checks found: by target group's name and instance id, one of ELB's words such as `healthy`."""
    for group in backend.target_groups.values():
        group.health = dict(health.get(group.name, {}))  # type: ignore[attr-defined]
        for instance_id in [one for one in _lost(group) if group.health.get(one) == "unhealthy"]:  # type: ignore[attr-defined]
            del _lost(group)[instance_id]
        # ELB itself deregisters a terminated instance, which matters for a group that Auto Scaling does not know.
        for instance_id in group.targets.keys() - _lost(group).keys():
            instance = group.ec2_backend.get_instance_by_id(instance_id)
            if instance is not None and instance.state == "terminated":
                group.deregistered_targets[instance_id] = group.targets.pop(instance_id)


def host_lost(backend: ELBv2Backend, instance_id: str, address: str) -> None:
    """A target's host has lost its power. A load balancer notices that by its health checks, and not before."""
    for group in backend.target_groups.values():
        if instance_id in group.targets:
            _lost(group)[instance_id] = address


def _lost(group: FakeTargetGroup) -> dict[str, str]:
    """Addresses of instances that are gone, while the group has not noticed."""
    found: dict[str, str] = group.__dict__.setdefault("lab_lost", {})
    return found


def draining(group: FakeTargetGroup) -> list[str]:
    """Deregistered instances: they get no new connections, and keep those that they have."""
    found = []
    for instance_id in group.deregistered_targets:
        instance = group.ec2_backend.get_instance_by_id(instance_id)
        if instance is not None and instance.state in ("running", "shutting-down") and instance_id not in group.targets:
            found.append(instance_id)
    return found


def zones_in_dns(backend: ELBv2Backend, zones_out: Collection[str]) -> dict[str, list[str]]:
    """By load balancer, the zones whose addresses its name would have in AWS. The proxy itself has only one address.

    With cross-zone load balancing, a zone is healthy only if each target group has its minimum of healthy targets in
    all zones together. If no zone is healthy, DNS returns all of them.
    https://docs.aws.amazon.com/elasticloadbalancing/latest/network/load-balancer-target-groups.html#target-group-health
    """
    found = {}
    for arn, balancer in backend.load_balancers.items():
        zones = sorted(subnet.availability_zone for subnet in balancer.subnets)
        groups = [group for group in backend.target_groups.values() if arn in group.load_balancer_arns]
        healthy = [zone for zone in zones if zone not in zones_out and all(map(_is_healthy_for_dns, groups))]
        found[balancer.name] = healthy or zones
    return found


def _is_healthy_for_dns(group: FakeTargetGroup) -> bool:
    minimum = str(group.attributes.get("target_group_health.dns_failover.minimum_healthy_targets.count", 1))
    return minimum == "off" or list(getattr(group, "health", {}).values()).count("healthy") >= int(minimum)


# -- slow registration and deregistration ------------------------------------------------------------------------------


def delay_targets(backend: ELBv2Backend, seconds: float) -> None:
    """From now on a network load balancer takes this long to register or deregister a target. AWS's takes 180 to 300.

    Meanwhile a new target is `initial` and unchecked, and a `draining` one still gets new connections:
    https://github.com/kubernetes-sigs/aws-load-balancer-controller/issues/1834
    """
    backend.__dict__["lab_target_delay"] = seconds


@before(FakeTargetGroup, "register")
def _begin_registration(group: FakeTargetGroup, targets: list[dict[str, Any]]) -> None:
    _begin_change(group, {target["Id"] for target in targets} - set(group.targets))


@before(FakeTargetGroup, "deregister")
def _begin_deregistration(group: FakeTargetGroup, targets: list[dict[str, Any]]) -> None:
    _begin_change(group, {target["Id"] for target in targets} & set(group.targets))


def _begin_change(group: FakeTargetGroup, instance_ids: set[str]) -> None:
    backend = elbv2_backends[group.ec2_backend.account_id][group.ec2_backend.region_name]
    delay = getattr(backend, "lab_target_delay", 0) if group.protocol in ("TCP", "TLS") else 0
    for instance_id in instance_ids:
        _changes(group)[instance_id] = (lifecycle.clock() + delay, _is_routed(group, instance_id))


def _changes(group: FakeTargetGroup) -> dict[str, tuple[float, bool]]:
    """By instance: when its last change takes effect, and whether it is routed to until then."""
    found: dict[str, tuple[float, bool]] = group.__dict__.setdefault("lab_changes", {})
    return found


def _is_pending(group: FakeTargetGroup, instance_id: str) -> bool:
    return instance_id in _changes(group) and lifecycle.clock() < _changes(group)[instance_id][0]


def _is_routed(group: FakeTargetGroup, instance_id: str) -> bool:
    """Whether the instance gets health checks and, if it passes them, new connections."""
    return _changes(group)[instance_id][1] if _is_pending(group, instance_id) else instance_id in group.targets


# -- for the proxy -----------------------------------------------------------------------------------------------------


def balancers(backend: ELBv2Backend, certificate: Path) -> tuple[configuration.LoadBalancer, ...]:
    """The load balancers. `certificate`: what TLS and HTTPS listeners show if ACM lacks their own."""
    return tuple(
        configuration.LoadBalancer(
            name=balancer.name,
            address=balancer.dns_name,
            listeners=tuple(_listener(backend, listener, certificate) for listener in balancer.listeners.values()),
            idle_timeout=_idle_timeout(balancer),
        )
        for balancer in backend.load_balancers.values()
    )


def target_groups(backend: ELBv2Backend) -> tuple[configuration.TargetGroup, ...]:
    """The target groups that a listener leads to, with their targets."""
    addresses = {arn: balancer.dns_name for arn, balancer in backend.load_balancers.items()}
    return tuple(
        _target_group(group, addresses.get(group.load_balancer_arns[-1]))
        for group in backend.target_groups.values()
        if group.load_balancer_arns
    )


def _forwards_to(listener: FakeListener) -> list[str]:
    data = listener.default_actions[0].data
    if "TargetGroupArn" in data:
        return [data["TargetGroupArn"]]
    return [group["TargetGroupArn"] for group in data.get("ForwardConfig", {}).get("TargetGroups", [])]


def _listener(backend: ELBv2Backend, listener: FakeListener, certificate: Path) -> configuration.Listener:
    data, arns = listener.default_actions[0].data, _forwards_to(listener)
    protocol: Any = listener.protocol
    return configuration.Listener(
        port=int(listener.port),
        protocol=protocol,
        target_group=backend.target_groups[arns[0]].name if arns else None,
        certificate=acm.shown_by(backend, listener, certificate) if protocol in ("TLS", "HTTPS") else None,
        redirect_to_https=data.get("RedirectConfig", {}).get("Protocol") == "HTTPS",
    )


def _idle_timeout(balancer: FakeLoadBalancer) -> float:
    if balancer.type == "application":
        return float(balancer.attrs.get("idle_timeout.timeout_seconds", 60))
    timeouts = [float(listener.attributes["tcp.idle_timeout.seconds"]) for listener in balancer.listeners.values()]
    return max(timeouts, default=350.0)


def _target_group(group: FakeTargetGroup, source: str | None) -> configuration.TargetGroup:
    port = group.health_check_port
    kind, check_kind = str(group.protocol), str(group.health_check_protocol)
    check = configuration.HealthCheck(
        protocol=check_kind if check_kind in ("HTTP", "HTTPS") else "TCP",  # type: ignore[arg-type]
        port=int(port) if port and port != "traffic-port" else None,
        path=group.health_check_path or "/",
        matcher=group.matcher.get("HttpCode", "200-399") if check_kind in ("HTTP", "HTTPS") else "200-399",
        interval=float(group.health_check_interval_seconds),
        timeout=float(group.health_check_timeout_seconds),
        healthy_threshold=int(group.healthy_threshold_count),
        unhealthy_threshold=int(group.unhealthy_threshold_count),
    )
    going = draining(group)
    targets = []
    for instance_id in [*group.targets, *going]:
        instance = group.ec2_backend.get_instance_by_id(instance_id)
        routed = _is_routed(group, instance_id)
        if instance is not None and instance.private_ip and (routed or instance_id in going):
            targets.append(configuration.Target(instance_id, instance.private_ip, draining=not routed))
    taken = {target.address for target in targets}
    targets += [configuration.Target(lost, address) for lost, address in _lost(group).items() if address not in taken]
    # On by default for instances as targets.
    preserves = kind in ("TCP", "TLS") and group.attributes.get("preserve_client_ip.enabled", "true") == "true"
    return configuration.TargetGroup(group.name, kind, int(group.port), check, tuple(targets), source, preserves)  # type: ignore[arg-type]


# -- in moto's place ---------------------------------------------------------------------------------------------------


@around(FakeTargetGroup, "health_for")
def _health_as_reported(original: Any, self: FakeTargetGroup, target: dict[str, Any], ec2_backend: Any) -> Any:
    answer = original(self, target, ec2_backend)
    if target["Id"] in self.targets and not self.load_balancer_arns:
        answer.status, answer.reason = "unused", "Target.NotInUse"
        answer.description = "Target group is not configured to receive traffic from the load balancer"
    elif target["Id"] in self.targets and _is_pending(self, target["Id"]):
        answer.status, answer.reason = "initial", "Elb.RegistrationInProgress"
        answer.description = "Target registration is in progress"
    elif target["Id"] in self.targets and answer.status == "healthy":
        answer.status = getattr(self, "health", {}).get(target["Id"], "initial")
        if answer.status == "unhealthy":
            answer.reason, answer.description = "Target.FailedHealthChecks", "Health checks failed"
        elif answer.status == "initial":
            answer.reason, answer.description = "Elb.InitialHealthChecking", "Initial health checks in progress"
    elif target["Id"] in draining(self):
        answer.status, answer.reason = "draining", "Target.DeregistrationInProgress"
        answer.description = "Target deregistration is in progress"
    return answer


@replaces(ELBv2Backend, "notify_terminate_instances")
def _deregistered_by_auto_scaling(self: ELBv2Backend, instance_ids: list[str]) -> None:
    """Nothing: a terminated instance's group takes it out of its target groups, and then it drains."""


@replaces(FakeLoadBalancer, "create_from_cloudformation_json")
def _create_load_balancer(cls: Any, /, name: str, json: Any, account: str, region: str, **_: Any) -> FakeLoadBalancer:
    properties = json["Properties"]
    backend = elbv2_backends[account][region]
    kind = properties.get("Type", "application")
    taken = {balancer.dns_name for balancer in backend.load_balancers.values()}
    balancer = backend.create_load_balancer(
        name,
        properties.get("SecurityGroups") or [],
        properties.get("Subnets") or [],
        subnet_mappings=properties.get("SubnetMappings"),
        scheme=properties.get("Scheme", "internet-facing"),
        loadbalancer_type=kind,
        tags=properties.get("Tags"),
    )
    if kind == "network":
        _name_as_network(backend, balancer)
    if address_of := _addresses.get(region):
        numbers = iter(range(len(taken) + 1))
        balancer.dns_name = next(address for n in numbers if (address := address_of(kind, n)) not in taken)
    balancer.canonical_hosted_zone_id = HOSTED_ZONES[kind]
    balancer.activate()
    update_load_balancer(balancer, properties)
    return balancer


def _name_as_network(backend: ELBv2Backend, balancer: FakeLoadBalancer) -> None:
    """moto's ARNs say `app` for either kind, and metrics' dimensions are made of them."""
    del backend.load_balancers[balancer.arn]
    tags = backend.tagging_service.get_tag_dict_for_resource(balancer.arn)
    balancer.arn = balancer.arn.replace(":loadbalancer/app/", ":loadbalancer/net/")
    backend.load_balancers[balancer.arn] = balancer
    backend.tagging_service.tag_resource(balancer.arn, [{"Key": key, "Value": tags[key]} for key in tags])


def update_load_balancer(balancer: FakeLoadBalancer, properties: dict[str, Any]) -> None:
    """A changed load balancer in a changed stack."""
    balancer.security_groups = properties.get("SecurityGroups") or []
    balancer.attrs.update(_pairs(properties.get("LoadBalancerAttributes")))


@replaces(FakeLoadBalancer, "get_cfn_attribute")
def _load_balancer_attribute(self: FakeLoadBalancer, name: str) -> Any:
    return {
        "DNSName": self.dns_name,
        "CanonicalHostedZoneID": self.canonical_hosted_zone_id,
        "LoadBalancerArn": self.arn,
        "LoadBalancerFullName": self.arn.split(":loadbalancer/", 1)[1],
        "LoadBalancerName": self.name,
        "SecurityGroups": self.security_groups,
    }[name]


@replaces(ELBv2Backend, "_certificate_exists")
def _any_certificate_exists(self: ELBv2Backend, certificate_arn: str) -> bool:
    """Whatever certificate an environment names, here the lab's own is shown."""
    return True


@replaces(elbv2_models, "register_certificate")
def _no_use_is_recorded(account_id: str, region: str, arn_certificate: str, arn_user: str) -> None:
    """Nothing: there is no such certificate to record it at."""


_HEALTH_CHECK = {
    "HealthCheckProtocol": "health_check_protocol",
    "HealthCheckPort": "health_check_port",
    "HealthCheckPath": "health_check_path",
    "HealthCheckIntervalSeconds": "health_check_interval_seconds",
    "HealthCheckTimeoutSeconds": "health_check_timeout_seconds",
    "HealthyThresholdCount": "healthy_threshold_count",
    "UnhealthyThresholdCount": "unhealthy_threshold_count",
    "Matcher": "matcher",
}
"""Properties in templates, and moto's names for them."""


@completes(FakeTargetGroup)
def update_target_group(group: FakeTargetGroup, properties: dict[str, Any]) -> None:
    """A changed target group in a changed stack."""
    group.attributes.update(_pairs(properties.get("TargetGroupAttributes")))
    for name, attribute in _HEALTH_CHECK.items():
        if name in properties:
            setattr(group, attribute, properties[name])


@adds(FakeTargetGroup, "get_cfn_attribute")
def _target_group_attribute(self: FakeTargetGroup, name: str) -> Any:
    return {
        "TargetGroupArn": self.arn,
        "TargetGroupName": self.name,
        "TargetGroupFullName": self.arn.rsplit(":", 1)[1],
        "LoadBalancerArns": self.load_balancer_arns,
    }[name]


@completes(FakeListener, updates=True)
def _set_attributes(listener: FakeListener, properties: dict[str, Any]) -> None:
    listener.attributes.update(_pairs(properties.get("ListenerAttributes")))


@around(ELBv2Backend, "modify_listener")
def _modify_tls_too(
    original: Any, self: ELBv2Backend, arn: str, port: Any = None, protocol: Any = None, *rest: Any, **named: Any
) -> Any:
    """moto creates TLS listeners, but changes none."""
    listener = original(self, arn, port, None if protocol == "TLS" else protocol, *rest, **named)
    listener.protocol = protocol or listener.protocol
    _follow_listeners(self)
    return listener


@around(ELBv2Backend, "delete_listener")
def _release_target_group(original: Any, self: ELBv2Backend, listener_arn: str) -> Any:
    listener = original(self, listener_arn)
    _follow_listeners(self)
    return listener


def _follow_listeners(backend: ELBv2Backend) -> None:
    """A target group belongs to a load balancer only while a listener forwards to it. moto never takes that back."""
    for group in backend.target_groups.values():
        group.load_balancer_arns = [
            arn
            for arn, balancer in backend.load_balancers.items()
            if any(group.arn in _forwards_to(listener) for listener in balancer.listeners.values())
        ]


def _pairs(attributes: list[dict[str, str]] | None) -> dict[str, str]:
    return {attribute["Key"]: str(attribute["Value"]) for attribute in attributes or []}
