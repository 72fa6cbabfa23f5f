"""A boot that waits for queues that share an internal name says so."""

from rabbitmq_ec2.node.steps.ready import ClusterHealth
from tests.unit.node.world import NODE, PEERS


def test_a_waiting_boot_names_the_pair(world):
    health, nodes = ClusterHealth(world.boot().host), [f"rabbit@{node}" for node in (NODE, *PEERS)]
    world.cluster_runs(NODE, *PEERS)
    state = {"type": "quorum", "members": nodes, "online": nodes[1:], "leader": nodes[1]}
    pair = [{"vhost": "shop", "name": "eu_orders"}, {"vhost": "shop_eu", "name": "orders"}]
    world.loopback.on("GET /api/queues", [one | state for one in pair])
    world.loopback.on("GET /api/quorum-status", [])
    assert "orders (2 of 3); quorum queues eu_orders in shop and orders in shop_eu share" in health.missing()
