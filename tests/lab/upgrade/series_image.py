"""Release files for the Amazon Linux hosts: RabbitMQ 4.2, 4.3 and 4.4 as RPMs, all on production's Erlang 27.

No host boots from this image. RabbitMQ 4.2 and Erlang come from conda-forge, and the others from generic Unix archives.
"""

import shutil
from pathlib import Path

from rabbitmq_ec2.cluster.artifacts.verify import sha256
from rabbitmq_ec2.lab.images import amazon_linux
from rabbitmq_ec2.lab.images.debian import DEBIAN
from rabbitmq_ec2.lab.images.generic_unix import archive_of
from rabbitmq_ec2.lab.images.image import ImageBuild, Recipe, ensure_image
from rabbitmq_ec2.lab.paths import cache_directory
from rabbitmq_ec2.lab.system import LabError
from rabbitmq_ec2.settings.lab_release import LabRelease

SUITE = "trixie"
PACKAGES = ("mount", "rpm")
RABBITMQ, ERLANG = "4.2.5", "27.3.4"

RELEASED, PATCHED, NEXT = "4.3.8", "4.3.9", "4.4.2"
"""The default of release 0.13, the oldest 4.3 that this tree deploys to AWS, and this tree's default."""

FILES = (
    Path(__file__).with_name("series.sh"),
    *(amazon_linux.FILES / name for name in ("erlang.spec", "rabbitmq-server.spec", "rabbitmq-server.service")),
)


def _archives() -> list[Path]:
    return [archive_of(LabRelease(version)) for version in (RELEASED, PATCHED, NEXT)]


def _make(build: ImageBuild) -> None:
    micromamba = shutil.which("micromamba")
    if micromamba is None:
        raise LabError(f"RabbitMQ {RABBITMQ} comes from conda-forge. Install micromamba and put it on the PATH.")
    build.base(SUITE)
    build.install("rpm", *PACKAGES)
    work = build.tree / "build"
    work.mkdir()
    for file in FILES:
        shutil.copy(file, work)
    for archive in _archives():
        build.step(f"unpacking {archive.name}", ["tar", "-xJf", archive, "--no-same-owner", "-C", work])
    create: list[str | Path] = [micromamba, "create", "--yes", "--quiet", "--root-prefix", build.directory / "conda"]
    place: list[str | Path] = ["--prefix", work / "conda", "--relocate-prefix", "/usr/lib64/erlang", "--always-copy"]
    wanted = ["--override-channels", "--channel", "conda-forge", f"rabbitmq-server={RABBITMQ}", f"erlang={ERLANG}"]
    build.step(f"RabbitMQ {RABBITMQ} from conda-forge", [*create, *place, *wanted])
    build.inside("RPMs", "bash", "/build/series.sh", RABBITMQ, ERLANG)
    shutil.rmtree(work)


def release_files() -> Path:
    """The directory with the unsigned RPMs."""
    ingredients = {
        "suite": SUITE,
        "packages": [PACKAGES, RABBITMQ, ERLANG],
        "files": {file.name: sha256(file) for file in (*FILES, *_archives())},
    }
    recipe = Recipe(name="series", ingredients=ingredients, make=_make, source=DEBIAN)
    return ensure_image(cache_directory(), recipe, print) / amazon_linux.RELEASES
