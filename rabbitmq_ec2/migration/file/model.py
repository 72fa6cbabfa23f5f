"""The model and validation of `migration.yaml`: the two clusters, and every service that moves."""

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any, Literal
from urllib.parse import urlsplit

from pydantic import AfterValidator, Field

from rabbitmq_ec2.migration.file.service_list import include_services
from rabbitmq_ec2.settings.checked_file import check
from rabbitmq_ec2.settings.fields import AsTuple, Section, refuse
from rabbitmq_ec2.settings.findings import Violation, file_error
from rabbitmq_ec2.settings.yaml_document import Document

Role = Literal["consumer", "both", "producer"]
"""A service's role. Roles move in this order."""

ROLES: tuple[Role, ...] = ("consumer", "both", "producer")

PrivilegedTag = Literal["administrator", "monitoring", "policymaker"]
"""`monitoring` sees every virtual host. A `policymaker` can lift the limits that protect the other teams."""


def _without_credentials(*schemes: str) -> AfterValidator:
    def validate(value: str) -> str:
        parts = urlsplit(value)
        if parts.scheme not in schemes or not parts.hostname:
            raise refuse(f"not an address of {' or '.join(schemes)}", f"Write {schemes[-1]}://HOST:PORT.")
        try:
            _ = parts.port
        except ValueError:
            raise refuse("the port is not a number up to 65535", f"Write {schemes[-1]}://HOST:PORT.") from None
        if parts.username or parts.password:
            raise refuse("the URL contains credentials, and this file is shared", "Write them to `password_file`.")
        return value.rstrip("/")

    return AfterValidator(validate)


class Cluster(Section):
    """One side: a deployment of this project by its environment, or any RabbitMQ by its addresses."""

    environment: str | None = Field(
        default=None, description="A name in environments/: addresses and administrator come from what it published."
    )
    management: Annotated[str, _without_credentials("http", "https")] | None = Field(
        default=None, description="Address of the HTTP API, as it is reached from here."
    )
    amqp: Annotated[str, _without_credentials("amqp", "amqps")] | None = Field(
        default=None,
        description="Address for AMQP, as the nodes of the other cluster reach it. TLS options may follow as "
        "RabbitMQ's URI query parameters; their files are on those nodes.",
    )
    user: str | None = Field(default=None, description="An administrator.")
    password_file: str | None = Field(
        default=None, description="A file with that user's password, readable by its owner only."
    )


class Service(Section):
    """One application. Its role follows from what it consumes and publishes."""

    synonyms = {"battery": "wave"}

    owner: str = Field(min_length=1, description="The team or on-call contact that migrates it.")
    vhost: str = Field(default="/", min_length=1, description="The virtual host that it uses.")
    consumes: Annotated[tuple[str, ...], AsTuple] = Field(default=(), description="Queues that it consumes.")
    publishes: Annotated[tuple[str, ...], AsTuple] = Field(default=(), description="Exchanges that it publishes to.")
    risk: int = Field(
        default=3, ge=1, le=5, description="1: nobody would notice an hour without it; 5: customers cannot pay."
    )
    idempotent: bool = Field(
        default=False,
        description="Whether it handles duplicate messages safely. Federation delivers many, and a shovel that is "
        "interrupted delivers a few (messaging/README.md).",
    )
    user: str | None = Field(default=None, description="The RabbitMQ user of its connections, if it is its own.")
    connection: str | None = Field(
        default=None,
        description="The name of its connections, without the suffix that identifies an instance. Default: the "
        "service's name.",
    )
    wave: int | None = Field(
        default=None, ge=1, description="The number of its wave. Default: assigned by `migrate plan`."
    )

    @property
    def role(self) -> Role:
        """Whether the service consumes, publishes or does both."""
        if self.consumes:
            return "both" if self.publishes else "consumer"
        return "producer"


class Migration(Section):
    """The whole migration file."""

    synonyms = {"battery_size": "wave_size"}

    source: Cluster = Field(description="The cluster to migrate from.")
    target: Cluster = Field(description="The cluster to migrate to.")
    longest_delay_hours: float = Field(
        default=168,
        ge=0,
        le=24 * 365,
        description="The longest message delay in use, 0 to 8,760 hours. Shovels keep running for this long.",
    )
    wave_size: int = Field(
        default=5, ge=1, le=20, description="Services per wave, 1 to 20: as many as the team can monitor at once."
    )
    settle_seconds: float = Field(
        default=10,
        ge=0,
        le=600,
        description="Seconds, 0 to 600, that a wave must stay connected to count as migrated. Set it above the time "
        "that a service takes to restart.",
    )
    shovel_despite_limit: Annotated[tuple[str, ...], AsTuple] = Field(
        default=(),
        description="Quorum queues that get a shovel although their `x-delivery-limit` argument can drop messages that "
        "the other cluster refuses (docs/migration.md).",
    )
    virtual_hosts: Annotated[tuple[str, ...], AsTuple] = Field(
        default=(),
        description="Virtual hosts without a listed service that `topology` copies although the target already uses "
        "their names (docs/migration.md#what-topology-changes).",
    )
    keep_tags: dict[str, Annotated[tuple[PrivilegedTag, ...], AsTuple]] = Field(
        default_factory=dict,
        description="By user, the tags `administrator`, `monitoring` and `policymaker` that it keeps on the target. "
        "Other users are copied without them, because they reach beyond a user's own virtual hosts.",
    )
    accept_drops: Annotated[tuple[str, ...], AsTuple] = Field(
        default=(),
        description="Queues and streams that move although the target's lower limits would drop confirmed messages "
        "that the source keeps (docs/migration.md#what-topology-changes).",
    )
    services: dict[str, Service] = Field(
        min_length=1,
        description="Services by name, or the path of a CSV or xlsx file that lists them, relative to this file.",
        json_schema_extra={"type": ["object", "string"]},
    )

    def queues(self) -> dict[tuple[str, str], list[str]]:
        """The services that consume a queue, by virtual host and queue."""
        found: dict[tuple[str, str], list[str]] = {}
        for name, service in self.services.items():
            for queue in service.consumes:
                found.setdefault((service.vhost, queue), []).append(name)
        return found

    def vhosts(self) -> list[str]:
        """The virtual hosts that the services use."""
        return sorted({service.vhost for service in self.services.values()})


def load_migration(file: Path) -> Migration:
    """Read and validate a migration file. Raises EnvironmentErrors with all its problems at once."""
    if file.suffix.lower() in (".csv", ".tsv", ".xlsx", ".xls", ".ods"):
        remedy = f"Write `services: {file.name}` in migration.yaml, and pass that file to --sheet."
        raise file_error(file, "a spreadsheet lists the services, but not the two clusters", remedy)
    document = Document.read(file)
    if spreadsheet := _spreadsheet(document):
        include_services(document, spreadsheet)
    return check(Migration, document, RULES, what="migration")


def input_files(file: Path) -> list[Path]:
    """The migration file, and the spreadsheet that it names, if any."""
    return [path for path in (file, _spreadsheet(Document.read(file))) if path]


def _spreadsheet(document: Document) -> Path | None:
    named = document.data.get("services") if isinstance(document.data, dict) else None
    return Path(document.file).parent / os.path.expanduser(str(named)) if isinstance(named, str) else None


def schema_text() -> str:
    """The JSON Schema of a migration file, as stored in environments/migration.schema.json."""
    schema: dict[str, Any] = {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        **Migration.model_json_schema(by_alias=True),
    }
    return json.dumps(schema, indent=2, ensure_ascii=False) + "\n"


def _a_cluster_is_named_in_one_way(migration: Migration) -> Iterator[Violation]:
    for side in ("source", "target"):
        cluster: Cluster = getattr(migration, side)
        addresses = ("management", "amqp", "user", "password_file")
        given = [name for name in addresses if getattr(cluster, name) is not None]
        if cluster.environment:
            for name in set(given) - {"amqp"}:
                reason = "an environment publishes this itself"
                yield Violation((side, name), reason, "Take out this line, or `environment`.")
        elif missing := [name for name in addresses if name not in given]:
            remedy = "Name an `environment`, or all of management, amqp, user and password_file."
            yield Violation((side,), f"it cannot be reached without {', '.join(missing)}", remedy)


def _the_clusters_differ(migration: Migration) -> Iterator[Violation]:
    if migration.source == migration.target:
        yield Violation(("target",), "it is the source", "Name the cluster that is moved to.")


def _a_service_does_something(migration: Migration) -> Iterator[Violation]:
    for name, service in migration.services.items():
        path = ("services", name)
        if not (service.consumes or service.publishes):
            yield Violation(path, "it neither consumes nor publishes", "Fill in what it does, or take it out.")
        for field in ("consumes", "publishes"):
            values = getattr(service, field)
            for index, value in enumerate(values):
                if not value or value in values[:index]:
                    reason = "given twice" if value else "the name is empty"
                    remedy = "Keep one." if value else "Write amq.default for the default exchange."
                    yield Violation((*path, field, index), reason, remedy)


def _who_shares_a_queue_moves_together(migration: Migration) -> Iterator[Violation]:
    """A queue's messages follow its consumers, so all of those must be on one cluster."""
    for (vhost, queue), names in migration.queues().items():
        if len({migration.services[name].wave for name in names}) > 1:
            reason = f"it shares queue {queue} in {vhost} with {', '.join(names[:-1])}, which moves at another time"
            yield Violation(("services", names[-1], "wave"), reason, "Give all of them the same wave.")


RULES = (
    _a_cluster_is_named_in_one_way,
    _the_clusters_differ,
    _a_service_does_something,
    _who_shares_a_queue_moves_together,
)
