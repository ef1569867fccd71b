"""Connections and waiting with asyncio."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import nullcontext, suppress
from functools import partial
from time import monotonic
from typing import Any, TypeVar, cast

from jeton._transport import addresses
from jeton._transport.failure import NotSent
from jeton._transport.http2 import Broken
from jeton._transport.identity import Shown
from jeton._transport.link import Link, Waiter
from jeton._transport.runtime import PATIENCE, Cancel, Mutex, Runtime, Signal
from jeton._transport.settings import Address, Settings

T = TypeVar("T")


class _Waiter:
    __slots__ = ("future",)

    def __init__(self, future: asyncio.Future[bool]) -> None:
        self.future = future

    def wake(self) -> None:
        if not self.future.done():
            self.future.set_result(True)

    def give_up(self) -> None:
        if not self.future.done():
            self.future.set_result(False)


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
        return _Waiter(self._loop.create_future())

    async def wait(self, waiter: Waiter, deadline: float) -> bool:
        assert isinstance(waiter, _Waiter)
        if waiter.future.done():
            return True
        timer = self._loop.call_later(deadline - monotonic(), waiter.give_up)
        try:
            return await waiter.future
        finally:
            timer.cancel()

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
        except Broken as error:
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
        loop = asyncio.get_running_loop()
        waiter = _Waiter(loop.create_future())
        self._waiting.add(waiter)
        timer = loop.call_later(seconds, waiter.give_up)
        try:
            return await waiter.future
        finally:
            timer.cancel()
            self._waiting.discard(waiter)


class _Mutex(Mutex):
    def __init__(self) -> None:
        self._is_held = False
        self._free = _Signal()

    async def acquire(self, seconds: float) -> bool:
        end = monotonic() + seconds
        while self._is_held:
            if not await self._free.wait(max(0.0, end - monotonic())):
                return False
        self._is_held = True
        self._free.clear()
        return True

    def release(self) -> None:
        self._is_held = False
        self._free.set()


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
    if not reaching.cancelled() and reaching.exception() is None:
        reaching.result().close()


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

    async def connect(
        self, address: Address, settings: Settings, deadline: float, *, pipeline: bool = True
    ) -> Link:
        loop = asyncio.get_running_loop()
        shown = settings.shown(address)

        async def connecting() -> AsyncLink:
            # In a thread, as the look-up of the name is: one of its own, as a program's jobs may
            # occupy all those of the event loop.
            left = max(0.001, deadline - monotonic())
            pool = ThreadPoolExecutor(1, "jeton-connect")
            reaching = pool.submit(addresses.connect, address.host, address.port, left)
            pool.shutdown(wait=False)
            try:
                sock = await asyncio.wrap_future(reaching)
            except asyncio.CancelledError:
                reaching.add_done_callback(_close_late)
                raise
            sock.setblocking(False)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            _, made = await loop.create_connection(
                lambda: AsyncLink(address, settings, shown),
                sock=sock,
                ssl=shown.context,
                server_hostname=settings.server_name(address) if shown.context else None,
            )
            return made

        try:
            # What has to be finished may need it when the loop ends.
            task = _Lasting(connecting(), loop=loop)
            link = await asyncio.wait_for(task, max(0.0, deadline - monotonic()))
        except asyncio.TimeoutError:
            raise NotSent("it did not answer in time") from None
        except OSError as error:
            raise NotSent(str(error)) from None
        try:
            if pipeline:
                await link.start(deadline)
        except BaseException:
            link.close()
            raise
        return link

    def signal(self) -> Signal:
        return _Signal()

    def mutex(self) -> Mutex:
        return _Mutex()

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
