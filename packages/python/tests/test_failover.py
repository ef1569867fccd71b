"""Calls keep succeeding while leaders are killed."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

from harnesses import Harness
from nodes import Cluster

import jeton
from jeton import unwrap

FAMILY_COUNT = 8
LEADER_KILL_COUNT = 3


def test_refreshes_survive_leader_failures(harness: Harness, private_nodes: Cluster) -> None:
    """Rotates each family's token repeatedly while leaders are killed.

    The test presents each token three times.
    """
    stop = threading.Event()
    rotations = [0] * FAMILY_COUNT

    async def rotate_repeatedly(acme: jeton.Tenant, family_index: int) -> None:
        issued = unwrap(await acme.create_family(f"user-{family_index}", "web", timeout=30))
        while not stop.is_set():
            token = issued.token

            async def refresh(token: Any = token) -> jeton.Refreshed:
                return await acme.refresh(token, "web", timeout=30)

            answers = [unwrap(await refresh()) for _ in range(3)]
            assert len({result.token for result in answers}) == 1
            issued = answers[0]
            rotations[family_index] += 1
            assert issued.generation == rotations[family_index]
        assert (
            unwrap(await acme.get_family(issued.token, timeout=30)).generation
            == rotations[family_index]
        )

    def kill_leaders() -> None:
        try:
            for _ in range(LEADER_KILL_COUNT):
                leader = private_nodes.leader()
                before = list(rotations)
                leader.kill()
                wait_until(
                    lambda before=before: all(a > b for a, b in zip(rotations, before, strict=True))
                )
                private_nodes.start()
                private_nodes.wait_ready()
        finally:
            stop.set()

    async def scenario() -> None:
        clients = [harness.client(private_nodes.endpoints) for _ in range(2)]
        tenants = [client.tenant("acme") for client in clients]
        chains = [
            lambda index=index: rotate_repeatedly(tenants[index % 2], index)
            for index in range(FAMILY_COUNT)
        ]
        await harness.together(chains)
        for client in clients:
            await client.close()

    killer = threading.Thread(target=kill_leaders)
    killer.start()
    try:
        harness.run(scenario())
    finally:
        stop.set()
        killer.join()
    assert min(rotations) >= LEADER_KILL_COUNT


def wait_until(holds: Callable[[], bool]) -> None:
    """Polls a condition every 50 ms, for at most a minute."""
    look = threading.Event()
    for _ in range(1200):
        if holds():
            return
        look.wait(0.05)
    raise AssertionError("the calls stand still")
