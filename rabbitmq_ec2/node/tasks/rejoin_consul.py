"""Rejoins Consul peers where gossip would take too long.

Gossip accepts a node's new address only 30 s after declaring the old one dead, and then needs a full state exchange,
which is infrequent. This task requests one every few seconds while a node or the leader is missing.

`consul force-leave` does not help: it frees the name in Serf but not in the gossip layer, and Raft loses a voter.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence

from rabbitmq_ec2.cluster.consul import GossipMember
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine import hosts_file

EAGER_SECONDS = 180.0
"""For this long after a problem begins, every run tries to join. After that, one does every PATIENT_SECONDS."""

PATIENT_SECONDS = 20.0


class RejoinConsul:
    def __init__(self, host: Host) -> None:
        self._host = host
        self._since: float | None = None
        self._tried_at = float("-inf")

    def __call__(self) -> None:
        consul, now = self._host.consul, self._host.clock.monotonic()
        addresses = hosts_file.addresses_in(self._host.paths.hosts)
        try:
            wanted = missing_agents(self._host.peers, consul.members(), consul.leader(), addresses)
        except Unreachable as error:  # Consul may be starting
            self._host.task_failures.tolerate(error)
            return
        if not wanted:
            if self._since is not None:
                log.info("Consul recovered after %.0f s", now - self._since)
            self._since = None
            return
        if self._since is None:
            self._since = now
            log.info("Consul lacks a leader or members: joining %s", ", ".join(wanted))
        if now - self._since > EAGER_SECONDS and now - self._tried_at < PATIENT_SECONDS:
            return
        self._tried_at = now
        for address in wanted:
            self._join(address)

    def _join(self, address: str) -> None:
        with contextlib.suppress(Unreachable):  # it may not run yet
            self._host.consul.join(address)


def missing_agents(
    peers: Sequence[str], members: Sequence[GossipMember], leader: str | None, addresses: Mapping[str, str]
) -> list[str]:
    """The addresses to join: those of peers that gossip lacks, or of all peers while there is no leader."""
    alive = {member.name for member in members if member.alive}
    return sorted({addresses[peer] for peer in peers if peer in addresses and (leader is None or peer not in alive)})
