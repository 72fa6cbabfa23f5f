"""Imports the certificate that the nodes issue for the management load balancer into ACM, and renews it every hour."""

import time
from datetime import UTC, datetime, timedelta
from typing import Any

import boto3

from rabbitmq_ec2.cluster.management_certificate import ManagementCertificate
from rabbitmq_ec2.custom_resources.protocol import Event, RejectedError, lambda_handler

WAIT_SECONDS = 420
"""For a node's certificate, and for a deleted listener to release it. The function's own limit is 600."""

OVERDUE = timedelta(days=45)
"""Nodes renew after 30 days, and the certificate expires after 90."""

REMEDY = "Look for the agent task `management certificate` in `rabbitmq-ec2 logs`, fix its error, and deploy again."


def handler(event: Event, context: Any) -> None:
    """Handles CloudFormation's requests, and the schedule's event, which has the resource's properties and `Arn`."""
    if "RequestType" in event:
        lambda_handler(on_deploy=_deploy, on_rollback=_deploy, on_delete=_delete)(event, context)
    else:
        _renew(event)


def _deploy(event: Event) -> dict[str, str]:
    properties = event["ResourceProperties"]
    deadline = time.monotonic() + WAIT_SECONDS
    while not (issued := _issued(properties)):
        if time.monotonic() > deadline:
            raise RejectedError(f"No node has stored a certificate for {', '.join(properties['Names'])}", REMEDY)
        time.sleep(3)

    if event["RequestType"] == "Update":
        return {"PhysicalResourceId": _import(issued, CertificateArn=event["PhysicalResourceId"])}

    # ACM takes tags only with the first import, and refuses an empty list.
    tags = [{"Key": key, "Value": value} for key, value in properties["Tags"].items()]
    return {"PhysicalResourceId": _import(issued, **({"Tags": tags} if tags else {}))}


def _renew(event: Event) -> None:
    """Raises if the certificate is on its way to expiry, which fires the function's alarm."""
    if not (issued := _issued(event)):
        raise RejectedError(f"The secret {event['Secret']} has no certificate for the load balancer's name", REMEDY)

    imported = boto3.client("acm").get_certificate(CertificateArn=event["Arn"])["Certificate"]
    if imported.split() != issued.certificate.split():
        _import(issued, CertificateArn=event["Arn"])

    if issued.age(datetime.now(UTC)) > OVERDUE:
        raise RejectedError(f"No node has renewed the certificate since {issued.issued}", REMEDY)


def _issued(properties: Event) -> ManagementCertificate | None:
    """The stored certificate, if it has the wanted names."""
    text = boto3.client("secretsmanager").get_secret_value(SecretId=properties["Secret"])["SecretString"]
    stored = ManagementCertificate.parse(text)
    return stored if stored and set(properties["Names"]) <= set(stored.names) else None


def _import(issued: ManagementCertificate, **more: Any) -> str:
    answer = boto3.client("acm").import_certificate(
        Certificate=issued.certificate, CertificateChain=issued.chain, PrivateKey=issued.key, **more
    )
    return str(answer["CertificateArn"])


def _delete(event: Event) -> None:
    arn = event["PhysicalResourceId"]
    if not arn.startswith("arn:"):  # its creation has failed
        return

    acm = boto3.client("acm")
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        try:
            acm.delete_certificate(CertificateArn=arn)
            return
        except acm.exceptions.ResourceNotFoundException:
            return
        except acm.exceptions.ResourceInUseException:
            time.sleep(5)

    # An unused certificate costs nothing, where a failure would leave the stack half deleted.
    print(f"{arn} is still in use, and was not deleted")
