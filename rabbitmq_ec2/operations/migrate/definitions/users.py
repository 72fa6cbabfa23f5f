"""Which of the source's users the target must not get."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from rabbitmq_ec2.cluster.declarations import MANAGED
from rabbitmq_ec2.cluster.rotation import USERS, other_name
from rabbitmq_ec2.operations.migrate.clusters.sides import Side
from rabbitmq_ec2.operations.migrate.definitions.policy_matching import Definitions
from rabbitmq_ec2.operations.migrate.definitions.policy_translation import is_ours

DEFAULT_USERS = frozenset({"guest"})

ANOTHER_USER = "If a service logs in with it, give that service another user on the source, and run `topology` again."


@dataclass(frozen=True)
class LeftOut:
    """A user that is not copied, and neither are its permissions and limits."""

    name: str
    reason: str
    remedy: str = ANOTHER_USER
    is_application: bool = False
    """Whether services probably use it, even if none is connected."""

    def __str__(self) -> str:
        return f"user {self.name} is not copied, because {self.reason}"


def tags_of(user: Mapping[str, Any]) -> list[str]:
    """An export has them as a list, or separated by commas."""
    tags = user.get("tags") or []
    return [tag.strip() for tag in tags.split(",")] if isinstance(tags, str) else list(tags)


def left_out(source: Definitions, target: Definitions, side: Side) -> list[LeftOut]:
    """The source's users that would harm the target, which is `side`."""
    managed = _managed_logins(target, side)
    administrator = side.broker.get("whoami", dict)["name"]
    existing = {user["name"] for user in target["users"]}

    found = []
    for user in source["users"]:
        name = user["name"]
        if name in managed:
            found.append(_clash(name, managed[name]))
        elif name in DEFAULT_USERS:
            if name not in existing:
                found.append(LeftOut(name, "it is RabbitMQ's default user"))
        elif name == administrator:
            found.append(LeftOut(name, "the target's administrator has that name"))
        elif "protected" in tags_of(user):
            found.append(LeftOut(name, "the tag `protected` marks it as the provider's"))
    return found


def _clash(login: str, user: str) -> LeftOut:
    reason = f"it is a login of the user {user}, which the target manages"
    if user in USERS:
        return LeftOut(login, reason)

    remedy = "Give its services the login in the target's secret as they move (docs/migration-topology.md#users)."
    return LeftOut(login, reason, remedy, is_application=True)


def _managed_logins(target: Definitions, side: Side) -> dict[str, str]:
    """The user of each login. Only one of a user's two logins exists between rotations, but both must stay free."""
    users = list(USERS) if side.deployment or is_ours(target) else []
    if side.deployment:
        users += side.deployment.environment.users
    known = {login: user for user in users for login in _logins(user)}

    # Without its declaration, NAME-2 can be the second login of NAME, or the first of NAME-2.
    tagged = {one["name"] for one in target["users"] if any(tag.startswith(MANAGED) for tag in tags_of(one))}
    possible = [user for login in sorted(tagged - known.keys()) for user in (login, login.removesuffix("-2"))]
    return {login: user for user in possible for login in _logins(user)} | known


def _logins(user: str) -> tuple[str, str]:
    return user, other_name(user, user)
