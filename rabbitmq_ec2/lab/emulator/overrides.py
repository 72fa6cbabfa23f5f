"""How this package changes moto. Each change stands where its reason is, and `install` makes all of them.

`replaces` demands that moto has what is replaced, and `adds` that it lacks it. So the emulator does not start with a
newer moto that has renamed something, or has learnt something.
"""

import pkgutil
from collections.abc import Callable
from functools import cache, wraps
from importlib import import_module
from inspect import getattr_static, isfunction
from pathlib import Path
from types import ModuleType
from typing import Any, TypeVar

from moto.cloudformation import parsing

T = TypeVar("T", bound=Any)
Owner = type | ModuleType
Effect = TypeVar("Effect", bound=Callable[[Any, dict[str, Any]], None])

_changes: list[tuple[Owner, str, Any, bool]] = []


def replaces(owner: Owner, name: str) -> Callable[[T], T]:
    """Register a function in the place of moto's. It becomes a property, class or static method if moto's is one."""
    return _register(owner, name, exists=True)


def adds(owner: Owner, name: str) -> Callable[[T], T]:
    """Register a function or property which moto lacks."""
    return _register(owner, name, exists=False)


def _register(owner: Owner, name: str, *, exists: bool) -> Callable[[T], T]:
    def register(change: T) -> T:
        kind = type(getattr_static(owner, name, None))
        is_bare = isfunction(change) and kind in (property, classmethod, staticmethod)
        _changes.append((owner, name, kind(change) if is_bare else change, exists))
        return change

    return register


def around(owner: Owner, name: str) -> Callable[[T], T]:
    """As `replaces`, for a function that gets moto's own as its first argument."""

    def register(change: T) -> T:
        found = getattr(owner, name)
        original = getattr(found, "__func__", found)  # a class method is called with its class
        replaces(owner, name)(wraps(original)(lambda *positional, **named: change(original, *positional, **named)))
        return change

    return register


def before(owner: type, name: str) -> Callable[[T], T]:
    """Register a check that runs before moto's own function, with the same arguments. It raises `Refused`."""

    def register(check: T) -> T:
        @around(owner, name)
        def checked(original: Any, /, *positional: Any, **named: Any) -> Any:
            check(*positional, **named)
            return original(*positional, **named)

        return check

    return register


def completes(kind: type, *, updates: bool = False) -> Callable[[Effect], Effect]:
    """Register what moto leaves out when CloudFormation creates a resource of this type, or `updates` one.

    The function gets the resource and its properties.
    """

    def register(effect: Effect) -> Effect:
        @around(kind, "create_from_cloudformation_json")
        def create(original: Any, cls: Any, /, name: str, json: Any, *place: str, **rest: Any) -> Any:
            made = original(cls, name, json, *place, **rest)
            effect(made, json["Properties"])
            return made

        def update(original: Any, cls: Any, /, **arguments: Any) -> Any:
            changed = original(cls, **arguments)
            effect(changed, arguments["cloudformation_json"]["Properties"])
            return changed

        if updates:
            around(kind, "update_from_cloudformation_json")(update)
        return effect

    return register


@cache
def install() -> None:
    """Change moto. For the rest of this process, once: moto's backends are global too."""
    for module in pkgutil.walk_packages([str(Path(__file__).parent)], f"{__package__}."):
        import_module(module.name)  # each registers its changes
    wrong = [f"{owner.__name__}.{name}" for owner, name, _, exists in _changes if hasattr(owner, name) != exists]
    if wrong:
        raise RuntimeError(f"this version of moto does not fit lab/emulator: look at {', '.join(wrong)}")
    for owner, name, change, _ in _changes:
        setattr(owner, name, change)
    # moto remembers which CloudFormation types there are; by now there are more.
    for cached in (parsing.get_model_list, parsing.get_model_map, parsing.get_name_type_map):
        cached.cache_clear()
