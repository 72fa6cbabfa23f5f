"""Boots of a host where everything works, and a way to run only some of their steps."""

import sys

from rabbitmq_ec2.cluster.commands import Result
from rabbitmq_ec2.node.boot import STEPS
from rabbitmq_ec2.node.machine.services import MOUNT, RABBITMQ
from rabbitmq_ec2.node.steps.attempt import Attempt
from tests.unit.node.world import ADDRESS, NODE, PEERS, World, set_mounted


def working_boot(world: World) -> Attempt:
    """A boot on a host where everything works and the whole cluster runs."""
    world.systemd.on_start[MOUNT] = lambda: set_mounted(world.paths)
    world.programs.on("dpkg-query", "-W", "-f", "${Version}", "rabbitmq-server", output="4.3.6-1")
    world.programs.on("dpkg-query", "-W", "-f", "${Version}", "erlang-base", output="1:29.1.1+dfsg-1")
    world.programs.on("consul", "version", output="Consul v1.8.7+dfsg1\nProtocol 2 spoken by default\n")
    world.programs.on("/", code=0)
    world.programs.react(sys.executable, reaction=lambda _: Result(0, "2.5"))

    def broker_starts() -> None:
        data = world.paths.rabbitmq_data / f"rabbit@{NODE}" / "data"
        data.parent.mkdir(parents=True, exist_ok=True)
        data.touch()

    world.systemd.on_start[RABBITMQ] = broker_starts
    world.loopback.on("GET /v1/agent/self", {})
    world.loopback.on("GET /v1/status/leader", f"{ADDRESS}:8300")
    world.cluster_runs(NODE, *PEERS)
    for request in ("vhosts", "users/administrator/permissions", "operator-policies", "policies"):
        world.loopback.on(f"GET /api/{request}", [])
    world.loopback.on("GET /api/whoami", {"name": "administrator", "tags": ["administrator", "monitoring"]})
    return world.boot()


def run(context: Attempt, *names: str) -> None:
    """Run all steps, or those of these names, in their order."""
    for step in STEPS:
        if not names or step.__name__ in names:
            step(context)
