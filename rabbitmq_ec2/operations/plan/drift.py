"""What no deployment has declared, and still has a say in the cluster or in its declared queues."""

from collections import defaultdict
from collections.abc import Iterator

from rabbitmq_ec2.cluster import limits
from rabbitmq_ec2.cluster.applied_objects import Key
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.cluster.health import named
from rabbitmq_ec2.cluster.listings import describe
from rabbitmq_ec2.cluster.rotation import USERS, login_names
from rabbitmq_ec2.operations.plan.changes import NOUNS
from rabbitmq_ec2.operations.plan.objects import Objects
from rabbitmq_ec2.operations.plan.queue_settings import Policies
from rabbitmq_ec2.operations.plan.rehearsal import declared_keys
from rabbitmq_ec2.operations.plan.wording import settings


def drift(after: Objects, declared: Declarations) -> list[str]:
    """What remains after the deployment."""
    wanted = declared_keys(declared)
    return [*_administrators(after, declared), *_policies(after, declared, wanted), *_bindings(after, wanted)]


def _administrators(after: Objects, declared: Declarations) -> Iterator[str]:
    known = {login for user in (*USERS, *declared.users) for login in login_names(user)}
    for key, user in sorted(after.items["users"].items()):
        if "administrator" in user["tags"] and key.name not in known:
            yield f"user {key.name} is an administrator, and is not declared"


def _policies(after: Objects, declared: Declarations, wanted: set[Key]) -> Iterator[str]:
    own = {"policies": {*limits.policies(), *limits.shields()}}
    own["operator-policies"] = set(limits.operator_policies(declared.queues))

    def is_foreign(key: Key) -> bool:
        is_derived = key.kind == "operator-policies" and key.name.startswith((limits.DELIVERY_LIMIT, *limits.OF_PLUGIN))
        return not (key in wanted or key.name in own[key.kind] or is_derived)

    foreign = {key for kind in own for key in after.items[kind] if is_foreign(key)}
    vhosts = {key.vhost for key in foreign}

    policies, queues = Policies(after), defaultdict[Key, list[str]](list)
    for key in sorted(wanted):
        if key.kind == "queues" and key.vhost in vhosts and (queue := after.get(key)):
            for kind in own:
                for policy in policies.choice(kind, queue).candidates:
                    queues[Key(kind, key.vhost, policy["name"])].append(key.name)

    for key in sorted(foreign & queues.keys()):
        definition = settings(dict(after.items[key.kind][key]["definition"]))
        subject = f"{NOUNS[key.kind]} {key.name} in {key.vhost} ({definition})"
        yield f"{subject} is not declared, and applies to declared queue {named(queues[key])}"


def _bindings(after: Objects, wanted: set[Key]) -> Iterator[str]:
    for key, binding in sorted(after.items["bindings"].items()):
        destination = Key(f"{binding['destination_type']}s", key.vhost, binding["destination"])
        if key not in wanted and destination.kind == "queues" and destination in wanted:
            yield f"{describe('bindings', binding)} is not declared, and feeds a declared queue"
