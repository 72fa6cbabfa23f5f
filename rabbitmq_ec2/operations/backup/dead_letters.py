"""Keeps a restored policy from deleting the dead letters that a live queue holds."""

from collections import defaultdict
from collections.abc import Callable

from rabbitmq_ec2.cluster.backup.definitions import Definitions
from rabbitmq_ec2.cluster.backup.findings import printable
from rabbitmq_ec2.cluster.errors import Rejected, Unreachable
from rabbitmq_ec2.cluster.held_dead_letters import Change, require_kept
from rabbitmq_ec2.operations.backup.policies import policy_in
from rabbitmq_ec2.operations.backup.target import Target
from rabbitmq_ec2.operations.backup.transfer import Entry, describe


def spare_dead_letters(
    target: Target, definitions: Definitions, failed: Callable[[Entry], None] = lambda _: None
) -> tuple[Definitions, list[str]]:
    """The definitions without the policies that would delete any, and a line for each of those, which `failed` gets."""
    safe: Definitions = {section: [] for section in definitions}
    accepted: dict[str, list[Change]] = defaultdict(list)
    refused = []
    for section, items in definitions.items():
        for item in items:
            if (policy := policy_in(section, item)) and target.vhost(vhost := item["vhost"]):
                change = Change("policies" if section == "policies" else "operator-policies", item["name"], policy)
                try:
                    require_kept(target.broker, vhost, [*accepted[vhost], change])
                except Unreachable as error:
                    doubt = "" if isinstance(error, Rejected) else "it could delete held dead letters: "
                    refused.append(f"{describe(section, item)} ({doubt}{printable(str(error))})")
                    failed((section, item))
                    continue
                accepted[vhost].append(change)
            safe[section].append(item)
    return safe, refused
