"""Runs cases on a broker, and watches what they must not touch: its log, its shared processes, and another team."""

import time
from itertools import groupby

from rabbitmq_ec2.cluster.limits import DEAD_LETTER
from rabbitmq_ec2.drills.crashes import find_crashes
from tests.lab.plugin.values import settings, upstream
from tests.lab.plugin.values.messages import Route
from tests.lab.plugin.values.outcomes import BrokenError, RefusedError
from tests.lab.plugin.values.team import Team, already_accepted, require

PROCESSES = """lists:flatten([io_lib:format("~s=~p ", [Name, whereis(Name)]) || Name <- registered()])."""
LOGGING = 0.3
"""Seconds for the reports of a crash to reach the log."""
SHOWN = 8000
"""Characters of a crash report."""
NEIGHBOR_EVERY = 100
"""Cases between two visits of the other team."""


class Neighbor:
    """Another team, with a connection that stays open, and a message that stays in each type of queue."""

    QUEUES = ("quorum", "classic", "stream")

    def __init__(self, team, connection):
        self.team, self.connection = team, connection
        for kind in self.QUEUES:
            connection.declare_queue(kind, {"x-queue-type": kind})
            connection.produce("", kind, b"kept", {})
        connection.declare_exchange("later", "x-delayed-message", {"x-delayed-type": "fanout"})
        connection.listen(DEAD_LETTER, {})

    def work(self):
        """Declare a queue, and get a message through a delay, a rejection and dead-lettering."""
        name = self.team.new_name()
        with already_accepted(), self.team.client("amqp091") as client:
            client.declare_queue(name, {})
            client.bind(name, "later", "", {})
            client.produce("later", "", name.encode(), {"header": {"x-delay": 1}})
            client.listen(name, {})
            require(client, name.encode(), "from the neighbor's delayed exchange")
            client.reject({}, requeue=False)
            require(self.connection, name.encode(), "in the neighbor's dead-letter queue")
            self.connection.accept()
        self.team.delete("queues", name)

    def check_kept(self):
        for kind in self.QUEUES:
            with already_accepted(), self.team.client("amqp091") as client:
                client.listen(kind, {"consumer": {"x-stream-offset": "first"} if kind == "stream" else {}})
                require(client, b"kept", f"from the neighbor's {kind} queue")


class Trial:
    def __init__(self, broker):
        self.broker, self.team, self.other = broker, Team(broker, "values"), Team(broker, "neighbor")
        self.outcomes, self.failures = {}, []
        self.log = (broker.root / "srv/1/output").open(errors="replace")

    def forget(self):
        """Discard the results and the log so far."""
        self.outcomes, self.failures = {}, []
        self.log.read()

    def run(self, cases):
        """Ends early if the other team is harmed: every later case would fail."""
        with self.other.client("amqp091") as connection:
            neighbor = Neighbor(self.other, connection)
            neighbor.work()
            before = self.processes()
            for number, failed in enumerate(self.attempts(cases), 1):
                if (failed or number % NEIGHBOR_EVERY == 0) and self.attempt("the other team", neighbor.work):
                    return
            self.attempt("the other team", neighbor.work)
            self.attempt("the other team", neighbor.check_kept)
            if restarted := before - self.processes():
                self.fail("shared processes", f"restarted or gone: {sorted(restarted)}")

    def attempts(self, cases):
        """Whether each failed. A failure leaves nothing behind for the next case."""
        for where, group in groupby(cases, lambda case: case.is_message and case.route):
            route = None
            for case in group:
                if not where:
                    yield self.attempt(case, lambda case=case: settings.run(self.team, case))
                    continue
                route = route or Route(self.team, *where)
                if failed := self.attempt(case, lambda case=case, route=route: route.run(case)):
                    self.attempt(f"removing the queues of {case}", route.remove)
                    route = None
                yield failed
            if route:
                self.attempt(f"removing the queues of {where}", route.remove)

    def attempt(self, what, action):
        problems, outcome = [], "worked"
        try:
            action()
        except RefusedError:
            outcome = "refused"
        except BrokenError as error:
            outcome = "refused"
            if not self.is_refusal(what, error):
                problems.append(str(error))
        time.sleep(LOGGING if problems else 0)  # the broker answers before it logs
        problems += self.crashes()
        if problems:
            self.fail(what, "\n".join(problems))
        if not isinstance(what, str):
            self.outcomes[what] = "failed" if problems else outcome
        return bool(problems)

    def is_refusal(self, what, error):
        if upstream.is_refusal(what, error, ""):
            return True

        time.sleep(LOGGING)
        position = self.log.tell()
        logged = self.log.read()
        self.log.seek(position)
        return upstream.is_refusal(what, error, logged)

    def fail(self, what, why):
        self.failures.append(f"{what}\n{why}")

    def crashes(self):
        """Those since the last call. A crash is judged once the broker has had time to write all its reports."""
        lines = self.log.read()
        if find_crashes("", lines.splitlines()):
            time.sleep(LOGGING)
            lines += self.log.read()
        found = [crash for crash in find_crashes("b1", lines.splitlines()) if not crash.is_expected(upstream.CRASHES)]
        return [crash.text[:SHOWN] for crash in found[:2]]

    def processes(self):
        return set(self.broker.evaluate(PROCESSES).strip('"').split())
