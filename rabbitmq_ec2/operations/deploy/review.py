"""Shows a deployment's plan, and lets it lose messages only with consent.

What the plan cannot see stops no unattended deployment, which may be the repair of the cluster that does not answer.
"""

from pathlib import Path

from rich.console import Console
from rich.prompt import Confirm

from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.plan import screen
from rabbitmq_ec2.operations.plan.model import Plan
from rabbitmq_ec2.operations.plan.run import Planner
from rabbitmq_ec2.operations.preflight.background import in_background

FLAG = "--allow-message-loss"

LIMIT_SECONDS = 30.0
"""The planner gives up on the broker before that, so this is for AWS."""


def review(planner: Planner, assembly: Path, name: str, console: Console, *, approve: bool, allow_loss: bool) -> None:
    """Raises OperationError unless the deployment of the environment `name` may go on.

    `approve` answers for what may happen, and only `allow_loss` for a loss that is expected.
    """
    plan = _plan(planner, assembly, console)
    if plan:
        screen.show(console, plan)
        console.print()

    if plan and plan.with_loss("expected") and not allow_loss:
        if not console.is_terminal:
            raise OperationError(
                f"{name} was not deployed: it would lose messages as listed above, and there is no terminal to ask on",
                f"Correct it, or accept the loss: `rabbitmq-ec2 deploy --env {name} --yes --allow-message-loss`.",
                ExitCode.REFUSED,
            )
        _ask("Deploy, and lose these messages?", name, console)
        return

    may_lose = plan is None or bool(plan.with_loss("possible"))
    is_doubtful = (may_lose and not allow_loss) or bool(plan and plan.refusals)
    if is_doubtful and console.is_terminal and not approve:
        _ask("Deploy anyway?", name, console)
    elif may_lose and not allow_loss:
        console.print("warning: deploying although a loss of messages could not be ruled out", style="yellow")


def _plan(planner: Planner, assembly: Path, console: Console) -> Plan | None:
    try:
        with console.status("Making the plan"):
            return in_background(planner.plan, assembly).result(LIMIT_SECONDS)
    except TimeoutError:
        why = f"it took more than {LIMIT_SECONDS:.0f} s"
    except OperationError as error:
        why = error.message
    except Exception as error:  # whatever the cause, also a bug of the plan, the deployment must remain possible
        why = f"{type(error).__name__}: {error}"

    console.print(f"warning: there is no plan for this deployment: {why}", style="yellow", markup=False, soft_wrap=True)
    return None


def _ask(question: str, name: str, console: Console) -> None:
    try:
        is_approved = Confirm.ask(question, console=console, default=False)
    except EOFError, KeyboardInterrupt:
        console.print()
        is_approved = False

    if not is_approved:
        raise OperationError(
            f"{name} was not deployed: its plan was not approved. Nothing was changed",
            f"Correct the change, and check it with `rabbitmq-ec2 plan --env {name}`. A pipeline accepts a loss of "
            f"messages with {FLAG}.",
            ExitCode.REFUSED,
        )
