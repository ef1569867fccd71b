"""Connection logic shared by the `asynchronous` and `blocking` transports."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from contextlib import AbstractContextManager
from time import monotonic
from typing import Protocol

from jeton._transport.failure import (
    CallError,
    CallFailed,
    Code,
    ConnectionLost,
    Failure,
    NotSent,
    TimedOut,
)
from jeton._transport.http2 import Connection, Sink
from jeton._transport.identity import Credentials
from jeton._transport.pipeline import PendingOperation, Pipeline, Request
from jeton._transport.settings import Address, Settings
from jeton._version import __version__
from jeton._wire import messages as m
from jeton._wire.codec import WireError

_STATUS_PATH = "/jeton.admin.v1.ClusterService/GetStatus"
TRANSPORT_CODES = (Code.UNAVAILABLE, Code.CANCELLED, Code.UNKNOWN, Code.INTERNAL)
"""gRPC status codes that count as a transport failure if the response has no Jeton reason."""


class Waiter(Protocol):
    """A one-shot notification for a waiting caller."""

    def wake(self) -> None:
        """Wakes the caller."""


class Link(ABC):
    """A connection to one node."""

    def __init__(self, address: Address, settings: Settings, credentials: Credentials) -> None:
        headers = [(b"user-agent", f"jeton-python/{__version__}".encode())]
        if credentials.authorization is not None:
            headers.append((b"authorization", credentials.authorization))
        if settings.cluster and address not in settings.addresses:
            headers.append((b"jeton-cluster", settings.cluster.hex().encode()))

        self.address = address
        self.settings = settings
        self.credentials = credentials
        self.http = Connection("https" if credentials.context else "http", str(address), headers)
        self.pipeline: Pipeline | None = None
        self.has_discovered_members = False
        """Whether the member list has been requested on this connection."""
        self.broken = ""
        """The reason why the connection closed, or empty while it is open."""

    @property
    def is_open(self) -> bool:
        """Whether the connection accepts new operations."""
        pipeline = self.pipeline
        return (
            pipeline is not None
            and pipeline.is_open
            and not self.broken
            and not self.http.goaway_reason
        )

    @property
    def not_started(self) -> Failure | None:
        """The `NOT_STARTED` failure if the node belongs to no cluster yet, otherwise None."""
        refused = self.pipeline.refused if self.pipeline else None
        return refused if refused and refused.reason == "NOT_STARTED" else None

    @property
    def is_outdated(self) -> bool:
        """Whether the API key or certificate has changed since the connection was opened."""
        try:
            return self.settings.credentials(self.address) != self.credentials
        except NotSent:
            return False

    async def start(self, deadline: float) -> None:
        """Opens the pipeline, and waits until the node has accepted it.

        An established TCP connection does not show that the node works, because the kernel also
        accepts connections for a paused process. Raises `NotSent`, or `CallFailed` if the node
        rejects the credentials.
        """
        waiter = self.waiter()
        with self.lock:
            self.pipeline = Pipeline(self.http, waiter.wake)

        self.flush()
        await self.wait(waiter, deadline)
        refused = self.pipeline.refused
        if refused is not None and refused.is_denial:
            raise CallFailed(refused)
        if not self.is_open and self.not_started is None:
            raise NotSent(self.broken or self.pipeline.close_reason())

        if not self.pipeline.has_begun and self.not_started is None:
            raise NotSent("it did not answer in time")

    async def call(self, request: Request, deadline: float) -> bytes:
        """Sends an operation once, on the shared stream. Raises `CallError` on failure."""
        pipeline = self.pipeline
        if pipeline is None or self.broken:
            raise NotSent(self.broken or "the connection is not open")
        if not pipeline.is_open and self.not_started is not None:
            raise CallFailed(self.not_started)

        waiter = self.waiter()
        slot = PendingOperation(request, deadline, waiter.wake)
        with self.lock:
            pipeline.submit(slot)

        try:
            self.flush()
            if slot.answer is None:
                await self.wait(waiter, deadline)
        finally:
            pipeline.drop(slot)

        response = slot.answer
        if response is None:
            raise TimedOut(sent=slot.sent > 0)
        if isinstance(response, CallError):
            raise response
        return response

    async def call_unary(self, path: str, message: bytes, deadline: float) -> bytes:
        """Makes a unary call on its own stream. Raises `CallError` on failure."""
        call = Call(self, path, message, deadline - monotonic())
        try:
            response = await call.next(deadline)
        except CallFailed as error:
            failure = error.failure
            if failure.reason == "TRANSPORT" and failure.code in TRANSPORT_CODES:
                raise ConnectionLost(failure.message) from None
            raise
        finally:
            call.cancel()

        if response is None:
            raise ConnectionLost("the call ended without an answer")
        return response

    async def status(self, deadline: float) -> m.GetStatusResponse:
        """Returns the node's cluster status. Raises `CallError` on failure."""
        try:
            return m.GetStatusResponse.decode(await self.call_unary(_STATUS_PATH, b"", deadline))
        except WireError as error:
            raise ConnectionLost(str(error)) from None

    def end(self, reason: str) -> None:
        """Fails all calls on the connection. The caller must hold `lock`."""
        if not self.broken:
            self.broken = reason
            self.http.close(Failure(Code.UNAVAILABLE, reason))

    lock: AbstractContextManager[object]
    """Protects the protocol state."""

    @abstractmethod
    def waiter(self) -> Waiter:
        """Creates a waiter for use with `wait`."""

    @abstractmethod
    async def wait(self, waiter: Waiter, deadline: float) -> bool:
        """Waits until `waiter` is woken. Returns False on timeout."""

    @abstractmethod
    def flush(self) -> None:
        """Writes queued data to the socket."""

    @abstractmethod
    def close(self) -> None:
        """Closes the connection."""

    @abstractmethod
    def abandon(self) -> None:
        """Drops a connection after garbage collection or a fork. Safe to call from any thread."""


class Call(Sink):
    """A gRPC call that has its own HTTP/2 stream, instead of using the shared pipeline stream."""

    def __init__(self, link: Link, path: str, message: bytes, timeout: float | None = None) -> None:
        """Starts the call, and sends its first message.

        If `timeout` is given, `message` is the call's only request, and the stream is half-closed
        after it.
        """
        self._link = link
        self._messages: deque[bytes] = deque()
        self._has_ended = False
        self._failure: Failure | None = None
        self._waiter: Waiter | None = None
        with link.lock:
            if link.broken:
                raise NotSent(link.broken)
            self._stream = link.http.open(path, self, timeout)
            link.http.send(self._stream, message)
            if timeout is not None:
                link.http.finish(self._stream)
        link.flush()

    def send(self, message: bytes) -> None:
        """Sends a message."""
        with self._link.lock:
            if not self._has_ended:
                self._link.http.send(self._stream, message)
        self._link.flush()

    def cancel(self) -> None:
        """Cancels the call if it is still running."""
        with self._link.lock:
            self._link.http.cancel(self._stream)
        if not self._link.broken:
            self._link.flush()

    async def next(self, deadline: float) -> bytes | None:
        """Returns the next message, or None at the end of the stream.

        Raises `CallFailed` if the call failed, and `TimedOut` at the deadline.
        """
        while True:
            waiter = self._link.waiter()
            with self._link.lock:
                if self._messages:
                    return self._messages.popleft()
                if self._has_ended:
                    if self._failure is not None:
                        raise CallFailed(self._failure)
                    return None
                self._waiter = waiter
            if not await self._link.wait(waiter, deadline):
                raise TimedOut(sent=True)

    def _wake(self) -> None:
        waiter = self._waiter
        self._waiter = None
        if waiter is not None:
            waiter.wake()

    def received(self, message: bytes) -> None:
        """Queues a message for `next`."""
        self._messages.append(message)
        self._wake()

    def ended(self, failure: Failure | None) -> None:
        """Records the end of the stream, and wakes the reader."""
        self._has_ended = True
        self._failure = failure
        self._wake()
