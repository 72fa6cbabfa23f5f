"""Runs stock RabbitMQ on the lab's hosts, as the baselines of `benchmarks.streams`."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from pika.exceptions import AMQPError

from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.lab import Lab
from rabbitmq_ec2.operations.errors import OperationError

OURS = "this project"

START_SECONDS, SETTLED_SECONDS = 120.0, 5.0
"""For the brokers to take queues after a restart, and from then on until it is measured."""

AGENT_START_SECONDS = 15.0
"""For an agent to run each of its tasks for the first time."""

PLACE = "/run/benchmark"
DROPIN = "/run/systemd/system/rabbitmq-server.service.d/99-benchmark.conf"

DATA = "/mnt/rabbitmq/benchmark"
"""On the same storage as the cluster's data, but without its policies and queues."""

USERS = "/run/benchmark-users.json"
ONLY_USERS = """import json, sys
found = json.load(sys.stdin)
permissions = [one for one in found["permissions"] if one["vhost"] == "/"]
json.dump({"users": found["users"], "vhosts": [{"name": "/"}], "permissions": permissions}, sys.stdout)
"""
EXPORT_USERS = f"""install -m 600 -o rabbitmq /dev/null {USERS}
rabbitmqctl -q export_definitions - | python3 -c '{ONLY_USERS}' > {USERS}
"""
IMPORT_USERS = ("definitions.import_backend = local_filesystem", f"definitions.local.path = {USERS}")

STOP = f"""systemctl stop rabbitmq-node-agent rabbitmq-server
rm -rf {PLACE} {DROPIN}
mkdir -p {PLACE} $(dirname {DROPIN})
"""
OTHER = f"""cd /etc/rabbitmq
install -d -o rabbitmq -g rabbitmq {DATA}
echo '[rabbitmq_management,rabbitmq_stream,rabbitmq_stream_management].' > {PLACE}/enabled_plugins
grep -v ERL_ARGS rabbitmq-env.conf > {PLACE}/env.conf
cat > {DROPIN} << END
[Service]
Environment=RABBITMQ_CONF_ENV_FILE={PLACE}/env.conf RABBITMQ_CONFIG_FILE={PLACE}/rabbitmq
Environment=RABBITMQ_CONFIG_FILES={PLACE}/none RABBITMQ_ADVANCED_CONFIG_FILE={PLACE}/none
Environment=RABBITMQ_ENABLED_PLUGINS_FILE={PLACE}/enabled_plugins RABBITMQ_MNESIA_BASE={DATA}
END
"""
WITH_TLS = f"grep inet_tls rabbitmq-env.conf >> {PLACE}/env.conf\n"
START = "systemctl daemon-reload; systemctl start --no-block rabbitmq-server"


class Hosts:
    """The three hosts, whose brokers are restarted with other configurations."""

    def __init__(self, deployment: Deployment) -> None:
        environment = deployment.environment
        self._lab, self._names = Lab(environment), [node.name for node in environment.nodes]

    def restart_as_stock(self, keep: str, *, tls: bool = False) -> None:
        """Replaces the brokers with a cluster that has no agent, no plugin of this project and its own data.

        It gets those lines of the project's configuration that match the pattern `keep`, and with `tls` also the
        project's TLS between the nodes.
        """
        kept = f"grep -hE '{keep}' rabbitmq.conf conf.d/*.conf > {PLACE}/rabbitmq.conf\n"
        peers = [f"cluster_formation.classic_config.nodes.{n} = rabbit@{name}" for n, name in enumerate(self._names, 1)]
        added = "".join(f"echo '{line}' >> {PLACE}/rabbitmq.conf\n" for line in (*peers, *IMPORT_USERS))

        self._run(f"if [ ! -s {USERS} ]; then {EXPORT_USERS} fi")
        self._run(STOP)  # on all hosts first, because both clusters have the same node names
        self._run(OTHER + kept + added + (WITH_TLS if tls else "") + START)

    def remove_stock_data(self) -> None:
        self._run(f"rm -rf {DATA} {USERS}")

    def restore(self) -> None:
        """Restarts all brokers with the project's configuration, but not yet their agents."""
        self._run(STOP)
        self._run(START)

    def start_agents(self) -> None:
        """Call it once the cluster has formed, so that the agents find no outage.

        For two minutes after an outage, each agent runs `rabbitmqctl` twice a minute. On two shared cores, that takes
        a fifth of a short run.
        """
        self._run("systemctl start rabbitmq-node-agent")
        time.sleep(AGENT_START_SECONDS)

    def _run(self, script: str) -> None:
        with ThreadPoolExecutor(len(self._names)) as threads:
            list(threads.map(lambda name: self._lab.run_on(name, "sh", "-euc", script), self._names))


def patiently[T](work: Callable[[], T]) -> T:
    """What it returns, once brokers that have just been started let it succeed."""
    deadline = time.monotonic() + START_SECONDS
    while True:
        try:
            return work()
        except OSError, AMQPError, OperationError:
            if time.monotonic() > deadline:
                raise
            time.sleep(1)
