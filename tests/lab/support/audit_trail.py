"""The audit trail of plain brokers, read with the nodes' own code."""

import re

from rabbitmq_ec2.cluster.clock import Clock
from rabbitmq_ec2.node.logs.audit_files import AuditFiles
from tests.lab.support.brokers import Brokers

_FIELD = re.compile(r'(\w+)=(?:"((?:[^"\\]|\\.)*)"(?:\.\.\.)?|(-?\w+))(?: |$)')


class Trail:
    """What one broker records from now on."""

    def __init__(self, brokers: Brokers, number: int = 1) -> None:
        self._brokers, self._number = brokers, number
        self._files = AuditFiles(brokers.root / f"srv/{number}/log/audit", "", Clock(), "", follow=False)
        self.lines()

    def lines(self) -> list[str]:
        """Since the last call."""
        self._brokers.evaluate("gen_server:call('audit-log', flush, infinity).", self._number)
        return [line.message for lines in iter(lambda: self._files.read(0), None) for line in lines]

    def read(self, *keys: str) -> list[tuple[str | None, ...]]:
        """These fields of each new line."""
        return [tuple(map(fields(line).get, keys)) for line in self.lines()]


def fields(line: str) -> dict[str, str]:
    """Values keep their escapes."""
    assert not _FIELD.sub("", line), line
    return {key: text or word for key, text, word in _FIELD.findall(line)}
