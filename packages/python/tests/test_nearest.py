"""Tests node selection by latency. `conformance/` has more tests, for distant nodes and outages."""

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
NodePair = tuple[FakeNode, FakeNode]


@pytest.fixture
def two_nodes(monkeypatch: pytest.MonkeyPatch) -> Iterator[NodePair]:
    monkeypatch.setattr("jeton._transport.router._NODE_SELECTION_INTERVAL", 0.05)
    monkeypatch.setattr("jeton._transport.router.random.randrange", lambda _: 0)
    # Raise the latency tolerance, so that scheduling delays on a busy machine don't make a node
    # seem distant.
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
    node_selector = node_selector_for(A, B, C)
    node_selector._latencies = {
        candidate: latency_ms / 1000 for candidate, latency_ms in zip((A, B, C), ms, strict=True)
    }
    assert node_selector.choose(current, leader) == chosen


def test_client_keeps_its_node_while_the_latency_of_that_node_is_being_measured(
    two_nodes: NodePair,
) -> None:
    two_nodes[0].distance = 0.5
    slow, quick = (Address.parse(node.endpoint) for node in two_nodes)
    node_selector = node_selector_for(slow, quick)
    run(node_selector.survey(slow, 0))
    while node_selector.choose(MEMBER, None) != quick:
        time.sleep(0.01)
    assert node_selector.choose(slow, quick) == slow


def test_selector_does_not_switch_to_a_node_that_is_not_ready_or_has_failed(
    two_nodes: NodePair,
) -> None:
    two_nodes[0].is_ready = False
    unready, ready = (Address.parse(node.endpoint) for node in two_nodes)
    node_selector = node_selector_for(unready, ready)
    run(node_selector.survey(unready, time.monotonic() + 10))
    assert node_selector.choose(unready, unready) == ready
    node_selector.forget(ready)
    run(node_selector.survey(unready, time.monotonic() + 10))
    assert node_selector.choose(unready, ready) == unready
    assert [node.statuses for node in two_nodes] == [1, 3]


def test_latency_of_a_sole_endpoint_is_measured_only_while_the_client_uses_another_node(
    two_nodes: NodePair,
) -> None:
    only = Address.parse(two_nodes[0].endpoint)
    node_selector = node_selector_for(only)
    for current, statuses in ((only, 0), (MEMBER, 3)):
        run(node_selector.survey(current, time.monotonic() + 10))
        assert two_nodes[0].statuses == statuses


def test_client_sends_calls_and_new_watches_to_the_leader_if_its_latency_is_low(
    harness: Harness, two_nodes: NodePair
) -> None:
    async def scenario() -> None:
        async with harness.client([node.endpoint for node in two_nodes]) as client:
            for leader in (two_nodes[1], two_nodes[0], two_nodes[1]):
                two_nodes[0].leader = two_nodes[1].leader = leader.endpoint
                await wait_until_calls_reach(harness, client, leader)
            await until(
                harness, lambda: str(client._core.state.router.address) == two_nodes[1].endpoint
            )
            async with client.tenant("acme").view():
                assert [node.watches for node in two_nodes] == [0, 1]

    harness.run(scenario())


def test_prefer_leader_uses_the_leader_even_if_it_is_distant_and_not_configured(
    harness: Harness, two_nodes: NodePair
) -> None:
    two_nodes[0].leader = two_nodes[1].leader = two_nodes[1].endpoint
    two_nodes[1].distance = 0.3

    async def scenario() -> None:
        async with harness.client(two_nodes[0].endpoint, prefer_leader=True) as client:
            await wait_until_calls_reach(harness, client, two_nodes[1])

    harness.run(scenario())


def test_prefer_leader_false_keeps_the_current_node(harness: Harness, two_nodes: NodePair) -> None:
    two_nodes[0].leader = two_nodes[1].leader = two_nodes[1].endpoint

    async def scenario() -> None:
        async with harness.client(
            [node.endpoint for node in two_nodes], prefer_leader=False
        ) as client:
            for _ in range(30):
                await wait_until_calls_reach(harness, client, two_nodes[0])

    harness.run(scenario())
    assert not two_nodes[1].operations
