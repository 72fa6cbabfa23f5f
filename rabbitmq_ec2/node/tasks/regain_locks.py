"""Restarts a service whose file lock the NFS server has dropped, as it does after an outage longer than the lease.

Linux reopens the files, but never takes a lost lock again, and fails all I/O through the descriptor that held it. For
Consul that is its Raft log: it dies with SIGBUS, or lives on and stores nothing. RabbitMQ does no I/O on its lock file,
so it keeps serving, but nothing keeps a second broker off its data any more.
"""

from __future__ import annotations

from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node.availability import needed_by_others
from rabbitmq_ec2.node.drain.quorum import Quorum
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.file_locks import CONFIRMED, LOCAL, lock_states, locked_files
from rabbitmq_ec2.node.machine.services import CONSUL
from rabbitmq_ec2.node.tasks.broker_restart import REASON, BrokerRestart


class RegainLocks:
    """A lock counts as lost only if the server has confirmed it since this task last restarted its service.

    So a file system that never reports locks causes no restart.
    """

    def __init__(self, host: Host) -> None:
        self._host, self._restart, self._quorum = host, BrokerRestart(host), Quorum(host)

    def __call__(self) -> None:
        host = self._host
        self._restart.settle()
        if not host.mount.is_there:
            return
        files = locked_files(host.paths)
        for unit, state in zip(files, lock_states(files.values(), host.run)):
            confirmed = host.paths.run / f"{unit}.lock-confirmed"  # a file, to outlast a restart of the agent
            if state == CONFIRMED:
                confirmed.parent.mkdir(parents=True, exist_ok=True)
                confirmed.touch()
            elif state == LOCAL and confirmed.exists() and host.fence.read().owner == host.instance_id:
                self._regain(unit)
                confirmed.unlink()

    def _regain(self, unit: str) -> None:
        if unit == CONSUL:
            log.warning("EFS has dropped Consul's file lock: restarting it")
            self._host.services.restart_running(CONSUL)
        elif reason := self._restart_broker():
            raise NotYet(f"RabbitMQ has lost its file lock, and its restart has to wait: {reason}")

    def _restart_broker(self) -> str | None:
        """Restart the broker, or return why it has to wait. One outage can drop all nodes' locks, so they take turns.

        The previous node frees the maintenance lock as soon as it runs, and may then still be catching up.
        """
        host = self._host
        if reason := needed_by_others(host):
            return reason
        self._restart = BrokerRestart(host)  # a new one also frees the lock after an error below
        if host.lock.read_unexpired() or not host.lock.acquire(REASON):
            return "the maintenance lock is held"
        reason = self._quorum.missing() or ""
        if not reason and self._restart.begin("EFS has dropped RabbitMQ's file lock", serves_nobody=False):
            self._quorum = Quorum(host)
            return None
        host.lock.release(REASON)
        return reason or "a peer has just failed"
