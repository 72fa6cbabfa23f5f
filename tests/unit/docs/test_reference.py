"""The generated reference states a repeated option or key once, and loses none."""

import re

import pytest

from docs import generate
from rabbitmq_ec2 import cli
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.settings.environment import Environment

pytestmark = pytest.mark.linux


@pytest.fixture(scope="module")
def pages():
    return generate.pages()


def options(path, command):
    yield from ((path, name) for one in command.params if not one.hidden for name in one.opts if name.startswith("--"))
    for name, child in getattr(command, "commands", {}).items():
        if not child.hidden:
            yield from options(f"{path} {name}", child)


def test_every_command_names_all_its_options(pages):
    sections = dict(section.split("\n", 1) for section in pages["cli.md"].split("### rabbitmq-ec2 ")[1:])
    expected = [option for name in cli.COMMANDS if name != "lab" for option in options(name, cli.load(name))]

    assert ("migrate shovel on", "--sheet") in expected
    assert [(path, name) for path, name in expected if not re.search(rf"{name}[ `,]", sections[path])] == []
    assert pages["cli.md"].count("The migration file (YAML).") == 1


@pytest.mark.parametrize(("page", "model"), [("configuration.md", Environment), ("migration.md", Migration)])
def test_every_key_has_an_entry_or_is_named_beside_another(pages, page, model):
    schema = model.model_json_schema()

    def is_listed(key):
        parent, _, name = key.rpartition(".")
        beside_another = rf"(?m)^- `{re.escape(parent)}[^`]*`(: .*| .*also accepted: )`{name}`"
        return f"- `{key}`" in pages[page] or re.search(beside_another, pages[page])

    assert [key for key, *_ in generate.keys(schema, schema["$defs"], "") if not is_listed(key)] == []


@pytest.mark.parametrize(
    ("page", "entry"),
    [
        ("cli.md", "`--rate <int>` (default `1`; 1 to 100): Connections to close per second."),
        ("cli.md", "`--i-know-instance-is-dead <str>` (required)"),
        ("configuration.md", "`access.amqp.idle_timeout_seconds` (integer; default `350`): Load balancer idle"),
        ("configuration.md", "`access.egress[].port` (integer; required)"),
        ("migration.md", "`services.NAME.risk` (integer; default `3`)"),
    ],
)
def test_an_entry_has_its_type_default_and_bounds(pages, page, entry):
    assert f"\n- {entry}" in pages[page]


def test_a_synonym_and_a_teams_limits_have_no_entry_of_their_own(pages):
    page = pages["configuration.md"]

    assert re.search(r"\.apply_to` \(.*also accepted: `apply-to`\)", page)
    assert ".apply-to`" not in page
    assert page.count(".max_connections`") == 1
