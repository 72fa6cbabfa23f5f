"""Asks before a deployment whether it may widen permissions or network access.

The CDK CLI asks too, but stack by stack, each when its turn comes: the last question comes minutes after the first, and
a no leaves the earlier stacks deployed. It also creates and protects an empty stack before it asks, which it then
cannot take back. So it is asked here for all stacks, about the CDK's own list, before anything is done.
"""

import re
from pathlib import Path

from rich.console import Console
from rich.prompt import Confirm

from rabbitmq_ec2.operations.clients.cdk import CdkRun
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.environment import Environment

_COUNT = re.compile(r"Number of stacks with differences: (\d+)")

_SAID_EACH_TIME = ("This deployment will make", "Please confirm", "(NOTE: ", "✨")
"""Beginnings of lines that the CDK repeats for every stack."""


def require_approval(environment: Environment, assembly: Path, console: Console) -> None:
    """Shows a person what the stacks synthesised in `assembly` widen, and asks; returns at once if that is nothing.

    Raises OperationError when the answer is no, or when nobody can be asked.
    """
    arguments = ["diff", "--security-only", "--method=template", "--app", str(assembly)]
    looking = console.status("Checking for changes that widen permissions or network access")
    with looking, CdkRun(environment, arguments, columns=console.width) as cdk:
        code = cdk.wait()
    seen = cdk.log.read_text(errors="replace")
    found = _COUNT.search(seen)
    if code or not found:
        console.print(cdk.failures(), markup=False)
        raise OperationError(
            f"cdk diff failed with exit code {code}, and nothing was deployed",
            f"See the messages above. Full output: {cdk.log}",
        )
    if found[1] == "0":
        return
    told = (line for line in seen[: found.start()].splitlines() if line and not line.startswith(_SAID_EACH_TIME))
    for line in told:
        text = f"\n{line}" if line.startswith("Stack ") else line
        console.print(text, markup=False, highlight=False, soft_wrap=True)
    _ask(environment, console)


def _ask(environment: Environment, console: Console) -> None:
    if not console.is_terminal:
        raise OperationError(
            f"{environment.name} was not deployed: the changes above widen permissions or network access, and there is "
            "no terminal to ask on",
            f"Deploy from a terminal, or approve them in advance: `rabbitmq-ec2 deploy --env {environment.name} "
            "--yes`.",
            ExitCode.REFUSED,
        )
    place = f"{environment.name}, account {environment.account}, {environment.region}"
    try:
        is_approved = Confirm.ask(f"\nDeploy these changes ({place})?", console=console, default=False)
    except EOFError, KeyboardInterrupt:
        console.print()
        is_approved = False
    if not is_approved:
        raise OperationError(
            f"{environment.name} was not deployed: the changes were not approved. Nothing was changed",
            f"`rabbitmq-ec2 cdk diff --env {environment.name}` shows every change.",
            ExitCode.REFUSED,
        )
