"""Decides which of a backup's messages a restore adds to which queues. Changes nothing."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from rabbitmq_ec2.cluster.backup.archive import Queue
from rabbitmq_ec2.cluster.backup.findings import DEFINITION
from rabbitmq_ec2.cluster.limits import DELAYED, DISCARD
from rabbitmq_ec2.operations.backup.scope import Scope
from rabbitmq_ec2.operations.backup.stored import Backup, timestamp
from rabbitmq_ec2.operations.backup.target import Target, named
from rabbitmq_ec2.operations.backup.transfer import Job, QueueState


@dataclass
class Replay:
    """The messages of a plan."""

    backup: Backup
    scope: Scope
    explicit: bool
    """The operator asked for them. Otherwise only a new cluster gets them, in virtual hosts not restored before."""
    running: bool
    """The cluster may be serving applications, so caps and pacing apply."""
    attempt: int = 1
    complete: Backup | None = None
    """If the backup is partial, the last one before it that is not."""
    jobs: list[tuple[Job, int]] = field(default_factory=list)
    """Each with the number of messages that it has yet to go through."""
    earlier: int = 0
    """Messages that the same restore has added before."""
    left_out: list[str] = field(default_factory=list)
    obstacles: list[str] = field(default_factory=list)
    gaps: list[str] = field(default_factory=list)
    """Both as in Plan."""

    def plan(self, target: Target, created: set[Queue], at: datetime | None) -> None:
        """`created`: the queues that the restore declares first. `at`: as the operator gave it."""
        backup = self.backup
        for finding in filter(self.scope.concerns, backup.manifest.findings):
            if not finding.is_missing:
                self.left_out.append(str(finding))
            elif finding.kind != DEFINITION and self._is_asked(target, finding.vhost):
                self.gaps.append(f"{finding}; {self._earlier()}")
        is_pinned = at is not None and timestamp(at) == timestamp(backup.time)
        for job in self._jobs(target.queues | created):
            self._consider(job, target, created, is_pinned=is_pinned)

    def _earlier(self) -> str:
        if self.complete:
            return f"to use the last complete backup, give --vhost, --queue and --at {timestamp(self.complete.time)}"
        return earlier_backup(self.backup)

    def _jobs(self, existing: set[Queue]) -> Iterator[Job]:
        scope, attempt = self.scope, f"attempt {self.attempt}" if self.attempt > 1 else ""
        for queue in self.backup.manifest.counts:
            if scope.has(queue) and queue[1] != DISCARD:
                yield Job(self.backup, queue, scope.destination(queue), attempt=attempt)
            elif scope.feeds(queue) and scope.destination(queue) in existing:
                for name in (name for name in scope.queues if not name.startswith(DELAYED)):
                    yield Job(self.backup, queue, scope.destination(queue), name, attempt)

    def _consider(self, job: Job, target: Target, created: set[Queue], *, is_pinned: bool) -> None:
        queue, state = job.queue, target.queue(job.queue)
        line = f"{'up to ' if job.only else ''}{job.total:,} {'delayed ' if job.only else ''}messages: {named(*queue)}"
        done = state.restores.get(job.key) if isinstance(state, QueueState) else None
        at = timestamp(self.backup.time)
        if state is None and queue not in created:
            if not self.explicit or queue[1].startswith("amq."):
                self.left_out.append(f"{line} (the queue was deleted since, or is server-named)")
            else:
                self.gaps.append(f"{line} (the queue was deleted after this backup; --at {at} includes it)")
        elif done != job.total and not self._is_asked(target, queue[0]):
            if done is None:
                self.left_out.append(f"{line} (this cluster is not new, and may have delivered them; see --messages)")
            else:
                self.gaps.append(f"{line} (an earlier restore stopped after {done:,}; --messages --at {at} resumes it)")
        elif isinstance(state, str):
            self.obstacles.append(f"{line} ({state})")
        elif done is None and not (self.explicit or target.is_untouched(queue)):
            self.gaps.append(f"{line} (an earlier restore may have added them; --messages --at {at} adds them anyway)")
        elif state and not done and (why := self._objection(state, is_begun=done == 0, is_pinned=is_pinned)):
            self.obstacles.append(f"{line} ({why})")
        else:
            self.earlier += 0 if job.only else done or 0
            if left := job.total - (done or 0):
                self.jobs.append((job, left))

    def _is_asked(self, target: Target, vhost: str) -> bool:
        return self.explicit or not (self.running or target.was_restored(vhost))

    def _objection(self, state: QueueState, *, is_begun: bool, is_pinned: bool) -> str:
        if state.occupied and (state.is_stream or not self.running):
            return "they could push out live messages; delete the queue first, or use --into"
        # An --at in the future can select another backup the next time.
        if not (is_begun or is_pinned) and any(not key.startswith(str(self.backup)) for key in state.restores):
            return f"it was restored from another backup; to add this one too, use --at {timestamp(self.backup.time)}"
        return ""


def earlier_backup(backup: Backup) -> str:
    """The remedy for something that a backup lacks."""
    return f"the backup before it may have it: --at {timestamp(backup.time - timedelta(seconds=1))}"
