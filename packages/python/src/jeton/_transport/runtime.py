"""What the client needs of the system: time, connections, and background work.

All logic is written once, as coroutines over a `Runtime`. With the one of `asynchronous` they wait
as any coroutine of asyncio does. With that of `blocking`, each awaited call blocks until it is
done, so they run to their end in one go, and `blocking.run` gives their result.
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

PATIENCE = 60.0
"""How long the end of an event loop, a client or a process waits for work that has to be finished.
"""
Cancel = Callable[[], object]
"""Ends work where it waits. Threads can't be ended: their work looks whether it is still wanted."""


class Signal(ABC):
    """A flag that some wait for."""

    @abstractmethod
    def set(self) -> None:
        """Raises it, and wakes all waiting callers."""

    @abstractmethod
    def clear(self) -> None:
        """Lowers it."""

    @abstractmethod
    async def wait(self, seconds: float) -> bool:
        """Waits until it is raised. False: it wasn't in time."""


class Mutex:
    """A lock that may be held while its holder waits."""

    def __init__(self, runtime: Runtime) -> None:
        self._lock = threading.Lock()
        self._released = runtime.signal()

    async def acquire(self, deadline: float) -> bool:
        """Takes it. False: others held it until the deadline."""
        while True:
            # Lowered before the attempt, so that no release after the attempt is missed.
            self._released.clear()
            if self._lock.acquire(blocking=False):
                return True
            if not await self._released.wait(deadline - monotonic()):
                return False

    def release(self) -> None:
        """Gives it back."""
        self._lock.release()
        self._released.set()


class Runtime(ABC):
    """Connects, waits and starts work: with asyncio, or with threads."""

    outlives_fork = False
    """Whether work can be started as soon as a process was forked."""

    def loop(self) -> AbstractEventLoop | None:
        """The event loop that connections belong to. None: there is none, or threads need none."""
        return None

    def post(self, loop: AbstractEventLoop, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Starts lasting work in another event loop, if that still runs."""
        raise NotImplementedError

    @abstractmethod
    def abandon(self) -> None:
        """Lets go of what belongs to the process that this one was forked from."""

    async def connect(
        self, address: Address, settings: Settings, deadline: float, *, pipeline: bool = True
    ) -> Link:
        """A connection to a node, with its pipeline unless none is wanted.

        Raises `NotSent`, and `Failed` if the node doesn't let this client in.
        """
        try:
            link = await self._reach(address, settings, deadline)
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
    async def _reach(self, address: Address, settings: Settings, deadline: float) -> Link:
        """A connection, encrypted if that is wanted. Raises `OSError` or `NotSent`."""

    async def sleep(self, seconds: float) -> None:
        """Lets time pass."""
        await self.signal().wait(seconds)

    @abstractmethod
    def signal(self) -> Signal:
        """A new flag, lowered."""

    @abstractmethod
    def start(
        self, work: Callable[[], Coroutine[Any, Any, None]], name: str, *, lasting: bool = False
    ) -> Cancel:
        """Starts work that runs beside its caller.

        The end of the event loop or the interpreter waits for `lasting` work, for at most
        `PATIENCE`.
        """
