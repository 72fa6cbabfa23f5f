"""Keeps a current certificate for the management load balancer in its secret (cluster/management_certificate.py)."""

from __future__ import annotations

import tempfile
from datetime import timedelta
from pathlib import Path

from rabbitmq_ec2.cluster import authority
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.management_certificate import ManagementCertificate, secret_name
from rabbitmq_ec2.cluster.openssl import Openssl
from rabbitmq_ec2.node.credentials.certificate import DAYS, RENEWED_AFTER
from rabbitmq_ec2.node.host import Host


class IssueManagementCertificate:
    """Nodes need no coordination: if two issue one at the same time, either is valid."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def __call__(self) -> None:
        host = self._host
        if not host.cluster.management_names:
            return

        secrets, secret = host.aws.secretsmanager, secret_name(host.cluster.name)
        keys = authority.fetch(secrets, host.instance.secrets["certificate_authority"], host.clock.now())
        stored = ManagementCertificate.parse(secrets.get_secret_value(SecretId=secret)["SecretString"])
        if stored and self._is_current(stored, keys):
            return

        secrets.put_secret_value(SecretId=secret, SecretString=self._issue(keys.signer).as_text())
        log.info("issued a certificate for the management load balancer")

    def _is_current(self, stored: ManagementCertificate, keys: authority.Authority) -> bool:
        has_names = stored.names == list(self._host.cluster.management_names)
        # Just after the CA key has changed, a stale read may hide the key that clients still trust.
        has_signer = stored.signer == keys.signer.version or not keys.is_settled
        return has_names and has_signer and timedelta(0) <= stored.age(self._host.clock.now()) < RENEWED_AFTER

    def _issue(self, signer: authority.Key) -> ManagementCertificate:
        host = self._host
        names = list(host.cluster.management_names)
        host.paths.run.mkdir(parents=True, exist_ok=True)

        with tempfile.TemporaryDirectory(dir=host.paths.run) as scratch:  # in memory: the keys touch no disk
            openssl = Openssl(Path(scratch), names, host.run)
            chain = openssl.authorities(authority.Authority(signer, [signer]))
            certificate, key = openssl.signed_apart(signer, DAYS, "server")

        issued = host.clock.now().isoformat(timespec="seconds")
        return ManagementCertificate(names, signer.version, issued, certificate, chain, key)
