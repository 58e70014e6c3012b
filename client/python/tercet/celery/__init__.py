"""A broker and a result backend for Celery: `Celery(broker="tercet://host", backend="tercet://host")`.

It needs the package's extra `celery`. Celery finds both by their URLs, so programs need not import this module.
"""

from .. import _kombu  # noqa: F401
from ._backend import Backend
from ._cluster import TooLarge
from ._transport import Transport

__all__ = ["Backend", "TooLarge", "Transport"]
