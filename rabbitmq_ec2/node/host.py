"""The one context of boot, agent and their tests: which node this instance is, and its ways to everything else."""

from __future__ import annotations

import threading
from functools import partial
from typing import Any

from rabbitmq_ec2.cluster import authority, loopback
from rabbitmq_ec2.cluster.aws import Aws
from rabbitmq_ec2.cluster.broker import PORT, Broker
from rabbitmq_ec2.cluster.clock import Clock, Steady
from rabbitmq_ec2.cluster.commands import Runner, run
from rabbitmq_ec2.cluster.configuration import LAUNCH, TERMINATE, read_cluster, read_instance
from rabbitmq_ec2.cluster.consul import Consul
from rabbitmq_ec2.cluster.declarations import DeclarationStore
from rabbitmq_ec2.cluster.lock import MaintenanceLock
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.cluster.node_table import Table
from rabbitmq_ec2.cluster.ownership import Fence
from rabbitmq_ec2.cluster.rotation import Orders
from rabbitmq_ec2.node.credentials import logins
from rabbitmq_ec2.node.credentials.certificate import Certificates
from rabbitmq_ec2.node.machine.lifecycle_hooks import Hook, Signals
from rabbitmq_ec2.node.machine.metadata import Metadata
from rabbitmq_ec2.node.machine.paths import Paths
from rabbitmq_ec2.node.machine.services import Services
from rabbitmq_ec2.node.machine.targets import Targets
from rabbitmq_ec2.node.protocol_targets import ProtocolTargets
from rabbitmq_ec2.node.storage.kind import mount_of
from rabbitmq_ec2.node.task_failures import TaskFailures

DEAD_STORAGE_SECONDS = 300.0
"""Above any stall of EFS that ends by itself: the mount helper starts a dead TLS tunnel again within seconds."""


REFUSED_SECONDS = 30.0
"""Secrets Manager is asked at most this often whether a refused password has been changed."""


class Host:
    """This instance of a node.

    Raises Refusal if user-data or bundle are broken, and NotYet if the metadata service does not answer. Tests give it
    fakes; whatever is not given is the real thing.
    """

    def __init__(
        self,
        paths: Paths = Paths(),  # noqa: B008 - immutable
        *,
        clock: Clock | None = None,
        metadata: Metadata | None = None,
        aws: Aws | None = None,
        run: Runner = run,
    ) -> None:
        self.paths, self.run = paths, run
        self.clock = clock = clock or Clock()
        self.instance = instance = read_instance(paths.instance_file)
        self.cluster = read_cluster(paths.cluster_file)
        self.metadata = metadata or Metadata()
        self.aws = aws = aws or Aws(instance.region)

        self.node = node = instance.node
        self.peers = [name for name in self.cluster.node_names if name != node]
        self.instance_id = me = self.metadata.must("instance-id")
        self.address = self.metadata.must("local-ipv4")

        self.services = Services(run)
        self.consul = Consul()
        self.table = Table(aws.dynamodb, instance.table)
        self.declarations = DeclarationStore(self.table)
        self.fence = Fence(self.table, node, me, clock)
        self.mount = mount_of(paths, instance, clock, run, aws, self.fence)
        self.lock = MaintenanceLock(self.table, node, me, clock)
        self.launch_hook = Hook(aws, LAUNCH, node, me, clock)
        self.terminate_hook = Hook(aws, TERMINATE, node, me, clock)
        self.signals = Signals(aws, instance.stack_name, instance.asg_logical_id, me)
        self.protocol_targets = ProtocolTargets(aws, self.cluster, node, instance.target_groups)
        self.targets = Targets(aws, instance.target_groups, me, self.protocol_targets.permitted_groups)

        self._refused_until = float("-inf")
        self.dead_storage = Steady(clock, DEAD_STORAGE_SECONDS)
        """Whether writes to the storage have failed for so long that only another instance helps."""
        self.peer_silent_at = float("-inf")
        """When a peer's host last failed to answer. A short outage can fall between two runs of a slow task."""
        self.task_failures = TaskFailures(paths.task_failures, clock)
        self.probe: dict[str, str] = {"state": "pending"}
        """See `Health.probe`. Other threads read it, so replace it instead of changing it."""
        self.crash_loop = ""
        """See `Health.crash_loop`."""
        self.leaving = threading.Event()
        """Set once this instance is to end. It is still a member like any other while it waits for its turn."""
        self.stopping = threading.Event()
        """Set once it drains."""

    @property
    def member(self) -> str:
        """RabbitMQ's own name of this node."""
        return f"rabbit@{self.node}"

    @property
    def failing_tasks(self) -> dict[str, str]:
        """The last error of each agent task that keeps failing."""
        return {task: failure.error for task, failure in self.task_failures.lasting().items()}

    def certificates(self) -> Certificates:
        """What makes this host's certificates, with the cluster's authority as it is now."""
        secret = self.instance.secrets["certificate_authority"]
        return Certificates(
            authority.fetch(self.aws.secretsmanager, secret, self.clock.now()),
            cluster=self.cluster,
            node=self.node,
            paths=self.paths,
            clock=self.clock,
            runner=self.run,
        )

    def broker(self, user: str = "monitoring") -> Broker:
        """RabbitMQ on this host, as one of its users. Raises NotStored before the first boot has stored the logins."""
        logins.stored(self.paths, user)
        return Broker(partial(self._ask_broker, user))

    def _ask_broker(self, user: str, method: str, path: str, **more: Any) -> Answer:
        """A password may have been changed since the boot: one that is refused is fetched anew, and tried once more."""
        login = logins.stored(self.paths, user)
        answer = loopback.request(method, path, port=PORT, login=(login.username, login.password), **more)
        if answer.status != 401 or self.clock.monotonic() < self._refused_until:
            return answer
        self._refused_until = self.clock.monotonic() + REFUSED_SECONDS
        order = Orders(self.table, self.clock).read().get(user)
        for fresh in logins.candidates(self.aws.secretsmanager, self.instance.secrets[user], order, self.clock):
            if fresh == login:
                continue
            answer = loopback.request(method, path, port=PORT, login=(fresh.username, fresh.password), **more)
            if answer.status != 401:
                logins.store(self.paths, {user: fresh})
                break
        return answer
