"""RabbitMQ's definitions of `administrator` and `monitoring`, which a node imports into its running broker.

They are the same, byte for byte, on all nodes, so that it makes no difference which of them imports them first, or
last. Policies are not in them: they hold in every virtual host, and these come and go (`node/reconcile/limits.py`).
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from rabbitmq_ec2.node.credentials.logins import Login

AT_START = "{}\n"
"""What the broker itself imports when it starts: nothing, which only keeps it from creating `guest`.

From 4.3.9 on, a failed import stops the broker, and one fails if two nodes create the same user at once.
"""

VHOST = "/"

TAGS = {"administrator": ["administrator"], "monitoring": ["monitoring"]}

PERMISSIONS = {
    "administrator": {"configure": ".*", "write": ".*", "read": ".*"},
    # Reads statistics through its tag; no access to messages.
    "monitoring": {"configure": "^$", "write": "^$", "read": "^$"},
}


def render(users: Mapping[str, Login]) -> str:
    """The definitions file."""
    document = {
        "vhosts": [{"name": VHOST, "metadata": {"description": "Default", "tags": [], "default_queue_type": "quorum"}}],
        "users": [_user(role, login) for role, login in sorted(users.items())],
        "permissions": [
            {"user": login.username, "vhost": VHOST, **PERMISSIONS[role]} for role, login in sorted(users.items())
        ],
    }
    return json.dumps(document, indent=2) + "\n"


def _user(role: str, login: Login) -> dict[str, Any]:
    return {
        "name": login.username,
        "password_hash": login.password_hash,
        "hashing_algorithm": "rabbit_password_hashing_sha256",
        "tags": TAGS[role],
        "limits": {},
    }
