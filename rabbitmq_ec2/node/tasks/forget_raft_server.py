"""Removes a Consul server that has lost its data from the Raft peers, before its node starts again.

A server that returns empty under its old ID has forgotten what it acknowledged and how it voted, so it could elect a
leader that lacks committed entries. Once removed, it joins as a new server and votes only when it has the log.
"""

from __future__ import annotations

from rabbitmq_ec2.cluster.consul import RAFT_PORT, node_id
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.ownership import Ownership
from rabbitmq_ec2.node.host import Host


class ForgetRaftServer:
    """Acts only on the Consul leader, and only for a dead server whose rebuild was requested."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def __call__(self) -> None:
        consul, table = self._host.consul, self._host.table
        try:
            for node in self._dead_servers():
                order = Ownership.of(table, node)
                if not order.rebuild or order.left_raft == order.rebuild:
                    continue
                if consul.remove_raft_server(node_id(node)):
                    log.info("rebuilding %s: removed its Consul server from the Raft peers", node)
                    put, values = {"left_raft": order.rebuild}, {"rebuild": order.rebuild}  # unless it is obsolete
                    table.try_update(f"node/{node}", put=put, condition="#rebuild = :rebuild", values=values)
        except Unreachable as error:  # Consul may be starting
            self._host.task_failures.tolerate(error)

    def _dead_servers(self) -> list[str]:
        consul = self._host.consul
        if consul.leader() != f"{self._host.address}:{RAFT_PORT}":
            return []
        alive = {member.name for member in consul.members() if member.alive}
        return [node for node in self._host.peers if node not in alive]
