"""The node's directory: mounted, proven writable, and proven to be this node's own."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from rabbitmq_ec2.cluster.aws import instance_state
from rabbitmq_ec2.cluster.errors import NeedsReplacement, NotYet, Refusal
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.ownership import Ownership
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.files import account, directory, give_tree
from rabbitmq_ec2.node.machine.services import CONSUL, RABBITMQ
from rabbitmq_ec2.node.rebuild_request import may_discard_data
from rabbitmq_ec2.node.steps import marker
from rabbitmq_ec2.node.steps.attempt import Attempt
from rabbitmq_ec2.node.steps.data_version import refuse_newer_data
from rabbitmq_ec2.node.steps.marker import Marker
from rabbitmq_ec2.node.steps.stale_locks import clear_stale_locks

PROBE_LIMIT_SECONDS = 30.0

SET_ASIDE = "set-aside-"

MOVED = (
    "revert efs.existing or ebs.existing: other data would conflict with the peers'. To use other data, delete the "
    "deployment and create a new one (docs/recovery.md)"
)


def storage(boot: Attempt) -> None:
    """Raises Refusal if the directory must not be used, NotYet if it cannot be mounted or written now."""
    host = boot.host
    try:
        host.mount.acquire(host.instance_id, boot.wait_for)
    except NeedsReplacement as error:
        # Auto Scaling acts on an instance's health only once it is in service.
        if not host.launch_hook.complete("ABANDON"):
            host.aws.autoscaling.set_instance_health(
                InstanceId=host.instance_id, HealthStatus="Unhealthy", ShouldRespectGracePeriod=False
            )
        raise NotYet(f"{error}: requested a replacement instance") from error
    host.mount.probe(PROBE_LIMIT_SECONDS)
    record = _decide_on_rebuild(host, host.fence.read())
    boot.was_member, boot.rebuild = record.member_since is not None, record.rebuild
    if host.instance.adopted and not boot.was_member:
        _wait_for_the_last_instance(host)
    clear_stale_locks(host)
    check_directory(host, record)
    refuse_newer_data(host)
    for aside in sorted(host.paths.mount.glob(f"{SET_ASIDE}*")) if host.mount.usage() else ():
        boot.report.note(f"{aside} on {host.node} takes up space on its volume: delete it once it is not needed")
    found = marker.read(host.paths.marker)
    if found and found.instance != host.instance_id:
        marker.change(host.paths.marker, instance=host.instance_id, instance_since=host.clock.stamp())
    broker, server = account("rabbitmq"), account("consul")
    for path, owner, mode in ((host.paths.rabbitmq_data, broker, 0o750), (host.paths.consul_data, server, 0o700)):
        if path.exists() and give_tree(path, owner):
            log.info("%s: changed owner to UID %d, which differs from the previous instance's", path, owner.uid)
        directory(path, mode=mode, owner=owner)
    host.paths.lock.touch()
    give_tree(host.paths.lock, broker)


def _decide_on_rebuild(host: Host, record: Ownership) -> Ownership:
    """The record, without a rebuild request that this boot must not act on."""
    if not record.rebuild:
        return record

    found = marker.read(host.paths.marker)
    has_served = found is not None and found.member_since is not None and found.rebuild != record.rebuild
    has_own_data = has_served and record.data in (None, host.instance.data) and not has_no_broker_data(host)
    if has_own_data and not may_discard_data(host, record):
        log.info("rebuild requested at %s: trying the node's data first", record.rebuild)
        return replace(record, rebuild=None)

    if not host.fence.record_rebuild_begun(record.rebuild, has_own_data=has_own_data):
        raise NotYet("the rebuild request or the node's owner has just changed")
    return record


def _wait_for_the_last_instance(host: Host) -> None:
    """The node table has never heard of adopted data: the marker has to say who may still write it."""
    found = marker.read(host.paths.marker)
    if found and found.instance and found.instance != host.instance_id:
        state = instance_state(host.aws.ec2, found.instance)
        if not Ownership(found.instance, owned_since=found.instance_since).has_ended(state, host.clock.now()):
            raise NotYet(f"cannot adopt the data while its previous instance {found.instance} is {state}: terminate it")


def check_directory(host: Host, record: Ownership) -> None:
    """Judge the directory by its marker and give a new one its marker. Raises Refusal (see `marker.judge`).

    If the record orders a rebuild that this directory was not begun for, everything in it is set aside first.
    """
    instance, paths, clock = host.instance, host.paths, host.clock
    where = str(host.mount)
    if record.data and record.data != instance.data and not record.rebuild:
        raise Refusal(f"{host.node} is a member with its data in {record.data}", where, MOVED)
    found = marker.read(paths.marker)
    marker.refuse_foreign(found, node=host.node, cluster=host.cluster.name, where=where)
    if record.rebuild and (found is None or found.rebuild != record.rebuild):
        aside = _set_aside(host)
        if aside:
            log.warning("rebuild requested at %s: moved the old data to %s", record.rebuild, aside)
        found = Marker(host.node, host.cluster.name, clock.stamp(), rebuild=record.rebuild)
        marker.save(paths.marker, found)
    is_new = marker.judge(
        found,
        node=host.node,
        member_since=record.member_since,
        rebuild=record.rebuild,
        adopted=instance.adopted,
        empty=has_no_broker_data(host),
        where=where,
    )
    if is_new:
        marker.save(paths.marker, Marker(host.node, host.cluster.name, clock.stamp()))
        log.info("a new node: marker written")


def has_no_broker_data(host: Host) -> bool:
    """Whether the broker has never kept anything in this directory."""
    data = host.paths.rabbitmq_data / host.member
    return not (data.is_dir() and any(data.iterdir()))


def _set_aside(host: Host) -> Path | None:
    """Move the node's data into a directory beside it and return that, or None if there is none. Nothing is deleted."""
    for unit in (RABBITMQ, CONSUL):
        if not host.services.stop(unit):
            raise NotYet(f"cannot move the old data aside: {unit} did not stop")
    paths = host.paths
    kept = (paths.lock, paths.addresses, paths.probe)
    old = [path for path in paths.mount.iterdir() if path not in kept and not path.name.startswith(SET_ASIDE)]
    if not old:
        return None
    target = paths.mount / f"{SET_ASIDE}{host.clock.now():%Y%m%dT%H%M%SZ}"
    target.mkdir(mode=0o700, exist_ok=True)
    for path in old:
        path.rename(target / path.name)
    return target
