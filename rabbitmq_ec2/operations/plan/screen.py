"""A plan as text and as Markdown. Names are users' text: in either, they can neither begin a line nor act as markup."""

import re
from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from rich.console import Console

from rabbitmq_ec2.cluster.health import named
from rabbitmq_ec2.operations.plan.model import Change, Effect, Loss, Plan, StackChange
from rabbitmq_ec2.operations.plan.wording import counted
from rabbitmq_ec2.settings.escapes import printable

COMMENT_CHARACTERS = 60_000
"""A comment on GitHub has at most 65,536."""

_MARKS = {"create": "+", "update": "~", "delete": "-", "orphan": "-", "adopt": "="}


class Section(NamedTuple):
    heading: str
    lines: list[str]
    style: str = ""


def summary(plan: Plan) -> str:
    """One sentence, which holds none of the users' text."""
    if plan.is_new:
        parts = ["a new cluster", f"{counted(len(plan.changes), 'object')} in RabbitMQ"]
    elif plan.stacks or plan.changes:
        nodes = len(plan.replacement.nodes)
        parts = [f"{counted(len(plan.changes), 'change')} in RabbitMQ"]
        parts.append(f"replaces {counted(nodes, 'node')}" if nodes else "replaces no node")
    else:
        parts = ["no changes"]

    if plan.with_loss("expected"):
        parts.append("loses messages")
    elif plan.with_loss("possible"):
        parts.append("may lose messages")
    if plan.refusals:
        parts.append("would fail")
    if not plan.has_seen_broker and not plan.is_new:
        parts.append("the broker was not read")
    elif plan.unseen:
        parts.append("not everything was checked")
    return f"Plan for {plan.cluster}: {', '.join(parts)}"


def sections(plan: Plan) -> list[Section]:
    """Those that have lines. What needs a decision comes last, where a terminal shows it."""

    def effects(loss: Loss) -> list[str]:
        return [effect.text for effect in plan.with_loss(loss)]

    found = [
        Section("Stacks", [_stack(stack) for stack in plan.stacks]),
        Section("Changes in RabbitMQ", list(_changes(plan.changes))),
        Section("Drift", plan.drift),
        Section("The nodes are replaced, one at a time, because of", plan.replacement.reasons, "yellow"),
        Section("Effects", list(_harmless(plan.with_loss("none"))), "yellow"),
        Section("Not checked", plan.unseen, "yellow"),
        Section("Messages may be lost", effects("possible"), "red"),
        Section("Messages will be lost", effects("expected"), "red"),
        Section("The deployment would fail", plan.refusals, "red"),
    ]
    return [one._replace(lines=list(map(_one_line, one.lines))) for one in found if one.lines]


def show(console: Console, plan: Plan) -> None:
    for heading, lines, style in sections(plan):
        console.print(f"{heading}:", style=f"bold {style}")
        console.print("\n".join(f"  {line}" for line in lines), end="\n\n", markup=False, soft_wrap=True)
    console.print(summary(plan), style="bold", soft_wrap=True)


def markdown(plan: Plan) -> str:
    """What needs a decision comes first. It fits into a comment of a pull request, and says if it was cut for that."""
    found = sections(plan)
    found = [*reversed([one for one in found if one.style]), *reversed([one for one in found if not one.style])]

    parts, room = [f"### {summary(plan)}"], COMMENT_CHARACTERS
    for heading, lines, _ in found:
        kept = []
        for line in lines:
            if (room := room - len(line) - 1) >= 0:
                kept.append(line)
        if left_out := len(lines) - len(kept):
            kept.append(f"... and {left_out:,} more, which the plan has as text or JSON")

        # In a code block, a name cannot become a link, a mention or HTML.
        text = "\n".join(kept)
        fence = "`" * max([3, *(len(run) + 1 for run in re.findall("`+", text))])
        language = "diff" if heading in ("Stacks", "Changes in RabbitMQ") else "text"
        parts.append(f"**{heading}**\n\n{fence}{language}\n{text}\n{fence}")
    return "\n\n".join(parts)


def _one_line(text: str) -> str:
    return printable(text).replace("\n", r"\n")


def _stack(stack: StackChange) -> str:
    if stack.is_new:
        return f"+ {stack.name}: {counted(len(stack.created), 'resource')}"

    groups = {"creates": stack.created, "updates": stack.updated, "deletes": stack.deleted}
    details = "; ".join(f"{verb} {named(names)}" for verb, names in groups.items() if names)
    return f"~ {stack.name}: {details or 'changes its outputs'}"


def _harmless(effects: list[Effect]) -> Iterator[str]:
    """A policy can have the same effect on hundreds of queues, which then share a line."""
    queues: dict[tuple[bool, str], list[str]] = defaultdict(list)
    for effect in effects:
        rest = effect.text.removeprefix(f"queue {effect.name} ")
        queues[rest != effect.text, rest].append(effect.name)

    for (is_of_queue, text), names in queues.items():
        subject = f"queue {names[0]}" if len(names) == 1 else f"each of the queues {named(names)}"
        yield f"{subject} {text}" if is_of_queue else text


def _changes(changes: list[Change]) -> Iterator[str]:
    """A cluster-wide queue limit changes the same operator policies in every virtual host, which share their lines."""
    places: dict[object, list[Change]] = defaultdict(list)
    for change in changes:
        is_shared = change.kind == "operator policy"
        places[(change.action, change.name, change.detail) if is_shared else change].append(change)

    for change, *same in places.values():
        vhosts = ", ".join(one.vhost or "" for one in (change, *same))
        place = f" in {vhosts}" if change.vhost and change.kind != "virtual host" else ""
        name = f"of {change.name}" if change.kind == "permission" else change.name
        detail = f": {change.detail}" if change.detail else ""
        yield f"{_MARKS[change.action]} {change.kind} {name}{place}{detail}"
