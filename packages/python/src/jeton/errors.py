"""What can go wrong with a call, by what a caller can do about it.

A *refusal* is no error, but an answer of the cluster: a `Refusal`. For an exception instead, call
`unwrap`. An error means that there was no answer.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple


class Violation(NamedTuple):
    """A field that is wrong."""

    field: str
    """Its path, as in the request: `token.family_id`."""
    problem: str
    """What is wrong and what to do. Never the value."""


class Error(Exception):
    """A call gave no answer."""

    reason = "FAILED"
    """For programs: upper case, stable. Those of the server stand in its reference of requests."""
    retriable = False
    """Whether the same call may succeed later."""
    outcome_known = True
    """Whether it certainly did not happen. If not, it may have happened, or may still."""
    request_id: bytes | None = None
    """The name under which it was tried. Give it to the same call, and nothing happens twice."""

    def __reduce__(self) -> tuple[Callable[..., Error], tuple[Any, ...], dict[str, Any]]:
        # Other processes get it, as from a pool of workers. Some are made of more than their words.
        return _unpickled, (type(self), *self.args), self.__dict__


def _unpickled(kind: type[Error], *args: Any) -> Error:
    return kind.__new__(kind, *args)


class InvalidRequest(Error, ValueError):
    """The request itself is wrong; nothing happened. Repair it."""

    reason = "INVALID_REQUEST"

    def __init__(self, violations: Iterable[Violation]) -> None:
        self.violations = list(violations)
        """Every field that was found wrong."""
        super().__init__("; ".join(f"{field} {problem}" for field, problem in self.violations))


def invalid(field: str, problem: str) -> InvalidRequest:
    """The error for one wrong field."""
    return InvalidRequest([Violation(field, problem)])


def mistyped(field: str, value: object, wanted: str) -> InvalidRequest:
    """The error for a value of the wrong type."""
    return invalid(field, f"has the type {type(value).__name__}: pass {wanted}")


def encoded(text: str, field: str = "text") -> bytes:
    """A text in UTF-8.

    Raises `InvalidRequest` if it has half of a character, as JSON from anywhere may, or is no text,
    as a database's numbers.
    """
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise invalid(field, "has half of a character: send UTF-8") from None
    except AttributeError:
        raise mistyped(field, text, "a str") from None


def as_bytes(value: str | bytes, field: str) -> bytes:
    """Bytes as they are, or a text in UTF-8. Raises `InvalidRequest` for anything else."""
    try:
        # `bytes` alone makes zeros of a number.
        return encoded(value, field) if isinstance(value, str) else bytes(memoryview(value))
    except TypeError:
        raise mistyped(field, value, "bytes or a str") from None


class DeadlineExceeded(Error, TimeoutError):
    """The deadline came before there was an answer."""

    reason = "DEADLINE_EXCEEDED"
    retriable = True


class Unavailable(Error, ConnectionError):
    """No node could be reached; nothing happened."""

    reason = "UNREACHABLE"
    retriable = True


class Overloaded(Error):
    """Faster than a limit allows; nothing happened."""

    reason = "OVERLOADED"
    retriable = True
    retry_after: float | None = None
    """Seconds to wait, if the cluster named them."""


class Denied(Error):
    """This client may not do that."""

    reason = "DENIED"


class ProtocolError(Error):
    """The answer makes no sense: a bug there or here, or different versions."""

    reason = "MALFORMED_RESPONSE"
    outcome_known = False


class SealError(Error, ValueError):
    """What was sealed doesn't open: it was changed, or it is for others."""

    reason = "SEAL_UNREADABLE"
    outcome_known = False


class LeaseLost(Error):
    """The lease has ended: another one may have the lock."""

    reason = "LEASE_LOST"
