"""The features of a queue and its clients, and the choice of combinations."""

import random
from dataclasses import dataclass
from itertools import combinations, product

from rabbitmq_ec2.cluster.limits import FILTER

LAPS = 10
"""How often a poison message may return to a queue that dead-letters to itself (docs/queues.md)."""
LENGTH = 6
"""Messages that fit under either limit."""
BODY = b"x" * 200


def _retry(kind):
    return {"delayed-retry-type": kind, "delayed-retry-min": 500, "delayed-retry-max": 1000}


def _to(exchange, strategy="at-least-once"):
    return {"dead-letter-exchange": exchange, "dead-letter-strategy": strategy}


def _behaviors(*values):
    return {value: {} for value in values}


DEFAULT_DEAD_LETTERING = _to(FILTER)
UNRELATED = {"queue-leader-locator": "balanced"}
"""Changes nothing. RabbitMQ refuses a policy without a key."""

FEATURES = {
    "limit": {"no": {}, "length": {"max-length": LENGTH}, "bytes": {"max-length-bytes": LENGTH * len(BODY) + 100}},
    "drop_head": {"no": {}, "yes": {"x-overflow": "drop-head"}},
    "policy_drop_head": {"no": {}, "yes": {"overflow": "drop-head"}},
    "ttl": {"no": {}, "queue": {"message-ttl": 1500}, "message": {}},
    "expires": {"no": {}, "yes": {"expires": 3_600_000}},
    "priority": {"no": {}, "queue": {"x-max-priority": 10}, "message": {}},
    "single_active": {"no": {}, "yes": {"x-single-active-consumer": True}},
    "timeout": {"no": {}, "yes": {"consumer-timeout": 1500}},
    "delivery_limit": {"no": {}, "low": {"delivery-limit": 2}, "unlimited": {"delivery-limit": -1}},
    "retry": {"no": {}, "all": _retry("all"), "failed": _retry("failed"), "returned": _retry("returned")},
    "dlx": {  # team.py declares these exchanges
        "no": {},
        "at-least-once": _to("dead"),
        "at-most-once": _to("dead", "at-most-once"),
        "unroutable": _to("unbound"),
        "loop": _to("loop"),
        "long-loop": _to("long-loop"),
        "self": _to("self"),
    },
    # Without a policy, the settings are arguments. The last four happen halfway, while the queue holds messages.
    "policy": _behaviors("no", "constant", "added", "changed", "removed", "operator"),
    # The policy is as from the management UI: it does not repeat the cluster's dead-lettering.
    "foreign_policy": _behaviors("no", "yes"),
    "prefetch": _behaviors("no", "consumer", "global"),
    "consumer_priority": _behaviors("no", "yes"),
    "exclusive": _behaviors("no", "yes"),
    "auto_ack": _behaviors("no", "yes"),
    "same_tag": _behaviors("no", "yes"),  # a consumer that resumes uses its tag again
    "tx": _behaviors("no", "yes"),
    "batch": _behaviors("no", "channel", "connection"),  # what a worker closes right after a batch
    "delayed_exchange": _behaviors("no", "yes"),
    "purge": _behaviors("no", "yes"),
    "moving_leader": _behaviors("no", "yes"),
    "unconfirmed": _behaviors("no", "yes"),  # a further publisher sends bursts with `mandatory` and without confirms
    "taps": _behaviors("no", "healthy", "full"),  # temporary queues come and go on the dead-letter exchanges
    "restart": _behaviors("no", "yes"),  # all replicas of the queue, halfway
}
"""Each value has the queue's settings: policy keys, or with `x-` what only an argument can set.

A new queue setting needs only its line here. Clients ask for their behaviors with `Combination.has`.
"""

KNOWN_DEFECTS = [
    {"single_active": "yes", "consumer_priority": "yes"},
    {"single_active": "yes", "same_tag": "yes"},
]
"""Combinations that are never planned. Add only what docs/clients.md lists as a known defect."""


@dataclass(frozen=True)
class Combination:
    seed: int
    """Fixes the clients' random choices. What the broker has delivered by then still varies."""
    values: dict[str, str]

    @classmethod
    def parse(cls, text):
        """The reverse of `str`. Features that are not named are off."""
        seed, *words = text.split()
        if not seed.isdecimal():
            raise ValueError(f"{text!r} must begin with a seed, as in '7 limit=length tx=yes'")

        values = dict.fromkeys(FEATURES, "no")
        for word in words:
            feature, _, value = word.partition("=")
            if value not in FEATURES.get(feature, ()):
                raise ValueError(f"{word!r} is unknown: choose from {', '.join(FEATURES.get(feature, FEATURES))}")
            values[feature] = value
        return cls(int(seed), values)

    def __str__(self):
        return " ".join([str(self.seed), *(f"{name}={value}" for name, value in self.values.items() if self.has(name))])

    def has(self, feature, *values):
        """Whether the feature has one of the values, by default any but `no`."""
        return self.values[feature] in values if values else self.values[feature] != "no"

    def replace(self, values):
        return Combination(self.seed, self.values | values)

    def settings(self):
        return {key: setting for name, value in self.values.items() for key, setting in FEATURES[name][value].items()}

    def policy_base(self):
        """What the queue's policy has besides the settings of the features."""
        return UNRELATED if self.has("foreign_policy") else DEFAULT_DEAD_LETTERING

    def tuples(self, size):
        return set(combinations(self.values.items(), size))


def is_known_defect(values):
    return any(defect.items() <= values.items() for defect in KNOWN_DEFECTS)


def missing_pairs(planned):
    """The pairs of values that no combination has, except known defects."""
    choices = [[(name, value) for value in values] for name, values in FEATURES.items()]
    pairs = {pair for first, second in combinations(choices, 2) for pair in product(first, second)}
    covered = set().union(*(combination.tuples(2) for combination in planned))
    return {pair for pair in pairs - covered if not is_known_defect(dict(pair))}


def plan(seed, count, **fixed):
    """Each combination is the one of several random ones that adds the most triples. About 70 cover all pairs."""
    rng = random.Random(seed)
    planned = []
    covered = set()
    while len(planned) < count:
        drawn = [{name: rng.choice(list(values)) for name, values in FEATURES.items()} | fixed for _ in range(20)]
        candidates = [Combination(rng.randrange(10**6), values) for values in drawn if not is_known_defect(values)]
        if candidates:
            planned.append(max(candidates, key=lambda candidate: len(candidate.tuples(3) - covered)))
            covered |= planned[-1].tuples(3)
    return planned
