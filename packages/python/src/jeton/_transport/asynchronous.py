"""The asyncio implementation of the transport."""

from __future__ import annotations

import asyncio
import socket
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import nullcontext, suppress
from functools import partial
from time import monotonic
from typing import Any, TypeVar, cast

from jeton._transport import addresses
from jeton._transport.failure import NotSent
from jeton._transport.identity import Credentials
from jeton._transport.link import Link, Waiter
from jeton._transport.runtime import SHUTDOWN_TIMEOUT, Cancel, Runtime, Signal
from jeton._transport.settings import Address, Settings
from jeton._wire.codec import WireError

T = TypeVar("T")


class _Waiter:
    __slots__ = ("future",)

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.future: asyncio.Future[bool] = loop.create_future()

    def wake(self, in_time: bool = True) -> None:
        if not self.future.done():
            self.future.set_result(in_time)

    async def wait(self, seconds: float) -> bool:
        timer = self.future.get_loop().call_later(seconds, self.wake, False)
        try:
            return await self.future
        finally:
            timer.cancel()


class AsyncLink(Link, asyncio.Protocol):
    """A connection driven by the event loop."""

    lock = nullcontext()

    def __init__(self, address: Address, settings: Settings, credentials: Credentials) -> None:
        super().__init__(address, settings, credentials)
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._is_flush_scheduled = False
        self._has_received = True
        self._timer: asyncio.TimerHandle | None = None

    def waiter(self) -> _Waiter:
        return _Waiter(self._loop)

    async def wait(self, waiter: Waiter, deadline: float) -> bool:
        assert isinstance(waiter, _Waiter)
        return waiter.future.done() or await waiter.wait(deadline - monotonic())

    def flush(self) -> None:
        """Writes queued data to the socket.

        If several operations are in flight, the write waits for the next event loop iteration, so
        that they can share one message.
        """
        pipeline = self.pipeline
        if self.http.out or pipeline is None or len(pipeline.slots) < 2:
            self._send()
        elif not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._loop.call_soon(self._send)

    def _send(self) -> None:
        self._is_flush_scheduled = False
        if self.pipeline is not None:
            self.pipeline.flush()
        out = self.http.out
        if out and self._transport is not None and not self.broken:
            self._transport.write(bytes(out))
            out.clear()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # Use `cast` instead of a type check, because uvloop's transports do not inherit from
        # `asyncio.Transport`.
        self._transport = cast(asyncio.Transport, transport)
        self._timer = self._loop.call_later(self.settings.keep_alive, self._check_keep_alive)

    def data_received(self, data: bytes) -> None:
        self._has_received = True
        try:
            self.http.receive(data)
        except WireError as error:
            self._abort(str(error))
        if self.http.out:
            self._send()

    def connection_lost(self, exc: Exception | None) -> None:
        self._abort(str(exc) if exc else "the node closed the connection")

    def _check_keep_alive(self) -> None:
        """Pings the node if requests are pending and no data has arrived since the last check.

        Disconnects if the previous ping is still unacknowledged.
        """
        keep_alive = self.settings.keep_alive
        self._timer = self._loop.call_later(keep_alive, self._check_keep_alive)
        if self._has_received:
            self._has_received = False
        elif self.http.pinged:
            self._abort(f"the node did not respond to a ping within {keep_alive} s")
        elif self.pipeline is not None and self.pipeline.slots:
            self.http.ping()
            self._send()

    def _abort(self, reason: str) -> None:
        self.end(reason)
        if self._timer is not None:
            self._timer.cancel()
        if self._transport is not None and not self._loop.is_closed():
            self._transport.abort()

    def close(self) -> None:
        self._abort("the client was closed")

    def abandon(self) -> None:
        # Ignore the `RuntimeError` of a closed event loop. Its connections have already ended.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self.close)


class _Signal(Signal):
    """An event flag that a task can still wait for while the event loop shuts down.

    The class does not use `asyncio.wait_for`, because that function starts a helper task, which
    `asyncio.run` would cancel at exit.
    """

    def __init__(self) -> None:
        self._is_set = False
        self._waiting: set[_Waiter] = set()

    def set(self) -> None:
        self._is_set = True
        for waiter in self._waiting:
            waiter.wake()

    def clear(self) -> None:
        self._is_set = False

    async def wait(self, seconds: float) -> bool:
        if self._is_set:
            return True
        waiter = _Waiter(asyncio.get_running_loop())
        self._waiting.add(waiter)
        try:
            return await waiter.wait(seconds)
        finally:
            self._waiting.discard(waiter)


class _ShieldedTask(asyncio.Task[T]):
    """A task that delays the shutdown of its event loop.

    At exit, `asyncio.run` cancels the remaining tasks while the loop is stopped, and then awaits
    them. This task defers such a cancellation, so that its work can finish first. Cancellations
    from a running loop, such as timeouts, work as usual.
    """

    def cancel(self, msg: Any | None = None) -> bool:
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            self.get_loop().call_later(SHUTDOWN_TIMEOUT, super().cancel)
            return False
        return super().cancel(msg)


def _close_late(pending_socket: Future[socket.socket]) -> None:
    """Closes a socket that finished connecting after its caller stopped waiting."""
    if pending_socket.exception() is None:
        pending_socket.result().close()


async def _socket_to(address: Address, seconds: float) -> socket.socket:
    """Connects in a thread, because DNS resolution blocks.

    A dedicated daemon thread works even if the loop's executor is full, and never delays exit.
    """
    pending_socket: Future[socket.socket] = Future()
    pending_socket.set_running_or_notify_cancel()

    def connect_socket() -> None:
        try:
            pending_socket.set_result(addresses.connect(address.host, address.port, seconds))
        except Exception as error:
            pending_socket.set_exception(error)

    threading.Thread(target=connect_socket, name="jeton-connect", daemon=True).start()
    try:
        return await asyncio.wrap_future(pending_socket)
    except asyncio.CancelledError:
        pending_socket.add_done_callback(_close_late)
        raise


class AsyncRuntime(Runtime):
    """A runtime backed by the running event loop."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    def loop(self) -> asyncio.AbstractEventLoop | None:
        try:
            return asyncio.get_running_loop()
        except RuntimeError:
            return None

    def post(
        self, loop: asyncio.AbstractEventLoop, work: Callable[[], Coroutine[Any, Any, None]]
    ) -> None:
        # Ignore the `RuntimeError` of a closed event loop. Its connections have already ended, so
        # `work` has nothing left to close.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(partial(self.start, work, "jeton-closing", shielded=True))

    def abandon(self) -> None:
        # This method runs in the child process after a fork. Forget the inherited tasks, because
        # they belong to the event loop of the parent process.
        self._tasks = set()

    async def _open_link(self, address: Address, settings: Settings, deadline: float) -> Link:
        loop = asyncio.get_running_loop()
        credentials = settings.credentials(address)
        remaining = max(0.001, deadline - monotonic())

        async def connecting() -> AsyncLink:
            _, link = await loop.create_connection(
                lambda: AsyncLink(address, settings, credentials),
                sock=await _socket_to(address, remaining),
                ssl=credentials.context,
                server_hostname=credentials.server_name if credentials.context else None,
            )
            return link

        # Work that must finish during shutdown, such as saving a refreshed token, may still need to
        # connect. Before Python 3.12, `wait_for` wraps a coroutine in a task, and `asyncio.run`
        # cancels that task at exit. So pass a `_ShieldedTask`, which defers the cancellation.
        work = (
            connecting() if sys.version_info >= (3, 12) else _ShieldedTask(connecting(), loop=loop)
        )
        try:
            return await asyncio.wait_for(work, remaining)
        except asyncio.TimeoutError:
            raise NotSent("it did not answer in time") from None

    def signal(self) -> Signal:
        return _Signal()

    def start(
        self, work: Callable[[], Coroutine[Any, Any, None]], name: str, *, shielded: bool = False
    ) -> Cancel:
        loop = asyncio.get_running_loop()
        create = partial(_ShieldedTask, loop=loop) if shielded else loop.create_task
        task = create(work(), name=name)
        # Keep a reference, because the event loop holds only weak references to tasks.
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task.cancel
