"""What checks find, and the error that carries all findings of a file."""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Literal

from rabbitmq_ec2.settings.escapes import printable

Path = tuple[str | int, ...]
"""Where a value stands in the document: ("access", "amqp", "allowed_cidrs", 0)."""

Severity = Literal["fault", "degraded", "no-go", "unknown", "note"]
"""What is wrong is a fault before a deployment, degraded in a cluster, and no-go before a migration. unknown: it could
not be checked. note: worth knowing, and no reason to wait."""

_LONGEST_VALUE = 90


@dataclass(frozen=True)
class Violation:
    """A rule that does not hold: where in the document, why it matters, and what to do."""

    path: Path
    reason: str
    remedy: str


@dataclass(frozen=True)
class Finding:
    """One result of a check: of a file, of an account, of a running cluster or of a migration."""

    severity: Severity
    where: str
    """A file, a resource, or the party that has to act."""
    what: str
    remedy: str = ""
    field: str = ""
    value: str | None = None
    line: int | None = None
    """Counts from 1. `value` and `line` are None where a file has no such place."""
    node: str | None = None
    """The node whose own fault it is. None for what a team can cause, or what replacing all nodes may fix."""

    def as_dict(self, *keys: str) -> dict[str, Any]:
        """For `--json`: severity, what, and the other keys that the command offers."""
        return {key: getattr(self, key) for key in ("severity", "what", *keys)}

    def __str__(self) -> str:
        place = self.where if self.line is None else f"{self.where}:{self.line}"
        value = "" if self.value is None else f" = {self.value}"
        return printable(f"{place}  {self.field}{value}\n    reason: {self.what}\n    remedy: {self.remedy}")


class EnvironmentErrors(Exception):  # noqa: N818  it carries several
    """An environment was refused. `findings` has every fault in the order of the file; `str()` prints them all."""

    def __init__(self, findings: Iterable[Finding]) -> None:
        self.findings = sorted(findings, key=lambda finding: (finding.where, finding.line or 0, finding.field))
        super().__init__(self.findings)

    def __str__(self) -> str:
        count = len(self.findings)
        heading = f"{count} problem{'' if count == 1 else 's'} found, nothing was done:"
        return "\n".join([heading, *(str(finding) for finding in self.findings)])


def file_error(file: object, reason: str, remedy: str, line: int | None = None) -> EnvironmentErrors:
    """The error for a file that cannot be read at all."""
    return EnvironmentErrors([Finding("fault", str(file), reason, remedy, field_name(()), line=line)])


def field_name(path: Path) -> str:
    """`path` as a reader would write it: `access.amqp.allowed_cidrs[0]`, `tags["aws:team"]`."""
    text = ""
    for part in path:
        if isinstance(part, int):
            text += f"[{part}]"
        elif part.replace("_", "").replace("-", "").isalnum():
            text += f".{part}" if text else part
        else:
            text += f'["{part}"]'
    return text or "(whole file)"


def shown(value: Any) -> str:
    """`value` on one line, spelt as YAML spells it and cut where it would be long."""
    if value is None or isinstance(value, bool):
        text = {None: "null", True: "true", False: "false"}[value]
    else:
        text = re.sub(r"://\S*@", "://****@", repr(value))  # credentials in a URL
    return text if len(text) <= _LONGEST_VALUE else f"{text[: _LONGEST_VALUE - 3]}..."
