"""An abstraction over asyncio and threads for connecting, waiting and background work.

All client logic is written once, as coroutines over a `Runtime`. The asyncio runtime suspends them
as usual. The blocking runtime blocks in each awaited call, so `blocking.run` can complete a
coroutine in one step.
"""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from asyncio import AbstractEventLoop
from collections.abc import Callable, Coroutine
from time import monotonic
from typing import Any

from jeton._transport.failure import NotSent
from jeton._transport.link import Link
from jeton._transport.settings import Address, Settings

SHUTDOWN_TIMEOUT = 60.0
"""Seconds for which shutdown waits for background work started with `shielded=True`.

The limit applies when an event loop ends, a client is closed, or the process exits.
"""
Cancel = Callable[[], object]
"""A function that cancels background work.

In the blocking runtime, the function does nothing, so a thread must check for shutdown itself.
"""


class Signal(ABC):
    """An event flag, like `threading.Event`."""

    @abstractmethod
    def set(self) -> None:
        """Sets the flag, and wakes all waiters."""

    @abstractmethod
    def clear(self) -> None:
        """Clears the flag."""

    @abstractmethod
    async def wait(self, seconds: float) -> bool:
        """Waits until the flag is set. Returns False on timeout."""


class Mutex:
    """A lock that can be held across an `await`."""

    def __init__(self, runtime: Runtime) -> None:
        self._lock = threading.Lock()
        self._released = runtime.signal()

    async def acquire(self, deadline: float) -> bool:
        """Acquires the lock. Returns False on timeout."""
        while True:
            # Clear `_released` before trying to acquire the lock. In the opposite order, the holder
            # could release the lock between the two steps, and this caller would miss the wakeup.
            self._released.clear()
            if self._lock.acquire(blocking=False):
                return True
            if not await self._released.wait(deadline - monotonic()):
                return False

    def release(self) -> None:
        """Releases the lock."""
        self._lock.release()
        self._released.set()


class Runtime(ABC):
    """Connects, waits and starts work: with asyncio, or with threads."""

    outlives_fork = False
    """Whether a child process can start background work immediately after a fork."""

    def loop(self) -> AbstractEventLoop | None:
        """Returns the running event loop, or None outside a loop and in the blocking runtime."""
        return None

    def post(self, loop: AbstractEventLoop, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Starts `work` with `shielded=True` in another event loop, unless that loop is closed."""
        raise NotImplementedError

    @abstractmethod
    def abandon(self) -> None:
        """Drops resources inherited from the parent process after a fork."""

    async def connect(
        self, address: Address, settings: Settings, deadline: float, *, pipeline: bool = True
    ) -> Link:
        """Connects to a node, and optionally opens the stream that all operations share.

        Raises `NotSent` if the node is unreachable, and `CallFailed` if it rejects the credentials.
        """
        try:
            link = await self._open_link(address, settings, deadline)
        except OSError as error:
            raise NotSent(str(error)) from None
        if pipeline:
            try:
                await link.start(deadline)
            except BaseException:
                link.close()
                raise
        return link

    @abstractmethod
    async def _open_link(self, address: Address, settings: Settings, deadline: float) -> Link:
        """Opens a TCP connection, with TLS if configured. Raises `OSError` or `NotSent`."""

    async def sleep(self, seconds: float) -> None:
        """Sleeps for `seconds`."""
        await self.signal().wait(seconds)

    @abstractmethod
    def signal(self) -> Signal:
        """Creates a signal that is not set."""

    @abstractmethod
    def start(
        self, work: Callable[[], Coroutine[Any, Any, None]], name: str, *, shielded: bool = False
    ) -> Cancel:
        """Starts `work` in the background, and returns a function that cancels it.

        If `shielded` is true, the work delays the shutdown of the event loop or the interpreter
        until it has finished, for at most `SHUTDOWN_TIMEOUT`.
        """
