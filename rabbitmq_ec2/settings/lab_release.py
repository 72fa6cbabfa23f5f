"""The variable RABBITMQ, which has a lab run one of RabbitMQ's own releases in place of Debian's package."""

import os
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from rabbitmq_ec2.cluster.rabbitmq_versions import FIRST_WITHOUT_MNESIA, series
from rabbitmq_ec2.settings.findings import EnvironmentErrors, Finding
from rabbitmq_ec2.settings.versions import DISTRIBUTION

VARIABLE = "RABBITMQ"

ARCHIVE = "rabbitmq-server-generic-unix-{version}.tar.xz"
"""The name under which RabbitMQ publishes a release for any Unix."""

_VERSION = r"[0-9]{1,3}\.[0-9]{1,3}\.[0-9]{1,3}"


@dataclass(frozen=True)
class LabRelease:
    """A release of RabbitMQ, and its archive unless that is to be downloaded."""

    version: str
    archive: Path | None = None


def lab_release() -> LabRelease | None:
    """The release that the variable names by version or by path, if it is set. Raises EnvironmentErrors."""
    value = os.environ.get(VARIABLE, "").strip()
    if not value:
        return None

    file = Path(value).expanduser()
    if re.fullmatch(_VERSION, value):
        release = LabRelease(value)
    elif named := re.fullmatch(ARCHIVE.format(version=f"({_VERSION})"), file.name):
        release = LabRelease(named[1], file.absolute())
    else:
        # The value is not shown: a variable of this name may hold an application's URL with its password.
        reason = f"neither a version nor the path of a file named {ARCHIVE.format(version='VERSION')}"
        raise _refusal(reason, "Set it to one of these, such as 4.4.2, or unset it to use Debian's package.")

    if series(release.version) < FIRST_WITHOUT_MNESIA:
        raise _refusal(f"this project's plugin does not run on RabbitMQ {release.version}", "Name 4.3 or later.")
    return release


def takes_lab_release(settings: Any) -> bool:
    """Whether these unchecked settings are a lab's that would run this project's plugin on Debian's package."""
    match settings:
        case {"aws_endpoint": endpoint, "versions": {"rabbitmq": {"source": source}} as versions}:
            return bool(endpoint) and source == DISTRIBUTION and not versions.get("delayed_plugin")
        case _:
            return False


def apply_lab_release(settings: Any) -> None:
    """Give unchecked settings the version that their lab's hosts will have. Raises EnvironmentErrors."""
    if takes_lab_release(settings) and (release := lab_release()):
        chosen = {"version": release.version, "allow_untested_series": release.version.rpartition(".")[0]}
        settings["versions"]["rabbitmq"] = settings["versions"]["rabbitmq"] | chosen


def _refusal(reason: str, remedy: str) -> EnvironmentErrors:
    return EnvironmentErrors([Finding("fault", f"the variable {VARIABLE}", reason, remedy)])
