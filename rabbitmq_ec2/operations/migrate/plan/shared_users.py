"""What `plan` and `preflight` say about publishers that cannot be told apart."""

from collections.abc import Iterator, Sequence

from rabbitmq_ec2.operations.migrate.clusters.view import View
from rabbitmq_ec2.operations.migrate.file.model import Migration
from rabbitmq_ec2.operations.migrate.plan.recognition import indistinguishable
from rabbitmq_ec2.operations.migrate.plan.waves import Wave
from rabbitmq_ec2.settings.findings import Finding


def shared_users(migration: Migration, plan: Sequence[Wave], source: View) -> Iterator[Finding]:
    """A note for each group that moves together, and a question for each that the plan separates."""
    numbers = {name: wave.number for wave in plan for name in wave.services}
    for group in indistinguishable(migration.services, source):
        who = ", ".join(sorted({migration.services[name].owner for name in group}))
        text = f"the connections of {', '.join(group)} cannot be told apart"

        first, *later = sorted({numbers[name] for name in group})
        if later:
            remedy = "Give them the same `wave`, or give each its own connection name or user."
            yield Finding("unknown", who, f"{text}, so wave {first} cannot end until all of them have moved", remedy)
        else:
            remedy = "To move them separately, give each its own connection name or user before the first `run`."
            yield Finding("note", who, f"{text}, so they move together in wave {first}", remedy)
