"""Compares the regular expressions of permissions, without knowing the names that they will meet.

Names do not suffice, because a channel remembers that it may use one even after that queue or exchange is deleted.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

Branch = tuple[str, ...]
"""One alternative of a pattern, as its anchors and its characters, classes or repeated groups."""

MAX_BRANCHES = 1000
"""Each group multiplies them, and the comparison is quadratic."""

_CHARACTER = r"(?: \\[dDsSwW\W_] | \[ \^? (?: [^]\[\\^] | \\[dDsSwW\W_] )+ \] | [^\\\[{*+?()|^$] )"
_QUANTIFIER = r"(?: [*+?] | \{\d+,?\d*\} )"
_REPEATED_GROUP = rf"\( (?:\?:)? (?: {_CHARACTER} {_QUANTIFIER}? | [|^$] )* \) {_QUANTIFIER}"
_PIECE = re.compile(rf"{_REPEATED_GROUP} | \(\?: | [()|^$] | {_CHARACTER} {_QUANTIFIER}?", re.VERBOSE)


def covers(new: str, old: str) -> bool:
    """Whether `new` is certain to match every name that `old` matches.

    That is so if each alternative of `old` contains one of `new`, because RabbitMQ searches for a pattern anywhere in
    a name. Flags, lookarounds and groups within repeated ones are not understood, so the answer is usually False.
    """
    if old in (new, "", "^$"):
        return True

    try:
        parts = [_essential(branch) for branch in _branches(new or "^$")]
        return () in parts or all(any(_contains(whole, part) for part in parts) for whole in _branches(old))
    except ValueError:
        return False


def _branches(pattern: str) -> list[Branch]:
    pieces = _PIECE.findall(pattern)
    if "".join(pieces) != pattern:
        raise ValueError(pattern)
    return _group(iter(pieces))


def _group(pieces: Iterator[str]) -> list[Branch]:
    """Consumes the pieces up to the group's closing parenthesis."""
    finished: list[Branch] = []
    current: list[Branch] = [()]
    for piece in pieces:
        if piece == ")":
            break
        if piece == "|":
            finished += current
            current = [()]
            continue

        endings = _group(pieces) if piece in ("(", "(?:") else [(piece,)]
        if len(current) * len(endings) > MAX_BRANCHES:
            raise ValueError(piece)
        current = [start + end for start in current for end in endings]
    return finished + current


def _essential(branch: Branch) -> Branch:
    """Without the ends that match anything."""
    for start in (("^", ".*"), (".*",)):
        if branch[: len(start)] == start:
            branch = branch[len(start) :]
            branch = () if branch == ("$",) else branch

    for end in ((".*", "$"), (".*",)):
        if branch[-len(end) :] == end:
            branch = branch[: -len(end)]
    return () if branch == ("^",) else branch


def _contains(whole: Branch, part: Branch) -> bool:
    return any(whole[start : start + len(part)] == part for start in range(len(whole)))
