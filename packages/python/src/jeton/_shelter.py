"""Shields work that must finish from cancellation, such as saving a refreshed token.

Such a token exists only in this process until it is saved. Shielded work continues if its caller
times out or is cancelled. `Client.close`, the end of `asyncio.run` and interpreter exit all wait
for it. Termination by SIGTERM also waits for it, unless the program has its own SIGTERM handler.
Each of these waits is limited to `SHUTDOWN_TIMEOUT`.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from time import monotonic, sleep
from typing import Any, TypeVar

from jeton._transport.runtime import SHUTDOWN_TIMEOUT, Runtime, Signal
from jeton.errors import DeadlineExceeded

T = TypeVar("T")

_unfinished: set[Signal] = set()
"""One signal for each piece of work that a `Shelter` is running. It is set when the work ends."""


class Shelter:
    """Shields work from its caller's cancellation, and lets a closing client wait for the work."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._unfinished: set[Signal] = set()

    async def run(
        self,
        work: Callable[[], Coroutine[Any, Any, T]],
        seconds: float = SHUTDOWN_TIMEOUT,
        late: Callable[[T], Coroutine[Any, Any, None]] | None = None,
    ) -> T:
        """Runs `work` to completion, even if the caller is cancelled, and returns its result.

        Raises `DeadlineExceeded` after `seconds`. A result that arrives later is passed to `late`.
        """
        done = self._runtime.signal()
        outcome: Future[T] = Future()

        async def run_and_report() -> None:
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
        self._runtime.start(run_and_report, "jeton-shelter", shielded=True)
        try:
            await done.wait(seconds)
        except BaseException:
            # The caller was cancelled. If the work has just succeeded, nobody else has its result.
            if late is not None and not outcome.cancel() and outcome.exception() is None:
                self._runtime.start(partial(late, outcome.result()), "jeton-late", shielded=True)
            raise
        finally:
            # Try to cancel the future `outcome`. The cancellation succeeds only if the work has no
            # result yet. The work then keeps running, and passes its result to the callback `late`.
            is_late = outcome.cancel()

        if is_late:
            overdue = DeadlineExceeded("the deadline passed; the work continues in the background")
            overdue.outcome_known = False
            raise overdue
        if (error := outcome.exception()) is not None:
            raise error
        return outcome.result()

    async def settle(self) -> None:
        """Waits until all work started by `run` has ended, for at most `SHUTDOWN_TIMEOUT`."""
        end = monotonic() + SHUTDOWN_TIMEOUT
        while (remaining := end - monotonic()) > 0 and (unfinished := list(self._unfinished)):
            await unfinished[0].wait(remaining)


_is_terminating = False


def defer_sigterm() -> None:
    """Installs a SIGTERM handler that waits for shielded work, unless a handler already exists."""
    # Only the main thread can install signal handlers.
    with suppress(ValueError):
        if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            signal.signal(signal.SIGTERM, _terminate)


def _terminate(number: int, _: object) -> None:
    """Handles SIGTERM: terminates the process once no `Shelter` is running any work.

    Waits for at most `SHUTDOWN_TIMEOUT`. A second SIGTERM terminates the process immediately.
    """
    global _is_terminating
    if _unfinished and not _is_terminating:
        _is_terminating = True
        threading.Thread(target=_terminate_later, name="jeton-ending", daemon=True).start()
    else:
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)


def _terminate_later() -> None:
    end = monotonic() + SHUTDOWN_TIMEOUT
    while _unfinished and monotonic() < end:
        sleep(0.01)
    os.kill(os.getpid(), signal.SIGTERM)


def forked() -> None:
    """Clears the set of unfinished work in a forked child process.

    That work runs only in the parent process, so the child must not wait for it.
    """
    global _is_terminating
    _unfinished.clear()
    _is_terminating = False
