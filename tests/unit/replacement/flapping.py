"""A fault that comes and goes on all nodes at once, as each node's real probe task reports it."""

from rabbitmq_ec2.cluster.probe import CONFIRMS, STEP_SECONDS, ProbeError
from rabbitmq_ec2.node.tasks.probe_service import ProbeService
from tests.unit.node.fakes import ManualClock

AWS_WAIT = 300
"""The default of `access.amqp.deregistration_wait_seconds` on AWS."""

RHYTHMS = {
    "seconds": ((5, 40), (5, 40)),
    "minutes": ((90, 150), (20, 60)),
    "half of the time": ((60, 120), (30, 90)),
    "short breaks": ((40, 200), (1, 8)),
    "long spells": ((300, 900), (10, 400)),
    "any": ((1, 400), (1, 100)),
}
"""The shortest and longest seconds for which the fault lasts, and for which it pauses."""


class Flapping:
    def __init__(self, chance, rhythm):
        self.chance, (self._on, self._off) = chance, RHYTHMS[rhythm]
        self._spells, self._agents = [(0, 0)], {}

    def result(self, instance, now):
        if instance not in self._agents:
            self._agents[instance] = Agent(self, now + self.chance.uniform(0, 5))
        return self._agents[instance].result(now)

    def seconds_left(self, now):
        while (last := self._spells[-1][1]) <= now:
            begin = last + self.chance.uniform(*self._off)
            self._spells.append((begin, begin + self.chance.uniform(*self._on)))
        return next((end - now for begin, end in reversed(self._spells) if begin <= now < end), 0)


class Agent:
    """Stands in for the host. Its clock runs ahead of the model's by the check that is under way."""

    def __init__(self, fault, start):
        self._fault, self.clock = fault, ManualClock()
        self.clock.sleep(start)
        self.probe = self._reported = {"state": "pending"}
        self._task = ProbeService(self)
        self._task._must_stay_off, self._task._should_serve = lambda: False, lambda: True
        self._task._is_prepared, self._task._probe = True, self._check

    def result(self, now):
        while self.clock.passed <= now:
            self._reported = self.probe
            self.clock.sleep(5)
            self._task()
        return self._reported

    def _check(self):
        blocked = self._fault.seconds_left(self.clock.passed)
        self.clock.sleep(min(blocked, STEP_SECONDS))
        if blocked > STEP_SECONDS:
            raise ProbeError(CONFIRMS, "publishers are blocked")
        self.clock.sleep(self._fault.chance.uniform(0.6, 1))
