"""How far away the configured nodes are, and which of them a client should use.

A node's distance is the least time of three status calls in a row, on a connection that serves for
nothing else. A node that isn't ready, or doesn't answer, has none. No call waits for a measurement.
"""

from __future__ import annotations

from contextlib import closing, suppress
from functools import partial
from math import inf
from time import monotonic

from jeton._transport.failure import CallError
from jeton._transport.runtime import Cancel, Runtime, Signal
from jeton._transport.settings import Address, Settings

_NEAR = 0.005
"""How much further away than the nearest node another one may be, and still count as near."""
_KEEP = 60.0
"""How long a distance is used before it is measured again."""
_AGAIN = 2.0
"""How long a node without a distance is left alone."""


class Scout:
    """Measures the endpoints in the background, and chooses a near one."""

    def __init__(self, runtime: Runtime, settings: Settings) -> None:
        self._runtime = runtime
        self._settings = settings
        self._distances = dict.fromkeys(settings.addresses, inf)
        self._due = dict.fromkeys(settings.addresses, 0.0)
        """When each endpoint is measured next. Infinite: that is under way."""
        self._cancels: dict[Address, Cancel] = {}

    async def survey(self, current: Address, end: float) -> None:
        """Measures all endpoints that are due at once, and waits for them until `end`."""
        if list(self._due) == [current]:
            return
        due = {it: self._runtime.signal() for it, at in self._due.items() if at <= monotonic()}
        for address, done in due.items():
            self._due[address] = inf
            measure = partial(self._measure, address, done)
            self._cancels[address] = self._runtime.start(measure, "jeton-distance")
        for done in due.values():
            await done.wait(end - monotonic())

    def choose(self, current: Address, leader: Address | None) -> Address:
        """The leader if it is near, else the current node if that is near, else the nearest one."""
        distances = dict(self._distances)
        nearest = min(distances, key=distances.__getitem__)
        is_pending = distances.get(current) == inf == self._due[current]
        if distances[nearest] == inf or is_pending:
            return current
        near = [it for it, far in distances.items() if far <= distances[nearest] + _NEAR]
        return next(it for it in (leader, current, nearest) if it is not None and it in near)

    def forget(self, address: Address) -> None:
        """A node has failed: it has no distance until it is measured again."""
        if address in self._due:
            self._distances[address], self._due[address] = inf, monotonic() + _AGAIN

    def close(self) -> None:
        """Ends the measurements that are under way."""
        for cancel in list(self._cancels.values()):
            cancel()

    async def _measure(self, address: Address, done: Signal) -> None:
        distance = inf
        with suppress(CallError):
            distance = await self._time_calls(address)
        # A result from before the node has failed doesn't count.
        if self._due[address] == inf:
            self._distances[address] = distance
            self._due[address] = monotonic() + (_AGAIN if distance == inf else _KEEP)
        done.set()

    async def _time_calls(self, address: Address) -> float:
        settings, times = self._settings, []
        end = monotonic() + settings.connect_timeout
        with closing(await self._runtime.connect(address, settings, end, pipeline=False)) as link:
            for _ in range(3):
                began = monotonic()
                if not (await link.status(began + settings.attempt_timeout)).ready:
                    return inf
                times.append(monotonic() - began)
        return min(times)
