"""Renews the certificates of RabbitMQ and Consul without a restart, also for a new CA key (cluster/authority.py)."""

from __future__ import annotations

from pathlib import Path

from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.files import Account


class RenewCertificates:
    def __init__(self, host: Host) -> None:
        self._host, self._must_reload = host, False

    def __call__(self) -> None:
        paths = self._host.paths
        if not (paths.rabbitmq_tls.exists() and paths.consul_tls.exists()):
            return
        certificates = self._host.certificates()
        if not certificates.is_settled:
            return
        # RabbitMQ needs no reload: Erlang looks for changed files every two minutes.
        if certificates.for_rabbitmq(_group(paths.rabbitmq_tls)):
            log.info("RabbitMQ's certificate is renewed")
        if certificates.for_consul(_group(paths.consul_tls)):
            self._must_reload = True  # until it succeeds: the next call finds the file already renewed
        if self._must_reload:
            self._host.consul.reload()
            self._must_reload = False
            log.info("Consul's certificate is renewed")


def _group(directory: Path) -> Account:
    return Account(0, directory.stat().st_gid)
