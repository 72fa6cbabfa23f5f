"""A restore refuses a policy that would delete the dead letters which a live queue holds."""

import pytest

from rabbitmq_ec2.cluster import limits
from rabbitmq_ec2.operations.backup import commands
from tests.unit.operations.backup import test_plan

cluster, broker, restore = test_plan.cluster, test_plan.broker, test_plan.restore

RULE = {"pattern": "^orders$", "apply-to": "queues", "priority": 1, "definition": {"overflow": "drop-head"}}
SAVED = {"policies": RULE, "parameters": {"component": "operator_policy", "value": RULE}}
LISTINGS = {
    "queues/shop": [{"name": "orders", "arguments": {"x-overflow": "reject-publish"}}],
    "policies/shop": [{"name": name, **policy} for name, policy in limits.policies().items()],
    "operator-policies/shop": [],
}
STUCK = {"vhost": "shop", "name": "orders", "messages": 10, "seconds": 60}


@pytest.mark.parametrize("section", SAVED)
def test_the_policy_returns_only_once_they_are_delivered(cluster, restore, broker, monkeypatch, section):
    def get(path, kind, original=broker.get):
        resource = path.partition("?")[0]
        return LISTINGS[resource] if resource in LISTINGS else original(path, kind)

    held = []
    broker.get = get
    broker.list_if_offered = lambda _: held
    broker.plugin_status = list
    cluster.definitions[section] = [{"vhost": "shop", "name": "old", **SAVED[section]}]
    cluster.back_up()
    cluster.definitions[section] = []

    with monkeypatch.context() as patch:  # the queue gets stuck after the plan was made
        patch.setattr(commands, "verify", lambda *_: held.append(STUCK))
        assert (restore("--yes").code, cluster.definitions[section]) == (4, [])
    assert "dead letters held in queue orders (10)" in str(restore().incomplete)

    held.clear()
    assert (restore("--yes").code, len(cluster.definitions[section])) == (0, 1)
