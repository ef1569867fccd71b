"""The library's exceptions.

An exception means that a call failed without a decision. If the cluster decides against a call, the
call returns a `Refusal`, which `unwrap` converts to an exception.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple


class Violation(NamedTuple):
    """An invalid field of a request."""

    field: str
    """The field's path, such as `token.family_id`."""
    problem: str
    """A description of the problem and its remedy. It never contains a secret."""


class Error(Exception):
    """The base class of the library's exceptions."""

    reason = "FAILED"
    """A stable, machine-readable cause. `docs/reference/requests.md` lists the server's values."""
    retriable = False
    """Whether the same call may succeed later."""
    outcome_known = True
    """True if the call certainly had no effect. False if it may have taken effect, or still may."""
    request_id: bytes | None = None
    """The ID of a failed write. Retry with this `request_id` to apply the write at most once."""

    def __reduce__(self) -> tuple[Callable[..., Error], tuple[Any, ...], dict[str, Any]]:
        # Worker pools pickle exceptions. Bypass `__init__`, whose signature varies by subclass.
        return _unpickled, (type(self), *self.args), self.__dict__


def _unpickled(kind: type[Error], *args: Any) -> Error:
    return kind.__new__(kind, *args)


class InvalidRequest(Error, ValueError):
    """An argument is invalid. Correct it before you retry."""

    reason = "INVALID_REQUEST"

    def __init__(self, violations: Iterable[Violation]) -> None:
        self.violations = list(violations)
        """The invalid fields."""
        super().__init__("; ".join(f"{field} {problem}" for field, problem in self.violations))


def invalid(field: str, problem: str) -> InvalidRequest:
    """Returns an `InvalidRequest` for one field."""
    return InvalidRequest([Violation(field, problem)])


def mistyped(field: str, value: object, wanted: str) -> InvalidRequest:
    """Returns an `InvalidRequest` for a value of the wrong type."""
    return invalid(field, f"has the type {type(value).__name__}: pass {wanted}")


def encoded(text: str, field: str = "text") -> bytes:
    """Encodes a string as UTF-8. Raises `InvalidRequest` for lone surrogates and other types."""
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise invalid(field, "contains a lone surrogate: pass valid Unicode") from None
    except AttributeError:
        raise mistyped(field, text, "a str") from None


def as_bytes(value: str | bytes, field: str) -> bytes:
    """Converts a buffer or a string to bytes. Raises `InvalidRequest` for other types."""
    try:
        # Convert through `memoryview`, which rejects integers. `bytes(3)` would silently return
        # three null bytes.
        return encoded(value, field) if isinstance(value, str) else bytes(memoryview(value))
    except TypeError:
        raise mistyped(field, value, "bytes or a str") from None


class DeadlineExceeded(Error, TimeoutError):
    """The call timed out. If `outcome_known` is False, it may have taken effect."""

    reason = "DEADLINE_EXCEEDED"
    retriable = True


class Unavailable(Error, ConnectionError):
    """No node could be reached. The call had no effect."""

    reason = "UNREACHABLE"
    retriable = True


class Overloaded(Error):
    """The call exceeded a rate or capacity limit."""

    reason = "OVERLOADED"
    retriable = True
    retry_after: float | None = None
    """Seconds to wait before retrying, if the cluster specified a delay."""


class Denied(Error):
    """The client's credentials are missing, invalid or lack the required role."""

    reason = "DENIED"


class ProtocolError(Error):
    """The response is malformed, because of a bug or incompatible versions."""

    reason = "MALFORMED_RESPONSE"
    outcome_known = False


class SealError(Error, ValueError):
    """Decryption failed, because the value was altered or the secret is wrong."""

    reason = "SEAL_UNREADABLE"
    outcome_known = False


class LeaseLost(Error):
    """The lease has ended, and another caller may hold the lock."""

    reason = "LEASE_LOST"
