"""The files and variables that the outcome of a test file depends on, and their digest."""

import ast
import hashlib
import os
import re
import subprocess
from functools import cache
from pathlib import Path

NOT_PRODUCT = ("tests/", "messaging/tests/", "docs/", "benchmarks/", ".github/")
PROSE = (".md", ".png", ".svg", ".jpg")
MANUAL = "tests/unit/docs/manual.py"
"""Names every page, but reads only those that it is given. Whoever uses its `PAGES` depends on all."""


def working_tree() -> set[str]:
    """Every file that git does not ignore, committed or not."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split("\0")
    return {name for name in names if os.path.isfile(name)}


def nodes(file: str) -> list[ast.AST]:
    """Raises SyntaxError for invalid Python."""
    return list(ast.walk(ast.parse(Path(file).read_bytes())))


def inputs(test: str, tree: set[str]) -> set[str]:
    """The product source, and whatever else the test file reaches through imports, conftest files and file names."""
    others = frozenset(name for name in tree if name.startswith(NOT_PRODUCT) or name.endswith(PROSE))
    found, waiting = set(), {test}
    while waiting:
        found |= waiting
        modules = {file: Path(file).read_text() for file in waiting if file.endswith(".py")}
        waiting = {used for file, text in modules.items() for used in _used_by(file, text, others)} - found
    return tree - others | found


@cache
def _used_by(file: str, text: str, others: frozenset[str]) -> set[str]:
    try:
        parsed = nodes(file)
    except SyntaxError:
        return set()  # the test fails on it
    folder = os.path.dirname(file)
    modules = set(re.findall(r"\w+(?:\.\w+)+", text))  # also in `python -m` and in scripts that are strings
    for node in parsed:
        if isinstance(node, ast.ImportFrom):
            package = [*Path(file).parts[: -node.level], *filter(None, [node.module])]
            modules |= {".".join(package + name) for alias in node.names for name in ([], [alias.name])}
    used = {f"{module.replace('.', '/')}.py" for module in modules}
    used |= {str(parent / name) for parent in Path(file).parents for name in ("conftest.py", "__init__.py")}
    if file == MANUAL:
        return used & others
    strings = {node.value for node in parsed if isinstance(node, ast.Constant) and isinstance(node.value, str)}
    for name in others:
        is_named = any("/".join(name.split("/")[start:]) in strings for start in range(name.count("/") + 1))
        below, _, rest = name.removeprefix(f"{folder}/").partition("/")
        is_data = name.startswith(f"{folder}/") and (name.endswith("_app.py") or not name.endswith((".py", *PROSE)))
        if is_named or (is_data and (not rest or below in strings)) or (name.endswith(".md") and "PAGES" in text):
            used.add(name)
    return used & others


def digest(files: set[str], *words: str) -> str:
    """Covers the files' names, modes and content, and the variables that tune the tests among them, such as SEED."""
    total, variables = hashlib.sha256(repr(words).encode()), {"DELAYED_PLUGIN", "RABBITMQ"}
    for name in sorted(files):
        content = Path(name).read_bytes()
        total.update(f"\0{name}\0{os.access(name, os.X_OK)}\0".encode() + content)
        if name.startswith(NOT_PRODUCT) and name.endswith(".py"):
            variables.update(re.findall(r'environ\.get\("(\w+)"', content.decode(errors="replace")))
    total.update(repr([(name, os.environ.get(name)) for name in sorted(variables)]).encode())
    return total.hexdigest()
