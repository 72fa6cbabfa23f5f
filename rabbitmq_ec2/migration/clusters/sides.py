"""The two clusters of a migration, as their administrators reach them."""

import secrets
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import cached_property, wraps
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, quote, urlsplit, urlunsplit

import typer

from rabbitmq_ec2.cluster import listings
from rabbitmq_ec2.cluster.broker import Broker, quoted
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.migration.file.model import Cluster, Migration
from rabbitmq_ec2.operations.cli import errors
from rabbitmq_ec2.operations.clients.broker import broker_at, broker_of
from rabbitmq_ec2.operations.clients.deployment import Credentials, Deployment
from rabbitmq_ec2.operations.clients.environment import find_environment
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.text_file import read_text

PREFIX = "migration "
"""All that a migration puts on a cluster and takes away again begins with this: users, shovels, upstreams, policies."""

TLS_OPTIONS = {"verify": "verify_peer", "customize_hostname_check": "https"}
"""Defaults for an amqps URI. Without the second, Erlang refuses a wildcard certificate."""


@dataclass(frozen=True)
class Side:
    """One cluster. `amqp`: its address for the other cluster's nodes, without credentials."""

    name: str
    broker: Broker
    amqp: str
    deployment: Deployment | None = None
    """If it is one of this project."""

    @property
    def address(self) -> str:
        """The host and port of `amqp`."""
        return urlsplit(self.amqp).netloc

    @cached_property
    def has_message_rates(self) -> bool:
        """Whether its statistics count messages. Raises Unreachable."""
        return bool(self.broker.get("overview", dict).get("rates_mode") != "none")

    @cached_property
    def identity(self) -> str:
        """RabbitMQ's ID of the cluster, which clusters from one export can share. Raises Unreachable."""
        path = "global-parameters/internal_cluster_id"
        return str(self.broker.get(path, dict)["value"]) if self.broker.has(path) else self.address

    def uri(self, user: Credentials, vhost: str) -> str:
        """For a link of the other cluster. Has the password in it, so it goes to that cluster and nowhere else."""
        parts = urlsplit(self.amqp)
        place = f"{quote(user.username, safe='')}:{quote(user.password, safe='')}@{parts.netloc}"

        # The operator's options stay as written, because RabbitMQ does not decode all of them.
        options = [parts.query] if parts.query else []
        if parts.scheme == "amqps":
            options += [f"{key}={value}" for key, value in TLS_OPTIONS.items() if key not in parse_qs(parts.query)]

        return urlunsplit((parts.scheme, place, f"/{quote(vhost, safe='')}", "&".join(options), ""))

    def admit(
        self, name: str, vhost: str, *, configure: str = "^$", write: str = "^$", read: str = "^$", tags: str = ""
    ) -> Credentials:
        """Make a user for one purpose, with a new password that is written down nowhere else."""
        user = Credentials(PREFIX + name, secrets.token_urlsafe(32))
        path = quoted(user.username)
        self.broker.change("PUT", f"users/{path}", {"password": user.password, "tags": tags})
        self.permit(name, vhost, configure=configure, write=write, read=read)
        return user

    def permit(self, name: str, vhost: str, *, configure: str = "^$", write: str = "^$", read: str = "^$") -> None:
        """Set what that user may do, and nothing else anywhere."""
        body = {"configure": configure, "write": write, "read": read}
        self.broker.change("PUT", f"permissions/{quoted(vhost)}/{quoted(PREFIX + name)}", body)

    def dismiss(self, name: str) -> None:
        """Remove that user. Its connections end."""
        remove(self.broker, f"users/{quoted(PREFIX + name)}")

    def users(self) -> list[str]:
        """The purposes for which there are users now."""
        return sorted(item["name"].removeprefix(PREFIX) for item in self.ours("users"))

    def ours(self, path: str, component: str | None = None) -> list[dict[str, Any]]:
        """What the migration has put into this list of the API. For `parameters`, name their `component`."""
        found = self.broker.get(path, list)
        return [item for item in found if item.get("component") == component and item["name"].startswith(PREFIX)]

    def bindings(self, vhosts: Collection[str]) -> list[dict[str, Any]]:
        """All that RabbitMQ can list. Raises OperationError if some in these virtual hosts are missing."""
        found, unlisted = listings.bindings(self.broker)
        if needed := [listings.unlisted_text(exchange) for exchange in unlisted if exchange[0] in vhosts]:
            remedy = "Unbind it with an AMQP client, or bind it with another key."
            raise OperationError(f"on the {self.name}, {needed[0]}", remedy, ExitCode.NOT_READY)
        return found

    def plugins(self) -> set[str]:
        """What every running node has enabled."""
        nodes = self.broker.get("nodes", list)
        enabled = [set(node.get("enabled_plugins") or ()) for node in nodes if node.get("running")]
        return set.intersection(*enabled) if enabled else set()


@dataclass(frozen=True)
class Sides:
    """Both."""

    source: Side
    target: Side


def open_sides(migration: Migration) -> Sides:
    """Raises OperationError when the addresses or a password cannot be had. Nothing is asked of the brokers yet."""
    return Sides(open_side("source", migration.source), open_side("target", migration.target))


def open_side(name: str, cluster: Cluster) -> Side:
    """One cluster. Raises OperationError as `open_sides` does."""
    if cluster.environment:
        deployment = Deployment(find_environment(cluster.environment))
        endpoints = deployment.endpoints()
        amqp = cluster.amqp or endpoints.get("amqps-endpoint") or endpoints["amqp-endpoint"]
        return Side(name, broker_of(deployment), amqp, deployment)
    # The sheet's rules demand all four.
    password = _password(Path(cluster.password_file or "").expanduser())
    broker = broker_at(cluster.management or "", Credentials(cluster.user or "", password))
    return Side(name, broker, cluster.amqp or "")


def _password(file: Path) -> str:
    try:
        if file.stat().st_mode & 0o077:
            raise OperationError(f"{file} can be read by others", f"chmod 600 {file}", ExitCode.BAD_INPUT)
        return read_text(file).strip()
    except OSError as error:
        raise OperationError(
            f"the password cannot be read: {error}", "Write it to that file, or name another one.", ExitCode.BAD_INPUT
        ) from error


def remove(broker: Broker, path: str) -> None:
    """Remove what is at this path of the API, if it is there."""
    try:
        broker.change("DELETE", path, None)
    except Unreachable as error:
        if error.status != 404:
            raise


def answered[**P, R](command: Callable[P, R]) -> Callable[P, R]:
    """A broker that does not do what it is asked ends the command with a message."""

    @wraps(command)
    def run(*args: P.args, **kwargs: P.kwargs) -> R:
        try:
            return command(*args, **kwargs)
        except Unreachable as error:
            remedy = "Check address, user and network of that cluster. Then run the same command again to resume."
            raise OperationError(str(error), remedy) from error
        except KeyboardInterrupt:
            errors.print("\ninterrupted. Progress is kept, and existing links and shovels keep running")
            errors.print("  remedy: Run the same command to resume; `migrate status` shows the progress")
            raise typer.Exit(130) from None

    return run
