"""Certificate Manager: a listener shows the certificate that was imported for it, which cannot be deleted meanwhile."""

from pathlib import Path

from moto.acm.models import AWSCertificateManagerBackend, acm_backends
from moto.elbv2.models import ELBv2Backend, FakeListener, elbv2_backends

from rabbitmq_ec2.lab.emulator.overrides import before
from rabbitmq_ec2.lab.emulator.refusals import Refused


def shown_by(backend: ELBv2Backend, listener: FakeListener, default: Path) -> Path:
    """The PEM file of a listener's certificate and key, or `default` if ACM has not imported that one."""
    imported = acm_backends[backend.account_id][backend.region_name]._certificates.get(str(listener.certificate))
    if imported is None or imported.type != "IMPORTED":
        return default

    file = default.with_name(f"{imported.arn.rpartition('/')[2]}.pem")
    file.touch(mode=0o600)
    file.write_bytes(imported.cert + imported.key)
    return file


@before(AWSCertificateManagerBackend, "delete_certificate")
def _refuse_while_in_use(self: AWSCertificateManagerBackend, arn: str) -> None:
    for balancer in elbv2_backends[self.account_id][self.region_name].load_balancers.values():
        if any(one.certificate == arn and one.protocol in ("HTTPS", "TLS") for one in balancer.listeners.values()):
            raise Refused("certificate-in-use", arn=arn, account=self.account_id)
