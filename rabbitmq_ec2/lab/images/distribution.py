"""Which image the hosts of an environment are booted from."""

from rabbitmq_ec2.cluster.rabbitmq_versions import series
from rabbitmq_ec2.lab.images.amazon_linux import AMAZON_LINUX
from rabbitmq_ec2.lab.images.debian import DEBIAN, OLD_DEBIAN
from rabbitmq_ec2.lab.images.generic_unix import recipe_with
from rabbitmq_ec2.lab.images.image import Recipe
from rabbitmq_ec2.lab.system import LabError
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.lab_release import lab_release

OWN_PACKAGES: dict[tuple[int, ...], Recipe] = {(4, 3): DEBIAN, (4, 0): OLD_DEBIAN}
"""By the series of RabbitMQ that comes with them."""


def recipe_of(environment: Environment) -> Recipe:
    """Where the version profile says `source: distribution`, the Debian that brings this RabbitMQ, or the one with
    the release that the variable RABBITMQ names.

    Where the profile names release files, Amazon Linux: they are made for it, and its nodes install them. Raises
    `LabError` if there is no Debian with this RabbitMQ.
    """
    programs = environment.programs
    if all(program.url for name, program in programs.items() if name != "delayed_plugin"):
        return AMAZON_LINUX
    if "delayed_plugin" not in programs and (release := lab_release()):
        return recipe_with(release)

    wanted = programs["rabbitmq"].version
    if found := OWN_PACKAGES.get(series(wanted)):
        return found
    known = " and ".join(".".join(map(str, release)) for release in OWN_PACKAGES)
    raise LabError(
        f"environments/{environment.name}.yaml: versions.rabbitmq is {wanted} with `source: distribution`, but the "
        f"host images have {known}. Use one of these, add RABBITMQ={wanted} to `make deploy`, or set release "
        "file URLs."
    )
