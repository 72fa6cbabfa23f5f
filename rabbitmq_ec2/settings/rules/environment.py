"""What must hold between the fields of an environment. One function a rule, each of them named for what holds."""

import ipaddress
import re
from collections import Counter
from collections.abc import Iterator

from rabbitmq_ec2.settings.environment import EMULATED_ACCOUNT, ZONES, Environment
from rabbitmq_ec2.settings.findings import Path, Violation

_LONGEST_HOST_NAME = 63  # RFC 1035: one label of a domain name
_LONGEST_ACCESS_POINT_PATH = 100  # API reference of EFS, RootDirectory
_MOST_TAGS = 40  # AWS allows 50 on a resource; the rest is for this project, CDK and CloudFormation
_TLS_IDLE_SECONDS = 350  # fixed by AWS for TLS listeners of a network load balancer


def zones_are_three(environment: Environment) -> Iterator[Violation]:
    """Three zones: two of them are a majority when one is lost."""
    count = len(environment.availability_zones)
    if count != ZONES:
        yield Violation(
            ("availability_zones",),
            f"{count} zones, and exactly three are needed: one per node, so that a majority survives the loss of a "
            "zone",
            "List three zones in the Region.",
        )


def zones_are_distinct(environment: Environment) -> Iterator[Violation]:
    """No zone twice: two nodes would be lost with it."""
    zones = environment.availability_zones
    for index, zone in enumerate(zones):
        if zone in zones[:index]:
            yield Violation(
                ("availability_zones", index),
                "repeated: losing that zone would lose the majority",
                "List three different zones.",
            )


def zones_are_of_the_region(environment: Environment) -> Iterator[Violation]:
    """A zone is the region and one letter. Local zones have no EFS."""
    for index, zone in enumerate(environment.availability_zones):
        if not re.fullmatch(f"{re.escape(environment.region)}[a-z]", zone):
            yield Violation(
                ("availability_zones", index),
                f"not an availability zone of {environment.region}",
                f"Write the region and a letter, such as {environment.region}a; see `aws ec2 "
                "describe-availability-zones`.",
            )


def node_names_are_host_names(environment: Environment) -> Iterator[Violation]:
    """The cluster's name and the longest zone fit into one label."""
    longest = max((len(zone) for zone in environment.availability_zones), default=0)
    length = len(environment.cluster_name) + 1 + longest
    if length > _LONGEST_HOST_NAME:
        yield Violation(
            ("cluster_name",),
            f"a node is called <cluster_name>-<availability zone>, {length} characters here; a host name has at most "
            f"{_LONGEST_HOST_NAME}",
            f"Shorten it to {_LONGEST_HOST_NAME - 1 - longest} characters.",
        )


def emulation_is_certain(environment: Environment) -> Iterator[Violation]:
    """The emulated AWS and its account go together, so that neither can be taken for the other."""
    if environment.aws_endpoint is not None and environment.account != EMULATED_ACCOUNT:
        yield Violation(
            ("account",),
            f"with aws_endpoint set, the account must be AWS's documentation account {EMULATED_ACCOUNT}, so that a "
            "real environment cannot deploy to the lab by mistake",
            f'Write account: "{EMULATED_ACCOUNT}", or remove aws_endpoint.',
        )
    if environment.aws_endpoint is None and environment.account == EMULATED_ACCOUNT:
        yield Violation(
            ("account",),
            "this is AWS's documentation account, which is reserved for the lab",
            "Use your own account, or set aws_endpoint: http://localhost:PORT.",
        )


def vpc_is_created_or_imported(environment: Environment) -> Iterator[Violation]:
    """Exactly one of the two."""
    vpc = environment.vpc
    if (vpc.create is None) == (vpc.import_ is None):
        yield Violation(
            ("vpc",),
            "both create and import are given" if vpc.create else "neither create nor import is given",
            "Use either `create` for a dedicated VPC or `import` for an existing one.",
        )


def imported_subnets_match_the_zones(environment: Environment) -> Iterator[Violation]:
    """One subnet for each zone, and no zone without."""
    if environment.vpc.import_ is None:
        return
    at: Path = ("vpc", "import", "subnets")
    subnets, zones = environment.vpc.import_.subnets, environment.availability_zones
    for zone in dict.fromkeys(zones):
        if zone not in subnets:
            yield Violation(at, f"no subnet for {zone}", f"Add `{zone}: subnet-...`.")
    for zone, subnet in subnets.items():
        if zone not in zones:
            yield Violation((*at, zone), "not one of this environment's availability zones", "Remove it.")
        if Counter(subnets.values())[subnet] > 1:
            yield Violation(
                (*at, zone), "used for several zones, but a subnet belongs to one", "Use one subnet per zone."
            )


def nodes_reach_aws(environment: Environment) -> Iterator[Violation]:
    """Some way to AWS's APIs, and in production one that no single zone takes away."""
    create = environment.vpc.create
    if create is None or environment.vpc.endpoints:
        return
    if create.nat_gateways == 0:
        yield Violation(
            ("vpc", "endpoints"),
            "without NAT gateways and without endpoints no node reaches an AWS API, so none can boot",
            "Set endpoints: true, or nat_gateways to 1 or 3.",
        )
    elif create.nat_gateways == 1 and environment.tier == "production":
        yield Violation(
            ("vpc", "create", "nat_gateways"),
            "without endpoints, losing the zone of the only NAT gateway cuts all nodes off from AWS APIs",
            "Set endpoints: true, or nat_gateways: 3.",
        )


def throughput_has_its_figure(environment: Environment) -> Iterator[Violation]:
    """A figure with provisioned throughput, and only there."""
    if not (efs := environment.efs):
        return
    if efs.throughput_mode == "provisioned" and efs.provisioned_mibps is None:
        yield Violation(
            ("efs", "provisioned_mibps"),
            "required for provisioned throughput",
            "Set 1 to 3414 MiB/s, based on measured load; 64 suits a small cluster.",
        )
    if efs.throughput_mode != "provisioned" and efs.provisioned_mibps is not None:
        yield Violation(
            ("efs", "provisioned_mibps"),
            f"has no effect with {efs.throughput_mode} throughput",
            "Remove it, or set throughput_mode: provisioned.",
        )


def throughput_guard_can_act(environment: Environment) -> Iterator[Violation]:
    """A guard has a figure that it may raise."""
    efs = environment.efs
    if efs is None or efs.throughput_guard is None:
        return
    if efs.throughput_mode != "provisioned":
        yield Violation(
            ("efs", "throughput_guard"),
            f"has no effect with {efs.throughput_mode} throughput",
            "Remove it, or set throughput_mode: provisioned.",
        )


def throughput_guard_has_headroom(environment: Environment) -> Iterator[Violation]:
    """Only a warning: a guard that has reached its ceiling asks for that value in provisioned_mibps."""
    efs = environment.efs
    if efs is None or efs.throughput_guard is None or efs.provisioned_mibps is None:
        return
    if efs.throughput_guard.ceiling_mibps <= efs.provisioned_mibps:
        yield Violation(
            ("efs", "throughput_guard", "ceiling_mibps"),
            f"not above provisioned_mibps, {efs.provisioned_mibps}: the guard cannot raise the throughput",
            "Set the most you are willing to pay for, such as three times provisioned_mibps.",
        )


def bursting_is_for_development(environment: Environment) -> Iterator[Violation]:
    """Bursting credits follow the stored volume, which is small in a broker that works well."""
    if environment.efs and environment.efs.throughput_mode == "bursting" and environment.tier != "development":
        yield Violation(
            ("efs", "throughput_mode"),
            "a broker stores too little data to earn burst credits: they run out within days and publishing stalls",
            "Use provisioned, or elastic while the load is unknown.",
        )


def access_points_have_short_paths(environment: Environment) -> Iterator[Violation]:
    """EFS takes an access point's path up to a length."""
    longest = max(map(environment.data_directory, environment.node_names.values()), key=len, default="")
    if environment.efs and environment.efs.existing and len(longest) > _LONGEST_ACCESS_POINT_PATH:
        yield Violation(
            ("efs", "existing", "directory"),
            f"node directories such as {longest} have paths of up to {len(longest)} characters; an EFS access point "
            f"allows {_LONGEST_ACCESS_POINT_PATH}",
            "Mount the file system and rename the directory with mv, which copies nothing.",
        )


def clients_can_connect(environment: Environment) -> Iterator[Violation]:
    """At least one of the two AMQP listeners."""
    if not environment.access.amqp.plain and not environment.access.amqp.tls:
        yield Violation(
            ("access", "amqp"), "5672 and 5671 are both off: no client can connect", "Set tls: true, or plain: true."
        )


def amqp_is_encrypted(environment: Environment) -> Iterator[Violation]:
    """TLS on wherever there is a network. It needs no certificate of one's own."""
    if not environment.is_emulated and not environment.access.amqp.tls:
        yield Violation(
            ("access", "amqp", "tls"),
            "passwords and messages would cross the network unencrypted",
            "Set tls: true. Without a certificate_arn, nodes use their own certificates.",
        )


def certificate_has_an_effect(environment: Environment) -> Iterator[Violation]:
    """A certificate is for TLS."""
    amqp = environment.access.amqp
    if not amqp.tls and amqp.certificate_arn is not None:
        yield Violation(
            ("access", "amqp", "certificate_arn"),
            "has no effect while tls is off: clients would talk plain AMQP",
            "Set tls: true, or remove it.",
        )

    management = environment.access.management
    if management.plain and management.certificate_arn:
        yield Violation(
            ("access", "management", "plain"),
            "the management UI has one listener, and certificate_arn asks for HTTPS",
            "Remove one of the two.",
        )


def idle_timeout_has_an_effect(environment: Environment) -> Iterator[Violation]:
    """AWS fixes the idle timeout of TLS that ends at the load balancer."""
    amqp = environment.access.amqp
    if not amqp.plain and amqp.certificate_arn and amqp.idle_timeout_seconds != _TLS_IDLE_SECONDS:
        yield Violation(
            ("access", "amqp", "idle_timeout_seconds"),
            f"applies to the plain listener, which is off; AWS fixes a TLS listener's at {_TLS_IDLE_SECONDS} seconds",
            "Remove it.",
        )


def heartbeats_outpace_the_idle_timeout(environment: Environment) -> Iterator[Violation]:
    """RabbitMQ looks for silence twice in each timeout, so a connection can be silent for nearly a whole one."""
    amqp = environment.access.amqp
    timeouts = (
        _TLS_IDLE_SECONDS if listener.tls and amqp.certificate_arn else amqp.idle_timeout_seconds
        for _, listener in environment.access.listeners
    )
    idle = min(timeouts, default=amqp.idle_timeout_seconds)

    for key in ("heartbeat", "stream.heartbeat"):
        seconds = environment.broker.config.get(key, "")
        if seconds.isdecimal() and not 0 < int(seconds) < idle:
            yield Violation(
                ("broker", "config", key),
                f"the load balancer drops a connection that is silent for {idle} seconds, and this heartbeat timeout "
                "does not prevent that",
                f"Set it to between 1 and {idle - 1}, or remove it.",
            )


def amqp_certificate_is_at_home(environment: Environment) -> Iterator[Violation]:
    """The AMQP listener's certificate is of the environment's region and account."""
    yield from _at_home(environment, ("access", "amqp", "certificate_arn"), environment.access.amqp.certificate_arn)


def management_certificate_is_at_home(environment: Environment) -> Iterator[Violation]:
    """The management listener's certificate is of the environment's region and account."""
    arn = environment.access.management.certificate_arn
    yield from _at_home(environment, ("access", "management", "certificate_arn"), arn)


def _at_home(environment: Environment, at: Path, arn: str | None) -> Iterator[Violation]:
    if arn is None:
        return
    _, _, _, region, account, _ = arn.split(":")
    if region != environment.region:
        yield Violation(
            at,
            f"the certificate is in {region}, but must be in the load balancer's Region, {environment.region}",
            f"Request or import the certificate in {environment.region}.",
        )
    if account != environment.account:
        yield Violation(
            at,
            f"the certificate is in account {account}, but must be in the load balancer's account, "
            f"{environment.account}",
            "Request or import the certificate in the environment's account.",
        )


def amqp_networks_are_disjoint(environment: Environment) -> Iterator[Violation]:
    """Each network that may reach AMQP adds something."""
    yield from _disjoint(("access", "amqp", "allowed_cidrs"), environment.access.amqp.allowed_cidrs)


def management_networks_are_disjoint(environment: Environment) -> Iterator[Violation]:
    """Each network that may reach the management UI adds something."""
    yield from _disjoint(("access", "management", "allowed_cidrs"), environment.access.management.allowed_cidrs)


def _disjoint(at: Path, cidrs: tuple[str, ...]) -> Iterator[Violation]:
    networks = [ipaddress.IPv4Network(cidr) for cidr in cidrs]
    for index, network in enumerate(networks):
        other = next((other for other in networks[:index] if other.overlaps(network)), None)
        if other is not None:
            yield Violation(
                (*at, index),
                f"overlaps {other} in the same list, so removing one would not revoke its access",
                "Keep the wider one, or make them disjoint.",
            )


def tags_are_few_and_distinct(environment: Environment) -> Iterator[Violation]:
    """Within AWS's limits, and not told apart by case only, which IAM does not do."""
    paths = [("tags", key) for key in environment.tags] + [("launch_tags", key) for key in environment.launch_tags]
    if len(paths) > _MOST_TAGS:
        yield Violation(
            ("launch_tags" if environment.launch_tags else "tags",),
            f"{len(paths)} tags; AWS allows 50 on a resource, and the project needs some of them",
            f"Keep at most {_MOST_TAGS} in tags and launch_tags together.",
        )

    seen: dict[str, tuple[str, str]] = {}
    for section, key in paths:
        first_section, first = seen.setdefault(key.lower(), (section, key))
        if first_section != section:
            remedy = f"Remove {first} from tags. Every resource gets the launch_tags too."
            yield Violation((section, key), "this key is also in tags", remedy)
        elif first != key:
            yield Violation((section, key), f"IAM treats this as the same key as {first}", "Keep one of them.")


def messaging_names_its_roles(environment: Environment) -> Iterator[Violation]:
    """No deployment takes the tables from a service unasked, by giving them a key that its role cannot use."""
    if environment.messaging and environment.messaging.roles is None:
        yield Violation(
            ("messaging", "roles"),
            "missing, and the tables' key refuses every role that is neither listed nor allowed kms:Decrypt on it",
            "List the ARNs of the roles that use the tables, or write `roles: []` if none does yet.",
        )


ENVIRONMENT_RULES = (
    zones_are_three,
    zones_are_distinct,
    zones_are_of_the_region,
    node_names_are_host_names,
    emulation_is_certain,
    vpc_is_created_or_imported,
    imported_subnets_match_the_zones,
    nodes_reach_aws,
    throughput_has_its_figure,
    throughput_guard_can_act,
    bursting_is_for_development,
    access_points_have_short_paths,
    clients_can_connect,
    certificate_has_an_effect,
    idle_timeout_has_an_effect,
    amqp_certificate_is_at_home,
    management_certificate_is_at_home,
    amqp_networks_are_disjoint,
    management_networks_are_disjoint,
    tags_are_few_and_distinct,
)
