"""The source's users and permissions that the target has had, so that a missing one is known to be revoked.

The record is a global parameter of the target. It outlives `abort` and `verify`, after which `topology` can run again.
"""

from collections.abc import Iterable

from rabbitmq_ec2.cluster.broker import Broker

_PATH = "global-parameters/migration-access"

Key = tuple[str, str, str]
"""Virtual host, kind and name."""


def read(target: Broker) -> set[Key]:
    """Empty before the first `topology --yes`."""
    if not target.has(_PATH):
        return set()
    return {(one["vhost"], one["kind"], one["name"]) for one in target.get(_PATH, dict)["value"]["granted"]}


def add(target: Broker, keys: Iterable[Key]) -> None:
    """Record that the target has these now."""
    known = read(target)
    if new := set(keys) - known:
        entries = [{"vhost": vhost, "kind": kind, "name": name} for vhost, kind, name in sorted(known | new)]
        target.change("PUT", _PATH, {"value": {"granted": entries}})
