"""Tests that shielded work never loses its result."""

import asyncio

import pytest

from jeton._shelter import Shelter
from jeton._transport.asynchronous import AsyncRuntime


def test_result_is_handed_over_if_the_caller_is_cancelled_as_the_work_ends() -> None:
    kept = []

    async def keep(result: str) -> None:
        kept.append(result)

    async def main() -> None:
        async def connect() -> str:
            caller.cancel()
            return "connection"

        caller = asyncio.create_task(Shelter(AsyncRuntime()).run(connect, late=keep))
        with pytest.raises(asyncio.CancelledError):
            await caller

    asyncio.run(main())
    assert kept == ["connection"]
