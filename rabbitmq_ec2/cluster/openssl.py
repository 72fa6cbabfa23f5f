"""Issues the cluster's CA certificates and node certificates with the `openssl` program."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from pathlib import Path

from rabbitmq_ec2.cluster.authority import EXPIRES_AFTER, Authority, Key
from rabbitmq_ec2.cluster.commands import Runner, must, run

AUTHORITY_DAYS = 3650
"""The authority's own certificate is made anew with every other: it never comes near its end."""

_EXTENSIONS = """\
[req]
distinguished_name = name
[name]
[authority]
basicConstraints = critical, CA:TRUE, pathlen:0
keyUsage = critical, keyCertSign
subjectKeyIdentifier = hash
[node]
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature
extendedKeyUsage = serverAuth, clientAuth
subjectKeyIdentifier = hash
authorityKeyIdentifier = keyid
subjectAltName = {names}
[server]
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature
extendedKeyUsage = serverAuth
subjectKeyIdentifier = hash
authorityKeyIdentifier = keyid
subjectAltName = {names}
"""


def trusted_certificates(authority: Authority, runner: Runner = run) -> str:
    """What a client needs to verify the nodes' certificates, in PEM."""
    with tempfile.TemporaryDirectory() as scratch:
        return Openssl(Path(scratch), ["localhost"], runner).authorities(authority)


class Openssl:
    """The program, with a directory that only root may look into."""

    def __init__(self, scratch: Path, names: Sequence[str], runner: Runner) -> None:
        self._scratch, self._names, self._run = scratch, names, runner
        (scratch / "openssl.cnf").write_text(_EXTENSIONS.format(names=",".join(f"DNS:{name}" for name in names)))

    def authorities(self, authority: Authority) -> str:
        """The certificates of all trusted keys. A replaced key's expires in the clients' copies too."""
        current, *replaced = authority.trusted
        expiring = [self._authority(key, EXPIRES_AFTER.days) for key in replaced if key != current]
        return "".join([self._authority(current, AUTHORITY_DAYS), *expiring])

    def signed(self, signer: Key, days: int) -> str:
        """A new certificate and its new key, after `authorities`."""
        return "".join(self.signed_apart(signer, days, "node"))

    def signed_apart(self, signer: Key, days: int, kind: str) -> tuple[str, str]:
        """As `signed`. Unlike one of the `kind` "node", a "server" certificate cannot authenticate a client."""
        key, by = self._scratch / "key", self._scratch / signer.version
        new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", str(key)]
        subject = f"/CN={self._names[0][:64]}"
        certificate = self._request(kind, subject, days, *new_key, "-CA", f"{by}.pem", "-CAkey", f"{by}.key")
        return certificate, key.read_text()

    def _authority(self, key: Key, days: int) -> str:
        file = self._scratch / f"{key.version}.key"
        file.write_bytes(key.der())
        certificate = self._request("authority", f"/CN={key.version}", days, "-key", str(file))
        file.with_suffix(".pem").write_text(certificate)
        return certificate

    def _request(self, kind: str, subject: str, days: int, *more: str) -> str:
        out, configuration = self._scratch / "certificate", self._scratch / "openssl.cnf"
        command = ["openssl", "req", "-x509", "-config", str(configuration), "-extensions", kind, "-out", str(out)]
        must(self._run, [*command, "-subj", subject, "-days", str(days), *more], limit=30)
        return out.read_text()
