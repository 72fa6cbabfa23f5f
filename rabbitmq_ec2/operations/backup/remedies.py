"""The commands that a restore prints for what it cannot bring back itself. Each runs as it is printed."""

import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import chain, islice

from rabbitmq_ec2.cluster.backup.archive import MESSAGES, Queue
from rabbitmq_ec2.cluster.backup.findings import Finding, printable
from rabbitmq_ec2.cluster.limits import DELAYED
from rabbitmq_ec2.operations.backup.catalog import Catalog
from rabbitmq_ec2.operations.backup.scope import Scope
from rabbitmq_ec2.operations.backup.stored import Backup, timestamp
from rabbitmq_ec2.operations.errors import OperationError

SEARCHED = 50
"""How many earlier backups are opened to find one without a gap, and then how many that are not partial."""

_NOT_FOUND = "no recent backup has it"
_NAMING = ("component", "name", "user", "source", "destination")
"""The fields by which a finding names a definition (message_backup_definitions.erl)."""


@dataclass(frozen=True)
class Remedies:
    """`options` are those that every command repeats, such as the environment and the bucket."""

    catalog: Catalog
    options: Sequence[str] = ()

    def command(self, scope: Scope, at: str, *flags: str, attempt: int = 1, dry_run: bool = False) -> str:
        """A shell command. It must end its line or its parenthesis, so that it can be copied."""
        dry_run = dry_run or "--force" in flags  # it revives every deleted user, permission and shovel
        words = ["rabbitmq-ec2", "restore", *(word for word in self.options if not (dry_run and word == "--yes"))]
        named = [("--vhost", scope.vhost), *(("--queue", name) for name in scope.queues), ("--into", scope.into)]
        for option, value in [*named, ("--attempt", str(attempt) if attempt > 1 else None)]:
            words += [option, value] if value else []
        return printable(shlex.join([*words, *flags, *(["--at", at] if at else [])]))

    def for_messages(self, finding: Finding, backup: Backup, scope: Scope) -> str:
        """For a queue that the backup could not read. --queue can add more than the gap, which the line then says."""
        queue = finding.vhost, finding.name
        if not (earlier := self._without(finding, backup, MESSAGES)):
            return _NOT_FOUND
        if not earlier.count(queue):
            return f"it had no messages in the earlier backup {timestamp(earlier.time)}"
        part = scope if scope.feeds(queue) else scope.narrowed(queue)
        command = self.command(part, timestamp(earlier.time))
        return f"to use an earlier backup{_duplicates(earlier, part, queue)}: {command}"

    def for_definition(self, finding: Finding, backup: Backup, scope: Scope, *, messages: bool) -> str:
        """For an object that the backup lacks. `messages`: whether a queue is wanted with its messages."""
        section, _, name = finding.name.partition(": ")
        earlier = self._without(finding, backup, "")
        if not earlier or (name and not any(f"{one} ".startswith(f"{name} ") for one in _names(earlier, finding))):
            return _NOT_FOUND
        is_queue = section == "queues"
        part = scope.narrowed((finding.vhost, name)) if is_queue else replace(scope, vhost=finding.vhost or None)
        flags = ["--messages" if messages and (is_queue or not name) else "--definitions-only"]
        moves_messages = section == "parameters" and name.startswith(("shovel ", "federation-upstream "))
        if section in ("users", "permissions") or moves_messages:
            flags.append("--force")
        return f"to use an earlier backup: {self.command(part, timestamp(earlier.time), *flags)}"

    def _without(self, finding: Finding, backup: Backup, kind: str) -> Backup | None:
        found = self.catalog.newest_first(backup.time, cluster=backup.cluster_id, kind=kind)
        gap = finding.kind, finding.vhost, finding.name
        for earlier in chain(islice(found, SEARCHED), islice((one for one in found if not one.is_partial), SEARCHED)):
            with suppress(OperationError):  # a damaged one is no remedy
                if all((one.kind, one.vhost, one.name) != gap for one in earlier.manifest.findings):
                    return earlier
        return None


def _duplicates(backup: Backup, part: Scope, gap: Queue) -> str:
    """A clause about what a restore of `part` adds besides the messages of `gap`, if anything."""
    others = [queue for queue in backup.manifest.counts if queue != gap]
    fed = any(not name.startswith(DELAYED) for name in part.queues)
    counts = {
        "ready": sum(map(backup.count, filter(part.has, others))),
        "delayed": sum(map(backup.count, filter(part.feeds, others))) if fed else 0,
    }
    what = " and ".join(f"{count:,} {kind}" for kind, count in counts.items() if count)
    return what and f", which can also duplicate up to {what} messages"


def _names(backup: Backup, finding: Finding) -> Iterable[str]:
    """The backup's objects of the finding's section and virtual host, named as a finding would."""
    with suppress(OperationError):
        for item in backup.definitions().get(finding.name.partition(": ")[0], ()):
            if item.get("vhost", "") == finding.vhost:
                yield " ".join(item[field] for field in _NAMING if field in item)
