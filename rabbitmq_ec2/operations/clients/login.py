"""The login with which a command asks the broker: the administrator's, or with `--user` a team's own."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Annotated, Any

import typer

from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.operations.clients.broker import requests_to
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.environment import find_environment, locate_cluster
from rabbitmq_ec2.operations.errors import ExitCode, OperationError

ADMINISTRATOR = "administrator"

User = Annotated[
    str | None,
    typer.Option("--user", metavar="NAME", help="Use this declared user's secret instead of the administrator's."),
]


@dataclass(frozen=True)
class Login:
    """A user's access to the management API. A user without tags can make only the plugin's requests."""

    deployment: Deployment
    """A team's AWS role may read only its parameters."""
    user: str
    vhost: str | None
    """The virtual host in a declared user's secret."""
    request: Callable[..., Answer]

    @property
    def broker(self) -> Broker:
        """RabbitMQ's own API."""
        return Broker(self.request)

    def ask(
        self, path: str, body: Mapping[str, Any], timeout: float = 10, statuses: tuple[int, ...] = (200,)
    ) -> dict[str, Any]:
        """The plugin's answer to `POST /api/<path>`, which is sent once. Raises OperationError for anything else."""
        try:
            answer = self.request("POST", f"/api/{path}", body=body, timeout=timeout)
        except Unreachable as error:
            remedy = "Check that access.management allows this machine's address, and run the command again."
            raise OperationError(str(error), remedy, ExitCode.NOT_DEPLOYED) from error

        if answer.status in statuses and isinstance(answer.body, dict):
            return answer.body
        raise self._failure(path, answer)

    def _failure(self, path: str, answer: Answer) -> OperationError:
        reason = answer.body.get("reason", "") if isinstance(answer.body, dict) else ""

        if answer.status == 403:
            remedy = "Check the name, or pass a --user that has this permission (docs/inspect.md#logins)."
            return OperationError(reason or f"user {self.user} is refused", remedy, ExitCode.REFUSED)

        # A node of an earlier release lacks the request, or accepts it only from an administrator.
        wants_tag = answer.status == 401 and reason in ("Not management user", "Not administrator user")
        if wants_tag or answer.status in (404, 405):
            return OperationError(
                f"the node that answered does not offer /api/{path} to {self.user}",
                "During an upgrade, run the command again. Otherwise deploy this release, with RabbitMQ 4.3 or later "
                "and `backup` on in broker.plugin_parts.",
            )

        if answer.status == 401:
            remedy = "If the user is new or its secret has just changed, run the command again in 30 seconds."
            return OperationError(f"RabbitMQ refuses the login of {self.user}: {reason}", remedy, ExitCode.REFUSED)

        if answer.status == 429:
            remedy = "Try again in a few seconds. Everyone who uses this login shares the limit."
            return OperationError(f"the node is busy with other commands of user {self.user}", remedy)

        if answer.status in (502, 503, 504):
            remedy = "Run the command again. If no node serves, an operator's `rabbitmq-ec2 status` says why."
            return OperationError(f"the load balancer reached no node (HTTP {answer.status})", remedy)

        what = f"POST /api/{path} failed with HTTP {answer.status}{reason and ': '}{reason}"
        return OperationError(what, "Run the command again. If it keeps failing, see `rabbitmq-ec2 logs`.")


def log_in(env: str, user: str | None) -> Login:
    """Reads the secret of `user`, or the administrator's. Raises EnvironmentErrors or OperationError."""
    name = ADMINISTRATOR if user is None else user
    deployment = Deployment(find_environment(env) if name == ADMINISTRATOR else locate_cluster(env))
    deployment.parameters()  # so that a wrong cluster name is not reported as a missing secret

    credentials = deployment.credentials(name)
    return Login(deployment, name, credentials.vhost, requests_to(deployment, credentials))
