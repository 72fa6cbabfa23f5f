"""One queue with a combination of features, its clients and their history."""

import random
import time

from pika.spec import Queue

from rabbitmq_ec2.cluster.limits import QUORUM_QUEUES, operator_policies
from tests.lab.queues.combinations.clients import Client, Tap, UnconfirmedPublisher
from tests.lab.queues.combinations.features import FEATURES
from tests.lab.queues.combinations.ledger import Ledger
from tests.lab.queues.combinations.team import LIMITS
from tests.lab.queues.combinations.wire import Wire
from tests.lab.support.brokers import AMQP


def _policy_keys(settings):
    return {key: value for key, value in settings.items() if not key.startswith("x-")}


def _phases(combination, rng):
    """The features that apply before and after the change of policy."""
    of_policy = [name for name, values in FEATURES.items() if any(map(_policy_keys, values.values()))]
    without_policy = combination.replace(dict.fromkeys(of_policy, "no"))
    another_policy = combination.replace({name: rng.choice(list(FEATURES[name])) for name in of_policy})
    changes = {
        "added": (without_policy, combination),
        "changed": (another_policy, combination),
        "removed": (combination, without_policy),
        "operator": (combination.replace({"drop_head": "no"}), combination),
    }
    return changes.get(combination.values["policy"], (combination, combination))


def _is_at_most_once(phase):
    return phase.has("drop_head") or phase.has("dlx", "at-most-once")


class Case:
    def __init__(self, team, queue, combination):
        self.team = team
        self.queue = queue
        self.combination = combination
        self.rng = random.Random(combination.seed)
        self.before, self.after = _phases(combination, self.rng)
        self.phase = self.before

        self.ledger = Ledger(queue)
        self.leader_moves = 0
        self.restarts = 0
        self.history = []
        self.fault = ""
        self._started = time.monotonic()
        self._wires = []

    def has(self, feature, *values):
        return self.phase.has(feature, *values)

    def ever_has(self, feature, *values):
        return self.before.has(feature, *values) or self.after.has(feature, *values)

    def note(self, *words):
        self.history.append(f"{time.monotonic() - self._started:7.3f} {' '.join(map(str, words)).strip()}")

    def connect(self, notify=None):
        brokers = self.team.brokers
        port = brokers.port(AMQP, self.rng.randint(1, brokers.count))
        self._wires.append(Wire(port, self.team.vhost, notify))
        return self._wires[-1]

    def disconnect(self):
        for wire in self._wires:
            wire.cut()

    def set_up(self):
        self.note("queue", self.queue, "in", self.team.vhost, "starts with", self.before)
        if self.has("policy", "constant", "changed", "removed"):
            self._set_policy()
        elif self.has("foreign_policy"):
            self.team.set_policy(self.queue, self.phase.policy_base())

        self.admin = self.connect()
        self.admin.open_channel()
        self.declare()
        for exchange in ("later", "shared", "self"):
            self.admin.call(Queue.Bind(queue=self.queue, exchange=exchange, routing_key=self.queue))

        self.publishers = [Client(self, "P", transactional=False), Client(self, "Q", transactional=self.has("tx"))]
        self.workers = [Client(self, name, transactional=self.has("tx")) for name in "ABC"]
        self.unconfirmed = UnconfirmedPublisher(self)
        self.tap = Tap(self)

    def drops_head(self):
        """After the change of policy (docs/queues.md, "Full queues")."""
        if self.has("policy", "operator"):
            return self.has("drop_head")

        has_only_a_limit = self.has("policy", "no") and self.has("limit") and not self.has("dlx")
        return self.has("drop_head") or self.has("policy_drop_head") or has_only_a_limit

    def declare(self):
        """Returns the numbers of ready messages and consumers."""
        settings = self.before.settings()
        arguments = {key: value for key, value in settings.items() if key.startswith("x-")}
        if self.has("policy", "no", "operator"):
            arguments |= {f"x-{key}": value for key, value in _policy_keys(settings).items()}
        return self.admin.call(Queue.Declare(queue=self.queue, durable=True, arguments=arguments))

    def consumers(self):
        return [consumer for worker in self.workers for consumer in worker.running().values()]

    def change_policy(self):
        self.note("the policy changes to", self.after)
        self.phase = self.after
        if self.has("policy", "operator"):
            caps = operator_policies(LIMITS)[QUORUM_QUEUES]["definition"]
            overflow = "drop-head" if self.has("drop_head") else "reject-publish"
            self.team.set_policy(self.queue, caps | {"overflow": overflow}, "operator-policies")
        elif self.has("policy", "removed"):
            self.team.remove_policy()
        else:
            self._set_policy()

        # docs/queues.md, "Changes that delete held dead letters". A regular policy's drop-head is none of them.
        if _is_at_most_once(self.after) and not _is_at_most_once(self.before):
            self.ledger.excuse_outstanding()

    def release_dead_letters(self):
        """Removes the targets that can stay full: a tap, and a queue that its own waiting letters fill."""
        self.tap.leave()
        self.admin.call(Queue.Unbind(queue=self.queue, exchange="self", routing_key=self.queue))

    def _set_policy(self):
        self.team.set_policy(self.queue, self.phase.policy_base() | _policy_keys(self.phase.settings()))
