"""`migrate topology`"""

from collections.abc import Sequence
from dataclasses import asdict
from typing import Annotated

import typer

from rabbitmq_ec2.migration.cli.switch_commands import SHEET, Sheet, open_sheet
from rabbitmq_ec2.migration.definitions.copying import Outcome, copy
from rabbitmq_ec2.migration.definitions.occupied import LIST_IT
from rabbitmq_ec2.migration.definitions.parameters import uncopied
from rabbitmq_ec2.migration.definitions.topology import (
    GRANT_AGAIN,
    MANUALLY,
    RETYPED,
    Difference,
    compare,
    remedy_for,
)
from rabbitmq_ec2.migration.definitions.users import KEEP_TAGS
from rabbitmq_ec2.operations.cli import Json, Yes, progress_to, show
from rabbitmq_ec2.operations.errors import ExitCode, OperationError

GrantAgain = Annotated[
    list[str] | None,
    typer.Option(
        metavar="USER", help="Copy this user and its permissions although they were revoked on the target. Repeatable."
    ),
]


def topology(sheet: Sheet = SHEET, yes: Yes = False, as_json: Json = False, grant_again: GrantAgain = None) -> None:
    """Copy missing virtual hosts, exchanges, queues, bindings, policies and users to the target.

    Lists each queue and exchange whose effective settings change.
    Existing objects are never changed or deleted. Exit code 1: a conflict, an object that cannot be copied exactly, or
    a limit that would drop messages needs manual review. 4: the target refused an object or did not keep it; the
    others were made.
    """
    migration, sides = open_sheet(sheet)
    users = grant_again or []
    found = compare(sides, migration, users)
    _require_copied(users, found)

    outcome = copy(sides, migration, found, users) if yes else Outcome({}, [], found)
    document = {
        "made" if yes else "missing": [str(item) for item in found.missing if item not in outcome.failed],
        "differing": [str(ours) for ours, _ in found.differing],
        "manual": [text for _, text in found.manual],
        "drops": [f"{label}: {one.what}" for one in found.dropping for label in one.labels(len(one.names))],
        "refused": sorted(f"{item}: {reason}" for item, reason in outcome.failed.items()),
        "revoked": list(map(str, outcome.after.revoked)),
    }
    parameters = list(map(str, uncopied(sides)))
    notes = [*_notes(found, outcome), *parameters]

    lines = [f"{key.replace('differing', 'differs'):<8} {text}" for key, texts in document.items() for text in texts]
    lines = lines or [_nothing_to_copy(found, parameters=len(parameters))]
    lines += [f"note     {note}" for note in notes]
    for change in found.changes:
        lines += [f"changes  {label}: {change.what}" for label in change.labels(len(change.names))]
    show({**document, "notes": notes, "policy_changes": list(map(asdict, found.changes))}, as_json, lines)

    say = progress_to(as_json)
    if found.missing and not yes:
        say("dry run: nothing was changed; --yes creates what is missing")
    if outcome.after.revoked:
        say(f"what is marked revoked was deleted on the target, and is not copied again. {GRANT_AGAIN}")
    if found.manual:
        say(f"for each object marked manual: {MANUALLY}")
    for remedy in sorted(set(map(remedy_for, found.dropping))):
        say(f"a queue marked drops would lose confirmed messages on the target, and is not made if missing. {remedy}")
    if outcome.failed or found.differing or found.manual or found.dropping:
        raise typer.Exit(ExitCode.FAILED if outcome.failed else ExitCode.NOT_READY)


def _require_copied(users: Sequence[str], found: Difference) -> None:
    copied = {item.name for item in (*found.missing, *found.granted) if item.kind == "user"}
    if unknown := sorted(set(users) - copied):
        raise OperationError(
            f"--grant-again {unknown[0]}: the source has no such user, or it is never copied",
            "Name the user of a line that `migrate topology` marks as revoked.",
            ExitCode.BAD_INPUT,
        )


def _nothing_to_copy(found: Difference, *, parameters: int) -> str:
    """What is left out may be meant to stay behind, so it changes this line and not the exit code."""
    skipped = [f"virtual host {vhost.name}" for vhost in found.occupied]
    skipped += [f"user {user.name}" for user in found.left_out]
    if parameters:
        skipped.append(f"{parameters} {'parameter' if parameters == 1 else 'parameters'}")

    if not skipped:
        return "the target's topology is complete"
    return f"the target has the source's topology, except {', '.join(skipped)}; see the notes"


def _notes(found: Difference, outcome: Outcome) -> list[str]:
    return [
        *(f"{vhost}. {LIST_IT}" for vhost in found.occupied),
        *(f"{tags}. {KEEP_TAGS}" for tags in found.withheld_tags),
        *(f"{user}. {user.remedy}" for user in found.left_out),
        *found.notes,
        # Only a binding's copy shows whether it has kept its types.
        *(f"{RETYPED}: {item}" for item in outcome.after.retyped),
        *(
            f"{item} is gone again, because an unused queue expired. Its clients must declare it"
            for item in outcome.expired
        ),
    ]
