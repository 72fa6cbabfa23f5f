import threading
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from rabbitmq_ec2.lab.images import image
from rabbitmq_ec2.lab.images.amazon_linux import AMAZON_LINUX
from rabbitmq_ec2.lab.images.debian import DEBIAN
from rabbitmq_ec2.lab.images.suites import Suite
from rabbitmq_ec2.lab.mounts import Mount
from rabbitmq_ec2.lab.system import LabError

pytestmark = pytest.mark.linux


def install(tree: Path, rabbitmq: str, erlang: str) -> None:
    (tree / f"usr/lib/rabbitmq/lib/rabbitmq_server-{rabbitmq}").mkdir(parents=True)
    (tree / f"usr/lib/erlang/releases/{erlang}").mkdir(parents=True)


class OfflineSuite(Suite):
    def download(self, package: str) -> Path:
        self.directory.mkdir(parents=True)
        (self.directory / "package.deb").touch()
        return self.directory / "package.deb"


class Builder:
    """Stands in for debootstrap, apt and the rest: makes the tree, or fails at a step."""

    def __init__(self) -> None:
        self.steps: list[str] = []
        self.series = ("4.3.6", "29")
        self.fail_at = ""
        self.wait_at = ""
        self.proceed = threading.Event()
        self.reached = threading.Event()

    def __call__(self, argv: Sequence[str | Path], log: Path, what: str) -> None:
        self.steps.append(what)
        if self.wait_at and self.wait_at in what:
            self.reached.set()
            assert self.proceed.wait(10)
        if self.fail_at and self.fail_at in what:
            raise LabError(f"{what} failed")
        work = next(log.parent.glob("build-*"))
        if "RabbitMQ" in what:
            install(work / "root", *self.series)
        if "base system" in what:
            (work / "root/etc/dpkg/dpkg.cfg.d").mkdir(parents=True)
            (work / "root/etc/apt").mkdir()
            (work / "root/usr/sbin").mkdir(parents=True)


@pytest.fixture
def builder(monkeypatch: pytest.MonkeyPatch) -> Builder:
    made = Builder()
    monkeypatch.setattr(image, "_logged", made)
    monkeypatch.setattr(image, "find_suite", lambda name, mirror, directory, _: OfflineSuite(name, mirror, directory))
    monkeypatch.setattr(image, "debian_mirror", lambda: "http://mirror.test/debian")
    monkeypatch.setattr(image, "debian_keyring", lambda: Path("/keyring.gpg"))
    monkeypatch.setattr(image, "require_root", lambda: None)
    monkeypatch.setattr(image, "require_programs", lambda _: None)
    return made


def test_an_image_is_built_once_and_then_taken_from_the_cache(builder: Builder, tmp_path: Path) -> None:
    first = image.ensure_image(tmp_path, DEBIAN)
    steps = len(builder.steps)
    second = image.ensure_image(tmp_path, DEBIAN)

    assert first == second == tmp_path / DEBIAN.image
    assert (first / "consul.deb").exists()
    assert steps == len(builder.steps) > 0
    assert not list(tmp_path.glob("build-*"))


def test_another_recipe_is_another_image_and_so_is_one_that_takes_parts_of_it() -> None:
    changed = replace(DEBIAN, ingredients={**DEBIAN.ingredients, "packages": ["one-more"]})

    assert changed.image != DEBIAN.image
    assert replace(AMAZON_LINUX, source=changed).image != AMAZON_LINUX.image


def test_the_image_that_parts_are_taken_from_is_built_first_and_kept(builder: Builder, tmp_path: Path) -> None:
    second = image.Recipe("second", {}, lambda build: build.base("bookworm"), source=DEBIAN)

    built = image.ensure_image(tmp_path, second)

    assert [step.split()[-1] for step in builder.steps if "base system" in step] == [DEBIAN.name, "bookworm"]
    assert built.is_dir()
    assert (tmp_path / DEBIAN.image).is_dir()


def test_a_build_that_fails_leaves_neither_image_nor_half_of_one(builder: Builder, tmp_path: Path) -> None:
    builder.fail_at = "RabbitMQ"

    with pytest.raises(LabError, match="RabbitMQ, Consul, cloud-init failed"):
        image.ensure_image(tmp_path, DEBIAN)

    assert not list(tmp_path.glob("image-*-*"))
    assert not list(tmp_path.glob("build-*"))

    builder.fail_at = ""
    assert image.ensure_image(tmp_path, DEBIAN).is_dir()


def test_a_second_process_waits_for_the_first_ones_build(builder: Builder, tmp_path: Path) -> None:
    builder.wait_at = "base system"
    said: list[str] = []
    waiting = threading.Event()

    def report(line: str) -> None:
        said.append(line)
        waiting.set()

    first = threading.Thread(target=image.ensure_image, args=(tmp_path, DEBIAN))
    first.start()
    assert builder.reached.wait(10)
    second = threading.Thread(target=image.ensure_image, args=(tmp_path, DEBIAN, report))
    second.start()
    assert waiting.wait(10)
    builder.proceed.set()
    first.join(10)
    second.join(10)

    assert said == ["host image: another process is building it; waiting for it"]
    assert sum("base system" in step for step in builder.steps) == 1


def test_images_of_older_recipes_and_interrupted_builds_are_removed(builder: Builder, tmp_path: Path) -> None:
    for name in (f"image-{DEBIAN.name}-0123456789ab", "build-4242"):
        (tmp_path / name / "etc").mkdir(parents=True)

    image.ensure_image(tmp_path, DEBIAN)

    assert [path.name for path in tmp_path.iterdir() if path.is_dir()] == [DEBIAN.image]


def test_an_older_image_which_a_host_is_based_on_is_kept(
    builder: Builder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    used = tmp_path / f"image-{DEBIAN.name}-0123456789ab"
    used.mkdir()
    overlay = Mount(Path("/x"), "overlay", f"rw,lowerdir=/layer:{used},upperdir=/u")
    monkeypatch.setattr(image, "mounts", lambda: [overlay])

    image.ensure_image(tmp_path, DEBIAN)

    assert used.is_dir()


@pytest.mark.parametrize("series", [("4.4.1", "29"), ("4.30.0", "29"), ("4.3.6", "30")])
def test_a_wrong_series_never_enters_the_cache(builder: Builder, tmp_path: Path, series: tuple[str, str]) -> None:
    builder.series = series

    with pytest.raises(LabError, match="it lacks usr/lib/"):
        image.ensure_image(tmp_path, DEBIAN)

    assert not [path for path in tmp_path.iterdir() if path.is_dir()]


def test_a_cached_image_with_a_wrong_series_is_rebuilt_once_no_host_uses_it(
    builder: Builder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cached = tmp_path / DEBIAN.image
    install(cached, "4.4.1", "29")
    overlays = [Mount(Path("/x"), "overlay", f"rw,lowerdir=/layer:{cached},upperdir=/u")]
    monkeypatch.setattr(image, "mounts", lambda: overlays)

    with pytest.raises(LabError, match="lab down"):
        image.ensure_image(tmp_path, DEBIAN)
    assert [path.name for path in cached.glob("usr/lib/rabbitmq/lib/*")] == ["rabbitmq_server-4.4.1"]

    overlays.clear()
    image.ensure_image(tmp_path, DEBIAN)
    assert [path.name for path in cached.glob("usr/lib/rabbitmq/lib/*")] == ["rabbitmq_server-4.3.6"]


@pytest.mark.parametrize(
    ("rabbitmq", "erlang", "valid"), [("4.3.9", "29.2", True), ("4.4.1", "29.2", False), ("4.3.9", "30.0", False)]
)
def test_release_files_from_a_wrong_image_are_not_kept(tmp_path: Path, rabbitmq: str, erlang: str, valid: bool) -> None:
    releases = tmp_path / AMAZON_LINUX.image / "srv/releases"
    releases.mkdir(parents=True)
    (releases / f"rabbitmq-server-{rabbitmq}-1.el8.noarch.rpm").touch()
    (releases / f"erlang-{erlang}-1.el9.x86_64.rpm").touch()

    assert AMAZON_LINUX.is_cached(tmp_path) is valid


def test_the_error_of_a_failed_build_quotes_what_the_programs_complained_about(tmp_path: Path) -> None:
    log = tmp_path / "image.log"

    log.write_text("Get:1 fine\nE: Unable to locate package x\nSetting up y\ndpkg: error processing z\nmore\n")
    assert image._reason(log) == "E: Unable to locate package x\ndpkg: error processing z"

    log.write_text("something else\nwent wrong\n")
    assert image._reason(log) == "something else\nwent wrong"


def test_no_unit_of_the_cluster_starts_before_the_nodes_boot() -> None:
    disabled = "systemctl disable --quiet rabbitmq-server.service epmd.service epmd.socket consul.service"
    assert disabled in str(DEBIAN.ingredients)
