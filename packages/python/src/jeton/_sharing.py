"""Coalesces identical concurrent calls within a process into one request."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass, field
from time import monotonic
from typing import Any, TypeVar

from jeton._transport.runtime import Runtime, Signal
from jeton.errors import DeadlineExceeded

T = TypeVar("T")


@dataclass(slots=True)
class _InFlightCall:
    done: Signal
    results: list[Any] = field(default_factory=list)
    """Empty until the call succeeds. Afterwards, the call's result is the list's only item."""


class Sharing:
    """Tracks in-flight calls by key."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._in_flight: dict[Hashable, _InFlightCall] = {}

    async def share(
        self, key: Hashable, work: Callable[[], Awaitable[T]], timeout: float
    ) -> tuple[T, bool]:
        """Runs `work` once for all concurrent callers with the same key.

        Returns the result, and whether another caller produced it. An exception reaches only the
        caller that ran `work`, and the next waiter then retries.
        """
        deadline = monotonic() + timeout
        while True:
            # `setdefault` is atomic, so exactly one thread registers its call and runs the work.
            new_call = _InFlightCall(self._runtime.signal())
            call = self._in_flight.setdefault(key, new_call)
            if call is new_call:
                try:
                    new_call.results.append(await work())
                    return new_call.results[0], False
                finally:
                    del self._in_flight[key]
                    new_call.done.set()

            if not await call.done.wait(deadline - monotonic()):
                error = DeadlineExceeded("the deadline passed while waiting for an identical call")
                error.outcome_known = False
                raise error
            if call.results:
                return call.results[0], True
