"""Watches and revocation views, against real nodes."""

from __future__ import annotations

import asyncio
import signal
import time
from typing import Any

import pytest
from harnesses import Harness
from nodes import Cluster, free_port
from test_operations import name, run_scenario

import jeton
from jeton import Claims, unwrap
from jeton.sync import Client


def test_every_revocation_arrives_once_and_in_order(harness: Harness, nodes: Cluster) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        alice = name("alice")
        created = unwrap(await acme.create_family(alice, "web"))
        watcher = acme.watch(snapshot=True)
        first = await watcher.__anext__()
        assert isinstance(first, jeton.Snapshot)

        done = [
            unwrap(await acme.revoke_family(created.family)).position,
            unwrap(await acme.revoke_where(subject=alice, client="web")).position,
            unwrap(await acme.suspend(client=alice)).position,
            unwrap(await acme.resume(client=alice)).position,
        ]

        received = []
        async for event in watcher:
            assert isinstance(event, jeton.Event)
            if event.position in done:
                received.append(event)
            if event.position >= done[-1]:
                break

        watcher.close()
        assert [event.position for event in received] == done
        kinds = [change.kind for event in received for change in event.changes]
        assert kinds == ["family_revoked", "cutoff", "suspended", "resumed"]
        assert received[0].changes[0].family == created.family

        again = acme.watch(received[0].place)
        event = await again.__anext__()
        assert event == received[1], "a place is good at every node"
        again.close()

    run_scenario(harness, nodes, scenario)


def test_watch_resumed_from_an_event_inside_a_snapshot_loads_a_new_snapshot(
    harness: Harness, nodes: Cluster
) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        done = {unwrap(await acme.revoke_where(subject=name(item))).position for item in "ab"}
        watcher = acme.watch(snapshot=True)
        first = await watcher.__anext__()
        watcher.close()
        assert isinstance(first, jeton.Snapshot)

        events = [event for event in first.events if event.position in done]
        assert len(events) == 2, "the events keep their positions"

        # Make one more revocation. If the watcher wrongly skips the snapshot, it then receives this
        # event, and the test fails instead of hanging.
        done.add(unwrap(await acme.revoke_where(subject=name("c"))).position)
        for event in events:
            saved = jeton.Place(event.place.cluster, event.place.position, event.place.unix_ms)
            watcher = acme.watch(saved)
            again = await watcher.__anext__()
            watcher.close()
            assert isinstance(again, jeton.Snapshot)
            assert done <= {event.position for event in again.events}
            assert not watcher.why_left, "no node is blamed"

    run_scenario(harness, nodes, scenario)


def test_claims_accept_jwt_string_values() -> None:
    family: Any = bytes(range(16))
    text: Any = {"family": family.hex(), "position": "7"}
    assert Claims("alice", "web", **text) == Claims("alice", "web", family=family, position=7)

    missing: Any = {"session": None, "family": None}
    assert not Claims("alice", "web", **missing).family
    for field, wrong in [
        ("subject", 7),
        ("client", b"web"),
        ("family", "alice's"),
        ("family", family[1:]),
        ("family", 16),
        ("position", "first"),
        ("position", 7.5),
        ("issued_at", "yesterday"),
    ]:
        named: Any = {field: wrong}
        with pytest.raises(jeton.InvalidRequest) as error:
            Claims(**named)
        assert [violation.field for violation in error.value.violations] == [field]


def test_view_agrees_with_check_access(harness: Harness, nodes: Cluster) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        alice = name("alice")
        bob = name("bob")
        sid = name("sid")
        jti = name("jti")
        session = unwrap(await acme.create_session(sid, bob))
        kept = unwrap(await acme.create_family(alice, "app"))
        created = unwrap(await acme.create_family(alice, "web"))
        tokens = [
            Claims(alice, "web", position=created.position, family=created.family),
            Claims(alice, "app", position=kept.position, family=kept.family),
            Claims(alice, "web", jti=jti, position=created.position),
            Claims(bob, "web", session=sid, position=session.position),
            Claims(alice, "web", issued_at=time.time() - 60),
            Claims(bob, "app", device="laptop", position=session.position),
            Claims("", ""),
        ]

        async def compare(position: int, active: str) -> None:
            await view.fresh(position, timeout=10)
            judged = [view.check(token) for token in tokens]
            assert judged == unwrap(await acme.check_access(tokens))
            # `active` has one character per token: "x" if it is active, and "." if it is denied.
            assert "".join("x" if result else "." for result in judged) == active

        async with acme.view() as view:
            await compare(0, "xxxxxxx")
            revoked = unwrap(await acme.revoke_access_token(jti, "web"))
            await compare(revoked.position, "xx.xxxx")
            ended = unwrap(await acme.end_session(sid))
            await compare(ended.position, "xx..xxx")
            cut = unwrap(await acme.revoke_where(subject=alice, except_families=[kept.family]))
            await compare(cut.position, ".x...xx")
            held = unwrap(await acme.suspend(subject=bob))
            await compare(held.position, ".x....x")
            free = unwrap(await acme.resume(subject=bob))
            await compare(free.position, ".x...xx")
            request = unwrap(await acme.require_reauthentication(bob))
            await compare(request.position, ".x....x")

        async with acme.view() as view:  # This view learns all revocations from a snapshot.
            await compare(request.position, ".x....x")

    run_scenario(harness, nodes, scenario)


def test_disconnected_view_reports_no_token_as_active(
    harness: Harness, private_nodes: Cluster
) -> None:
    token = Claims("alice", "web", position=1 << 40)

    async def scenario(acme: jeton.Tenant) -> None:
        strict = acme.view(max_staleness=1)
        trusting = acme.view(max_staleness=1, on_stale="allow")
        assert strict.check(token).stale, "there was no snapshot yet"

        await trusting.fresh()
        await strict.fresh()
        assert strict.check(token)

        revoked = unwrap(await acme.revoke_where(subject="bob"))
        await trusting.fresh(revoked.position)
        for node in private_nodes.nodes:
            node.signal(signal.SIGSTOP)

        deadline = time.monotonic() + 20
        while strict.check(token):
            assert time.monotonic() < deadline

        assert strict.staleness is not None and strict.staleness > 1
        assert strict.check(token) == jeton.Access(active=False, stale=True)
        assert trusting.check(token) and not trusting.check(Claims("bob", "web", position=1))

        for node in private_nodes.nodes:
            node.signal(signal.SIGCONT)
        await strict.fresh(timeout=30)
        assert strict.check(token)

        strict.close()
        trusting.close()

    run_scenario(harness, private_nodes, scenario)


def test_view_is_closed_if_entering_it_fails() -> None:
    endpoint = f"127.0.0.1:{free_port()}"

    async def scenario() -> None:
        client = jeton.Client(endpoint, timeout=0.2)
        view = client.tenant("acme").view()
        with pytest.raises(jeton.DeadlineExceeded):
            await view.__aenter__()
        assert view._watcher._is_closed
        await client.close()

    asyncio.run(scenario())
    client = Client(endpoint, timeout=0.2)
    view = client.tenant("acme").view()
    with pytest.raises(jeton.DeadlineExceeded), view:
        pytest.fail("it is not fresh")

    assert view._inner._watcher._is_closed
    client.close()


def test_stale_view_falls_back_to_the_cluster(nodes: Cluster) -> None:
    with Client(nodes.endpoints) as client:
        acme = client.tenant("acme")
        alice = name("alice")
        view = acme.view(max_staleness=0.001, on_stale="ask")
        token = Claims(alice, "web", position=acme.position())
        assert view.check(token).stale and view.check_or_ask(token)
        unwrap(acme.revoke_where(subject=alice))
        assert not view.check_or_ask(token)
        view.close()
        with pytest.raises(jeton.DeadlineExceeded):
            acme.view().fresh(1 << 60, timeout=0.2)
