"""Calls keep succeeding while leaders are killed."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

from harnesses import Harness
from nodes import Cluster

import jeton
from jeton import unwrap

CHAINS = 8
KILLS = 3


def test_refreshes_survive_leader_failures(harness: Harness, private_nodes: Cluster) -> None:
    """Rotates each family repeatedly, with three concurrent callers per token."""
    over = threading.Event()
    rounds = [0] * CHAINS

    async def chain(acme: jeton.Tenant, place: int) -> None:
        issued = unwrap(await acme.create_family(f"user-{place}", "web", timeout=30))
        while not over.is_set():
            token = issued.token

            async def refresh(token: Any = token) -> jeton.Refreshed:
                return await acme.refresh(token, "web", timeout=30)

            answers = [unwrap(await refresh()) for _ in range(3)]
            assert len({result.token for result in answers}) == 1
            issued = answers[0]
            rounds[place] += 1
            assert issued.generation == rounds[place]
        assert unwrap(await acme.get_family(issued.token, timeout=30)).generation == rounds[place]

    def kill_leaders() -> None:
        try:
            for _ in range(KILLS):
                leader = private_nodes.leader()
                before = list(rounds)
                leader.kill()
                wait_until(
                    lambda before=before: all(a > b for a, b in zip(rounds, before, strict=True))
                )
                private_nodes.start()
                private_nodes.wait_ready()
        finally:
            over.set()

    async def scenario() -> None:
        clients = [harness.client(private_nodes.endpoints) for _ in range(2)]
        tenants = [client.tenant("acme") for client in clients]
        chains = [lambda index=index: chain(tenants[index % 2], index) for index in range(CHAINS)]
        await harness.together(chains)
        for client in clients:
            await client.close()

    killer = threading.Thread(target=kill_leaders)
    killer.start()
    try:
        harness.run(scenario())
    finally:
        over.set()
        killer.join()
    assert min(rounds) >= KILLS


def wait_until(holds: Callable[[], bool]) -> None:
    """Polls a condition every 50 ms, for at most a minute."""
    look = threading.Event()
    for _ in range(1200):
        if holds():
            return
        look.wait(0.05)
    raise AssertionError("the calls stand still")
