"""What a release offered can be imported and called as it was then, and docs/reference/api.md lists it.

messaging/tests/test_compatibility.py compares the signatures of the whole messaging library.
"""

import inspect
from functools import cache
from importlib import import_module

from griffe import ParameterKind

from docs import public_api
from rabbitmq_ec2.aliases import current_name
from tests.releases import FIRST, PROJECT
from tests.unit.releases.source import definition, members, modules, offered

POSITIONAL = (ParameterKind.positional_only, ParameterKind.positional_or_keyword)
BY_KEYWORD = (ParameterKind.positional_or_keyword, ParameterKind.keyword_only)

CHANGED = {("lab.emulator", "Machine"), ("operations.drill.catalogue", "Drill"), ("stacks.environment", "Finding")}
"""Records of release 0.1 that a later release has already published with other fields."""


def call_problems(released, current):
    """Why a call that the released function accepted would now fail, or bind its arguments differently."""
    signature = inspect.signature(current)
    parameters = [one for one in released.parameters if one.name != "cls"]
    positional = [one.name for one in parameters if one.kind in POSITIONAL]
    keywords = {one.name: one.name for one in parameters if one.kind in BY_KEYWORD}
    try:
        bound = signature.bind_partial(*positional).arguments
        signature.bind(**keywords)
        signature.bind(**{name: name for name in keywords if released.parameters[name].required})
    except TypeError as error:
        return [str(error)]
    return [f"{name} has moved" for name in positional if bound.get(name, name) != name]


def is_field(member):
    return member.is_attribute and member.annotation is not None and "property" not in member.labels


def problems(release, module, name):
    try:
        current = getattr(import_module(module), name)
    except (ImportError, AttributeError) as error:
        yield str(error)
        return
    released = definition(release, module, name)
    if released is None or module.startswith("messaging"):
        return
    if released.is_function:
        yield from call_problems(released, current)
    if "dataclass" in released.labels:
        fields = [one.name for one in released.members.values() if is_field(one)]
        if list(inspect.signature(current).parameters)[: len(fields)] != fields:
            yield f"its first fields are no longer {fields}"
    for member, was in members(release, module, name).items():
        if member.startswith("_") and member != "__init__":
            continue
        if was.is_function and hasattr(current, member):
            yield from (f"{member}: {problem}" for problem in call_problems(was, getattr(current, member)))
        elif not hasattr(current, member) and member not in members(PROJECT, current.__module__, current.__name__):
            yield f"{member} is gone"


@cache
def listed(module):
    return public_api.names(
        module if module == "rabbitmq_ec2" or module.startswith("messaging") else current_name(module)
    )


def unlisted(tree):
    return sorted(f"{module}.{name}" for module, name in offered(tree) if name not in listed(module))


def test_what_a_release_offered_is_listed(recorded_release):
    assert unlisted(recorded_release) == [], "Add them to docs/public_api.py and run `make docs`"


def test_what_this_tree_offers_is_listed_and_exists():
    assert unlisted(PROJECT) == [], "Add them to docs/public_api.py and run `make docs`"
    for module in (module for section in public_api.PUBLIC.values() for module in section):
        assert [name for name in listed(module) if not hasattr(import_module(module), name)] == [], module


def test_what_a_release_offered_works(recorded_release):
    existed = {(module, name) for module in modules(recorded_release) for name in listed(module)}
    names = offered(recorded_release) | {each for each in existed if definition(recorded_release, *each) is not None}
    names -= CHANGED if recorded_release.name == FIRST else set()
    assert ("messaging", "Outbox") in names
    found = [
        f"{module}.{name}: {why}" for module, name in sorted(names) for why in problems(recorded_release, module, name)
    ]
    assert not found, "\n".join(found)
