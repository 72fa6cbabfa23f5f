"""IAM's evaluation of policies: who may do what, and why not.

moto's own enforcement knows no resources, no resource policies, and ignores conditions. Here an element that is not
known is an error: a policy never means more, or less, than it says.
https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_evaluation-logic.html
"""

import json
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

Context = Mapping[str, str]
"""Condition keys of a request, in lower case, with their values. What is not there is null."""


class PolicyError(Exception):
    """A policy says something that this evaluation does not know."""


@dataclass(frozen=True)
class Principal:
    """Who asks."""

    arn: str
    """As error messages name it: a user, a session of a role, a service's resource."""
    names: frozenset[str]
    """All by which a resource policy may name it: session and role, or a service."""
    account: str | None
    """None: an AWS service, for which no identity policy speaks."""


@dataclass(frozen=True)
class Verdict:
    """Allowed, or the end of AWS's sentence about why not."""

    is_allowed: bool
    because: str = ""


@dataclass(frozen=True)
class _Statement:
    is_deny: bool
    actions: Callable[[str], bool]
    resources: Callable[[str], bool]
    principals: frozenset[str]
    """Empty in an identity policy."""
    conditions: tuple[tuple[str, str, tuple[str, ...]], ...]

    def speaks_of(self, action: str, resource: str, context: Context) -> bool:
        return (
            self.actions(action.lower())
            and self.resources(resource)
            and all(_holds(operator, context.get(key), wanted) for operator, key, wanted in self.conditions)
        )


def judge(
    who: Principal,
    action: str,
    resource: str,
    context: Context,
    *,
    identity: Iterable[str],
    resource_policy: str | None,
    resource_decides: bool = False,
    boundary: str | None = None,
    is_cross_account: bool = False,
) -> Verdict:
    """One action on one resource, by the policies' JSON. An explicit deny wins, then any allow.

    `resource_decides`: as for KMS keys and role trust, identity policies count only if the resource's policy lets the
    account decide. `is_cross_account`: both the caller's policies and the resource's must allow it.
    """
    mine = [s for document in identity for s in _parse(document) if s.speaks_of(action, resource, context)]
    its = [s for s in _parse(resource_policy or "") if s.speaks_of(action, resource, context)]
    directly = [s for s in its if s.principals & (who.names | {"*"})]
    by_account = [s for s in its if who.account and f"account/{who.account}" in s.principals]
    if any(s.is_deny for s in mine):
        return Verdict(False, "with an explicit deny in an identity-based policy")
    if any(s.is_deny for s in [*directly, *by_account]):
        return Verdict(False, "with an explicit deny in a resource-based policy")
    if boundary:
        # https://docs.aws.amazon.com/IAM/latest/UserGuide/access_policies_boundaries.html
        limits = [s for s in _parse(boundary) if s.speaks_of(action, resource, context)]
        if any(s.is_deny for s in limits):
            return Verdict(False, "with an explicit deny in a permissions boundary")
        if not limits and not any(s.principals & {who.arn, "*"} for s in directly):
            return Verdict(False, f"because no permissions boundary allows the {action} action")
    if is_cross_account:
        # https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_evaluation-logic-cross-account.html
        if mine and (directly or by_account):
            return Verdict(True)
        missing = "resource" if mine else "identity"
        return Verdict(False, f"because no {missing}-based policy allows the {action} action")
    if directly or (mine and (by_account or not resource_decides)):
        return Verdict(True)
    missing = "resource" if who.account is None or (resource_decides and mine) else "identity"
    return Verdict(False, f"because no {missing}-based policy allows the {action} action")


@lru_cache(maxsize=1024)
def _parse(document: str) -> tuple[_Statement, ...]:
    if not document:
        return ()
    statements = json.loads(document).get("Statement", [])
    return tuple(_statement(s) for s in _listed(statements) if s)  # moto leaves a null where a template has no value


def _statement(raw: dict[str, Any]) -> _Statement:
    known = {"Sid", "Effect", "Action", "NotAction", "Resource", "NotResource", "Principal", "Condition"}
    if unknown := set(raw) - known:
        raise PolicyError(f"policy element {', '.join(sorted(unknown))} is not known to lab/emulator/iam/policies.py")
    conditions = [
        (operator, key.lower(), tuple(str(value) for value in _listed(wanted)))
        for operator, keys in (raw.get("Condition") or {}).items()
        for key, wanted in keys.items()
    ]
    for operator, *_ in conditions:
        if operator.removesuffix("IfExists") not in _OPERATORS:
            raise PolicyError(f"condition operator {operator} is not known to lab/emulator/iam/policies.py")
    return _Statement(
        is_deny=raw["Effect"] == "Deny",
        actions=_matcher(raw, "Action", str.lower),
        resources=_matcher(raw, "Resource", str),
        principals=frozenset(_principals(raw.get("Principal", {}))),
        conditions=tuple(conditions),
    )


def _matcher(raw: dict[str, Any], element: str, normal: Callable[[str], str]) -> Callable[[str], bool]:
    """Whether `Action` or `NotAction`, `Resource` or `NotResource` speaks of a name."""
    pattern = _pattern(*map(normal, _listed(raw.get(element, raw.get(f"Not{element}", "*")))))
    wanted = f"Not{element}" not in raw
    return lambda name: (pattern.fullmatch(name) is not None) == wanted


@lru_cache(maxsize=4096)
def _pattern(*texts: str) -> re.Pattern[str]:
    """Any of these texts, with IAM's wildcards: `*` for any characters, `?` for one."""
    if variables := [text for text in texts if "${" in text]:
        raise PolicyError(f"policy variables are not known to lab/emulator/iam/policies.py: {', '.join(variables)}")
    return re.compile("|".join(re.escape(t).replace(r"\*", ".*").replace(r"\?", ".") for t in texts), re.DOTALL)


def _principals(raw: Any) -> Iterable[str]:
    if raw == "*":
        return ["*"]
    return [
        f"account/{match[1] or match[2]}" if (match := _ACCOUNT.fullmatch(name)) else name
        for names in raw.values()
        for name in _listed(names)
    ]


_ACCOUNT = re.compile(r"arn:[\w-]+:iam::(\d{12}):root|(\d{12})")


def _listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


# -- conditions --------------------------------------------------------------------------------------------------------
# https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_elements_condition_operators.html


def _like(found: str, wanted: str) -> bool:
    return _pattern(wanted).fullmatch(found) is not None


_OPERATORS: Mapping[str, Callable[[str, str], bool]] = {
    "StringEquals": lambda found, wanted: found == wanted,
    "StringLike": _like,
    "ArnEquals": _like,  # the two behave identically
    "ArnLike": _like,
    "Bool": lambda found, wanted: found.lower() == wanted.lower(),
    "NumericLessThan": lambda found, wanted: float(found) < float(wanted),
    "StringNotEquals": lambda found, wanted: found != wanted,
    "ArnNotEquals": lambda found, wanted: not _like(found, wanted),
    "Null": lambda _, __: False,  # see `_holds`: it looks at the key, not at its value
}


def _holds(operator: str, found: str | None, wanted: tuple[str, ...]) -> bool:
    """One line of a condition. A key that the request has not fulfils only what is negated, or says IfExists."""
    name = operator.removesuffix("IfExists")
    if name == "Null":
        return (found is None) == (wanted[0].lower() == "true")
    is_negated = "Not" in name
    if found is None:
        return is_negated or name != operator
    return (all if is_negated else any)(_OPERATORS[name](found, value) for value in wanted)
