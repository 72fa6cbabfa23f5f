"""EFS answers through a process on the host. It must live for as long as anybody uses the mount."""

import time

import pytest

from rabbitmq_ec2.lab.hosts.host import HALT, Host
from tests.lab.deployed import Lab, wait_until_ready

pytestmark = pytest.mark.lab

MOUNT = "mnt-rabbitmq.mount"


def tunnel(host: Host) -> str:
    """The tunnel's process id and control group."""
    process = host.run(["pgrep", "--full", "^efs-proxy"]).stdout.strip()
    return f"{process} {host.run(['cat', f'/proc/{process}/cgroup']).stdout.strip()}"


def test_a_boot_that_is_repeated_leaves_the_tunnel_alone(lab: Lab) -> None:
    host = lab.host(lab.nodes()[0]["instance_id"])
    before = tunnel(host)
    assert before.endswith(MOUNT)
    host.run(["systemctl", "restart", "rabbitmq-node-boot.service"], timeout=120)
    assert tunnel(host) == before


def test_a_mount_without_its_tunnel_waits_until_there_is_another(lab: Lab) -> None:
    host = lab.host(lab.nodes()[0]["instance_id"])
    host.run(["systemctl", "stop", "amazon-efs-mount-watchdog"])
    host.run(["pkill", "--full", "^efs-proxy"])
    time.sleep(1)
    host.run(["sh", "-c", "touch /mnt/rabbitmq/.waits > /dev/null 2>&1 &"])
    time.sleep(0.5)
    assert host.run(["ps", "-C", "touch", "-o", "stat="]).stdout.startswith("D")
    host.run(["systemctl", "start", "amazon-efs-mount-watchdog"])
    time.sleep(2)
    assert host.run(["ps", "-C", "touch"], check=False).returncode == 1
    host.run(["rm", "/mnt/rabbitmq/.waits"])


@pytest.mark.drill
def test_an_instance_shuts_down_in_order_without_waiting_for_a_dead_mount(lab: Lab) -> None:
    instance_id = lab.nodes()[0]["instance_id"]
    host = lab.host(instance_id)
    init = host._init()
    assert init
    begun = time.monotonic()
    init.send(HALT)
    assert init.wait(40), host.paths.console(instance_id).read_text(errors="replace")[-2000:]
    print(f"down after {time.monotonic() - begun:.1f} s")
    wait_until_ready(lab, lambda nodes: all(node.instance_id != instance_id for node in nodes))
