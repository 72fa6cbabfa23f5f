"""Without a certificate of the user's, the management load balancer gets one of the cluster's CA."""

import ssl
import time
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.x509.verification import PolicyBuilder, Store

from rabbitmq_ec2.cluster import authority
from rabbitmq_ec2.cluster.openssl import trusted_certificates
from rabbitmq_ec2.lab.emulator import functions
from tests.synth.emulated_cluster import deploy, issue_management_certificate
from tests.synth.synthesis import load, synthesise

CA_SECRET = "rabbitmq-local/certificate-authority"
AWS_NAME = "internal-rabbit-manag-1a2b3c-123456789.eu-west-1.elb.amazonaws.com"


@pytest.fixture(scope="module")
def synthesis(tmp_path_factory):
    local = load("local")
    management = local.access.management.model_copy(update={"plain": False})
    access = local.access.model_copy(update={"management": management})
    return synthesise(local.model_copy(update={"access": access}), tmp_path_factory.mktemp("assembly"))


@pytest.fixture(scope="module")
def account(synthesis):
    return deploy(synthesis)


def arn_of(aws):
    return aws.ssm.get_parameter(Name="/rabbitmq/rabbitmq-local/management-certificate-arn")["Parameter"]["Value"]


def shown(aws, tmp_path):
    """The certificate that the listener presents."""
    balancers, _ = aws.emulator.load_balancers(tmp_path / "default.pem")
    [listener] = [one for balancer in balancers for one in balancer.listeners if one.protocol.startswith("HTTP")]
    assert (listener.protocol, listener.port) == ("HTTPS", 443)
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(listener.certificate)  # the key belongs to it
    return x509.load_pem_x509_certificate(listener.certificate.read_bytes())


def verify(certificate, trusted_pem):
    store = Store(x509.load_pem_x509_certificates(trusted_pem.encode()))
    verifier = PolicyBuilder().store(store).time(datetime.now(UTC) + timedelta(minutes=1))
    verifier.build_server_verifier(x509.DNSName(AWS_NAME)).verify(certificate, [])


def is_renewal_failing():
    """Runs the hourly schedule."""
    functions.outcomes.clear()
    functions.call_what_is_due("eu-west-1", 60)
    deadline = time.monotonic() + 60
    while "rabbitmq-local-certificate" not in (outcomes := dict(functions.outcomes.copy())):
        assert time.monotonic() < deadline, "the schedule did not call the function"
        time.sleep(0.05)
    return outcomes["rabbitmq-local-certificate"]


def clock_at(**offset):
    return SimpleNamespace(now=lambda: datetime.now(UTC) + timedelta(**offset))


def test_the_listener_has_a_server_certificate_of_the_clusters_ca(account, tmp_path):
    certificate = shown(account, tmp_path)

    verify(certificate, trusted_certificates(authority.fetch(account.secretsmanager, CA_SECRET, datetime.now(UTC))))
    usage = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert list(usage) == [x509.ExtendedKeyUsageOID.SERVER_AUTH]


def test_a_young_certificate_stays(account, synthesis, tmp_path):
    before = shown(account, tmp_path)

    issue_management_certificate(account, synthesis.environment, clock_at(days=29))

    assert not is_renewal_failing()
    assert shown(account, tmp_path) == before


def test_an_overdue_certificate_fails_the_function_until_a_node_renews_it(account, synthesis, tmp_path):
    before, arn = shown(account, tmp_path), arn_of(account)
    issue_management_certificate(account, synthesis.environment, clock_at(days=-46))
    assert is_renewal_failing()

    issue_management_certificate(account, synthesis.environment)

    assert not is_renewal_failing()
    assert shown(account, tmp_path) != before
    assert [one["CertificateArn"] for one in account.acm.list_certificates()["CertificateSummaryList"]] == [arn]


def test_a_new_ca_key_signs_only_after_clients_have_had_a_day_to_trust_it(account, synthesis, tmp_path):
    before = shown(account, tmp_path)
    account.secretsmanager.put_secret_value(SecretId=CA_SECRET, SecretString="n" * 32)
    issue_management_certificate(account, synthesis.environment, clock_at(hours=23))
    assert not is_renewal_failing()
    assert shown(account, tmp_path) == before

    issue_management_certificate(account, synthesis.environment, clock_at(hours=25))

    assert not is_renewal_failing()
    only_new = authority.fetch(account.secretsmanager, CA_SECRET, clock_at(days=3).now())
    verify(shown(account, tmp_path), trusted_certificates(only_new))


def test_the_certificate_is_deleted_with_its_listener(account):
    for kind in ("teams", "observability", "access"):
        account.cloudformation.delete_stack(StackName=f"rabbitmq-local-{kind}")
        account.settle()

    assert "rabbitmq-local-access" not in [stack.name for stack in account.emulator.stacks()]
    assert account.acm.list_certificates()["CertificateSummaryList"] == []
