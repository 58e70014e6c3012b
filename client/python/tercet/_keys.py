"""The default keys of `cached`, which are the same in every process."""

import contextlib
import datetime
import decimal
import enum
import functools
import hashlib
import inspect
import uuid
from collections.abc import Callable, Mapping
from pathlib import Path
from types import FunctionType
from typing import Any, NamedTuple

# The types whose `repr` identifies a value, and is the same in every process. A subclass precedes its base.
_SCALARS = (
    str,
    bytes,
    bool,
    int,
    float,
    type(None),
    datetime.datetime,
    datetime.date,
    datetime.timedelta,
    decimal.Decimal,
    enum.Enum,
    uuid.UUID,
)


def default_key(function: Callable[..., object]) -> Callable[..., str]:
    """Returns the function that maps a call's arguments to its key."""
    named = inspect.unwrap(function, stop=inspect.ismethod)
    if not isinstance(named, FunctionType) or named.__name__ == "<lambda>":
        raise TypeError(f"{function!r} has no name that identifies its results. Pass key= to cached()")
    name = f"{_module_of(named)}.{named.__qualname__}"
    signature = inspect.signature(function)

    # These values distinguish the functions of one factory. No argument can have the name of a wrapper's value.
    wrappers = _wrappers(function, named)
    settings = {f"{depth}.{key}": value for depth, it in enumerate(wrappers) for key, value in _settings(it).items()}
    captured = {key: value for key, value in (_captured(named) | settings).items() if isinstance(value, _SCALARS)}
    _refuse_collision(name, captured, wrappers, settings)

    def key_of(*args: object, **kwargs: object) -> str:
        bound = signature.bind(*args, **kwargs)
        bound.apply_defaults()
        digest = hashlib.sha256(_canonical(captured | bound.arguments).encode()).hexdigest()[:32]
        return f"cached/{name}/{digest}"

    return key_of


def _module_of(function: FunctionType) -> str:
    """Returns the name of a function's module. The main module is named after the way in which it was started."""
    if function.__module__ not in ("__main__", "__mp_main__"):
        return function.__module__

    spec = function.__globals__.get("__spec__")
    if spec is not None and spec.parent:
        return str(spec.name)

    file = Path(function.__code__.co_filename)
    return f"{file.absolute().parent.name}.__main__" if file.stem == "__main__" else file.stem


def _wrappers(function: Any, named: FunctionType) -> list[object]:
    """Returns the callables around `named` that have taken its name, outermost first."""
    wrappers = []
    while function is not named:
        wrappers.append(function)
        function = function.__wrapped__
    return wrappers


def _captured(function: FunctionType) -> dict[str, object]:
    """Returns the present values of the enclosing functions' variables that a function uses."""
    captured = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        # A variable may have no value yet.
        with contextlib.suppress(ValueError):
            captured[name] = cell.cell_contents
    return captured


def _settings(wrapper: object) -> dict[str, object]:
    """Returns the values with which a wrapper was made."""
    if isinstance(wrapper, FunctionType):
        return _captured(wrapper) | _by_position(wrapper.__defaults__ or ()) | (wrapper.__kwdefaults__ or {})
    if isinstance(wrapper, functools.partial):
        return _by_position(wrapper.args) | wrapper.keywords
    attributes = getattr(wrapper, "__dict__", {})
    return {name: value for name, value in attributes.items() if not name.startswith("__")}


def _by_position(values: tuple[object, ...]) -> dict[str, object]:
    return {str(position): value for position, value in enumerate(values)}


def _refuse_collision(
    name: str, captured: Mapping[str, object], wrappers: list[object], settings: dict[str, object]
) -> None:
    """Raises `TypeError` if this process has given the same keys to a function that is known to be another."""
    kinds = [it.__code__.co_name if isinstance(it, FunctionType) else type(it).__name__ for it in wrappers]
    traits = {"wrappers": _Trait(kinds, _canonical(kinds))}
    for key, value in settings.items():
        with contextlib.suppress(TypeError, RecursionError):
            traits[key] = _Trait(value, _canonical(value))

    first = _first_traits(name, _canonical(captured))
    for key, trait in traits.items():
        earlier = first.setdefault(key, trait)
        if earlier.value is not trait.value and earlier.text != trait.text:
            raise TypeError(f"two different functions named {name} would share their results. Pass key= to cached()")


class _Trait(NamedTuple):
    """A plain value that belongs to a wrapper, and its text at the time of the decoration. It may change later."""

    value: object
    text: str


@functools.lru_cache(maxsize=4096)
def _first_traits(name: str, captured: str) -> dict[str, _Trait]:
    """Returns the place for the traits of the first function with these keys."""
    return {}


def _canonical(value: object) -> str:
    """Returns a text that identifies a function's argument in every process."""
    kind = type(value)
    if kind in _SCALARS:
        return repr(value)
    if isinstance(value, _SCALARS):
        # A subclass may mask its value in its own `repr`, as types for secrets do.
        base: Any = next(it for it in _SCALARS if isinstance(value, it))
        module = kind.__module__.replace("__mp_main__", "__main__")
        return f"{module}.{kind.__qualname__}({base.__repr__(value)},{repr(value)!r})"
    if isinstance(value, list | tuple):
        return f"{type(value).__name__}({','.join(map(_canonical, value))})"
    if isinstance(value, set | frozenset):
        return f"set({','.join(sorted(map(_canonical, value)))})"
    if isinstance(value, dict):
        return f"dict({','.join(sorted(map(_canonical, value.items())))})"
    raise TypeError(f"an argument of type {type(value).__name__} cannot be part of a cache key. Pass key= to cached()")
