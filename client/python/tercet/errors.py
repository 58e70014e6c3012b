"""The exceptions. After `OutcomeUnknown` or `BulkError` a call may have been applied. After any other it was not."""


class TercetError(Exception):
    """The base of all exceptions of this package."""

    code: str | None = None
    """The error code of the protocol, such as `lock-timeout`, if there is one."""


class Refused(TercetError):
    """The cluster refused the call. `code` gives the reason."""


class LockUnavailable(Refused):
    """The lock or the permits were not granted within the wait time."""


class Deadlock(Refused):
    """The transaction is the youngest in a deadlock cycle. End it, and begin a new one."""


class LockLost(Refused):
    """The lock is no longer held: its session ended, its lease expired, or it was revoked."""


class VersionMismatch(Refused):
    """The key did not meet the write's condition."""

    version: int | None = None
    """The key's current version, or `None` if the key does not exist."""


class DeliveryLost(Refused):
    """The delivery has ended, and another consumer may have the message."""


class ChangesForgotten(Refused):
    """A watch fell behind the retained history. Start a new watch, then read the keys again."""


class AccessDenied(Refused):
    """The credential is missing, expired or revoked, or it lacks a permission."""


class DeadlineExceeded(TercetError, TimeoutError):
    """The deadline passed, and the call was not applied."""


class OutcomeUnknown(TercetError):
    """The call may or may not have been applied. Check the state before retrying."""


class BulkError(TercetError):
    """Some or all items of `get_many`, `put_many` or `send_many` failed. The others succeeded."""

    results: list[object]
    """For each item, in order, its result or its `TercetError`."""


class SessionLost(TercetError):
    """The session ended, with all its locks and deliveries. The next call opens a new one."""


class WritesLost(TercetError):
    """A near cache could not write back some of its keys in time."""


class ConnectError(TercetError, ConnectionError):
    """No node could be reached."""


class InvalidArgument(TercetError, ValueError):
    """An argument is out of range. Nothing was sent."""


class TooManyCalls(TercetError):
    """The client has too many open calls. Nothing was sent."""


class Closed(TercetError):
    """The client is closed, or the guard was released."""


class Forked(TercetError):
    """The guard, message, transaction or watch belongs to the parent of this process."""


_CODES: dict[type[Refused], tuple[str, ...]] = {
    LockUnavailable: ("lock-held", "lock-timeout", "waiters-full"),
    Deadlock: ("deadlock",),
    LockLost: ("guard-stale", "not-holder", "stale-fence", "taken"),
    VersionMismatch: ("key-unknown", "version-mismatch"),
    DeliveryLost: ("message-unknown", "not-consumer", "stale-delivery"),
    ChangesForgotten: ("changes-forgotten",),
    AccessDenied: ("credential-expired", "credential-missing", "credential-revoked", "not-allowed"),
}

# The native module finds its exceptions here, by name or by code.
_CLASSES = {name: it for name, it in globals().items() if isinstance(it, type)}
_CLASSES |= {code: subclass for subclass, codes in _CODES.items() for code in codes}
