"""What the promised release's docs use can be called as it was then, and docs/reference/api.md lists it."""

import inspect
from importlib import import_module

from griffe import ParameterKind

from docs import public_api
from tests.releases import DOCUMENTED, PROJECT
from tests.unit.releases.source import definition, members, modules, offered

POSITIONAL = (ParameterKind.positional_only, ParameterKind.positional_or_keyword)
BY_KEYWORD = (ParameterKind.positional_or_keyword, ParameterKind.keyword_only)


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


def is_positional_field(member):
    is_annotated = member.is_attribute and member.annotation is not None
    return is_annotated and "property" not in member.labels and "kw_only=True" not in str(member.value)


def problems(release, module, name):
    try:
        current = getattr(import_module(module), name)
    except (ImportError, AttributeError) as error:
        yield str(error)
        return
    released = definition(release, module, name)
    if released is None:
        return
    if released.is_function:
        yield from call_problems(released, current)
    if "dataclass" in released.labels:
        fields = [one.name for one in members(release, module, name).values() if is_positional_field(one)]
        if list(inspect.signature(current).parameters)[: len(fields)] != fields:
            yield f"its first fields are no longer {fields}"
    for member, was in members(release, module, name).items():
        is_private = member.startswith("_") and member != "__init__"
        if is_private:
            continue
        if was.is_function and hasattr(current, member):
            yield from (f"{member}: {problem}" for problem in call_problems(was, getattr(current, member)))
        elif not hasattr(current, member) and member not in members(PROJECT, current.__module__, current.__name__):
            yield f"{member} is gone"


def unlisted(tree):
    return sorted(f"{module}.{name}" for module, name in offered(tree) if name not in public_api.names(module))


def test_what_this_tree_offers_is_listed_and_exists():
    assert unlisted(PROJECT) == [], "Add them to docs/public_api.py and run `make docs`"
    for module in (module for section in public_api.PUBLIC.values() for module in section):
        assert [name for name in public_api.names(module) if not hasattr(import_module(module), name)] == [], module


def test_what_the_promised_release_offered_works(checkouts):
    release = checkouts[DOCUMENTED]
    listed = {(module, name) for module in modules(release) for name in public_api.names(module)}
    names = offered(release) | {each for each in listed if definition(release, *each) is not None}
    assert ("messaging", "Outbox") in names
    found = [f"{module}.{name}: {why}" for module, name in sorted(names) for why in problems(release, module, name)]
    assert not found, "\n".join(found)


def test_tools_can_read_every_public_signature():
    """Dependency injection and documentation tools do. That evaluates each annotation that is not in quotes."""
    public = [
        getattr(import_module(module), name)
        for group in public_api.PUBLIC.values()
        for module in group
        for name in public_api.names(module)
    ]
    methods = [member for owner in public if inspect.isclass(owner) for member in vars(owner).values()]

    assert [inspect.signature(function) for function in public + methods if inspect.isfunction(function)]
