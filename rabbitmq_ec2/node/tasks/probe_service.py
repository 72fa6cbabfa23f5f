"""Keeps proving that this node serves clients. It only reports: a deep check can fail on all nodes at once."""

from __future__ import annotations

import ssl
from contextlib import suppress

from rabbitmq_ec2.cluster.amqp import Endpoint
from rabbitmq_ec2.cluster.broker import quoted
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.health import no_majority
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.limits import PROBE_VHOST
from rabbitmq_ec2.cluster.loopback import HOST
from rabbitmq_ec2.cluster.probe import LOGINS, ProbeError, probe
from rabbitmq_ec2.cluster.protocols import AMQP
from rabbitmq_ec2.node.credentials import logins
from rabbitmq_ec2.node.credentials.certificate import TRUSTED
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.services import RABBITMQ

PAUSE_SECONDS = 45.0
"""The pause after a probe that passed.

With two timeouts and the next health report, a fault reaches `status` within two minutes.
"""

LASTING_SECONDS = 40.0
"""How long checks must keep failing before they are reported.

It outlasts the elections after a node loss, and takes at least two checks.
"""

SATURATED_RUN_QUEUE = 4
"""Erlang processes that wait for each CPU. An idle broker has none, and one with 100 saturated queues 20 to 50."""

SATURATED_STEP_SECONDS = 60.0

USER = "administrator"


class ProbeService:
    """Sets `Host.probe`. After a failure it checks again with every call."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._due = float("-inf")
        self._failed_since: float | None = None
        self._is_prepared = False

    def __call__(self) -> None:
        host = self._host
        if (started := host.clock.monotonic()) < self._due:
            return
        try:
            host.probe = self._check(started)
        except logins.NotStored:
            raise
        except Exception:  # a result that stayed pending would hold back the deployment of the fix
            host.probe = {"state": "off"}
            raise

    def _check(self, started: float) -> dict[str, str]:
        host, failed_since, self._failed_since = self._host, self._failed_since, None
        if self._must_stay_off():
            self._due = started + PAUSE_SECONDS
            return {"state": "off"}
        try:
            if not self._is_prepared:
                if not self._should_serve():
                    return {"state": "pending"}
                self._prepare()
            self._probe()
        except ProbeError as failure:
            self._is_prepared = failure.function != LOGINS
            if not self._should_serve():
                return {"state": "pending"}
            self._failed_since = started if failed_since is None else failed_since
            if failed_since is None or host.clock.monotonic() - failed_since < LASTING_SECONDS:
                log.info("a check of the probe failed: %s", failure)
                return {"state": "pending"}
            if host.probe["state"] != "failing":
                log.warning("the probe is failing: %s", failure)
            return {"state": "failing", "function": failure.function, "error": failure.error}
        self._due = host.clock.monotonic() + PAUSE_SECONDS
        return {"state": "passing"}

    def _probe(self) -> None:
        """RabbitMQ gives a new quorum queue, also that of a delayed exchange, only 5 s to start however busy it is."""
        host = self._host
        try:
            probe(self._endpoint(), host.node, delays=host.cluster.delayed_plugin_required)
        except ProbeError as failure:
            if not self._is_saturated():
                raise
            log.info("the broker's CPU is saturated, so the probe checks only that messages move: %s", failure)
            classic = host.cluster.config.get("queue_types.classic.enabled") != "false"
            probe(self._endpoint(), host.node, delays=False, seconds=SATURATED_STEP_SECONDS, classic=classic)

    def _is_saturated(self) -> bool:
        with suppress(Unreachable):
            found = self._host.broker().get(f"nodes/{quoted(self._host.member)}?columns=run_queue,processors", dict)
            return bool(found.get("run_queue", 0) >= SATURATED_RUN_QUEUE * found.get("processors", 1))
        return False

    def _must_stay_off(self) -> bool:
        """An agent of release 0.4 would treat the probe's virtual host as a team's, and back up each change in it."""
        host = self._host
        mechanisms = [value for key, value in host.cluster.config.items() if key.startswith("auth_mechanisms.")]
        reports = (host.table.get(f"health/{peer}") for peer in host.peers)
        return "PLAIN" not in (mechanisms or ["PLAIN"]) or any(item and "probe" not in item for item in reports)

    def _should_serve(self) -> bool:
        """False while the broker is stopped, starts or has no majority. Other alarms cover those."""
        host = self._host
        if host.services.state(RABBITMQ) != "active":
            return False
        with suppress(Unreachable):
            return not no_majority(host.cluster.node_names, host.broker().running_nodes())
        return True

    def _prepare(self) -> None:
        """Create the virtual host and the permissions in it, if they are missing."""
        broker = self._host.broker(USER)
        with suppress(Unreachable):  # the login then says what is missing
            if not broker.has(f"vhosts/{PROBE_VHOST}?disable_stats=true"):
                about = {"description": "Reserved for the nodes' probes"}
                broker.change("PUT", f"vhosts/{PROBE_VHOST}", about, timeout=20)
            path = f"permissions/{PROBE_VHOST}/{logins.stored(self._host.paths, USER).username}"
            if not broker.has(path):
                broker.change("PUT", path, dict.fromkeys(("configure", "write", "read"), ".*"))
        self._is_prepared = True

    def _endpoint(self) -> Endpoint:
        host, login = self._host, logins.stored(self._host.paths, USER)
        if not host.cluster.amqp_over_tls:
            return Endpoint(HOST, AMQP.plain.port, PROBE_VHOST, login.username, login.password)
        tls = ssl.create_default_context(cafile=str(host.paths.rabbitmq_tls / TRUSTED))
        return Endpoint(HOST, AMQP.tls.port, PROBE_VHOST, login.username, login.password, tls, host.node)
