"""The certificate authorities that commands trust for RabbitMQ's endpoints."""

import os
import ssl
from typing import Any

from requests.adapters import HTTPAdapter

from rabbitmq_ec2.operations.errors import ExitCode, OperationError

CA_BUNDLE = "RABBITMQ_EC2_CA_BUNDLE"
"""Names a PEM file. REQUESTS_CA_BUNDLE works too, but boto3 then trusts nothing else for AWS's own endpoints."""


def tls_context() -> ssl.SSLContext:
    """Trusts the system's CAs and the operator's. Raises OperationError if a bundle cannot be read."""
    context = ssl.create_default_context()
    for variable in (CA_BUNDLE, "REQUESTS_CA_BUNDLE"):
        _load(context, variable)
    return context


def private_authorities() -> str:
    """The certificates of CA_BUNDLE in PEM, without any private key that the file may hold."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    _load(context, CA_BUNDLE)
    return "".join(map(ssl.DER_cert_to_PEM_cert, context.get_ca_certs(binary_form=True)))


def _load(context: ssl.SSLContext, variable: str) -> None:
    if path := os.environ.get(variable):
        try:
            context.load_verify_locations(**{"capath" if os.path.isdir(path) else "cafile": path})
        except OSError as error:
            reason = "it holds no PEM certificate" if isinstance(error, ssl.SSLError) else error.strerror
            raise OperationError(
                f"{variable}={path} cannot be read: {reason}",
                "Set it to a PEM file with your CA's certificate.",
                ExitCode.BAD_INPUT,
            ) from error


class TrustingAdapter(HTTPAdapter):
    """Verifies servers with `tls_context`, which also trusts the PEM certificates in `authority`.

    `server_name` is the name to expect in a server's certificate, if that is not the URL's.
    """

    def __init__(self, *, authority: str = "", server_name: str | None = None, **options: Any) -> None:
        self._authority, self._server_name = authority, server_name
        super().__init__(**options)

    def init_poolmanager(self, *arguments: Any, **named: Any) -> None:
        """Called by requests."""
        context = tls_context()
        if self._authority:
            context.load_verify_locations(cadata=self._authority)
        super().init_poolmanager(*arguments, ssl_context=context, server_hostname=self._server_name, **named)
