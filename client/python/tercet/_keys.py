"""The default keys of `cached`, which are the same in every process."""

import contextlib
import datetime
import decimal
import enum
import hashlib
import inspect
import uuid
from collections.abc import Callable
from pathlib import Path
from types import FunctionType
from typing import Any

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
    is_script = named.__module__ in ("__main__", "__mp_main__")
    module = Path(named.__code__.co_filename).stem if is_script else named.__module__
    signature, captured = inspect.signature(function), _captured_scalars(named)

    def key_of(*args: object, **kwargs: object) -> str:
        bound = signature.bind(*args, **kwargs)
        bound.apply_defaults()
        digest = hashlib.sha256(_canonical(captured | bound.arguments).encode()).hexdigest()[:32]
        return f"cached/{module}.{named.__qualname__}/{digest}"

    return key_of


def _captured_scalars(function: FunctionType) -> dict[str, object]:
    """The present values of the enclosing functions' variables that it uses. They distinguish a factory's functions."""
    captured = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        # A variable may have no value yet.
        with contextlib.suppress(ValueError):
            captured[name] = cell.cell_contents
    return {name: value for name, value in captured.items() if isinstance(value, _SCALARS)}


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
