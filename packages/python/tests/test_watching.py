"""Revocations as they happen, and a view that judges by them, at real nodes."""

from __future__ import annotations

import asyncio
import signal
import time
from typing import Any

import pytest
from faces import Face
from nodes import Cluster, free_port
from test_operations import name, run_story

import jeton
from jeton import Claims, unwrap
from jeton.sync import Client


def test_every_revocation_arrives_once_and_in_order(face: Face, nodes: Cluster) -> None:
    async def story(acme: jeton.Tenant) -> None:
        alice = name("alice")
        made = unwrap(await acme.create_family(alice, "web"))
        watcher = acme.watch(snapshot=True)
        first = await watcher.__anext__()
        assert isinstance(first, jeton.Snapshot)
        done = [
            unwrap(await acme.revoke_family(made.family)).position,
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
        assert received[0].changes[0].family == made.family

        again = acme.watch(received[0].place)
        event = await again.__anext__()
        assert event == received[1], "a place is good at every node"
        again.close()

    run_story(face, nodes, story)


def test_a_watch_that_ends_within_a_snapshot_continues_without_a_gap(
    face: Face, nodes: Cluster
) -> None:
    async def story(acme: jeton.Tenant) -> None:
        done = {unwrap(await acme.revoke_where(subject=name(it))).position for it in "ab"}
        watcher = acme.watch(snapshot=True)
        first = await watcher.__anext__()
        watcher.close()
        assert isinstance(first, jeton.Snapshot)
        events = [it for it in first.events if it.position in done]
        assert len(events) == 2, "the events keep their positions"
        # One that comes in any case, so that a watch without a snapshot doesn't wait.
        done.add(unwrap(await acme.revoke_where(subject=name("c"))).position)
        for event in events:
            saved = jeton.Place(event.place.cluster, event.place.position, event.place.unix_ms)
            watcher = acme.watch(saved)
            again = await watcher.__anext__()
            watcher.close()
            assert isinstance(again, jeton.Snapshot)
            assert done <= {it.position for it in again.events}
            assert not watcher.why_left, "no node is blamed"

    run_story(face, nodes, story)


def test_claims_are_taken_as_the_token_has_them() -> None:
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
        assert [it.field for it in error.value.violations] == [field]


def test_a_view_judges_as_the_cluster_does(face: Face, nodes: Cluster) -> None:
    async def story(acme: jeton.Tenant) -> None:
        alice, bob, sid, jti = name("alice"), name("bob"), name("sid"), name("jti")
        session = unwrap(await acme.create_session(sid, bob))
        kept = unwrap(await acme.create_family(alice, "app"))
        made = unwrap(await acme.create_family(alice, "web"))
        tokens = [
            Claims(alice, "web", position=made.position, family=made.family),
            Claims(alice, "app", position=kept.position, family=kept.family),
            Claims(alice, "web", jti=jti, position=made.position),
            Claims(bob, "web", session=sid, position=session.position),
            Claims(alice, "web", issued_at=time.time() - 60),
            Claims(bob, "app", device="laptop", position=session.position),
            Claims("", ""),
        ]

        async def compare(position: int, active: str) -> None:
            await view.fresh(position, timeout=10)
            judged = [view.check(it) for it in tokens]
            assert judged == unwrap(await acme.check_access(tokens))
            assert "".join("x" if it else "." for it in judged) == active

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
            asked = unwrap(await acme.require_reauthentication(bob))
            await compare(asked.position, ".x....x")
        async with acme.view() as view:  # From a snapshot alone.
            await compare(asked.position, ".x....x")

    run_story(face, nodes, story)


def test_a_view_that_is_cut_off_calls_nothing_active(face: Face, mortal_nodes: Cluster) -> None:
    token = Claims("alice", "web", position=1 << 40)

    async def story(acme: jeton.Tenant) -> None:
        strict = acme.view(max_staleness=1)
        trusting = acme.view(max_staleness=1, on_stale="allow")
        assert strict.check(token).stale, "there was no snapshot yet"
        await trusting.fresh()
        await strict.fresh()
        assert strict.check(token)
        revoked = unwrap(await acme.revoke_where(subject="bob"))
        await trusting.fresh(revoked.position)
        for node in mortal_nodes.nodes:
            node.signal(signal.SIGSTOP)
        deadline = time.monotonic() + 20
        while strict.check(token):
            assert time.monotonic() < deadline
        assert strict.staleness is not None and strict.staleness > 1
        assert strict.check(token) == jeton.Access(active=False, stale=True)
        assert trusting.check(token) and not trusting.check(Claims("bob", "web", position=1))
        for node in mortal_nodes.nodes:
            node.signal(signal.SIGCONT)
        await strict.fresh(timeout=30)
        assert strict.check(token)
        strict.close()
        trusting.close()

    run_story(face, mortal_nodes, story)


def test_a_block_that_gets_no_fresh_view_leaves_none_behind() -> None:
    endpoint = f"127.0.0.1:{free_port()}"

    async def story() -> None:
        client = jeton.Client(endpoint, timeout=0.2)
        view = client.tenant("acme").view()
        with pytest.raises(jeton.DeadlineExceeded):
            await view.__aenter__()
        assert view._watcher._is_closed
        await client.close()

    asyncio.run(story())
    client = Client(endpoint, timeout=0.2)
    view = client.tenant("acme").view()
    with pytest.raises(jeton.DeadlineExceeded), view:
        pytest.fail("it is not fresh")
    assert view._it._watcher._is_closed
    client.close()


def test_a_stale_view_may_ask(nodes: Cluster) -> None:
    with Client(nodes.endpoints) as client:
        acme, alice = client.tenant("acme"), name("alice")
        view = acme.view(max_staleness=0.001, on_stale="ask")
        token = Claims(alice, "web", position=acme.position())
        assert view.check(token).stale and view.check_or_ask(token)
        unwrap(acme.revoke_where(subject=alice))
        assert not view.check_or_ask(token)
        view.close()
        with pytest.raises(jeton.DeadlineExceeded):
            acme.view().fresh(1 << 60, timeout=0.2)
