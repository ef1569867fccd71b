"""Measures the latency of the configured endpoints, and selects a nearby node.

Latency is the fastest of three status calls on a dedicated connection. It is infinite for a node
that is unreachable or not ready. Calls never wait for a measurement.
"""

from __future__ import annotations

from contextlib import closing, suppress
from functools import partial
from math import inf
from time import monotonic

from jeton._transport.failure import CallError
from jeton._transport.runtime import Cancel, Runtime, Signal
from jeton._transport.settings import Address, Settings

_LATENCY_TOLERANCE = 0.005
"""A node counts as nearby if it is at most this many seconds slower than the fastest node."""
_MEASURE_INTERVAL = 60.0
"""Seconds between measurements of a healthy node."""
_MEASURE_RETRY_INTERVAL = 2.0
"""Seconds before a failed node is measured again."""


class NodeSelector:
    """Measures the endpoints' latencies in the background, and selects a nearby node."""

    def __init__(self, runtime: Runtime, settings: Settings) -> None:
        self._runtime = runtime
        self._settings = settings
        self._latencies = dict.fromkeys(settings.addresses, inf)
        self._next_measurement_at = dict.fromkeys(settings.addresses, 0.0)
        """The time of each endpoint's next measurement, or infinity while one is running."""
        self._cancels: dict[Address, Cancel] = {}

    async def survey(self, current: Address, end: float) -> None:
        """Measures the latency of each endpoint whose measurement is due, in parallel.

        Waits for the results until the deadline `end`.
        """
        if list(self._next_measurement_at) == [current]:
            return
        due = {
            candidate: self._runtime.signal()
            for candidate, at in self._next_measurement_at.items()
            if at <= monotonic()
        }
        for address, done in due.items():
            self._next_measurement_at[address] = inf
            measure = partial(self._measure, address, done)
            self._cancels[address] = self._runtime.start(measure, "jeton-distance")

        for done in due.values():
            await done.wait(end - monotonic())

    def choose(self, current: Address, leader: Address | None) -> Address:
        """Returns the node to call.

        Returns the leader if its latency is close to the lowest latency. Otherwise returns the
        current node, if its latency is close to the lowest. If neither is close, returns the node
        with the lowest latency.
        """
        latencies = dict(self._latencies)
        nearest = min(latencies, key=latencies.__getitem__)

        # Stay with the current node while its latency is unknown and still being measured.
        is_pending = latencies.get(current) == inf == self._next_measurement_at[current]
        if latencies[nearest] == inf or is_pending:
            return current

        near = [
            candidate
            for candidate, latency in latencies.items()
            if latency <= latencies[nearest] + _LATENCY_TOLERANCE
        ]
        return next(
            candidate
            for candidate in (leader, current, nearest)
            if candidate is not None and candidate in near
        )

    def forget(self, address: Address) -> None:
        """Discards the latency of a failed node, and schedules a new measurement."""
        if address in self._next_measurement_at:
            self._latencies[address] = inf
            self._next_measurement_at[address] = monotonic() + _MEASURE_RETRY_INTERVAL

    def close(self) -> None:
        """Ends the measurements that are under way."""
        for cancel in list(self._cancels.values()):
            cancel()

    async def _measure(self, address: Address, done: Signal) -> None:
        latency = inf
        with suppress(CallError):
            latency = await self._time_calls(address)
        # Store the result only if `_next_measurement_at` is still infinite. `forget` changes that
        # time if a call to the node fails during the measurement.
        if self._next_measurement_at[address] == inf:
            self._latencies[address] = latency
            self._next_measurement_at[address] = monotonic() + (
                _MEASURE_RETRY_INTERVAL if latency == inf else _MEASURE_INTERVAL
            )
        done.set()

    async def _time_calls(self, address: Address) -> float:
        settings = self._settings
        times = []
        end = monotonic() + settings.connect_timeout
        with closing(await self._runtime.connect(address, settings, end, pipeline=False)) as link:
            for _ in range(3):
                began = monotonic()
                if not (await link.status(began + settings.attempt_timeout)).ready:
                    return inf
                times.append(monotonic() - began)
        return min(times)
