"""What comes instead of an answer."""

from __future__ import annotations

import base64
import binascii
from contextlib import suppress
from dataclasses import dataclass, field
from enum import IntEnum
from urllib.parse import unquote

from jeton import errors
from jeton._transport.hpack import Headers
from jeton._wire import messages as m
from jeton._wire.codec import WireError


class Code(IntEnum):
    """The codes of gRPC."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


# What a proxy's answer means, by its HTTP status.
_HTTP = {
    400: Code.INTERNAL, 401: Code.UNAUTHENTICATED, 403: Code.PERMISSION_DENIED,
    404: Code.UNIMPLEMENTED, **dict.fromkeys((429, 502, 503, 504), Code.UNAVAILABLE),
}  # fmt: skip


@dataclass(slots=True)
class Failure:
    """A failed call, in the server's words."""

    code: int
    message: str
    reason: str = "TRANSPORT"
    """For programs. TRANSPORT: the error has no details of the server, so it arose on the way."""
    retry_after: float | None = None
    not_executed: bool = False
    violations: list[tuple[str, str]] = field(default_factory=list)
    metadata: dict[str, str] = field(default_factory=dict)

    @classmethod
    def of_operation(cls, data: bytes) -> Failure:
        """Reads a failure of the pipeline."""
        it = m.Failure.decode(data)
        after = it.retry_after_ms
        return cls(
            code=it.code,
            message=it.message,
            reason=it.reason,
            retry_after=None if after is None else after / 1000,
            not_executed=it.not_executed,
            violations=[(violation.field, violation.description) for violation in it.violations],
            metadata=it.metadata,
        )

    @classmethod
    def of_headers(cls, headers: Headers) -> Failure | None:
        """Reads the end of a single call; `None` if it succeeded."""
        found = dict(headers)
        status = found.get(b"grpc-status")
        if status is None:
            http = found.get(b":status", b"")
            code: int = _HTTP.get(int(http) if http.isdigit() else 0, Code.UNKNOWN)
            return cls(code, f"this is no gRPC: HTTP status {http.decode('ascii', 'replace')}")
        code = int(status) if status.isdigit() else Code.UNKNOWN
        if code == Code.OK:
            return None
        words = unquote(found.get(b"grpc-message", b"").decode("ascii", "replace"))
        failure = cls(code, words)
        # The code and the words are good without them.
        with suppress(WireError, binascii.Error):
            failure._add_details(found.get(b"grpc-status-details-bin", b""))
        return failure

    @property
    def is_denial(self) -> bool:
        """Whether the node doesn't let this client in."""
        return self.code in (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED)

    def error(self) -> errors.Error:
        """As the caller gets it."""
        error: errors.Error
        if self.violations:
            error = errors.InvalidRequest(errors.Violation(*it) for it in self.violations)
        elif self.code == Code.RESOURCE_EXHAUSTED:
            error = errors.Overloaded(self.message)
            error.retry_after = self.retry_after
        elif self.is_denial:
            error = errors.Denied(self.message)
        else:
            name = Code(self.code).name if 0 <= self.code < len(Code) else "UNKNOWN"
            error = errors.Error(f"{self.message} ({name})")
        error.reason = self.reason
        return error

    def _add_details(self, encoded: bytes) -> None:
        status = m.Status.decode(base64.b64decode(encoded + b"=" * (-len(encoded) % 4)))
        self.message = status.message or self.message
        for detail in status.details:
            kind = detail.type_url.rpartition("/")[2]
            if kind == "google.rpc.ErrorInfo":
                info = m.ErrorInfo.decode(detail.value)
                if info.domain != "jeton":
                    continue
                self.reason, self.metadata = info.reason, info.metadata
                self.not_executed = self.metadata.pop("not_executed", "") == "true"
            elif kind == "google.rpc.RetryInfo":
                delay = m.RetryInfo.decode(detail.value).retry_delay
                if delay is not None:
                    self.retry_after = delay.seconds + delay.nanos / 1e9
            elif kind == "google.rpc.BadRequest":
                for it in m.BadRequest.decode(detail.value).field_violations:
                    self.violations.append((it.field, it.description))


class CallError(Exception):
    """One attempt at an operation gave no answer."""


class NotSent(CallError):
    """The operation never left this client."""


class Lost(CallError):
    """The operation left, and its connection broke."""


class TimedOut(CallError):
    """The attempt's time is over."""

    def __init__(self, sent: bool) -> None:
        super().__init__("no answer in time")
        self.sent = sent


class Full(CallError):
    """Too many operations are outstanding to send one more."""


class Failed(CallError):
    """The cluster reports that it failed."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure.message)
        self.failure = failure
