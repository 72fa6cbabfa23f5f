"""The delayed-message exchange: in place before the broker's first start, and proof that the broker took it.

From RabbitMQ 4.3 on it is the project's own, which the node builds. Before, it is the archived plugin's file.

RabbitMQ starts without a plugin that it finds unfit (not a plugin, or built for another series) and says so in a log
line only. Applications would notice by their lost delays. So the node asks the broker for the exchange type.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from rabbitmq_ec2.cluster.artifacts import verify
from rabbitmq_ec2.cluster.artifacts.fetch import Fetcher, Missing
from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.configuration import Artifact
from rabbitmq_ec2.cluster.errors import NotYet, Refusal
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.files import write
from rabbitmq_ec2.node.packages import compile_plugin

ARCHIVED = "rabbitmq_delayed_message_exchange"
EXCHANGE_TYPE = "x-delayed-message"

REMEDY = (
    "supply the plugin built for this RabbitMQ series (versions.delayed_plugin in environments/*.yaml); if no "
    "application needs delays, set versions.delayed_plugin.required to false"
)

KHEPRI_REMEDY = (
    "deploy RabbitMQ 4.3 or later, without versions.delayed_plugin: its nodes have the project's own exchange; or, if "
    "no application needs delays, set versions.delayed_plugin.required to false"
)


class DelayedPlugin:
    """What this cluster's brokers get. `note` hears of what does not stop the boot, because no application needs it."""

    def __init__(self, host: Host, note: Callable[[str], None]) -> None:
        self._host, self._note, self._plugins = host, note, host.paths.plugins
        self._wanted = host.cluster.programs.get("delayed_plugin")
        self._required = host.cluster.delayed_plugin_required
        self.name = ARCHIVED if self._wanted else compile_plugin.NAME

    def find(self, fetcher: Fetcher) -> Path | None:
        """The bundle's sources, or the archived plugin's file, verified; None if there is none and none is required.
        Raises Refusal otherwise.

        The file is looked for where RabbitMQ looks, on the host, in the artifact bucket, and upstream.
        """
        if self._wanted is None:
            return self._host.paths.bundle / "plugin"
        try:
            find = self._of_the_profile if self._wanted.url else self._of_the_image
            return find(fetcher, self._wanted)
        except (Missing, NotYet) as error:
            if self._required:
                raise
            self._note(f"without the delayed-message plugin, which is not required: {error}")
            return None

    def _of_the_profile(self, fetcher: Fetcher, wanted: Artifact) -> Path:
        in_place = self._plugins / Path(wanted.key).name
        if wanted.sha256 and in_place.is_file() and verify.sha256(in_place) == wanted.sha256:
            return in_place
        return verify.fetch_verified(fetcher, wanted, self._host.run)

    def _of_the_image(self, fetcher: Fetcher, wanted: Artifact) -> Path:
        # The profile of a host image names no file. Then any version is taken that the host has: RabbitMQ judges it.
        places = [self._plugins, *fetcher.directories(f"artifacts/delayed_plugin/{wanted.version}")]
        for directory in places:
            found = sorted(directory.glob(f"{ARCHIVED}-*.ez"))
            if found:
                return _checked(found[-1], wanted)
        remedy = f"put the file into one of these directories; or else {REMEDY}"
        raise Missing(f"there is no {ARCHIVED}-{wanted.version}.ez", ", ".join(map(str, places)), remedy)

    def place(self, found: Path) -> None:
        """Put the plugin where RabbitMQ looks: built, or the file under its own name, from which RabbitMQ reads the
        version. The server must be installed by now."""
        if self._wanted is None:
            with self._host.launch_hook.kept_waiting():
                compile_plugin.build(found, self._host.paths.root, self._host.run, self._host.cluster.plugin_parts_off)
        else:
            write(self._plugins / found.name, found.read_bytes())

    def prove(self, broker: Broker) -> None:
        """Check that a broker which was given the plugin has it, and that it works there. Raises Refusal if it is
        required and does not."""
        if EXCHANGE_TYPE not in broker.exchange_types():
            refused = f"RabbitMQ runs without {self.name}: it did not accept the plugin"
            self._refuse(refused, "`journalctl -u rabbitmq-server`, at `Failed to enable some plugins`", REMEDY)
        elif self.name == ARCHIVED and broker.has_feature_flag("khepri_db"):
            refused = f"the cluster is on Khepri, where exchanges of {ARCHIVED} with x-delayed-type topic route nowhere"
            self._refuse(refused, "`rabbitmqctl list_feature_flags`, at khepri_db", KHEPRI_REMEDY)

    def _refuse(self, what: str, where: str, remedy: str) -> None:
        if self._required:
            raise Refusal(what, where, remedy)
        self._note(f"{what}; it is not required")


def _checked(file: Path, wanted: Artifact) -> Path:
    found = verify.sha256(file)
    if wanted.sha256 and found != wanted.sha256:
        raise Refusal(f"SHA-256 of delayed_plugin is {found}, expected {wanted.sha256}", str(file), verify.REMEDY)
    return file
