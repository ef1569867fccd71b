"""Node selection by latency. `conformance/` also tests distant nodes and outages."""

from __future__ import annotations

import time
from collections.abc import Iterator
from math import inf

import pytest
from fake_node import FakeNode
from harnesses import Harness, pause, until

import jeton
from jeton._transport.blocking import BlockingRuntime, run
from jeton._transport.selector import NodeSelector
from jeton._transport.settings import Address

A, B, C, MEMBER = (Address("127.0.0.1", port) for port in range(1, 5))
Two = tuple[FakeNode, FakeNode]


@pytest.fixture
def two(monkeypatch: pytest.MonkeyPatch) -> Iterator[Two]:
    monkeypatch.setattr("jeton._transport.router._NODE_SELECTION_INTERVAL", 0.05)
    monkeypatch.setattr("jeton._transport.router.random.randrange", lambda _: 0)
    # Allow for scheduling delays on a busy machine.
    monkeypatch.setattr("jeton._transport.selector._LATENCY_TOLERANCE", 0.2)
    with FakeNode() as first, FakeNode() as second:
        first.members = second.members = [first.endpoint, second.endpoint]
        yield first, second


def node_selector_for(*endpoints: object) -> NodeSelector:
    return NodeSelector(BlockingRuntime(), jeton.Client(map(str, endpoints))._core.settings)


async def wait_until_calls_reach(harness: Harness, client: jeton.Client, node: FakeNode) -> None:
    seen = len(node.operations)
    deadline = time.monotonic() + 10
    while len(node.operations) == seen:
        assert time.monotonic() < deadline
        await client.tenant("acme").get_family(bytes(16))
        await pause(harness, 0.01)


@pytest.mark.parametrize(
    ("ms", "current", "leader", "chosen"),
    [
        ((1, 2, 5), A, C, C),
        ((1, 2, 7), B, C, B),
        ((1, 2, 7), C, C, A),
        ((1, 2, 5), B, None, B),
        ((1, 2, 5), B, MEMBER, B),
        ((9, 2, inf), MEMBER, MEMBER, B),
        ((inf, 2, 3), A, A, B),
        ((inf, inf, inf), MEMBER, A, MEMBER),
    ],
)
def test_node_is_selected_by_latency_and_leadership(
    ms: tuple[float, ...], current: Address, leader: Address | None, chosen: Address
) -> None:
    scout = node_selector_for(A, B, C)
    scout._latencies = {candidate: far / 1000 for candidate, far in zip((A, B, C), ms, strict=True)}
    assert scout.choose(current, leader) == chosen


def test_partial_measurements_do_not_switch_nodes(two: Two) -> None:
    two[0].distance = 0.5
    slow, quick = (Address.parse(node.endpoint) for node in two)
    scout = node_selector_for(slow, quick)
    run(scout.survey(slow, 0))
    while scout.choose(MEMBER, None) != quick:
        time.sleep(0.01)
    assert scout.choose(slow, quick) == slow


def test_unready_and_failed_nodes_have_no_latency(two: Two) -> None:
    two[0].is_ready = False
    unready, ready = (Address.parse(node.endpoint) for node in two)
    scout = node_selector_for(unready, ready)
    run(scout.survey(unready, time.monotonic() + 10))
    assert scout.choose(unready, unready) == ready
    scout.forget(ready)
    run(scout.survey(unready, time.monotonic() + 10))
    assert scout.choose(unready, ready) == unready
    assert [node.statuses for node in two] == [1, 3]


def test_sole_endpoint_is_measured_only_while_another_node_is_in_use(two: Two) -> None:
    only = Address.parse(two[0].endpoint)
    scout = node_selector_for(only)
    for current, statuses in ((only, 0), (MEMBER, 3)):
        run(scout.survey(current, time.monotonic() + 10))
        assert two[0].statuses == statuses


def test_a_near_leader_gets_the_calls_and_new_watches(harness: Harness, two: Two) -> None:
    async def scenario() -> None:
        async with harness.client([node.endpoint for node in two]) as client:
            for leader in (two[1], two[0], two[1]):
                two[0].leader = two[1].leader = leader.endpoint
                await wait_until_calls_reach(harness, client, leader)
            await until(harness, lambda: str(client._core.state.router.address) == two[1].endpoint)
            async with client.tenant("acme").view():
                assert [node.watches for node in two] == [0, 1]

    harness.run(scenario())


def test_prefer_leader_uses_a_distant_discovered_leader(harness: Harness, two: Two) -> None:
    two[0].leader = two[1].leader = two[1].endpoint
    two[1].distance = 0.3

    async def scenario() -> None:
        async with harness.client(two[0].endpoint, prefer_leader=True) as client:
            await wait_until_calls_reach(harness, client, two[1])

    harness.run(scenario())


def test_prefer_leader_false_keeps_the_current_node(harness: Harness, two: Two) -> None:
    two[0].leader = two[1].leader = two[1].endpoint

    async def scenario() -> None:
        async with harness.client([node.endpoint for node in two], prefer_leader=False) as client:
            for _ in range(30):
                await wait_until_calls_reach(harness, client, two[0])

    harness.run(scenario())
    assert not two[1].operations
