"""Restarts the lab's brokers with RabbitMQ's defaults, as the baseline of `benchmarks.streams`."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from pika.exceptions import AMQPError

from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.lab import Lab
from rabbitmq_ec2.operations.errors import OperationError

T = TypeVar("T")

OURS = "this project"

START_SECONDS, SETTLED_SECONDS = 120.0, 5.0
"""For the brokers to take queues after a restart, and from then on until it is measured."""

PLACE = "/run/benchmark"
DROPIN = "/run/systemd/system/rabbitmq-server.service.d/99-benchmark.conf"

STOP = f"""systemctl stop rabbitmq-node-agent rabbitmq-server
rm -rf {PLACE} {DROPIN}
mkdir -p {PLACE} $(dirname {DROPIN})
"""
OTHER = f"""grep -v ERL_ARGS /etc/rabbitmq/rabbitmq-env.conf > {PLACE}/env.conf
cat > {DROPIN} << END
[Service]
Environment=RABBITMQ_CONF_ENV_FILE={PLACE}/env.conf RABBITMQ_CONFIG_FILE={PLACE}/rabbitmq
Environment=RABBITMQ_CONFIG_FILES={PLACE}/none RABBITMQ_ADVANCED_CONFIG_FILE={PLACE}/none
END
"""
START = "systemctl daemon-reload; systemctl start --no-block rabbitmq-server"


class Hosts:
    """The three hosts, whose brokers are restarted with other configurations."""

    def __init__(self, deployment: Deployment) -> None:
        environment = deployment.environment
        self._lab, self._names = Lab(environment), [node.name for node in environment.nodes]

    def restart_as_stock(self, keep: str) -> None:
        """Restarts all brokers with only those lines of the project's configuration that match the pattern `keep`."""
        kept = f"cd /etc/rabbitmq; grep -hE '{keep}' rabbitmq.conf conf.d/*.conf > {PLACE}/rabbitmq.conf\n"
        self._run(STOP + OTHER + kept + START)

    def restore(self) -> None:
        """Restarts all brokers with the project's configuration and agent."""
        self._run(STOP + START)
        self._run("systemctl start rabbitmq-node-agent")

    def _run(self, script: str) -> None:
        with ThreadPoolExecutor(len(self._names)) as threads:
            list(threads.map(lambda name: self._lab.run_on(name, "sh", "-euc", script), self._names))


def patiently(work: Callable[[], T]) -> T:
    """What it returns, once brokers that have just been started let it succeed."""
    deadline = time.monotonic() + START_SECONDS
    while True:
        try:
            return work()
        except (OSError, AMQPError, OperationError):
            if time.monotonic() > deadline:
                raise
            time.sleep(1)
