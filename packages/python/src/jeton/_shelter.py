"""Work that has to be finished: another server has answered, and only this process has the answer.

| what ends | what becomes of the work |
|---|---|
| its caller, by a deadline or interrupted | it continues |
| the client, by `close` | that waits for it |
| the event loop, as `asyncio.run` ends it | so does that |
| the interpreter | it waits for threads |
| the process, by SIGTERM | that is put off, unless the program handles SIGTERM by itself |

None of them waits for longer than `PATIENCE`.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from time import monotonic, sleep
from typing import Any, TypeVar

from jeton._transport.runtime import PATIENCE, Runtime, Signal
from jeton.errors import DeadlineExceeded

T = TypeVar("T")

_unfinished: set[Signal] = set()
"""Of all shelters of this process."""


class Shelter:
    """Runs work that outlasts its caller, and lets a closing client wait for it."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._unfinished: set[Signal] = set()

    async def run(
        self,
        work: Callable[[], Coroutine[Any, Any, T]],
        seconds: float = PATIENCE,
        late: Callable[[T], Coroutine[Any, Any, None]] | None = None,
    ) -> T:
        """The result of work that continues to its end, even if its caller is interrupted.

        Raises `DeadlineExceeded` if it takes longer. A later result is passed to `late`.
        """
        done = self._runtime.signal()
        outcome: Future[T] = Future()

        async def whole() -> None:
            try:
                result = await work()
            except BaseException as error:
                if outcome.set_running_or_notify_cancel():
                    outcome.set_exception(error)
            else:
                if outcome.set_running_or_notify_cancel():
                    outcome.set_result(result)
                elif late is not None:
                    await late(result)
            finally:
                self._unfinished.discard(done)
                _unfinished.discard(done)
                done.set()

        self._unfinished.add(done)
        _unfinished.add(done)
        self._runtime.start(whole, "jeton-shelter", lasting=True)
        try:
            await done.wait(seconds)
        finally:
            is_late = outcome.cancel()
        if is_late:
            overdue = DeadlineExceeded("the deadline passed; the work goes on")
            overdue.outcome_known = False
            raise overdue
        if (error := outcome.exception()) is not None:
            raise error
        return outcome.result()

    async def settle(self) -> None:
        """Waits until nothing is unfinished."""
        end = monotonic() + PATIENCE
        while (left := end - monotonic()) > 0 and (unfinished := list(self._unfinished)):
            await unfinished[0].wait(left)


_is_ending = False


def put_off_termination() -> None:
    """Has SIGTERM wait for what is unfinished, where it would end this process on the spot."""
    # Only the main thread may ask for signals.
    with suppress(ValueError):
        if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            signal.signal(signal.SIGTERM, _terminate)


def _terminate(number: int, _: object) -> None:
    """Ends this process: at once if nothing is unfinished, or at the second signal."""
    global _is_ending
    if _unfinished and not _is_ending:
        _is_ending = True
        threading.Thread(target=_terminate_later, name="jeton-ending", daemon=True).start()
    else:
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)


def _terminate_later() -> None:
    end = monotonic() + PATIENCE
    while _unfinished and monotonic() < end:
        sleep(0.01)
    os.kill(os.getpid(), signal.SIGTERM)


def forked() -> None:
    """What is unfinished is the other process's."""
    global _is_ending
    _unfinished.clear()
    _is_ending = False
