"""`make qualify`: runs lab tests on the release files that an environment names, and says whether they pass.

Exit code 0: qualified. 1: a test failed. 2: bad input. 4: nothing could be tested, as after a failed download.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import trustme
import yaml

from rabbitmq_ec2.lab.images.amazon_linux import AMAZON_LINUX
from rabbitmq_ec2.lab.images.image import ensure_image
from rabbitmq_ec2.lab.paths import STATE_ROOT, cache_directory
from rabbitmq_ec2.lab.system import LabError, require_programs, require_root
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.findings import EnvironmentErrors
from rabbitmq_ec2.settings.versions import Versions
from tests.lab.deployed import PROJECT, copy_project
from tests.lab.plugin.guard_digests import changed_functions
from tests.lab.qualify.guards import LEFT_OUT
from tests.lab.qualify.releases import ARCHITECTURE, PROGRAMS, broker_recipe, changes, choose, fetch, served
from tests.lab.qualify.steps import BROKER_STEPS, CLUSTER, CLUSTER_FEATURES, STEPS, UPGRADE, Step
from tests.lab.support.brokers import TOO_OLD
from tests.lab.support.publishers import Publishers

LAB, PORT, CIDR = "qualify", 4640, "10.79.0.0/16"

SHOWN_FAILURES = 5


def say(text: str) -> None:
    print(f"qualify: {text}", flush=True)


@dataclass(frozen=True)
class Outcome:
    """Of one step. A skipped test is among the failures, unless it is about a later version of RabbitMQ."""

    passed: int
    failures: Sequence[str]
    has_started: bool
    """Whether any test got past its setup."""

    @classmethod
    def read(cls, junit: Path, exit_code: int) -> Outcome:
        cases = list(ElementTree.parse(junit).iter("testcase")) if junit.exists() else []
        cases = [case for case in cases if not any(one.get("message", "").startswith(TOO_OLD) for one in case)]
        bad = [(case, one) for case in cases for one in case if one.tag in ("failure", "error", "skipped")]
        failures = list(dict.fromkeys(case.attrib["name"] for case, _ in bad))
        early = ("failed on setup", "collection failure")
        not_set_up = {case.attrib["name"] for case, one in bad if one.get("message", "").startswith(early)}
        names = {case.attrib["name"] for case in cases}
        passed = len(names - set(failures))
        if not failures and (exit_code or not cases):
            failures = [f"pytest ended with exit code {exit_code}"]
        return cls(passed, failures, bool(names - not_set_up))


class Site:
    """A copy of the project whose only environments are labs, so that no test can deploy to AWS."""

    def __init__(self, directory: Path, report: Path, authority: trustme.CA) -> None:
        self.project, self.report = copy_project(directory / "project"), report
        self.outcomes: dict[str, Outcome] = {}
        self.left_out: list[str] = []
        """A line for each of the plugin's guards that does not fit these versions."""
        self.changed: list[str] = []
        """A line for each guarded function whose text differs from that of the nearest version that has run."""
        local = self.project / "environments/local.yaml"
        self._settings = yaml.safe_load(local.read_text())
        for file in set(local.parent.iterdir()) - {local}:
            file.unlink()
        authority.cert_pem.write_to_path(trust := str(directory / "ca.pem"))
        # MAKEFLAGS has the caller's ENV, which would override this one in the tests' own `make deploy`.
        unwanted = ("MAKE", "MFLAGS", "AWS_", "PYTEST_", "BROKER_IMAGE", "RABBITMQ")
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith(unwanted)}
        self.variables |= {"ENV": LAB, "PYTHONPATH": str(self.project), "no_proxy": "*"}
        self.variables |= {"SSL_CERT_FILE": trust, "REQUESTS_CA_BUNDLE": trust}

    def configure(self, versions: Mapping[str, Any], file: str = f"environments/{LAB}.yaml") -> None:
        own = {"name": LAB, "cluster_name": f"rabbitmq-{LAB}", "aws_endpoint": f"http://localhost:{PORT}"}
        text = yaml.safe_dump(self._settings | own | {"versions": versions})
        (self.project / file).write_text(text.replace(self._settings["vpc"]["create"]["cidr"], CIDR))

    def test(self, tests: Step) -> Outcome:
        step = tests.name
        log, begun = self.log_of(step), time.monotonic()
        junit = self.project / f"{log.stem}.xml"
        say(f"{step}: running, see {log}")
        markers = f"({tests.markers}) and not not_in_qualify"
        options = ("-v", "-m", markers, "--durations=10", f"--junitxml={junit}", f"--basetemp={self.project}-tmp")
        with log.open("w") as output:
            code = self._call([sys.executable, "-m", "pytest", *options, *tests.paths], output)
        outcome = self.outcomes[step] = Outcome.read(junit, code)
        say(f"{step}: {outcome.passed} passed, {len(outcome.failures)} failed in {time.monotonic() - begun:.0f} s")
        return outcome

    def log_of(self, step: str) -> Path:
        return self.report / f"{step.split()[0].rstrip(',')}.log"

    def remove_lab(self) -> None:
        if (STATE_ROOT / LAB).exists():
            self._call([sys.executable, "-m", "rabbitmq_ec2.lab", "down", "--env", LAB], None)

    def _call(self, command: Sequence[str], output: Any) -> int:
        """An interrupted child gets one SIGINT and time to clean up, because a second would leave its mounts."""
        streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        child = subprocess.Popen(command, cwd=self.project, env=self.variables, start_new_session=True, **streams)
        try:
            return child.wait()
        except KeyboardInterrupt:
            for number in (signal.SIGINT, signal.SIGTERM):
                signal.signal(number, lambda *_: None)
            say("interrupted, cleaning up")
            os.killpg(child.pid, signal.SIGINT)
            child.wait()
            raise


def run_tests(site: Site, current: Versions, candidate: Versions, files: Path, publishers: Publishers) -> None:
    site.configure(served(candidate, publishers.url))
    if not site.test(CLUSTER).has_started:
        return  # the packages may be forged, and must not be installed elsewhere
    if (site.project / LEFT_OUT).exists():
        site.left_out = json.loads((site.project / LEFT_OUT).read_text())

    image = ensure_image(cache_directory(), broker_recipe(candidate, files), say)
    site.variables["BROKER_IMAGE"] = str(image)
    site.changed = changed_functions(image)
    site.test(CLUSTER_FEATURES)
    for step in BROKER_STEPS:
        site.test(step)

    if changes(current, candidate):
        site.configure(served(current, publishers.url))
        site.configure(served(candidate, publishers.url), "candidate.yaml")
        site.test(UPGRADE)


def describe(versions: Versions) -> str:
    return ", ".join(f"{title} {versions.artifacts[name].version}" for name, title in PROGRAMS.items())


def verdict(site: Site, name: str, current: Versions, candidate: Versions) -> tuple[bool, list[str]]:
    """Whether the candidate is qualified, and the lines that say so."""
    edits, lines = changes(current, candidate), []
    steps = [step.name for step in STEPS if edits or step != UPGRADE]
    for step in steps:
        title, outcome = f"{step} from {describe(current)}" if step == UPGRADE.name else step, site.outcomes.get(step)
        if outcome is None:
            lines.append(f"not run  {title}")
        elif outcome.failures:
            lines.append(f"FAILED   {title}{'' if outcome.has_started else ' did not start'}: {site.log_of(step)}")
            lines += [f"           {failure}" for failure in outcome.failures[:SHOWN_FAILURES]]
            lines += [f"           and {len(more)} more" for more in [outcome.failures[SHOWN_FAILURES:]] if more]
        else:
            lines.append(f"passed   {title}")
    lines += [f"warning  {line}" for line in site.left_out]
    lines += [f"changed  {line}" for line in site.changed]
    if any(step not in site.outcomes or site.outcomes[step].failures for step in steps):
        return False, [*lines, "", f"Not qualified: {describe(candidate)}."]
    without = ", without the guards that the warnings name" if site.left_out else ""
    lines += ["", f"Qualified: {describe(candidate)}{without}."]
    if not edits:
        return True, [*lines, f"The environment {name} has these versions already, so there was no upgrade to test."]
    return True, [*lines, f"Change these lines in the environment file of {name}:", "", *edits]


def qualify(name: str, wanted: Mapping[str, str], environments: Path, report: Path) -> bool:
    """Raises EnvironmentErrors, OperationError or LabError if it cannot test."""
    current, candidate = choose(name, wanted, environments)
    with tempfile.TemporaryDirectory(prefix="qualify-") as temporary:
        directory, authority = Path(temporary), trustme.CA()
        files = directory / "releases"
        candidate, current = fetch(candidate, files, say), fetch(current, files, say)
        require_root()
        require_programs()
        if os.uname().machine != ARCHITECTURE:
            raise LabError(f"the release files are for {ARCHITECTURE}, and this machine is not. Run it on one that is.")
        if (STATE_ROOT / LAB).exists():
            raise LabError(f"lab {LAB} is up. Unless another run uses it, run `rabbitmq-ec2 lab down --env {LAB}`.")
        ensure_image(cache_directory(), AMAZON_LINUX, say)
        site = Site(directory, report, authority)
        report.mkdir(parents=True, exist_ok=True)
        for file in (report / "verdict.txt", *(site.log_of(step.name) for step in STEPS)):
            file.unlink(missing_ok=True)
        try:
            with closing(Publishers(files, authority)) as publishers:
                run_tests(site, current, candidate, files, publishers)
        finally:
            site.remove_lab()
    is_qualified, lines = verdict(site, name, current, candidate)
    (report / "verdict.txt").write_text("\n".join([*lines, ""]))
    print("", *lines, sep="\n")
    return is_qualified


def main(words: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.lab.qualify", description=__doc__)
    parser.add_argument("env", help="the environment whose versions are tested")
    for name, title in PROGRAMS.items():
        parser.add_argument(f"--{name}", metavar="VERSION", help=f"test this {title} instead, and the upgrade to it")
    parser.add_argument("--directory", type=Path, default=PROJECT / "environments", help="of the environment files")
    parser.add_argument("--report", type=Path, default=Path("qualify-report"), help="directory for logs and verdict")
    arguments = parser.parse_args(words)
    wanted = {name: version for name in PROGRAMS if (version := getattr(arguments, name))}
    try:
        is_qualified = qualify(arguments.env, wanted, arguments.directory, arguments.report)
    except EnvironmentErrors as errors:
        print(errors, file=sys.stderr)
        return ExitCode.BAD_INPUT
    except (OperationError, LabError, OSError) as error:
        print(f"qualify: {error}", file=sys.stderr)
        return getattr(error, "code", ExitCode.FAILED)
    except KeyboardInterrupt:
        return 130
    return ExitCode.OK if is_qualified else ExitCode.NOT_READY


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
