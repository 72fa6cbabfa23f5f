"""The way from `environments/NAME.yaml` to a checked `Environment`."""

from pathlib import Path

from rabbitmq_ec2.settings.checked_file import check, find
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.findings import EnvironmentErrors, Finding, field_name
from rabbitmq_ec2.settings.lab_release import apply_lab_release
from rabbitmq_ec2.settings.published import PREFIX
from rabbitmq_ec2.settings.rules.broker import BROKER_RULES
from rabbitmq_ec2.settings.rules.environment import (
    ENVIRONMENT_RULES,
    amqp_is_encrypted,
    heartbeats_outpace_the_idle_timeout,
    messaging_names_its_roles,
    throughput_guard_has_headroom,
)
from rabbitmq_ec2.settings.rules.existing_resources import EXISTING_RESOURCE_RULES
from rabbitmq_ec2.settings.rules.production import PRODUCTION_RULES
from rabbitmq_ec2.settings.rules.protocols import PROTOCOL_RULES, PROTOCOL_WARNINGS
from rabbitmq_ec2.settings.rules.queue_monitoring import QUEUE_MONITORING_RULES
from rabbitmq_ec2.settings.rules.storage import STORAGE_RULES
from rabbitmq_ec2.settings.rules.team_totals import TEAM_WARNINGS
from rabbitmq_ec2.settings.rules.teams import TEAM_RULES, queue_names_cannot_collide
from rabbitmq_ec2.settings.rules.versions import (
    VERSION_RULES,
    erlang_on_graviton_is_checked_by_hand,
    failover_is_off_only_by_choice,
    server_is_patched,
)
from rabbitmq_ec2.settings.yaml_document import Document

RULES = (
    *ENVIRONMENT_RULES,
    *STORAGE_RULES,
    *PRODUCTION_RULES,
    *VERSION_RULES,
    *EXISTING_RESOURCE_RULES,
    *TEAM_RULES,
    *BROKER_RULES,
    *PROTOCOL_RULES,
    *QUEUE_MONITORING_RULES,
)

DEPLOYMENT_RULES = (server_is_patched, messaging_names_its_roles)
"""These refuse only a deployment. A cluster that already runs with such settings must remain operable."""


def load_environment(name: str, directory: Path = Path("environments"), *, to_deploy: bool = False) -> Environment:
    """The environment of `directory/name.yaml`, in which `RULES` hold, and `DEPLOYMENT_RULES` with `to_deploy`.

    Raises EnvironmentErrors with all problems of the file at once.
    """
    if name.startswith(PREFIX):
        reason = "this command needs an environment file; a RabbitMqCluster construct is deployed by its own app"
        raise EnvironmentErrors([Finding("fault", name, reason, "Change that app and use the CDK CLI there.", "--env")])

    document = Document.read(find(name, directory))
    apply_lab_release(document.data)
    return check(Environment, document, (*RULES, *DEPLOYMENT_RULES) if to_deploy else RULES)


def deployment_refusals(environment: Environment) -> list[str]:
    """Why these settings must not be deployed, each with its field and remedy."""
    return [
        f"{field_name(violation.path)}: {violation.reason}. {violation.remedy}"
        for rule in DEPLOYMENT_RULES
        for violation in rule(environment)
    ]


def warnings(environment: Environment) -> dict[str, str]:
    """Risky settings, by field. They are not errors because released environment files contain them."""
    rules = (
        amqp_is_encrypted,
        erlang_on_graviton_is_checked_by_hand,
        failover_is_off_only_by_choice,
        heartbeats_outpace_the_idle_timeout,
        queue_names_cannot_collide,
        throughput_guard_has_headroom,
    )
    return {
        field_name(violation.path): f"{violation.reason}. {violation.remedy}"
        for rule in (*rules, *PROTOCOL_WARNINGS, *TEAM_WARNINGS)
        for violation in rule(environment)
    }
