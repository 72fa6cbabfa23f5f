"""The changes that a rotation makes to RabbitMQ's users."""

from __future__ import annotations

from rabbitmq_ec2.cluster import loopback
from rabbitmq_ec2.cluster.broker import PORT, Broker, quoted
from rabbitmq_ec2.node.credentials.logins import Login

ROTATED = "rotated-login"
"""The tag of the logins that a rotation creates for `administrator` and `monitoring`. It outlasts the node table."""


def works(login: Login) -> bool:
    """Whether RabbitMQ accepts the login."""
    answer = loopback.request("GET", "/api/whoami", port=PORT, login=(login.username, login.password))
    return answer.status == 200


def copy_user(broker: Broker, source: str, target: Login, *more_tags: str) -> None:
    """Give `target` its password, and the tags, limits and permissions that `source` has, in every virtual host.

    It removes nothing, so it can be repeated, and several nodes can run it at once.
    """
    user = broker.get(f"users/{quoted(source)}", dict)
    name = quoted(target.username)
    hashed = {"password_hash": target.password_hash, "hashing_algorithm": "rabbit_password_hashing_sha256"}
    tags = list(dict.fromkeys([*user["tags"], *more_tags]))
    broker.change("PUT", f"users/{name}", {"tags": tags, "limits": user.get("limits") or {}, **hashed})
    for item in broker.get(f"users/{quoted(source)}/permissions", list):
        rights = {right: item[right] for right in ("configure", "write", "read")}
        broker.change("PUT", f"permissions/{quoted(item['vhost'])}/{name}", rights)
    for item in broker.get(f"users/{quoted(source)}/topic-permissions", list):
        rights = {right: item[right] for right in ("exchange", "write", "read")}
        broker.change("PUT", f"topic-permissions/{quoted(item['vhost'])}/{name}", rights)


def has_user(broker: Broker, name: str) -> bool:
    return broker.has(f"users/{quoted(name)}")


def connections_of(broker: Broker, name: str) -> int:
    """How many clients are connected as this user. Costs little: RabbitMQ counts them anyway."""
    return len(broker.get(f"connections/username/{quoted(name)}", list))


def delete_user(broker: Broker, name: str) -> None:
    """RabbitMQ also closes the user's connections."""
    broker.change("DELETE", f"users/{quoted(name)}", None)
