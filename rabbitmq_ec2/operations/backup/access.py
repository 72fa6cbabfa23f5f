"""The definitions of a restore that let somebody in, or let messages out.

A backup cannot tell a revoked permission from one that was deleted by accident, so the operator is shown each one.
"""

from collections.abc import Collection

from rabbitmq_ec2.cluster.backup.definitions import Definitions, Item
from rabbitmq_ec2.cluster.backup.findings import printable
from rabbitmq_ec2.operations.backup.target import moves_messages
from rabbitmq_ec2.operations.backup.transfer import Entry, describe

_FEDERATING = {"federation-upstream", "federation-upstream-set"}
"""The policy keys that start a federation link, and the parameters that they refer to."""


def gives_access(section: str, item: Item) -> bool:
    """Whether a definition is a user, a permission, or a part of a shovel or federation link."""
    if section == "policies":
        return not _FEDERATING.isdisjoint(dict(item["definition"]))
    if section == "parameters":
        return moves_messages(item) or item["component"] in _FEDERATING

    return section in ("users", "permissions", "topic_permissions")


def access_lines(created: Definitions, refused: Collection[Entry] = ()) -> list[str]:
    """A line for each definition that gives access. No line has a password hash or a URI."""
    return [
        describe(section, item) + printable(_extent(section, item))
        for section, items in created.items()
        for item in items
        if gives_access(section, item) and (section, item) not in refused
    ]


def _extent(section: str, item: Item) -> str:
    if section == "users":
        return f" (with the password that it had then; tags: {', '.join(item['tags']) or 'none'})"
    if section == "policies":
        return " (starts federation links)"

    patterns = [f'{right} "{item[right]}"' for right in ("configure", "write", "read") if right in item]
    return f" ({', '.join(patterns)})" if patterns else ""
