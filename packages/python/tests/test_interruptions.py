"""Tests leases, watches and views when the machine sleeps, forks or loses its connection."""

from __future__ import annotations

import asyncio
import gc
import os
import subprocess
import sys
import threading
import time
import warnings
from typing import Any

import grpc
import pytest
from fake_node import FakeNode, messages, v1
from harnesses import Harness, pause, until
from test_vault import FakeStore

import jeton


@pytest.mark.skipif(not hasattr(time, "CLOCK_BOOTTIME"), reason="no clock here counts it")
def test_lease_expires_and_view_becomes_stale_while_the_computer_sleeps(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_clock = time.clock_gettime
    slept = 0.0

    def clock(which: int) -> float:
        return read_clock(which) + (slept if which == time.CLOCK_BOOTTIME else 0.0)

    async def scenario(endpoint: str) -> None:
        nonlocal slept
        async with harness.client(endpoint) as client:
            acme = client.tenant("acme")
            claims = jeton.Claims("alice", "web", position=1)
            async with acme.view(max_staleness=30) as view:
                lease = jeton.unwrap(await acme.acquire("nightly", ttl=30))
                view._watcher.close()  # Keep the view from catching up.
                assert view.check(claims) and lease.is_held
                slept = 60.0
                assert view.check(claims).stale and not lease.is_held

    monkeypatch.setattr(time, "clock_gettime", clock)
    with FakeNode(FakeStore()) as node:
        harness.run(scenario(node.endpoint))


def test_leases_are_renewed_in_every_event_loop() -> None:
    async def scenario(is_last: bool) -> None:
        lease = jeton.unwrap(await client.tenant("acme").acquire("nightly", ttl=1.2))
        await asyncio.sleep(1.5)
        lease.check()
        fake_store.holder = 0
        if is_last:
            await client.close()

    fake_store = FakeStore()
    with FakeNode(fake_store) as node:
        client = jeton.Client(node.endpoint)
        for is_last in (False, True):
            with warnings.catch_warnings():
                # Ignore the warning about connections that are still open when their event loop
                # ends.
                warnings.simplefilter("ignore", ResourceWarning)
                asyncio.run(scenario(is_last))
                gc.collect()


def test_rejected_watcher_backs_off_exponentially(harness: Harness) -> None:
    def end(context: Any) -> None:
        context.abort(grpc.StatusCode.UNAVAILABLE, "not now")

    def abort_with_long_retry_delay(context: Any) -> None:
        rpc = {name: messages()[f"google.rpc.{name}"] for name in ("Status", "RetryInfo")}
        info = rpc["RetryInfo"]()
        info.retry_delay.seconds = 60
        status = rpc["Status"](code=14, message="not now")
        status.details.add().Pack(info)
        details = ("grpc-status-details-bin", status.SerializeToString())
        context.set_trailing_metadata([details])
        end(context)

    async def scenario() -> None:
        async with harness.client(node.endpoint) as client:
            view = client.tenant("acme").view()
            await pause(harness, 1.5)
            assert 3 <= node.watches <= 20
            node.ends_watches = abort_with_long_retry_delay
            await until(harness, lambda: "not now" in view._watcher.why_left)
            seen = node.watches
            await until(harness, lambda: node.watches > seen)
            await pause(harness, 0.5)
            assert node.watches == seen + 1
            view.close()

    with FakeNode() as node:
        node.ends_watches = end
        harness.run(scenario())


def test_rejected_credentials_raise_denied_while_the_view_keeps_reconnecting(
    harness: Harness,
) -> None:
    async def scenario() -> None:
        async with harness.client(node.endpoint) as client:
            acme = client.tenant("acme")
            view = acme.view()
            for waiting in (acme.watch().next, view.fresh):
                with pytest.raises(jeton.Denied, match="who are you"):
                    await waiting()
            node.ends_watches = None
            await until(harness, lambda: bool(view.check(jeton.Claims("alice", "web"))))

    with FakeNode() as node:
        node.ends_watches = lambda context: context.abort(
            grpc.StatusCode.UNAUTHENTICATED, "who are you?"
        )
        harness.run(scenario())


def event(until_ms: int | None = None, **change: Any) -> bytes:
    """Returns a watch message with one change."""
    at = v1("FeedPosition")(cluster_id=bytes(16), position=1, at_unix_ms=1)
    message = v1("RevocationEvent")(at=at, until_unix_ms=until_ms, changes=[change])
    return bytes(v1("WatchResponse")(event=message).SerializeToString())


@pytest.mark.parametrize("unknown", ["message", "change", "suspended", "resumed"])
def test_view_stays_stale_if_it_receives_an_unknown_type_of_change(
    harness: Harness, unknown: str
) -> None:
    async def scenario() -> None:
        async with harness.client(node.endpoint) as client:
            view = client.tenant("acme").view()
            await until(harness, lambda: node.watches > 2)
            assert "upgrade it" in view._watcher.why_left
            assert view.check(jeton.Claims("alice", "web", position=1)).stale

    with FakeNode() as node:
        roots = {} if unknown in ("message", "change") else {unknown: {}}
        node.news = [b"\xfa\x07\x00" if unknown == "message" else event(**roots)]
        harness.run(scenario())


def test_view_drops_expired_revocations_by_the_cluster_clock_and_not_the_local_clock(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jeton.view._PRUNE_INTERVAL", 0.0)

    async def scenario() -> None:
        async with harness.client(node.endpoint) as client, client.tenant("acme").view() as view:
            assert len(view) == 1, "only by this machine's clock its time is over"
            node.now_ms = 1000
            await until(harness, lambda: len(view) == 0)

    with FakeNode() as node:
        node.news = [event(1000, session_ended="s")]
        harness.run(scenario())


def test_view_loads_but_stays_stale_during_a_revocation_sweep(harness: Harness) -> None:
    token = jeton.Claims("alice", "web", position=1)

    async def scenario() -> None:
        async with harness.client(node.endpoint) as client:
            view = client.tenant("acme").view(on_stale="allow")
            await until(harness, lambda: view.check(token).active)
            assert view.staleness is None
            with pytest.raises(jeton.DeadlineExceeded, match="still writing"):
                await view.fresh(timeout=0.01)
            node.echo = {}
            await view.fresh()

    with FakeNode() as node:
        node.echo = {"incomplete": True}
        harness.run(scenario())


def test_view_cannot_accept_a_token_issued_before_the_retained_revocation_history(
    harness: Harness,
) -> None:
    async def scenario() -> None:
        async with harness.client(node.endpoint) as client:
            view = client.tenant("acme").view(on_stale="allow")
            await view.fresh()
            assert view.check(jeton.Claims(issued_at=9, position=7)).stale
            assert view.check(jeton.Claims(issued_at=10, position=6)).active
            assert view.check(jeton.Claims(position=6)).stale
            assert view.check(jeton.Claims(position=7)).active
            assert view.check(jeton.Claims(session="s", issued_at=9)).basis is jeton.Basis.SESSION

    with FakeNode() as node:
        # The node's retained revocation history starts at second 10 and log position 7.
        node.echo = {"horizon_unix_ms": 10_000, "horizon_position": 7}
        node.news = [event(session_ended="s")]
        harness.run(scenario())


def test_watch_with_none_as_its_cursor_warns_once(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jeton._operations.base._warned", set())

    async def scenario() -> None:
        async with jeton.Client(node.endpoint) as client:
            acme = client.tenant("acme").strict()
            assert acme.watch().place is acme.watch(None, snapshot=True).place is None
            assert "skips all earlier" not in caplog.text
            assert acme.watch(None).place is acme.watch(None).place is None
            assert caplog.text.count("skips all earlier") == 1

    with FakeNode() as node:
        asyncio.run(scenario())


def test_watcher_returns_its_snapshot_even_if_the_node_then_closes_the_stream(
    harness: Harness,
) -> None:
    async def scenario() -> None:
        async with harness.client(node.endpoint) as client:
            watcher = client.tenant("acme").watch(snapshot=True)
            assert isinstance(await watcher.next(), jeton.Snapshot)
            assert isinstance(await watcher.next(), jeton.watching.Fresh)

    with FakeNode() as node:
        watch = node.watch

        def end(*_: Any) -> Any:
            node.watch = watch  # type: ignore[method-assign]
            return iter(())

        node.watch = end  # type: ignore[method-assign]
        harness.run(scenario())


def test_watcher_returns_its_snapshot_on_the_next_call_after_a_cancelled_call() -> None:
    answers = threading.Event()

    def wait(_: grpc.ServicerContext) -> None:
        assert answers.wait(10)

    async def scenario() -> None:
        async with jeton.Client(node.endpoint) as client:
            watcher = client.tenant("acme").watch(snapshot=True, silence_max=10)
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(watcher.next(), 0.5)
            assert node.watches == 1 and watcher.place is None
            answers.set()
            assert isinstance(await watcher.next(), jeton.Snapshot)

    with FakeNode() as node:
        node.ends_watches = wait
        asyncio.run(scenario())


def test_garbage_collected_watcher_closes_its_connection(harness: Harness) -> None:
    async def scenario() -> None:
        async with harness.client(node.endpoint) as client:
            watcher = client.tenant("acme").watch(snapshot=True)
            assert await watcher.__anext__()
            assert watcher._open is not None
            link = watcher._open.link
            del watcher
            await until(harness, lambda: bool(link.broken))

    with FakeNode() as node:
        harness.run(scenario())


FORKING_SCRIPT = """
import os, sys

# uWSGI forks without running Python's hooks. Don't call C's `fork` to imitate that: if another
# thread is waiting for the interpreter's lock at that moment, CPython deadlocks in the child.
if sys.argv[2] == "uWSGI":
    os.register_at_fork = lambda **hooks: None

import asyncio, time, jeton, jeton.sync

claims = jeton.Claims("alice", "web", position=1)
client = jeton.sync.Client(sys.argv[1])
view, watcher = client.tenant("acme").view(max_staleness=0.5), client.tenant("acme").watch()
view.fresh()
assert client.tenant("acme").get_family(bytes(16))

async def made():
    view = jeton.Client(sys.argv[1]).tenant("acme").view()
    await view.fresh()
    return view

other = asyncio.run(made())
if child := os.fork():
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    time.sleep(0.6)
    view.fresh(timeout=10)
else:
    try:
        time.sleep(0.6)  # What the parent knew is stale by now.
        view.fresh(timeout=10)
        assert client.tenant("acme").get_family(bytes(16))
        try:
            other.check(claims)
        except jeton.Error as error:
            assert "forked" in str(error)
            os._exit(0)
    finally:
        os._exit(1)
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here")
@pytest.mark.parametrize("fork", ["Python", "uWSGI"])
def test_a_forked_process_has_a_view_and_connections_of_its_own(fork: str) -> None:
    with FakeNode() as node:
        command = [sys.executable, "-c", FORKING_SCRIPT, node.endpoint, fork]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == 0, done.stderr
        assert node.streams == 2
