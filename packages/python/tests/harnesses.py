"""Harnesses that run each scenario with both the asyncio and the blocking runtime."""

from __future__ import annotations

import asyncio
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

import jeton
from jeton._transport import blocking
from jeton._transport.blocking import BlockingRuntime

T = TypeVar("T")
Scenario = Callable[[], Coroutine[Any, Any, T]]


class Harness(ABC):
    client: type[jeton.Client]

    @abstractmethod
    def run(self, scenario: Coroutine[Any, Any, T]) -> T:
        """Runs a scenario to completion."""

    @abstractmethod
    async def together(self, scenarios: list[Scenario[T]]) -> list[T]:
        """Runs scenarios concurrently."""


class AsyncHarness(Harness):
    client = jeton.Client

    def run(self, scenario: Coroutine[Any, Any, T]) -> T:
        return asyncio.run(scenario, debug=False)

    async def together(self, scenarios: list[Scenario[T]]) -> list[T]:
        return list(await asyncio.gather(*(scenario() for scenario in scenarios)))


class _Blocking(jeton.Client):
    """The coroutine API on the blocking runtime, as `jeton.sync.Client` uses it internally."""

    _new_runtime = BlockingRuntime


class BlockingHarness(Harness):
    client = _Blocking

    def run(self, scenario: Coroutine[Any, Any, T]) -> T:
        return blocking.run(scenario)

    async def together(self, scenarios: list[Scenario[T]]) -> list[T]:
        gate = threading.Barrier(len(scenarios))

        def run_one(scenario: Scenario[T]) -> T:
            gate.wait()
            return blocking.run(scenario())

        with ThreadPoolExecutor(len(scenarios)) as pool:
            return list(pool.map(run_one, scenarios))


async def pause(harness: Harness, seconds: float) -> None:
    """Sleeps in the harness's runtime."""
    await harness.client._new_runtime().sleep(seconds)


async def until(harness: Harness, condition: Callable[[], bool]) -> None:
    """Polls until a condition holds, for at most 10 s."""
    deadline = time.monotonic() + 10
    while not condition():
        assert time.monotonic() < deadline
        await pause(harness, 0.01)
