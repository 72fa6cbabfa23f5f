"""A message's ID, which can be any bytes, in a form that a terminal shows and `--id` takes back.

The plugin carries a byte that is not UTF-8 as the character U+10FF00 plus that byte (message_backup_text.erl).
"""

import re

from rabbitmq_ec2.operations.errors import ExitCode, OperationError

LONGEST_ID = 1020
"""Characters, as for 255 escaped bytes. The broker limits the size of a request."""

INDEXING_SECONDS = 600
"""How long a command waits for the index of a delayed exchange's IDs. The broker reads 19 GB in that time at most."""

_PLUGIN_BYTES = 0x10FF00
_HIGH_BYTES = range(0x80, 0x100)

RAW_BYTES = {0xDC00 + byte: _PLUGIN_BYTES + byte for byte in _HIGH_BYTES}
"""From Python's form of an argument's byte that is not UTF-8 to the plugin's."""

_ESCAPE = re.compile(r"\\x([0-9a-f]{2})")


def require_usable(remedy: str, *arguments: str | None) -> None:
    """Takes names and IDs. An empty one, as of an unset shell variable, must not widen a request."""
    if "" in arguments:
        raise OperationError("A name or the ID is empty.", remedy, ExitCode.BAD_INPUT)
    if any(len(argument or "") > LONGEST_ID for argument in arguments):
        raise OperationError("A name or the ID is too long.", remedy, ExitCode.BAD_INPUT)


def printed(identifier: str) -> str:
    r"""Takes the plugin's form. Text stays as it is, and other bytes are written as `\xff`."""
    if identifier.isprintable():
        return identifier
    return "".join(map(_escaped, identifier))


def meanings(argument: str) -> list[str]:
    """The IDs that an argument can stand for, in the plugin's form. An ID may itself look like an escape."""
    literal = argument.translate(RAW_BYTES)
    unescaped = _ESCAPE.sub(lambda escape: _character(int(escape[1], 16)), literal)
    return list(dict.fromkeys([unescaped, literal]))


def _escaped(character: str) -> str:
    if character.isprintable() and character != "\\":
        return character

    byte = ord(character) - _PLUGIN_BYTES
    return "".join(f"\\x{one:02x}" for one in ([byte] if byte in _HIGH_BYTES else character.encode()))


def _character(byte: int) -> str:
    return chr(_PLUGIN_BYTES + byte if byte in _HIGH_BYTES else byte)
