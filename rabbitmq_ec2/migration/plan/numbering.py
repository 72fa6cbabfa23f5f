"""The waves of a migration, whose numbers stay the same once it has begun.

The source shows a reply queue or subscription only until its client moves. So the ledger keeps the groups of services
that were tied at the start.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any

from rabbitmq_ec2.migration.clusters.sides import Sides
from rabbitmq_ec2.migration.clusters.stored_state import Ledger
from rabbitmq_ec2.migration.clusters.view import View, look
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.migration.plan.recognition import indistinguishable
from rabbitmq_ec2.migration.plan.unmovable import find_ties
from rabbitmq_ec2.migration.plan.waves import Wave, feeds, waves

_GROUPS = "plan "
"""The prefix of the ledger entry that has the groups as JSON. A ledger's values can only be times."""

_BEGUN = ("federation", "shovels", "battery ")
"""Prefixes of the entries of a migration under way. One that has no groups was planned without them."""

Bindings = Sequence[Mapping[str, Any]]


def current_plan(
    migration: Migration, sides: Sides, bindings: Bindings | None = None, view: View | None = None
) -> list[Wave]:
    """Read-only. `bindings` and `view` are the source's, if the caller has them."""
    if bindings is None:
        bindings = sides.source.bindings(migration.vhosts())

    groups = _kept_groups(sides)
    if groups is None:
        groups = _tied_groups(migration, sides, bindings, view or look(sides.source))
    return waves(migration, feeds(bindings), groups)


def keep_plan(migration: Migration, sides: Sides) -> None:
    """Record which services move together, unless the migration has begun. Call it before any other ledger entry."""
    if _kept_groups(sides) is None:
        groups = _tied_groups(migration, sides, sides.source.bindings(migration.vhosts()), look(sides.source))
        Ledger(sides).note(_GROUPS + json.dumps(groups))


def _kept_groups(sides: Sides) -> list[Sequence[str]] | None:
    entries = sorted(Ledger(sides).read())
    for entry in entries:
        if entry.startswith(_GROUPS):
            return list(json.loads(entry.removeprefix(_GROUPS)))
    return [] if any(entry.startswith(_BEGUN) for entry in entries) else None


def _tied_groups(migration: Migration, sides: Sides, bindings: Bindings, view: View) -> list[Sequence[str]]:
    ties = find_ties(migration, sides.source, bindings, view)
    tied = {tuple(tie.services) for tie in ties if tie.readers and tie.writers}
    return [*sorted(tied.union(indistinguishable(migration.services, view)))]
