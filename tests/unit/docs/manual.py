"""What users read: the Markdown pages, and the strings and comments that point into them."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from markdown_it import MarkdownIt
from markdown_it.token import Token

PROJECT = Path(__file__).parents[3]


def files(*patterns: str) -> list[Path]:
    return sorted(file for pattern in patterns for file in PROJECT.glob(pattern))


PAGES = files(
    *("*.md", "[a-z]*/README.md", "messaging/CONTRIBUTING.md", "plugin/guards.md"),
    *("docs/**/*.md", "contributing/*.md", "examples/*/README.md"),
)


@cache
def tokens(page: Path) -> list[Token]:
    blocks = MarkdownIt().enable("table").parse(page.read_text())
    return [token for block in blocks for token in (block, *(block.children or ()))]


def anchors(page: Path) -> set[str]:
    """As GitHub derives them from headings."""
    found = tokens(page)
    headings = [found[index + 1].content for index, token in enumerate(found) if token.type == "heading_open"]
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def code(page: Path) -> Iterator[str]:
    """Code spans, and the lines of shell blocks."""
    for token in tokens(page):
        if token.type in ("code_inline", "code_block", "fence") and token.info in ("", "sh", "bash", "console"):
            yield from (line.strip().removeprefix("$ ") for line in token.content.replace("\\\n", " ").splitlines())


@cache
def messages() -> list[tuple[Path, str]]:
    """The environment files, and every string in the source with VALUE for what it interpolates."""
    found = [(file, file.read_text()) for file in files("environments/*.yaml")]
    for file in files("rabbitmq_ec2/**/*.py", "stacks/*.py", "messaging/*.py"):
        found += [(file, text) for text in _strings(ast.parse(file.read_text()))]
    return found


def _strings(node: ast.AST) -> Iterator[str]:
    if isinstance(node, ast.JoinedStr):
        yield "".join(part.value if isinstance(part, ast.Constant) else "VALUE" for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    else:
        for child in ast.iter_child_nodes(node):
            yield from _strings(child)
