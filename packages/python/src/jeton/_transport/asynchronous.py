"""Connections and waiting with asyncio."""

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
from jeton._transport.identity import Shown
from jeton._transport.link import Link, Waiter
from jeton._transport.runtime import PATIENCE, Cancel, Runtime, Signal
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
    """A connection whose bytes the event loop brings."""

    lock = nullcontext()

    def __init__(self, address: Address, settings: Settings, shown: Shown) -> None:
        super().__init__(address, settings, shown)
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._flushes = False
        self._has_received = True
        self._timer: asyncio.TimerHandle | None = None

    def waiter(self) -> _Waiter:
        return _Waiter(self._loop)

    async def wait(self, waiter: Waiter, deadline: float) -> bool:
        assert isinstance(waiter, _Waiter)
        return waiter.future.done() or await waiter.wait(deadline - monotonic())

    def flush(self) -> None:
        """Sends a single operation at once, several after all ready tasks have run."""
        pipeline = self.pipeline
        if self.http.out or pipeline is None or len(pipeline.slots) < 2:
            self._send()
        elif not self._flushes:
            self._flushes = True
            self._loop.call_soon(self._send)

    def _send(self) -> None:
        self._flushes = False
        if self.pipeline is not None:
            self.pipeline.flush()
        out = self.http.out
        if out and self._transport is not None and not self.broken:
            self._transport.write(bytes(out))
            out.clear()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # Those of uvloop are no subclass.
        self._transport = cast(asyncio.Transport, transport)
        self._timer = self._loop.call_later(self.settings.keep_alive, self._look)

    def data_received(self, data: bytes) -> None:
        self._has_received = True
        try:
            self.http.receive(data)
        except WireError as error:
            self._break(str(error))
        if self.http.out:
            self._send()

    def connection_lost(self, exc: Exception | None) -> None:
        self._break(str(exc) if exc else "the node closed the connection")

    def _look(self) -> None:
        """Leaves a node that owes answers and gives no sign of life."""
        keep_alive = self.settings.keep_alive
        self._timer = self._loop.call_later(keep_alive, self._look)
        if self._has_received:
            self._has_received = False
        elif self.http.pinged:
            self._break(f"the node gave no sign of life for {keep_alive} s")
        elif self.pipeline is not None and self.pipeline.slots:
            self.http.ping()
            self._send()

    def _break(self, why: str) -> None:
        self.end(why)
        if self._timer is not None:
            self._timer.cancel()
        if self._transport is not None and not self._loop.is_closed():
            self._transport.abort()

    def close(self) -> None:
        self._break("the client was closed")

    def abandon(self) -> None:
        # If the event loop has ended, its connections have, too.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self.close)


class _Signal(Signal):
    """Waits without a task: `asyncio.run` cancels all tasks in the end."""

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


class _Lasting(asyncio.Task[T]):
    """A task that the end of its event loop waits for.

    `asyncio.run` cancels the remaining tasks when its loop stands still, and then lets them run
    until all are done. Only that is ignored: a timeout, for example, cancels while the loop runs.
    """

    def cancel(self, msg: Any | None = None) -> bool:
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            self.get_loop().call_later(PATIENCE, super().cancel)
            return False
        return super().cancel(msg)


def _close_late(reaching: Future[socket.socket]) -> None:
    """Closes a connection that comes after its caller has given up."""
    if reaching.exception() is None:
        reaching.result().close()


async def _socket_to(address: Address, seconds: float) -> socket.socket:
    """Connects in a thread, which the look-up of the name needs.

    It is a thread of its own, as a program's jobs may occupy all those of the event loop, and the
    end of the process doesn't wait for it.
    """
    reaching: Future[socket.socket] = Future()
    reaching.set_running_or_notify_cancel()

    def reach() -> None:
        try:
            reaching.set_result(addresses.connect(address.host, address.port, seconds))
        except Exception as error:
            reaching.set_exception(error)

    threading.Thread(target=reach, name="jeton-connect", daemon=True).start()
    try:
        return await asyncio.wrap_future(reaching)
    except asyncio.CancelledError:
        reaching.add_done_callback(_close_late)
        raise


class AsyncRuntime(Runtime):
    """The running event loop."""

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
        # It may end just now: then its connections have, too.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(partial(self.start, work, "jeton-closing", lasting=True))

    def abandon(self) -> None:
        # Transports belong to an event loop that doesn't run here.
        self._tasks = set()

    async def _reach(self, address: Address, settings: Settings, deadline: float) -> Link:
        loop = asyncio.get_running_loop()
        shown, left = settings.shown(address), max(0.001, deadline - monotonic())

        async def connecting() -> AsyncLink:
            _, made = await loop.create_connection(
                lambda: AsyncLink(address, settings, shown),
                sock=await _socket_to(address, left),
                ssl=shown.context,
                server_hostname=shown.server_name if shown.context else None,
            )
            return made

        # Older `wait_for` makes a task, which lasting work may still need when the loop ends.
        work = connecting() if sys.version_info >= (3, 12) else _Lasting(connecting(), loop=loop)
        try:
            return await asyncio.wait_for(work, left)
        except asyncio.TimeoutError:
            raise NotSent("it did not answer in time") from None

    def signal(self) -> Signal:
        return _Signal()

    def start(
        self, work: Callable[[], Coroutine[Any, Any, None]], name: str, *, lasting: bool = False
    ) -> Cancel:
        loop = asyncio.get_running_loop()
        create = partial(_Lasting, loop=loop) if lasting else loop.create_task
        task = create(work(), name=name)
        # The event loop itself holds tasks weakly.
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task.cancel
