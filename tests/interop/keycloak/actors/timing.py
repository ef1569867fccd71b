"""Runs actions concurrently, and waits for conditions."""

import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")

POLL_TIMEOUT_S = 60
# The extension's default for `refresh-grace-s`.
GRACE_S = 30


def at_once(action: Callable[[Item], Result], items: Sequence[Item]) -> list[Result]:
    barrier = threading.Barrier(len(items))

    def act(item: Item) -> Result:
        barrier.wait()
        return action(item)

    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(act, items))


def eventually(read: Callable[[], Result], wanted: Callable[[Result], bool] = bool) -> Result:
    """Polls until `wanted` accepts the result or the timeout expires. Returns the last result."""
    deadline = time.monotonic() + POLL_TIMEOUT_S
    while not wanted(result := read()) and time.monotonic() < deadline:
        time.sleep(0.25)
    return result


def next_second() -> None:
    """Waits for the next second: Keycloak orders tokens, sessions and revocations by seconds."""
    time.sleep(1.02 - time.time() % 1)


def outlast(seconds: float) -> None:
    """Waits until a time limit that has just begun is over, however it is rounded."""
    time.sleep(seconds + 2)
