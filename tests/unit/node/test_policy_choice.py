"""RabbitMQ's choice of a policy, and that the matchers of nodes and of commands agree."""

import pytest

from rabbitmq_ec2.cluster.policy_choice import CLASSIC, EXCHANGE, OTHER_QUEUE, QUORUM, STREAM, choose, matches_with_re
from rabbitmq_ec2.operations.backup.policies import Policies, matches

UNKNOWN = r"\Qorders\E"


def policy(name, pattern="", priority=0, apply_to="all", **definition):
    definition = {key.replace("_", "-"): value for key, value in definition.items()}
    return {"name": name, "pattern": pattern, "priority": priority, "apply-to": apply_to, "definition": definition}


def chosen(policies, kind=QUORUM):
    return [[one["name"] for one in found] for found in choose(policies, kind, "orders", matches_with_re)]


def test_the_matching_policies_with_the_highest_priority_win():
    policies = [policy("low", priority=-1), policy("a", "^ord"), policy("other", "^x", 5), policy("b", "ers$")]
    assert chosen(policies) == [["a", "b"], []]


@pytest.mark.parametrize(
    ("kind", "winner"),
    [(QUORUM, "poison"), (STREAM, "age"), (CLASSIC, "queues"), (EXCHANGE, "exchanges"), (OTHER_QUEUE, "age")],
)
def test_a_policy_for_another_kind_or_with_an_unsupported_key_is_passed_over(kind, winner):
    policies = [
        policy("exchanges", priority=4, apply_to="exchanges"),
        policy("age", priority=3, max_age="1D"),
        policy("poison", priority=2, delivery_limit=3),
        policy("queues", priority=1, apply_to="queues"),
    ]
    assert chosen(policies, kind) == [[winner], []]


def test_an_unknown_pattern_neither_hides_a_lower_policy_nor_counts_below_the_winner():
    policies = [policy("above", UNKNOWN, 2, expires=1), policy("sure", priority=1), policy("below", UNKNOWN)]
    assert chosen(policies) == [["sure"], ["above"]]
    assert choose(policies[:1], QUORUM, "orders", matches_with_re).definitions == [{"expires": 1}, {}]


def test_a_restore_sees_a_ttl_below_a_pattern_that_python_cannot_run():
    policies = [policy("above", UNKNOWN, 2, max_length=1), policy("ttl", message_ttl=5)]
    found = Policies({"policies": [one | {"vhost": "/"} for one in policies], "parameters": []})
    assert {"message-ttl": 5} in found.settings({"vhost": "/", "name": "bills", "type": "quorum"})


@pytest.mark.parametrize("matcher", [matches, matches_with_re])
def test_patterns_match_bytes(matcher):
    assert [matcher({"pattern": pattern}, "é") for pattern in ("^.$", "^..$", r"\w", "(")] == [False, True, False, None]
