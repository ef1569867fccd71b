"""gRPC failures, and the exceptions of a single attempt."""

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
    """gRPC status codes."""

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


# Maps the HTTP status of a proxy's response to a gRPC code.
_CODE_BY_HTTP_STATUS = {
    400: Code.INTERNAL, 401: Code.UNAUTHENTICATED, 403: Code.PERMISSION_DENIED,
    404: Code.UNIMPLEMENTED, **dict.fromkeys((429, 502, 503, 504), Code.UNAVAILABLE),
}  # fmt: skip


@dataclass(slots=True)
class Failure:
    """A failure as reported by the server."""

    code: int
    message: str
    reason: str = "TRANSPORT"
    """Machine-readable cause. `TRANSPORT` means that the server sent no error details."""
    retry_after: float | None = None
    not_executed: bool = False
    violations: list[tuple[str, str]] = field(default_factory=list)
    metadata: dict[str, str] = field(default_factory=dict)

    @classmethod
    def from_operation(cls, data: bytes) -> Failure:
        """Parses the failure of a pipelined operation."""
        message = m.Failure.decode(data)
        after = message.retry_after_ms
        return cls(
            code=message.code,
            message=message.message,
            reason=message.reason,
            retry_after=None if after is None else after / 1000,
            not_executed=message.not_executed,
            violations=[
                (violation.field, violation.description) for violation in message.violations
            ],
            metadata=message.metadata,
        )

    @classmethod
    def from_headers(cls, headers: Headers) -> Failure | None:
        """Parses the trailers of a call. Returns None if the call succeeded."""
        found = dict(headers)
        status = found.get(b"grpc-status")
        if status is None:
            http = found.get(b":status", b"")
            code: int = _CODE_BY_HTTP_STATUS.get(int(http) if http.isdigit() else 0, Code.UNKNOWN)
            return cls(
                code, f"the response is not gRPC: HTTP status {http.decode('ascii', 'replace')}"
            )

        code = int(status) if status.isdigit() else Code.UNKNOWN
        if code == Code.OK:
            return None

        message = unquote(found.get(b"grpc-message", b"").decode("ascii", "replace"))
        failure = cls(code, message)

        # Ignore malformed error details, because the status code and the message are still usable.
        with suppress(WireError, binascii.Error):
            failure._add_details(found.get(b"grpc-status-details-bin", b""))
        return failure

    @property
    def is_denial(self) -> bool:
        """Whether authentication or authorization failed."""
        return self.code in (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED)

    def error(self) -> errors.Error:
        """Converts the failure to a public exception."""
        error: errors.Error
        if self.violations:
            error = errors.InvalidRequest(
                errors.Violation(*violation) for violation in self.violations
            )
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
                self.reason = info.reason
                self.metadata = info.metadata
                self.not_executed = self.metadata.pop("not_executed", "") == "true"
            elif kind == "google.rpc.RetryInfo":
                delay = m.RetryInfo.decode(detail.value).retry_delay
                if delay is not None:
                    self.retry_after = delay.seconds + delay.nanos / 1e9
            elif kind == "google.rpc.BadRequest":
                for violation in m.BadRequest.decode(detail.value).field_violations:
                    self.violations.append((violation.field, violation.description))


class CallError(Exception):
    """An attempt at an operation failed."""


class NotSent(CallError):
    """The request was never sent."""


class ConnectionLost(CallError):
    """The connection broke after the request was sent."""


class TimedOut(CallError):
    """The attempt timed out."""

    def __init__(self, sent: bool) -> None:
        super().__init__("no answer in time")
        self.sent = sent


class PipelineFull(CallError):
    """The request was not sent, because the connection has too many operations in flight."""


class CallFailed(CallError):
    """The cluster reported a failure."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure.message)
        self.failure = failure
