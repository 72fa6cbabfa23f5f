"""The CDK CLI, pinned in package.json, run for one environment."""

import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from botocore.exceptions import BotoCoreError, ClientError

from rabbitmq_ec2.operations.clients.aws import Aws, none_if, process_environment
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.environment import Environment

PROJECT = Path.cwd()
"""The user's project, with cdk.json and environments/. As for the CDK CLI, it is the working directory."""

BOOTSTRAP_QUALIFIER = "hnb659fds"
"""The qualifier in all names of the CDK's default bootstrap stack."""
BOOTSTRAP_PARAMETER = f"/cdk-bootstrap/{BOOTSTRAP_QUALIFIER}/version"
"""The SSM parameter in which the bootstrap stack records its version."""

_FAILURE = re.compile(r"_FAILED|FAILURE signal|❌|[Ee]rror\b")
_SHOWN_LINES = 30
_INSTALL_NODE = 'Install Node.js 26 or later, with npm. If sudo hides it, use `sudo env "PATH=$PATH" COMMAND`.'


def run_cdk(environment: Environment, arguments: Sequence[str]) -> int:
    """Runs `cdk ARGUMENTS` for `environment` in the project's folder, on this terminal; its exit code."""
    command = _command(environment, arguments)
    return subprocess.run(command, cwd=PROJECT, env=process_environment(environment), check=False).returncode


class CdkRun(subprocess.Popen[bytes]):
    """`cdk ARGUMENTS` in the background, its output in a file; ended when the block ends before it.

    Tables in the output are `columns` wide at most.
    """

    def __init__(self, environment: Environment, arguments: Sequence[str], *, columns: int = 200) -> None:
        self.log = PROJECT / "cdk.out" / f"{arguments[0]}-{environment.name}.log"
        self.log.parent.mkdir(exist_ok=True)
        with self.log.open("wb") as output:
            super().__init__(
                _command(environment, arguments),
                cwd=PROJECT,
                env=process_environment(environment) | {"COLUMNS": str(columns)},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
            )

    def __exit__(self, *error: object) -> None:
        self.terminate()  # does nothing once it has ended
        self.wait()

    def failures(self) -> str:
        """The lines of the output that tell of failures, or its end if none does."""
        lines = [line.rstrip() for line in self.log.read_text(errors="replace").splitlines() if line.strip()]
        telling = [line for line in lines if _FAILURE.search(line)]
        return "\n".join((telling or lines)[-_SHOWN_LINES:])


@contextmanager
def synthesis(environment: Environment, *arguments: str, folder: str = "") -> Iterator[Callable[[], Path]]:
    """Synthesises the environment's stacks anew, while the block does something else.

    The block gets a call that waits for the folder with them, and raises OperationError if there is none. `folder`
    is its name in cdk.out, by default the environment's.
    """
    assembly = PROJECT / "cdk.out" / (folder or environment.name)

    def synthesised() -> Path:
        if code := cdk.wait():
            raise OperationError(
                f"cdk synth failed with exit code {code}, and nothing was deployed:\n{cdk.failures()}",
                f"Full output: {cdk.log}",
            )
        return assembly

    with CdkRun(environment, ["synth", "--quiet", "--output", str(assembly), *arguments]) as cdk:
        yield synthesised


def _cli() -> str:
    """The project's CDK CLI, installed on first use if package.json lists it; otherwise the one on PATH."""
    modules, manifest = PROJECT / "node_modules", PROJECT / "package.json"
    if not shutil.which("node"):
        raise OperationError("the CDK needs Node.js, and `node` is not on PATH", _INSTALL_NODE, ExitCode.BAD_INPUT)

    if not modules.exists() and manifest.is_file() and b'"aws-cdk"' in manifest.read_bytes():
        if not (npm := shutil.which("npm")):
            raise OperationError(
                "the CDK CLI is not installed, and `npm` is not on PATH", _INSTALL_NODE, ExitCode.BAD_INPUT
            )

        print("installing the CDK CLI into node_modules", file=sys.stderr)
        verb = "ci" if (PROJECT / "package-lock.json").exists() else "install"
        options = [
            "--include=dev",
            "--engine-strict",
            "--loglevel=error",
            "--no-audit",
            "--no-fund",
            "--ignore-scripts",
        ]
        if subprocess.call([npm, verb, *options], cwd=PROJECT, stdout=subprocess.DEVNULL):
            raise OperationError(
                "npm could not install the CDK CLI",
                "Fix what npm reports above, and run this command again.",
                ExitCode.BAD_INPUT,
            )

    if found := shutil.which("cdk", path=modules / ".bin") or shutil.which("cdk"):
        return found
    raise OperationError(
        f"the CDK CLI is neither in {modules} nor on PATH", "Run `npm install aws-cdk` here.", ExitCode.BAD_INPUT
    )


def _command(environment: Environment, arguments: Sequence[str]) -> list[str]:
    cli = _cli()
    verb, *rest = arguments
    if verb == "bootstrap":
        if (qualifier := environment.bootstrap_qualifier) not in (None, BOOTSTRAP_QUALIFIER):
            # A stack of its own: a new qualifier in CDKToolkit would replace the roles that other apps deploy with.
            defaults = {"--qualifier": qualifier, "--toolkit-stack-name": f"CDKToolkit-{qualifier}"}
            given = {argument.partition("=")[0] for argument in rest}
            rest += [f"{option}={value}" for option, value in defaults.items() if option not in given]
        # The CDK CLI runs the app even so, and without the context that would need environments/local.yaml.
        rest.insert(0, f"aws://{environment.account}/{environment.region}")
    return [cli, verb, *rest, "--context", f"environment={environment.name}"]


def bootstrap_parameter(qualifier: str | None) -> str:
    """Where the bootstrap stack with this qualifier, or the default one, records its version."""
    return f"/cdk-bootstrap/{qualifier}/version" if qualifier else BOOTSTRAP_PARAMETER


def is_bootstrapped(aws: Aws, qualifier: str | None = None) -> bool:
    """Whether `cdk bootstrap` was run for this account and region."""
    try:
        return bool(none_if("ParameterNotFound", aws.parameters.get_parameter, Name=bootstrap_parameter(qualifier)))
    except ClientError as error:
        raise OperationError(
            f"AWS rejected the request: {error}", "Check the AWS credentials in use.", ExitCode.NOT_DEPLOYED
        ) from error
    except BotoCoreError as error:
        raise OperationError(
            f"AWS cannot be reached: {error}",
            "Check credentials and network; for the lab, `rabbitmq-ec2 deploy` starts it.",
            ExitCode.NOT_DEPLOYED,
        ) from error
