"""A connection to one node, for both kinds of I/O.

`asynchronous` and `blocking` send, receive and wait; all else is here.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from contextlib import AbstractContextManager
from time import monotonic
from typing import Protocol

from jeton._transport.failure import CallError, Code, Failed, Failure, Lost, NotSent, TimedOut
from jeton._transport.http2 import Connection, Sink
from jeton._transport.identity import Shown
from jeton._transport.pipeline import Pipeline, Request, Slot
from jeton._transport.settings import Address, Settings
from jeton._version import __version__
from jeton._wire import messages as m
from jeton._wire.codec import WireError

_STATUS = "/jeton.admin.v1.ClusterService/GetStatus"
BROKEN = (Code.UNAVAILABLE, Code.CANCELLED, Code.UNKNOWN, Code.INTERNAL)
"""Codes that were made up on the way if no reason came with them."""


class Waiter(Protocol):
    """A caller that waits, once."""

    def wake(self) -> None:
        """What is waited for is there."""


class Link(ABC):
    """A connection to one node."""

    def __init__(self, address: Address, settings: Settings, shown: Shown) -> None:
        headers = [(b"user-agent", f"jeton-python/{__version__}".encode())]
        if shown.authorization is not None:
            headers.append((b"authorization", shown.authorization))
        if settings.cluster and address not in settings.addresses:
            headers.append((b"jeton-cluster", settings.cluster.hex().encode()))
        self.address = address
        self.settings = settings
        self.shown = shown
        self.http = Connection("https" if shown.context else "http", str(address), headers)
        self.pipeline: Pipeline | None = None
        self.is_met = False
        """Whether the node was asked for its cluster and members."""
        self.broken = ""
        """Why it is over, once it is."""

    @property
    def is_open(self) -> bool:
        """Whether operations can still be sent through it."""
        pipeline = self.pipeline
        return (
            pipeline is not None and pipeline.is_open and not self.broken and not self.http.leaving
        )

    @property
    def waits(self) -> Failure | None:
        """The answer of a node that waits for its cluster: it still returns its status."""
        refused = self.pipeline.refused if self.pipeline else None
        return refused if refused and refused.reason == "NOT_STARTED" else None

    @property
    def is_outdated(self) -> bool:
        """Whether another one would show a newer key or certificate."""
        try:
            return self.settings.shown(self.address) != self.shown
        except NotSent:
            return False

    async def start(self, deadline: float) -> None:
        """Opens the pipeline, and waits until the node has accepted it.

        A stopped process accepts connections, too. Raises `NotSent`.
        """
        waiter = self.waiter()
        with self.lock:
            self.pipeline = Pipeline(self.http, waiter.wake)
        self.flush()
        await self.wait(waiter, deadline)
        refused = self.pipeline.refused
        if refused is not None and refused.is_denial:
            raise Failed(refused)
        if not self.is_open and self.waits is None:
            raise NotSent(self.broken or self.pipeline.refused_why())
        if not self.pipeline.has_begun and self.waits is None:
            raise NotSent("it did not answer in time")

    async def call(self, request: Request, deadline: float) -> bytes:
        """One attempt at an operation.

        Raises `CallError`: what came instead of an answer.
        """
        pipeline = self.pipeline
        if pipeline is None or self.broken:
            raise NotSent(self.broken or "the connection is not open")
        if not pipeline.is_open and self.waits is not None:
            raise Failed(self.waits)
        waiter = self.waiter()
        slot = Slot(request, deadline, waiter.wake)
        with self.lock:
            pipeline.submit(slot)
        try:
            self.flush()
            if slot.answer is None:
                await self.wait(waiter, deadline)
        finally:
            pipeline.drop(slot)
        answer = slot.answer
        if answer is None:
            raise TimedOut(sent=slot.sent > 0)
        if isinstance(answer, CallError):
            raise answer
        return answer

    async def ask(self, path: str, message: bytes, deadline: float) -> bytes:
        """A call of its own, with one question and one answer.

        Raises `CallError`.
        """
        call = Call(self, path, message, deadline - monotonic())
        try:
            answer = await call.next(deadline)
        except Failed as error:
            failure = error.failure
            if failure.reason == "TRANSPORT" and failure.code in BROKEN:
                raise Lost(failure.message) from None
            raise
        finally:
            call.cancel()
        if answer is None:
            raise Lost("the call ended without an answer")
        return answer

    async def status(self, deadline: float) -> m.GetStatusResponse:
        """What the node reports of itself and its cluster. Raises `CallError`."""
        try:
            return m.GetStatusResponse.decode(await self.ask(_STATUS, b"", deadline))
        except WireError as error:
            raise Lost(str(error)) from None

    def end(self, why: str) -> None:
        """Ends all calls on the connection. With `lock` held."""
        if not self.broken:
            self.broken = why
            self.http.close(Failure(Code.UNAVAILABLE, why))

    lock: AbstractContextManager[object]
    """Held while the protocol's state is touched."""

    @abstractmethod
    def waiter(self) -> Waiter:
        """A caller that is about to wait."""

    @abstractmethod
    async def wait(self, waiter: Waiter, deadline: float) -> bool:
        """Waits until they are woken. False: the deadline came first."""

    @abstractmethod
    def flush(self) -> None:
        """Sends what is to be sent."""

    @abstractmethod
    def close(self) -> None:
        """Ends the connection."""

    @abstractmethod
    def abandon(self) -> None:
        """Drops a connection whose user is gone, or in another process. Any thread may do it."""


class Call(Sink):
    """A call with a stream of its own."""

    def __init__(self, link: Link, path: str, message: bytes, timeout: float | None = None) -> None:
        """Begins it. With a `timeout` this is the only request; without one, more may follow."""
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
        """Ends it, if it hasn't ended."""
        with self._link.lock:
            self._link.http.cancel(self._stream)
        if not self._link.broken:
            self._link.flush()

    async def next(self, deadline: float) -> bytes | None:
        """The next message; `None`: that was all.

        Raises `Failed` if the call ended with a failure, and `TimedOut`.
        """
        while True:
            waiter = self._link.waiter()
            with self._link.lock:
                if self._messages:
                    return self._messages.popleft()
                if self._has_ended:
                    if self._failure is not None:
                        raise Failed(self._failure)
                    return None
                self._waiter = waiter
            if not await self._link.wait(waiter, deadline):
                raise TimedOut(sent=True)

    def _wake(self) -> None:
        waiter, self._waiter = self._waiter, None
        if waiter is not None:
            waiter.wake()

    def received(self, message: bytes) -> None:
        """Keeps a message until it is asked for."""
        self._messages.append(message)
        self._wake()

    def ended(self, failure: Failure | None) -> None:
        """Nothing more will come."""
        self._has_ended, self._failure = True, failure
        self._wake()
