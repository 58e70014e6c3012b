"""The settings in `broker_transport_options` and `result_backend_transport_options`."""

import difflib
from collections.abc import Mapping
from typing import Any, NamedTuple

from celery.exceptions import ImproperlyConfigured
from celery.utils.serialization import strtobool

from .._values import seconds


class Options(NamedTuple):
    session_ttl: float = 10
    deadline: float = 5
    priority_zero_first: bool = False
    large_payloads: bool = False


def parse_options(given: Mapping[str, Any]) -> Options:
    """Ignores unknown names, which may be Celery's or kombu's own, unless they look like a misspelling."""
    if given.get("global_keyprefix"):
        raise ImproperlyConfigured("global_keyprefix has no effect here. Write the URL as tercet://HOST/PREFIX")
    values: dict[str, Any] = {}
    for name, value in given.items():
        if name in Options._fields:
            values[name] = _parse(name, value)
        elif similar := difflib.get_close_matches(str(name).lower(), Options._fields, n=1, cutoff=0.85):
            raise ImproperlyConfigured(f"unknown transport option {name!r}. Did you mean {similar[0]!r}?")
    return Options(**values)


def _parse(name: str, value: Any) -> float | bool:
    is_flag = isinstance(Options._field_defaults[name], bool)
    try:
        return bool(strtobool(value)) if is_flag else float(seconds(value))
    except (TypeError, ValueError):
        expected = "true or false" if is_flag else "a number of seconds"
        raise ImproperlyConfigured(f"the transport option {name} must be {expected}; got {value!r}") from None
