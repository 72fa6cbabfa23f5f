"""Compiles the project's plugin on the node, with the headers in RabbitMQ's package and the compiler in Erlang's."""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Sequence
from pathlib import Path

from rabbitmq_ec2.cluster.commands import Result, Runner
from rabbitmq_ec2.cluster.errors import NotYet, Refusal
from rabbitmq_ec2.node.machine.files import directory, write

NAME = "rabbitmq_quorum_delayed_exchange"

COMPILE_LIMIT_SECONDS = 300.0
"""Each of the two steps takes about 12 s on two cores. An instance without CPU credits may need twenty times that."""

REMEDY = "use a tested RabbitMQ release (versions.rabbitmq in environments/*.yaml), or fix plugin/src"


def build(sources: Path, root: Path, run: Runner, parts_off: Sequence[str] = ()) -> Path:
    """Compile the plugin into RabbitMQ's plugin directory below `root`, unless it is up to date.

    The same sources and compiler give the same bytes. Raises Refusal, and keeps the previous plugin, if it does not
    compile or if an enabled part does not fit the server's functions and data.
    """
    plugins = root / "usr/lib/rabbitmq/plugins"
    place, unfinished = plugins / NAME, plugins / f".{NAME}"
    servers = sorted((root / "usr/lib/rabbitmq/lib").glob("rabbitmq_server-*/plugins"))
    if not servers:
        raise Refusal(
            "there is no RabbitMQ to compile the delayed-message exchange for", f"{root}usr/lib/rabbitmq", REMEDY
        )
    files = sorted(file for file in sources.rglob("*") if file.is_file())
    key = _key(files, servers[-1], parts_off)
    stamp = place / "built-from"
    if stamp.is_file() and stamp.read_text() == key:
        return place
    shutil.rmtree(unfinished, ignore_errors=True)
    directory(unfinished / "ebin")
    modules = [file for file in files if file.suffix == ".erl"]
    for manifest in sources.glob("*.json"):
        write(unfinished / "ebin" / manifest.name, manifest.read_bytes())
    with_server = ["env", f"ERL_LIBS={servers[-1]}"]
    compiler = [*with_server, "erlc", "+deterministic", "-o", str(unfinished / "ebin")]
    result = _finish(run, [*compiler, *map(str, modules)])
    if not result.ok or "undefined callback" in result.output:  # only a warning, but the server would call it
        said = result.output.strip()[:800]
        raise Refusal(f"the delayed-message exchange does not compile: {said}", str(sources), REMEDY)
    check = ["erl", "-noinput", "-pa", str(unfinished / "ebin"), "-s", "plugin_check", "main"]
    result = _finish(run, [*with_server, *check, "-extra", *parts_off])
    if not result.ok:
        misfits = " ".join(result.output.split())[:800]
        remedy = f"turn an optional part off in broker.plugin_parts; or {REMEDY}"
        raise Refusal(f"the plugin does not fit this RabbitMQ's functions or data: {misfits}", str(servers[-1]), remedy)
    write(unfinished / "ebin" / f"{NAME}.app", _application(sources / f"{NAME}.app", modules))
    write(unfinished / stamp.name, key)
    shutil.rmtree(place, ignore_errors=True)
    unfinished.rename(place)
    return place


def _finish(run: Runner, command: Sequence[str]) -> Result:
    """A slow instance says nothing about the plugin, so the boot is retried."""
    result = run(command, limit=COMPILE_LIMIT_SECONDS)
    if result.code is None:
        raise NotYet(f"compiling the plugin took over {COMPILE_LIMIT_SECONDS:.0f} s: check the instance's CPU")
    return result


def _application(template: Path, modules: Sequence[Path]) -> str:
    """RabbitMQ looks for boot steps and extensions only in the modules that this file lists."""
    names = ", ".join(sorted(module.stem for module in modules))
    return template.read_text(encoding="utf-8").replace("{modules, []}", f"{{modules, [{names}]}}")


def _key(files: Sequence[Path], server: Path, parts_off: Sequence[str]) -> str:
    content = hashlib.sha256(" ".join([server.parent.name, *parts_off]).encode())
    for file in files:
        content.update(f"\n{file.name}\n".encode() + file.read_bytes())
    return content.hexdigest()
