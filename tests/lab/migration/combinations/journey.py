"""Takes many cases through one migration with the operator's commands."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass

import yaml

from examples.fleet.rehearsal import WarRoom
from rabbitmq_ec2.cluster.limits import DEAD_LETTER, UNROUTABLE
from rabbitmq_ec2.node.packages.compile_plugin import NAME
from tests.lab.deployed import PROJECT
from tests.lab.migration.combinations.applications import USER, ordinary_delays
from tests.lab.migration.combinations.case import Case
from tests.lab.migration.combinations.relays import admit_partner
from tests.lab.migration_rehearsal import apply_cluster_policies, side_of
from tests.lab.queues.combinations.wire import wait_until


@dataclass(frozen=True)
class Pace:
    """Seconds."""

    delay: int
    """For which a retry or a delayed message waits."""
    lifetime: int
    """Of TTLs, `x-expires` and consumer timeouts. No message waits that long unless the migration neglects it."""
    lateness: int
    """After which a `late` consumer follows its wave."""


class Journey:
    def __init__(self, clusters, texts, directory, pace):
        self.cases = [Case(f"case{number}", text, clusters, pace) for number, text in enumerate(texts)]
        self.faults = {}
        """By case, what was wrong at the first comparison that it failed."""
        self.dead_letters = {}
        """By cluster, those in its own queues. No application here causes any."""

        self._clusters = clusters
        self._is_stock = NAME not in clusters["source"].plugins
        self._pace = pace
        self._has_federated = False
        self._room = WarRoom(directory / "migration.yaml", self, PROJECT)

    def move(self, service, side):
        """What an owner does when a command names the service."""
        name, _, role = service.partition("-")
        next(case for case in self.cases if case.name == name).move(role, side)

    def travel(self, commands):
        """Compares after each command that promises a result. Raises AssertionError if a command fails."""
        with ordinary_delays(self._pace):
            try:
                self._run_control()
                self._write_sheet()
                for command in commands:
                    self._run(command)
            except AssertionError:
                print(self._room.call("status", expect=range(256)))
                self._compare("after the failed command")
                raise
            finally:
                self._for_each(Case.stop)

    def _for_each(self, act):
        with ThreadPoolExecutor(len(self.cases)) as pool:
            list(pool.map(act, self.cases))

    def _run_control(self):
        source = self._clusters["source"]
        source.api("PUT", f"users/{USER}", {"password": USER, "tags": ""})
        for kind in {case.vhost for case in self.cases}:
            source.api("PUT", f"vhosts/{kind}", {"default_queue_type": kind})
            source.api("PUT", f"permissions/{kind}/{USER}", dict.fromkeys(("configure", "write", "read"), ".*"))
        admit_partner(self._clusters["target"])
        if not self._is_stock:
            apply_cluster_policies(source)

        def unfinished():
            return {case.text: case.errors[:1] for case in self.cases if not case.has_control()}

        self._for_each(Case.set_up)
        self._for_each(Case.start)
        wait_until(lambda: not unfinished(), lambda: f"these do not work without a migration: {unfinished()}")
        self._compare("before the migration")

    def _write_sheet(self):
        file = self._room.sheet
        sheet = {side: side_of(cluster, file.parent) for side, cluster in self._clusters.items()}
        sheet |= {"longest_delay_hours": self._pace.delay / 3600, "settle_seconds": 2}
        sheet["services"] = {name: entry for case in self.cases for name, entry in case.services().items()}
        if queues := [case.application.work for case in self.cases if self._needs_consent(case)]:
            sheet["shovel_despite_limit"] = queues
        # Some cases have `drop-head`. None comes near its limit on the target, and every message is counted.
        sheet["accept_drops"] = [case.application.work for case in self.cases]
        file.write_text(yaml.safe_dump(sheet))

    def _needs_consent(self, case):
        """Whether its delivery limit is an argument, which `migrate` cannot lift."""
        has = case.application.choice.has
        return self._is_stock and has("delivery_limit", "low") and not has("policy")

    def _run(self, command):
        words = command.split()
        if words[0] == "topology":
            self._room.call(*words)
            apply_cluster_policies(self._clusters["target"])
            return

        for case in self.cases:
            case.note("-- migrate", command)
            case.is_open = True
            case.receipts.copies_return |= self._has_federated and words[0] == "back"

        self._has_federated |= command == "federate on"
        if command == "shovel on":
            self._move_named_relays()
        self._room.follow(*words)
        for case in self.cases:
            case.receipts.copies_return &= words[0] != "run"

        if words[0] in ("back", "abort", "verify"):
            self._compare(f"after `{command}`")

    def _move_named_relays(self):
        """The operator has forgotten them, and moves only those for which the drain says that it waits."""
        if any(case.relay for case in self.cases):
            said = self._room.call("shovel", "on", "--once", expect=(0, 1))
            self._for_each(lambda case: case.relay and case.relay.description in said and case.move_relay())

    def _compare(self, when):
        """Pauses the producers until all has arrived. The commands have returned, so they cannot make up for a loss."""
        self._for_each(Case.pause)
        cases = [case for case in self.cases if case not in self.faults]

        def is_settled(receipts):
            return time.monotonic() - receipts.latest > 2 and not receipts.differences()["missing"]

        with suppress(AssertionError):  # the faults name what is missing
            wait_until(lambda: all(is_settled(case.receipts) for case in cases), str)

        queues = self._queues_with_messages()
        for case in cases:
            held = {(side, name): count for side, name, count in queues if f"{case.name}." in name}
            if faults := case.faults(allows_duplicates=self._has_federated):
                self.faults[case] = [f"{when}, with {held or 'nothing'} in its queues:", *faults]
                print(case.name, case.text, *self.faults[case], sep="\n    ")

        self.dead_letters |= {side: count for side, name, count in queues if name in (DEAD_LETTER, UNROUTABLE)}

    def _queues_with_messages(self):
        return [
            (side, queue["name"], queue["messages"])
            for side, cluster in self._clusters.items()
            for queue in cluster.api("GET", "queues?columns=name,messages")
            if queue.get("messages")
        ]
