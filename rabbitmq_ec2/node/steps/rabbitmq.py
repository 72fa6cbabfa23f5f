"""RabbitMQ: configured, started, and proven to be a part of the cluster that it belongs to."""

from __future__ import annotations

from rabbitmq_ec2.cluster.clock import Steady
from rabbitmq_ec2.cluster.errors import Refusal, Unreachable
from rabbitmq_ec2.node.credentials.handshake import refusal
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.files import Account, account
from rabbitmq_ec2.node.machine.services import RABBITMQ
from rabbitmq_ec2.node.steps import rebuild
from rabbitmq_ec2.node.steps.attempt import Attempt
from rabbitmq_ec2.node.steps.data_version import record_version
from rabbitmq_ec2.node.steps.feature_flags import repair_feature_flags, save_feature_flags
from rabbitmq_ec2.node.steps.own_users import OwnUsers
from rabbitmq_ec2.node.steps.rabbitmq_files import write_configuration
from rabbitmq_ec2.node.steps.storage import has_no_broker_data
from rabbitmq_ec2.node.steps.unsynced_files import remove_unwritten

LIMIT_SECONDS = 1800.0
"""After the loss of all nodes a broker waits up to 900 s for the others before it exits and starts again."""

BLAME_AFTER_RESTARTS = 3
"""A broker that ended so often during this boot is asked what it fails for."""

HOPELESS_AFTER_RESTARTS = 8
"""And one that ended so often, which takes a minute or two, counts as a failed deployment. It is tried on."""

REFUSED_AFTER_SECONDS = 30.0
"""A broker that has not served for so long may have a certificate that others refuse: they are asked."""

REFUSED_REMEDY = "Compare the nodes' clocks, and check whether the CA secret was changed twice within a day"


def rabbitmq(boot: Attempt) -> None:
    """Waits for this node's HTTP API. Only a new broker waits for other nodes. Raises NotYet after LIMIT_SECONDS."""
    host = boot.host
    owner = account("rabbitmq")
    changed = write_configuration(host, boot.secrets, owner, boot.plugin.name if boot.has_plugin else None)
    boot.certificates.for_rabbitmq(Account(0, owner.gid))
    if changed and host.services.state(RABBITMQ) == "active":
        boot.report.note(
            "RabbitMQ's configuration changed while it runs; it applies after `systemctl restart rabbitmq-server`"
        )
    if boot.rebuild and has_no_broker_data(host):
        rebuild.prepare(boot)
    # All that a node can do alone is done. It becomes ready only with the others, and at a stack's creation these are
    # launched only after this one is in service. Health checks keep clients away meanwhile.
    is_awaited = _others_are_to_be_launched(host)
    if is_awaited or not boot.was_member:
        host.launch_hook.complete()
    if is_awaited:
        host.signals.success()
    if has_no_broker_data(host):
        _wait_for_discovery(boot)
    record_version(host)
    if host.services.state(RABBITMQ) not in ("active", "activating"):  # a running broker may be writing the list
        repair_feature_flags(host)
        remove_unwritten(host.paths.rabbitmq_data / host.member)
    host.services.start(RABBITMQ)
    boot.wait_for("RabbitMQ", _Start(boot).missing, limit=LIMIT_SECONDS, interval=0.5, state="booting")
    own_users = OwnUsers(host, boot.secrets.users)
    boot.wait_for("the logins", own_users.missing, limit=LIMIT_SECONDS, interval=1, state="booting")
    if boot.rebuild:
        rebuild.demand_company(host)
    if boot.has_plugin:
        _demand_the_plugin(boot)


def _wait_for_discovery(boot: Attempt) -> None:
    """Until Consul has a leader: at a first formation that is once all three nodes have come.

    A new broker registers before it looks for others, and Consul forgets what has not reported for 90 s. So one that
    started long before the others was not found by them, and there were two clusters.
    """

    def missing() -> str | None:
        try:
            return None if boot.host.consul.leader() else "Consul has no leader: waiting for the other nodes"
        except Unreachable as error:
            return str(error)

    boot.wait_for("other nodes", missing, limit=LIMIT_SECONDS, interval=0.3, state="booting")


def _others_are_to_be_launched(host: Host) -> bool:
    """Whether the stack is being created, and not at its last node: some node's group, named as it, is missing."""
    describe = host.aws.autoscaling.describe_auto_scaling_groups  # one name at a time: a page may be short
    return not all(describe(AutoScalingGroupNames=[name])["AutoScalingGroups"] for name in host.cluster.node_names)


class _Start:
    """A broker that starts: whether it serves, and what it says if it fails over and over."""

    def __init__(self, boot: Attempt) -> None:
        self._boot, self._services = boot, boot.host.services
        self._broker = boot.host.broker("administrator")
        self._before, self._blamed, self._complaint = self._services.restarts(RABBITMQ), 0, ""
        self._asks = Steady(boot.host.clock, REFUSED_AFTER_SECONDS)
        self._refusal: str | None = None

    def missing(self) -> str | None:
        """None once the broker serves."""
        serves = self._broker.serves(self._boot.host.cluster.health_check_path)
        save_feature_flags(self._boot.host)  # during the start too, which writes them first
        # Before 4.1.1 the health check is the UI's page, which is up before the broker has started.
        if serves and self._services.state(RABBITMQ) == "active":
            return None
        restarts = self._services.restarts(RABBITMQ) - self._before
        if restarts >= BLAME_AFTER_RESTARTS and restarts != self._blamed:
            self._blamed, self._complaint = restarts, self._services.complaint(RABBITMQ)
        state = f"{RABBITMQ} is {self._services.state(RABBITMQ)}, restarts: {restarts}"
        if restarts >= HOPELESS_AFTER_RESTARTS:
            self._boot.signal_failure(self._complaint or state)
        if self._asks.note(True):
            self._asks.acted()
            found = (refusal(peer, self._boot.host.paths.rabbitmq_tls) for peer in self._boot.host.peers)
            self._refusal = next(filter(None, found), None)
        says = f", last error: {self._complaint}" if self._complaint else ""
        refused = f"; {self._refusal}. {REFUSED_REMEDY}" if self._refusal else ""
        return f"the broker is not serving yet; {state}{says}{refused}"


def _demand_the_plugin(boot: Attempt) -> None:
    try:
        boot.plugin.prove(boot.host.broker("administrator"))
    except Refusal:
        boot.host.services.stop(RABBITMQ)  # clients would find their delayed exchanges broken here
        raise
