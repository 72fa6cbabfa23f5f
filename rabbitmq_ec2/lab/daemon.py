"""The lab's one process: the emulated AWS, the supervisor, the hosts' metadata services.

`python -m rabbitmq_ec2.lab.daemon ENVIRONMENT`, which `rabbitmq-ec2 lab up` runs.
What it leaves on the machine when it ends, the next
`up` or `down` removes.
"""

import logging
import os
import signal
import sys
import threading
import time
from dataclasses import asdict
from pathlib import Path
from typing import Any

from rabbitmq_ec2.lab import pki
from rabbitmq_ec2.lab.control import ControlServer
from rabbitmq_ec2.lab.ebs.faults import VolumeFault
from rabbitmq_ec2.lab.emulator import api_faults
from rabbitmq_ec2.lab.emulator.emulator import Emulator
from rabbitmq_ec2.lab.hosts.host import Host
from rabbitmq_ec2.lab.hosts.layer import build_layer
from rabbitmq_ec2.lab.images.amazon_linux import AMAZON_LINUX
from rabbitmq_ec2.lab.images.distribution import recipe_of
from rabbitmq_ec2.lab.images.image import ensure_image
from rabbitmq_ec2.lab.images.repository import publish_repository
from rabbitmq_ec2.lab.images.xfs import ensure_xfs_programs
from rabbitmq_ec2.lab.network import Network
from rabbitmq_ec2.lab.paths import LabPaths
from rabbitmq_ec2.lab.supervisor import HostFiles, Supervisor
from rabbitmq_ec2.lab.system import LabError
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.load import load_environment

log = logging.getLogger("lab.daemon")

RETRY, LONGEST_RETRY = 15.0, 60.0
"""Seconds until a failed image is tried again. The pause doubles, because Debian's snapshot archive limits requests."""


class Daemon:
    """All parts of one lab, put together."""

    def __init__(self, environment: Environment) -> None:
        self._paths = paths = LabPaths.of(environment)
        for directory in (paths.state, paths.logs, paths.efs, paths.hosts):
            directory.mkdir(parents=True, exist_ok=True)
        paths.state.chmod(0o700)
        self._recipe = recipe_of(environment)
        self._pki = pki.issue(paths)
        self._host_files = HostFiles()
        addresses = {"network": paths.nlb_address, "application": paths.alb_address}
        self._emulator = Emulator(paths.region, lambda kind, number: addresses[kind](number))
        self._supervisor = Supervisor(paths, self._emulator, self._pki, self._host_files)
        self._server = self._emulator.listen("127.0.0.1", paths.endpoint_port)
        threading.Thread(target=self._build_host_files, name="image", daemon=True).start()

    def run(self, stop: threading.Event) -> None:
        """Work until `stop` is set."""
        self._server.start()
        volumes = self._supervisor.volumes
        handlers = {
            "ping": lambda _: [self._paths.region, self._paths.endpoint_port, self._recipe.name],
            "status": lambda _: self._status(),
            "mail": lambda _: [asdict(mail) for mail in self._emulator.mails()],
            "alarms": lambda request: self._alarms(request["at_once"], request.get("forget")),
            "vault-jobs": lambda _: self._emulator.run_vault_jobs(),
            "api-faults": lambda request: api_faults.switch(request["seed"]),
            "efs-credits": lambda request: self._emulator.leave_credits(request["gib"] * 1024**3),
            "efs-throughput": lambda request: self._emulator.provision(request["mibps"]),
            "ebs": lambda request: volumes.fail(request["node"], VolumeFault(request["fault"]), request["seconds"]),
            "ebs-latency": lambda request: volumes.delay(request["seconds"]),
            "ebs-empty": lambda request: volumes.empty(request["node"]),
            "slow-targets": lambda request: self._emulator.delay_targets(request["seconds"]),
            "no-capacity": lambda request: self._emulator.exhaust_capacity(request["instance_type"], request["zone"]),
            "hold": lambda request: self._emulator.hold_replacement(request["group"], request["seconds"]),
            "kill": lambda request: self._supervisor.kill(request["instance_id"], float(request["replace_after"])),
            "terminate": lambda request: self._emulator.terminate(request["instance_id"]),
        }
        control = ControlServer(self._paths, handlers)
        log.info("AWS is at %s", self._paths.endpoint)
        self._supervisor.run(stop)
        control.close()
        self._server.stop()

    def _build_host_files(self) -> None:
        """In a thread of its own: the first time it takes minutes."""
        paths, plugin = self._paths, os.environ.get("DELAYED_PLUGIN")
        pause = RETRY
        while True:
            try:
                image = ensure_image(paths.cache, self._recipe, self._report)
                if self._recipe is AMAZON_LINUX:
                    publish_repository(image, paths)
                xfs = ensure_xfs_programs(paths.cache, self._report)
                layer = build_layer(
                    paths, image, self._pki.ca_pem, delayed_plugin=Path(plugin) if plugin else None, programs=xfs
                )
                self._host_files.image, self._host_files.layer = image, layer
                self._report("host image: ready")
                return
            except Exception as error:
                log.error("host image: %s", error, exc_info=not isinstance(error, LabError))
                self._host_files.progress = f"host image: {error}"
                time.sleep(pause)
                pause = min(2 * pause, LONGEST_RETRY)

    def _report(self, what: str) -> None:
        log.info(what)
        self._host_files.progress = what

    def _alarms(self, at_once: bool | None, forget: str | None) -> list[dict[str, str]]:
        if forget:
            self._emulator.forget_metric(forget)
        if at_once is not None:
            self._emulator.alarms_at_once = at_once
        return [asdict(alarm) for alarm in self._emulator.alarms()]

    def _status(self) -> dict[str, Any]:
        hosts = {host.spec.instance_id: host for host in Host.all(self._paths)}
        balancers, _groups = self._emulator.load_balancers(self._pki.load_balancers)
        zones = self._emulator.zones_in_dns(Network(self._paths, self._emulator.subnets()).cut_zones())
        return {
            "environment": self._paths.name,
            "endpoint": self._paths.endpoint,
            "image": self._host_files.progress,
            "stacks": [asdict(stack) for stack in self._emulator.stacks()],
            "instances": [
                {
                    "node": machine.name,
                    "instance_id": machine.id,
                    "availability_zone": machine.availability_zone,
                    "address": str(machine.address) if machine.address else None,
                    "state": machine.state,
                    "lifecycle_state": machine.lifecycle_state,
                    "host": hosts[machine.id].state if machine.id in hosts else "-",
                    "targets": [asdict(target) for target in self._supervisor.targets.get(machine.id, [])],
                    "launched": machine.launched.isoformat(),
                }
                for machine in self._emulator.machines()
            ],
            "volumes": [
                {"volume_id": v.id, "node": v.node, "size_gib": v.size_gib, "state": v.state}
                for v in self._emulator.data_volumes()
            ],
            "load_balancers": [
                {
                    "name": b.name,
                    "address": b.address,
                    "ports": [listener.port for listener in b.listeners],
                    "zones_in_dns": zones.get(b.name, []),
                }
                for b in balancers
            ],
            "problems": dict(self._supervisor.problems),
        }


def main(environment: str) -> None:
    """Run the daemon until SIGTERM."""
    logging.basicConfig(level=logging.INFO, stream=sys.stderr, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    Daemon(load_environment(environment)).run(stop)
    if os.getpgrp() == os.getpid():  # an image that is still being built ends with us
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        os.killpg(os.getpgrp(), signal.SIGTERM)


if __name__ == "__main__":
    main(sys.argv[1])
