"""Digests of the functions that the plugin guards, for each version of RabbitMQ that has run.

The boot check notices a renamed function. These notice one that has kept its name and does something else.
Only the function's own text counts, not that of the functions which it calls.

Usage: python -m tests.lab.plugin.guard_digests [VERSION_OR_ARCHIVE...]
It records all versions again, and adds those that are named.
"""

import hashlib
import json
import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any
from unittest import mock

from rabbitmq_ec2.cluster.rabbitmq_versions import numbers
from rabbitmq_ec2.drills.guard_manifest import guards
from rabbitmq_ec2.lab.images.debian import DEBIAN
from rabbitmq_ec2.lab.images.image import ensure_image
from rabbitmq_ec2.lab.paths import cache_directory
from rabbitmq_ec2.lab.system import run
from rabbitmq_ec2.settings.lab_release import VARIABLE
from tests.lab.support.brokers import broker_image

RECORD = Path(__file__).with_suffix(".json")

PRINT_SYNTAX = """
[Plugins | Names] = init:get_plain_arguments(),
Plain = fun P(Term) when is_tuple(Term) ->
                IsNode = tuple_size(Term) > 1 andalso erl_anno:is_anno(element(2, Term)),
                P(tuple_to_list(case IsNode of true -> setelement(2, Term, 0); false -> Term end));
            P(Term) when is_list(Term) -> lists:map(P, Term);
            P(Term) -> Term
        end,
Modules = lists:usort([hd(string:split(Name, ":")) || Name <- Names]),
Found = #{list_to_binary(Name) => Plain(Form)
          || Module <- Modules, Beam <- filelib:wildcard(Plugins ++ "/*/ebin/" ++ Module ++ ".beam"),
             {ok, {_, [{_, {raw_abstract_v1, Forms}}]}} <- [beam_lib:chunks(Beam, [abstract_code])],
             {function, _, F, A, _} = Form <- Forms,
             Name <- [lists:concat([Module, ":", F, "/", A])], lists:member(Name, Names)},
io:put_chars(json:encode(Found)),
halt().
"""
"""Prints the syntax trees of functions as JSON, with 0 for every position. erl_parse:map_anno/2 misses some."""


def changed_functions(image: Path) -> list[str]:
    """A line for each function that this image's guards need, if it is missing or differs from the nearest record."""
    return differences(version_of(image), digests(image), recorded())


def differences(version: str, found: Mapping[str, str], record: Mapping[str, Mapping[str, str]]) -> list[str]:
    other = nearest(version, record)
    needed = [name for guard in guards() if guard.is_needed(numbers(version)) for name in guard.full_names]

    lines = []
    for name in needed:
        if name not in found:
            lines.append(f"{name} is missing")
        elif name not in record[other]:
            lines.append(f"{name} has no digest for RabbitMQ {other}")
        elif found[name] != record[other][name]:
            lines.append(f"{name} differs from RabbitMQ {other}")
    return lines


def nearest(version: str, versions: Iterable[str]) -> str:
    """The latest that is not newer, or else the oldest. Those of the same series come first."""
    wanted, known = numbers(version), sorted(versions, key=numbers)
    candidates = [one for one in known if numbers(one)[:2] == wanted[:2]] or known
    earlier = [one for one in candidates if numbers(one) <= wanted]
    return earlier[-1] if earlier else candidates[0]


def recorded() -> dict[str, dict[str, str]]:
    """By version and function."""
    return dict(json.loads(RECORD.read_text()))


def version_of(image: Path) -> str:
    return _server(image).name.removeprefix("rabbitmq_server-")


def digests(image: Path) -> dict[str, str]:
    """Of every function in the manifest that the image's RabbitMQ has."""
    names = [name for guard in guards() for name in guard.full_names]
    plugins = f"/{_server(image).relative_to(image)}/plugins"
    command = ["env", "ERL_CRASH_DUMP_BYTES=0", "erl", "-noinput", "-eval", PRINT_SYNTAX, "-extra", plugins, *names]
    trees = json.loads(run(["chroot", image, *command], timeout=120).stdout)
    return {name: digest(trees[name]) for name in sorted(trees)}


def digest(tree: Any) -> str:
    return hashlib.sha256(json.dumps(_without_macros(tree)).encode()).hexdigest()[:16]


def _without_macros(tree: Any) -> Any:
    """Macros for logging and assertions expand to a line and a path, and differently in each release of Erlang."""
    match tree:
        case ["case", _, ["call", _, ["remote", _, ["atom", _, "logger"], ["atom", _, "allow"]], _], _]:
            return "log"
        case ["map", _, [["map_field_assoc", _, ["atom", _, "mfa"], _], [_, _, ["atom", _, "file"], _], *_]]:
            return "location"
        case ["tuple", _, [["atom", _, str(name)], ["cons", _, ["tuple", _, [["atom", _, "module"], _]], _]]] if (
            name.startswith("assert")
        ):
            return name
        case list():
            return [_without_macros(branch) for branch in tree]
        case _:
            return tree


def _server(image: Path) -> Path:
    [server] = image.glob("usr/lib/rabbitmq/lib/rabbitmq_server-*")
    return server


def _image_of(release: str) -> Path:
    debian = ensure_image(cache_directory(), DEBIAN)
    if release == version_of(debian):
        return debian
    with mock.patch.dict(os.environ, {VARIABLE: release, "BROKER_IMAGE": ""}):
        return broker_image()


def main(releases: Sequence[str]) -> None:
    before = recorded()
    images = {version_of(image): image for image in map(_image_of, releases)}
    images |= {version: _image_of(version) for version in before if version not in images}

    record = {version: digests(images[version]) for version in sorted(images, key=numbers)}
    RECORD.write_text(json.dumps(record, indent=2) + "\n")
    print(f"Recorded the guarded functions of RabbitMQ {', '.join(record)} in {RECORD}.")


if __name__ == "__main__":
    main(sys.argv[1:])
