"""One host of the `local` environment's first node, on a directory of its own, with stand-ins all around it."""

import functools
import json
import os
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from rabbitmq_ec2.cluster import rotation
from rabbitmq_ec2.cluster.broker import RESOURCE_ALARMS, WITHOUT_LEADER, WITHOUT_MEMBER
from rabbitmq_ec2.cluster.commands import Result
from rabbitmq_ec2.cluster.configuration import BundleFile, Cluster, Instance, Queues
from rabbitmq_ec2.cluster.consul import RAFT_PORT, node_id
from rabbitmq_ec2.cluster.declarations import DOCUMENT, REQUEST, Declarations
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.constructs.bundle import describe
from rabbitmq_ec2.node.credentials import logins
from rabbitmq_ec2.node.credentials.logins import Login, Secrets, SharedKey
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine import nfs_client
from rabbitmq_ec2.node.machine.files import Account
from rabbitmq_ec2.node.machine.paths import Paths
from rabbitmq_ec2.node.steps.attempt import Attempt
from rabbitmq_ec2.settings.load import load_environment
from tests.example_environments import EXAMPLES
from tests.unit.node.fakes import (
    Bucket,
    DynamoDB,
    Ec2,
    Groups,
    LoadBalancing,
    Loopback,
    ManualClock,
    Metadata,
    Programs,
    Recorder,
    SecretsManager,
    Systemd,
    aws,
)

PROJECT = Path(__file__).resolve().parents[3]
NODE, ME, ADDRESS = "rabbitmq-local-eu-west-1a", "i-me", "10.77.1.5"
PEERS = ("rabbitmq-local-eu-west-1b", "rabbitmq-local-eu-west-1c")

SHARED = ("erlang_cookie", "consul_gossip_key", "certificate_authority")

INSTANCE = Instance(
    node=NODE,
    availability_zone="eu-west-1a",
    region="eu-west-1",
    stack_name="rabbitmq-local-cluster",
    asg_logical_id="NodeEuWest1aGroup",
    file_system_id="fs-1",
    access_point_id="fsap-1",
    mount_target_ip="10.0.0.9",
    data_directory=f"/nodes/{NODE}",
    adopted=False,
    table="nodes",
    artifact_bucket="artifacts",
    log_group="logs",
    secrets={name: f"arn:{name}" for name in (*rotation.USERS, *rotation.SHARED_KEYS, "certificate_authority")},
    target_groups=["arn:aws:elasticloadbalancing:eu-west-1:123456789012:targetgroup/amqp/1"],
    bundle=BundleFile("assets", "bundle.tar", "0" * 64),
)

USERS = {role: Login(role, f"the-password-of-{role}", f"version-of-{role}") for role in rotation.USERS}
COOKIE, GOSSIP_KEY = SharedKey("C" * 32, "1"), SharedKey("G" * 32, "1")
AUTHORITY_SECRET = "A" * 32

QUEUES = Queues(1_000_000, 1024**3, 20, 1_050_000)

SERVER = "usr/lib/rabbitmq/lib/rabbitmq_server-4.3.6/plugins"
"""What RabbitMQ's package brings, and the delayed-message exchange is compiled with."""

SERVES = "GET /api/health/checks/ready-to-serve-clients"
"""What the load balancers ask."""

MOUNTED = "36 25 0:31 / /mnt/rabbitmq rw,relatime shared:1 - nfs4 127.0.0.1:/ rw\n"
NOT_MOUNTED = "25 1 8:1 / / rw,relatime shared:1 - ext4 /dev/nvme0n1p1 rw\n"


@functools.cache
def cluster_of(environment: str) -> Cluster:
    """What the bundle of an environment says."""
    return describe(load_environment(environment, EXAMPLES))


def with_server(cluster: Cluster, release: str) -> Cluster:
    """The same cluster on another release of RabbitMQ."""
    server = replace(cluster.programs["rabbitmq"], version=release)
    return replace(cluster, programs={**cluster.programs, "rabbitmq": server})


def make_paths(root: Path, environment: str = "local", distribution: str = "debian") -> Paths:
    """A host's directories after user-data has run."""
    bundle = root / "opt/rabbitmq-node/current"
    bundle.mkdir(parents=True)
    (bundle / "rabbitmq").symlink_to(PROJECT / "userdata/rabbitmq")
    (bundle / "consul").symlink_to(PROJECT / "consul")
    (bundle / "plugin").symlink_to(PROJECT / "plugin/src")
    for directory in ("etc/rabbitmq-node", "mnt/rabbitmq", "proc/self", "usr/bin", SERVER):
        (root / directory).mkdir(parents=True)
    (root / "etc/os-release").write_text(f'NAME="whatever"\nID="{distribution}"\n')
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n")
    (root / "proc/self/mountinfo").write_text(NOT_MOUNTED)
    (root / nfs_client.PARAMETER).parent.mkdir(parents=True)
    (root / nfs_client.PARAMETER).touch()
    paths = Paths(root, bundle)
    cluster = cluster_of(environment)
    first = cluster.nodes[0]
    tell(paths, cluster)
    tell(paths, replace(INSTANCE, node=first.name, availability_zone=first.availability_zone))
    return paths


def tell(paths: Paths, document: Cluster | Instance) -> None:
    """Write one of the two documents that a deployment gives to an instance."""
    file = paths.cluster_file if isinstance(document, Cluster) else paths.instance_file
    file.write_text(json.dumps(asdict(document)))


def set_mounted(paths: Paths, mounted: bool = True) -> None:
    """What the kernel says of the node's directory."""
    paths.mountinfo.write_text(MOUNTED if mounted else NOT_MOUNTED)


def mode_of(path: Path) -> str:
    """Permissions, as `chmod` takes them."""
    return oct(path.stat().st_mode & 0o7777)


@dataclass
class World:
    """A host and all that it talks to."""

    paths: Paths
    clock: ManualClock = field(default_factory=ManualClock)
    programs: Programs = field(default_factory=Programs)
    loopback: Loopback = field(default_factory=Loopback)
    dynamodb: DynamoDB = field(default_factory=DynamoDB)
    ec2: Ec2 = field(default_factory=lambda: Ec2(i_me="running"))
    autoscaling: Groups = field(default_factory=Groups)
    cloudformation: Recorder = field(default_factory=Recorder)
    cloudwatch: Recorder = field(default_factory=Recorder)
    load_balancing: LoadBalancing = field(default_factory=LoadBalancing)
    bucket: Bucket = field(default_factory=Bucket)
    metadata: Metadata = field(
        default_factory=lambda: Metadata(instance_id=ME, local_ipv4=ADDRESS, placement__availability_zone="eu-west-1a")
    )
    names: list[str] = field(default_factory=list)
    """The host names that were set."""

    def __post_init__(self) -> None:
        self.systemd = Systemd(self.programs)
        self.programs.react("openssl", reaction=issue_certificate)
        self.programs.on("env")  # the Erlang compiler
        self.secrets = SecretsManager(
            {
                **{
                    f"arn:{role}": (
                        json.dumps({"username": login.username, "password": login.password}),
                        login.version,
                    )
                    for role, login in USERS.items()
                },
                "arn:erlang_cookie": (COOKIE.value, COOKIE.version),
                "arn:consul_gossip_key": (GOSSIP_KEY.value, GOSSIP_KEY.version),
                "arn:certificate_authority": (AUTHORITY_SECRET, "1"),
            }
        )
        self.aws = aws(
            dynamodb=self.dynamodb,
            ec2=self.ec2,
            autoscaling=self.autoscaling,
            cloudformation=self.cloudformation,
            cloudwatch=self.cloudwatch,
            load_balancing=self.load_balancing,
            s3=self.bucket,
            secretsmanager=self.secrets,
        )

    def host(self, **changes: Any) -> Host:
        """The host as it is now; `changes` are of its instance.json."""
        if changes:
            tell(self.paths, replace(INSTANCE, **changes))
        return Host(
            self.paths,
            clock=self.clock,
            metadata=self.metadata,  # type: ignore[arg-type]
            aws=self.aws,
            run=self.programs,
        )

    def boot(self, **changes: Any) -> Attempt:
        """A boot that has its secrets, and a directory that has never been a member's."""
        boot = Attempt(self.host(**changes))
        logins.store(self.paths, USERS)
        boot.secrets = Secrets(USERS, COOKIE, GOSSIP_KEY)
        boot.certificates = boot.host.certificates()
        boot.has_plugin = boot.was_member = False
        boot.rebuild = None
        return boot

    def declare(self, declared: Declarations | None = None) -> None:
        """Publish declarations, as a deployment does."""
        revision, table = {"revision": os.urandom(8).hex()}, self.host().table
        document = (declared or Declarations(QUEUES)).packed()
        table.put(DOCUMENT, {**revision, "document": document, "secret_versions": {}})
        table.put(REQUEST, revision)

    def hook_calls(self) -> list[str]:
        """What was said to the lifecycle hooks: `<operation> <hook>`."""
        return [f"{operation} {arguments['LifecycleHookName']}" for operation, arguments in self.autoscaling.calls]

    def signals(self) -> list[tuple[str, str]]:
        """The ids and states that CloudFormation got."""
        return [(arguments["UniqueId"], arguments["Status"]) for _, arguments in self.cloudformation.calls]

    def peers_report(self, without: str = "") -> None:
        """The other nodes' agents say that they are well."""
        well = {"mounted": True, "write_ms": 3, "versions": {"rabbitmq": "4.3.6"}}
        for peer in PEERS:
            if peer != without:
                self.dynamodb.put(f"health/{peer}", instance_id="i-peer", updated_at=self.clock.stamp(), **well)

    def consul_has(self, *voters: str) -> None:
        """Every node is a member of Consul, and these vote."""
        places = {name: f"10.77.{number}.5" for number, name in enumerate((NODE, *PEERS), 1)}
        members = [{"Name": name, "Addr": address, "Status": 1} for name, address in places.items()]
        self.loopback.on("GET /v1/agent/members", members)
        servers = [{"ID": node_id(name), "Address": f"{places[name]}:{RAFT_PORT}", "Voter": True} for name in voters]
        self.loopback.on("GET /v1/operator/raft/configuration", {"Servers": servers})

    def cluster_runs(self, *running: str) -> None:
        """The broker's API, with these nodes running."""
        nodes = [{"name": f"rabbit@{name}", "running": True} for name in running]
        self.loopback.on(SERVES, {"status": "ok"})
        self.consul_has(*running)
        self.loopback.on("GET /api/nodes", nodes)
        self.loopback.on("GET /api/overview", {"exchange_types": [{"name": "direct"}, {"name": "x-delayed-message"}]})
        self.loopback.on("GET /api/queues", [])
        self.loopback.on("GET /api/quorum-status", status=404)
        self.loopback.answers.setdefault("GET /api/vhosts", lambda _: Answer(200, []))
        self.loopback.answers.setdefault(
            "GET /api/whoami", lambda _: Answer(200, {"name": "administrator", "tags": ["administrator", "monitoring"]})
        )
        self.loopback.on("GET /api/held-dead-letters", [])
        for kind in ("vhosts", "queues", "bindings"):
            self.loopback.on(f"GET /api/all-objects/{kind}", status=404)
        for check in (WITHOUT_LEADER, WITHOUT_MEMBER, RESOURCE_ALARMS):
            self.loopback.on(f"GET /api/{check}", {"status": "ok"})
        self.loopback.on("GET /api/feature-flags", [])


def issue_certificate(command: list[str]) -> Result:
    """In place of openssl: each file that it is to write."""
    for option in {"-keyout", "-out"} & set(command):
        Path(command[command.index(option) + 1]).write_text(f"{option}\n")
    return Result(0, "")


def myself() -> Account:
    """A user that a test may give files to."""
    return Account(os.geteuid(), os.getegid())
