"""The delayed-message exchange: the project's own is compiled, the archived plugin's file is looked for."""

import threading
from dataclasses import replace
from pathlib import Path

import pytest

from rabbitmq_ec2.cluster.artifacts.fetch import ATTEMPTS
from rabbitmq_ec2.cluster.commands import Result
from rabbitmq_ec2.cluster.configuration import Artifact, Cluster
from rabbitmq_ec2.cluster.errors import NotYet, Refusal
from rabbitmq_ec2.node.machine import lifecycle_hooks
from rabbitmq_ec2.node.packages import compile_plugin
from rabbitmq_ec2.node.steps.attempt import Attempt
from rabbitmq_ec2.node.steps.install import install
from tests.unit.node.amazon_linux import AmazonLinux, sha256
from tests.unit.node.world import SERVER, World, cluster_of, tell, with_server


def without_plugin(amazon: AmazonLinux) -> None:
    del amazon.upstream.content[str(amazon.cluster.programs["delayed_plugin"].url)]


def not_required(amazon: AmazonLinux) -> None:
    amazon.cluster = replace(amazon.cluster, delayed_plugin_required=False)


def test_a_required_plugin_that_exists_nowhere_stops_the_boot_with_a_remedy(amazon: AmazonLinux) -> None:
    without_plugin(amazon)
    with pytest.raises(Refusal, match="artifact not found") as refused:
        amazon.install()
    assert "environments/*.yaml" in refused.value.remedy
    assert amazon.packages == []


def test_an_optional_plugin_that_exists_nowhere_is_a_note(amazon: AmazonLinux) -> None:
    without_plugin(amazon)
    not_required(amazon)
    assert not amazon.install()
    [note] = amazon.notes
    assert "which is not required" in note


def test_an_optional_plugin_that_cannot_be_had_now_is_a_note(amazon: AmazonLinux) -> None:
    not_required(amazon)
    amazon.upstream.errors = [OSError("no route")] * ATTEMPTS
    assert not amazon.install()
    assert "no route" in amazon.notes[0]


def test_an_optional_plugin_with_a_wrong_checksum_is_refused_all_the_same(amazon: AmazonLinux) -> None:
    not_required(amazon)
    amazon.serve("delayed_plugin", b"tampered with")
    with pytest.raises(Refusal, match="SHA-256 of delayed_plugin"):
        amazon.install()


# -- On a host whose image brings its own packages ---------------------------------------------------------------------


def old(sha256: str | None = None) -> Cluster:
    """A cluster of the last series but two, which needs the archived plugin."""
    cluster = with_server(cluster_of("local"), "4.0.5")
    return replace(
        cluster, programs={**cluster.programs, "delayed_plugin": Artifact("delayed_plugin", "4.0.7", sha256=sha256)}
    )


@pytest.fixture
def old_host(world: World, debian: Attempt) -> World:
    world.programs.on("dpkg-query", "-W", "-f", "${Version}", "rabbitmq-server", output="4.0.5-8")
    tell(world.paths, old())
    return world


@pytest.mark.parametrize("place", ["plugins", "image_artifacts"])
def test_the_plugins_file_is_found_on_the_host(place: str, old_host: World) -> None:
    directory: Path = getattr(old_host.paths, place)
    directory.mkdir(parents=True)
    (directory / "rabbitmq_delayed_message_exchange-4.0.2.ez").write_bytes(b"plugin")
    boot = old_host.boot()
    install(boot)
    assert boot.has_plugin
    assert (old_host.paths.plugins / "rabbitmq_delayed_message_exchange-4.0.2.ez").read_bytes() == b"plugin"


@pytest.mark.parametrize("required", [True, False])
def test_a_plugin_that_the_image_lacks(required: bool, old_host: World) -> None:
    tell(old_host.paths, replace(old(), delayed_plugin_required=required))
    boot = old_host.boot()
    if required:
        with pytest.raises(Refusal, match="there is no rabbitmq_delayed_message_exchange") as refused:
            install(boot)
        assert "put the file into one of these directories" in refused.value.remedy
        assert str(old_host.paths.image_artifacts) in refused.value.where
    else:
        install(boot)
        assert not boot.has_plugin


def test_the_images_plugin_is_checked_where_the_profile_can(old_host: World) -> None:
    tell(old_host.paths, old(sha256=sha256(b"plugin")))
    old_host.paths.image_artifacts.mkdir(parents=True)
    file = old_host.paths.image_artifacts / "rabbitmq_delayed_message_exchange-4.0.7.ez"
    file.write_bytes(b"another")
    with pytest.raises(Refusal, match="SHA-256 of delayed_plugin"):
        install(old_host.boot())
    file.write_bytes(b"plugin")
    install(old_host.boot())


# -- The project's own -------------------------------------------------------------------------------------------------


def test_it_is_compiled_once_for_each_server_and_state_of_its_sources(world: World, debian: Attempt) -> None:
    install(debian)
    assert debian.has_plugin
    command, _check = world.programs.ran("env")
    assert command[1:3] == [f"ERL_LIBS={world.paths.root / SERVER}", "erlc"]
    assert {Path(word).suffix for word in command[6:]} == {".erl"}
    place = world.paths.plugins / compile_plugin.NAME
    assert (place / "ebin" / f"{compile_plugin.NAME}.app").is_file()
    install(debian)
    assert len(world.programs.ran("env")) == 2
    (world.paths.root / SERVER).parent.rename(world.paths.root / SERVER.replace("4.3.6/plugins", "4.3.7"))
    install(debian)
    assert len(world.programs.ran("env")) == 4


def test_a_server_for_which_it_does_not_compile_stops_the_boot_with_the_compilers_words(
    world: World, debian: Attempt
) -> None:
    world.programs.react("env", reaction=lambda _: Result(1, "worker.erl:7: undefined record"))
    with pytest.raises(Refusal, match=r"does not compile: worker\.erl:7") as refused:
        install(debian)
    assert "versions.rabbitmq" in refused.value.remedy
    assert not (world.paths.plugins / compile_plugin.NAME).exists()


@pytest.mark.parametrize("program", ["erlc", "erl"])
def test_a_slow_compiler_does_not_end_the_boot_for_good(world, debian, program):
    world.programs.react("env", reaction=lambda command: Result(None if program in command else 0, ""))
    with pytest.raises(NotYet, match="compiling the plugin took over"):
        install(debian)

    world.programs.on("env")
    install(debian)
    assert debian.has_plugin


def test_the_launch_hook_gets_heartbeats_while_the_plugin_compiles(world, debian, monkeypatch):
    beaten = threading.Event()
    monkeypatch.setattr(debian.host.launch_hook, "heartbeat", beaten.set)
    monkeypatch.setattr(lifecycle_hooks, "HEARTBEAT_EVERY_SECONDS", 0.03)
    world.programs.react("env", reaction=lambda _: Result(0 if beaten.wait(5) else None, ""))

    install(debian)
    assert debian.has_plugin


def test_its_list_of_modules_is_complete(world: World, debian: Attempt) -> None:
    install(debian)
    sources = world.paths.bundle / "plugin"
    text = (world.paths.plugins / compile_plugin.NAME / "ebin" / f"{compile_plugin.NAME}.app").read_text()
    listed = text.partition("{modules, [")[2].partition("]")[0].replace(",", " ").split()
    assert listed == sorted(file.stem for file in sources.rglob("*.erl"))
