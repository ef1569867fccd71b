"""What the client does with nodes that fail, are slow, or point elsewhere."""

from __future__ import annotations

import asyncio
import gc
import socket
import threading
import time
import warnings
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any
from unittest.mock import Mock

import grpc
import pytest
import uvloop
from faces import Face
from fake_node import FakeNode, failure, family, v1
from opentelemetry import trace

import jeton
from jeton._transport import blocking
from jeton._transport.pipeline import Pipeline, Request, Slot
from jeton._transport.scout import Scout
from jeton.sync import Client

UNAVAILABLE = grpc.StatusCode.UNAVAILABLE
FAMILY = bytes(range(16))


@pytest.fixture
def two() -> Iterator[tuple[FakeNode, FakeNode]]:
    with ExitStack() as stack:
        yield stack.enter_context(FakeNode()), stack.enter_context(FakeNode())


def deleted(_: Any) -> Any:
    return {"delete_record": v1("DeleteRecordResponse")(position=7, existed=True)}


def then(*answers: Any) -> Any:
    """Answers with one after the other, and goes on with the last."""
    rest = list(answers)
    return lambda operation: (rest.pop(0) if len(rest) > 1 else rest[0])(operation)


def silent(_: Any) -> None:
    """Never answers."""


def ask(face: Face, endpoints: list[str] | str, within: float | None = None, **options: Any) -> Any:
    """Deletes a record at one of these nodes."""

    async def story() -> Any:
        async with face.client(endpoints, **options) as client:
            return await client.tenant("acme").delete_record("code", "k", timeout=within)

    return face.run(story())


def in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    """Begins with the first endpoint, not with a random one, and doesn't go to a nearer one."""
    monkeypatch.setattr(Scout, "choose", lambda _, current, leader: current)
    monkeypatch.setattr("jeton._transport.router.random.randrange", lambda _: 0)


def test_answers_find_those_who_asked(face: Face) -> None:
    async def story(endpoint: str) -> None:
        async with face.client(endpoint) as client:
            acme = client.tenant("acme")
            ids = [bytes([number]) * 16 for number in range(100)]
            found = await face.together([lambda id=id: acme.get_family(id) for id in ids])
            assert [jeton.unwrap(it).id for it in found] == ids

    with FakeNode() as node:
        face.run(story(node.endpoint))
        assert (len(node.operations), node.streams) == (100, 1)
        if face.client is jeton.Client:
            assert node.messages <= 3, "what was ready together has to travel together"


def test_callers_of_one_process_share_a_request(face: Face) -> None:
    token = jeton.RefreshToken._made(bytes(4), 1, FAMILY, 0, bytes(32), bytes(16))

    began: list[None] = []

    class Questions(dict[Any, Any]):
        def setdefault(self, key: Any, own: Any = None) -> Any:
            found = super().setdefault(key, own)
            began.append(None)
            return found

    def rotated(operation: Any) -> Any:
        if operation.HasField("validate"):
            return {"validate": v1("ValidateResponse")(active={})}
        # Not before everybody waits.
        while len(began) < 50:
            time.sleep(0.001)
        issued = v1("IssuedToken")(family_id=FAMILY, generation=1, kid=1, mac=bytes(16))
        return {"rotate": v1("RotateResponse")(position=9, rotated=issued)}

    async def story() -> None:
        async with client:
            client._core.state.sharing._questions = Questions()
            acme = client.tenant("acme")
            replies = await face.together([lambda: acme.refresh(token, "web")] * 50)
            answers = [jeton.unwrap(it) for it in replies]
            assert len({it.token for it in answers}) == 1
            assert sum(not it.replayed for it in answers) == 1

    with FakeNode(rotated) as node:
        client = face.client(node.endpoint, attempt_timeout=30, timeout=30)
        face.run(story())
        assert sum(it.HasField("rotate") for it in node.operations) == 1


def test_an_answer_without_an_outcome_is_malformed() -> None:
    with FakeNode(lambda it: {it.WhichOneof("request"): {}}) as node, Client(node.endpoint) as it:
        acme = it.tenant("acme")
        for call in (acme.log_out, acme.acquire, acme.end_session, acme.get_session):
            with pytest.raises(jeton.ProtocolError):
                call("alice")


def test_an_unknown_field_of_a_result_is_skipped() -> None:
    pipeline = Pipeline(Mock(), lambda: None)
    slot = Slot(Request(b"\x2a", b"", None, b""), 0.0, lambda: None)
    pipeline.submit(slot)
    result = b"\x08\x01" + b"\x2a\x02ok" + b"\xf8\x7f\x01"
    pipeline.received(bytes([10, len(result)]) + result)
    assert slot.answer == b"ok"


def test_a_client_outlives_its_event_loop() -> None:
    with FakeNode() as node:
        client = jeton.Client(node.endpoint)
        acme = client.tenant("acme")

        async def story() -> None:
            found = await asyncio.gather(*(acme.get_family(FAMILY) for _ in range(9)))
            assert [jeton.unwrap(it).id for it in found] == [FAMILY] * 9

        async def last() -> None:
            await story()
            await client.close()

        for run in (story, story, last):
            with warnings.catch_warnings():
                # A caller that ends an event loop leaves its connections open.
                warnings.simplefilter("ignore", ResourceWarning)
                asyncio.run(run())
                gc.collect()
        assert node.streams == 3


def test_connecting_needs_no_thread_of_the_event_loop() -> None:
    async def story(endpoint: str) -> None:
        loop, end = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        job = asyncio.create_task(asyncio.to_thread(end.wait))
        await asyncio.sleep(0)
        try:
            async with jeton.Client(endpoint, timeout=2) as client:
                assert await client.tenant("acme").get_family(bytes(16))
        finally:
            end.set()
            await job

    with FakeNode() as node:
        asyncio.run(story(node.endpoint))


def test_uvloop_does_as_well() -> None:
    async def story(endpoint: str) -> None:
        async with jeton.Client(endpoint) as client:
            acme = client.tenant("acme")
            found = await asyncio.gather(acme.get_family(FAMILY), acme.get_family(FAMILY))
            assert [jeton.unwrap(it).id for it in found] == [FAMILY] * 2

    with FakeNode() as node:
        uvloop.run(story(node.endpoint))


def test_an_idle_connection_answers_pings(monkeypatch: pytest.MonkeyPatch) -> None:
    """Threads read only while they wait: another call may read what arrives between."""
    monkeypatch.setattr(blocking, "_TEND_EVERY", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        host, port = listener.getsockname()
        settings = Client(f"{host}:{port}")._core.settings
        runtime = blocking.BlockingRuntime()
        connecting = runtime.connect(settings.addresses[0], settings, 1e9, pipeline=False)
        link = blocking.run(connecting)
        assert isinstance(link, blocking.BlockingLink)
        link.begin_tending()
        node, _ = listener.accept()
        with node:
            node.settimeout(10)
            node.sendall(bytes([0, 0, 8, 6, 0, 0, 0, 0, 0]) + b"are you?")
            received = b""
            while bytes([0, 0, 8, 6, 1, 0, 0, 0, 0]) + b"are you?" not in received:
                more = node.recv(4096)
                assert more
                received += more
        link.close()


def test_a_repetition_has_its_name_and_a_growing_age(face: Face, two: Any) -> None:
    unknown = failure(UNAVAILABLE, "OUTCOME_UNKNOWN", retry_after_ms=30)
    two[0].answer = two[1].answer = then(unknown, unknown, deleted)
    answer = ask(face, [node.endpoint for node in two])
    assert answer == jeton.Deleted(7, True)
    asked = [it.delete_record.request for node in two for it in node.operations]
    assert len(asked) >= 3 and len({it.id for it in asked}) == 1 and len(asked[0].id) == 16
    ages = sorted(it.age_ms for it in asked)
    assert ages[1] >= ages[0] + 30 and ages[2] >= ages[1] + 30
    assert two[0].operations and two[1].operations, "another node may have what the first lacks"


def test_a_pause_that_is_named_is_kept(face: Face) -> None:
    overloaded = failure(
        grpc.StatusCode.RESOURCE_EXHAUSTED, "OVERLOADED", retry_after_ms=250, not_executed=True
    )
    with FakeNode(then(overloaded, deleted)) as node:
        began = time.monotonic()
        ask(face, node.endpoint)
        assert time.monotonic() - began >= 0.25
        assert len(node.operations) == 2


def test_what_may_have_happened_is_said(face: Face) -> None:
    with FakeNode(silent) as node:
        with pytest.raises(jeton.DeadlineExceeded, match="unknown") as error:
            ask(face, node.endpoint, within=0.2)
        assert not error.value.outcome_known and error.value.retriable
        assert isinstance(error.value, TimeoutError)
        assert error.value.request_id == node.operations[0].delete_record.request.id
        node.answer = failure(UNAVAILABLE, "NOT_PROPOSED", not_executed=True)
        with pytest.raises(jeton.DeadlineExceeded, match="did not happen") as error:
            ask(face, node.endpoint, within=0.2)
        assert error.value.outcome_known


def test_a_failure_that_lasts_is_not_repeated(face: Face) -> None:
    wrong = v1("FieldViolation")(field="kind", description="is too long")
    answer = failure(
        grpc.StatusCode.INVALID_ARGUMENT, "INVALID_REQUEST", violations=[wrong], not_executed=True
    )
    with FakeNode(answer) as node:
        with pytest.raises(jeton.InvalidRequest) as error:
            ask(face, node.endpoint)
        assert error.value.violations == [("kind", "is too long")] and error.value.outcome_known
        node.answer = failure(grpc.StatusCode.INTERNAL, "INTERNAL")
        with pytest.raises(jeton.Error) as failed:
            ask(face, node.endpoint)
        assert (failed.value.reason, failed.value.outcome_known) == ("INTERNAL", False)
        assert len(node.operations) == 2


def test_a_node_that_is_silent_is_left(
    face: Face, two: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    in_order(monkeypatch)
    two[0].answer, two[1].answer = silent, deleted
    answer = ask(face, [node.endpoint for node in two], attempt_timeout=0.2)
    assert answer.existed
    names = [it.delete_record.request.id for node in two for it in node.operations]
    assert len(names) >= 2 and len(set(names)) == 1


def test_a_silent_node_is_left_by_calls_that_have_time_for_one_attempt(
    face: Face, two: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    in_order(monkeypatch)
    two[0].answer, two[1].answer = silent, deleted

    async def story() -> None:
        async with face.client([node.endpoint for node in two], timeout=0.7) as client:
            acme = client.tenant("acme")
            with pytest.raises(jeton.DeadlineExceeded):
                await acme.delete_record("code", "k")
            assert await acme.delete_record("code", "k", timeout=5)

    face.run(story())
    assert (len(two[0].operations), len(two[1].operations)) == (1, 1)


def test_calls_with_less_time_than_connecting_takes_connect(face: Face) -> None:
    async def story(endpoint: str) -> None:
        client = face.client(endpoint)
        acme, deadline = client.tenant("acme"), time.monotonic() + 10
        while True:
            try:
                assert await acme.get_family(FAMILY, timeout=0.1)
                break
            except jeton.Error:
                assert time.monotonic() < deadline
        await client.close()

    with FakeNode() as node:
        pipeline = node.pipeline

        def slow(*arguments: Any) -> Any:
            time.sleep(0.3)
            return pipeline(*arguments)

        node.pipeline = slow  # type: ignore[method-assign]
        face.run(story(node.endpoint))


def test_an_idle_connection_to_a_dead_node_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blocking, "_TEND_EVERY", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        host, port = listener.getsockname()
        settings = Client(f"{host}:{port}", keep_alive=0.1)._core.settings
        runtime = blocking.BlockingRuntime()
        link = blocking.run(runtime.connect(settings.addresses[0], settings, 1e9, pipeline=False))
        assert isinstance(link, blocking.BlockingLink)
        link.begin_tending()
        deadline = time.monotonic() + 10
        while not link.broken:
            assert time.monotonic() < deadline
            time.sleep(0.01)
        assert "no sign of life" in link.broken
        link.close()


def test_a_broken_connection_costs_no_answer(face: Face, two: Any) -> None:
    async def story() -> None:
        async with face.client([node.endpoint for node in two]) as client:
            acme = client.tenant("acme")
            assert await acme.get_family(FAMILY)
            used = two[0] if two[0].operations else two[1]
            used._server.stop(None).wait()
            assert await acme.get_family(FAMILY)

    face.run(story())
    assert two[0].operations and two[1].operations


def test_an_unreachable_cluster_is_reported_at_once_and_to_the_end(face: Face) -> None:
    began = time.monotonic()
    with pytest.raises(jeton.Unavailable, match=r"no node can be reached.*127\.0\.0\.1:1: "):
        ask(face, "127.0.0.1:1", timeout=0.3)
    assert time.monotonic() - began < 3


def test_a_node_that_waits_for_its_cluster_is_passed_over(
    face: Face, two: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    in_order(monkeypatch)
    two[0].refuses = UNAVAILABLE, "it waits"
    two[1].answer = deleted
    assert ask(face, [node.endpoint for node in two]).existed
    assert not two[0].operations


def test_a_refused_client_receives_the_reason(face: Face) -> None:
    with FakeNode() as node:
        node.refuses = grpc.StatusCode.UNAUTHENTICATED, "who are you?"
        with pytest.raises(jeton.Denied, match="who are you"):
            ask(face, node.endpoint)


def leads(address: str) -> Any:
    return failure(UNAVAILABLE, "NOT_PROPOSED", not_executed=True, metadata={"leader": address})


def test_a_leader_that_was_configured_is_gone_to_at_once(
    face: Face, two: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    in_order(monkeypatch)
    two[0].answer = leads(two[1].endpoint)
    two[1].answer = deleted
    assert ask(face, [two[0].endpoint, "127.0.0.1:1", two[1].endpoint]).existed
    assert (len(two[0].operations), len(two[1].operations)) == (1, 1)


def test_a_hint_elsewhere_is_followed_only_if_a_member_is_there(face: Face, two: Any) -> None:
    first, second = two
    second.answer = deleted
    first.answer = then(leads(second.endpoint), deleted)
    ask(face, first.endpoint)
    assert not second.operations, "a failure alone opens no connection"
    first.members = [first.endpoint, second.endpoint]
    first.answer = then(leads(second.endpoint), deleted)
    ask(face, first.endpoint, only_endpoints=True)
    assert not second.operations, "this client may use only its endpoints"
    first.answer = then(leads(second.endpoint), deleted)
    ask(face, first.endpoint)
    assert len(second.operations) == 1


def test_two_nodes_that_name_each_other_make_no_tight_loop(face: Face, two: Any) -> None:
    two[0].answer, two[1].answer = leads(two[1].endpoint), leads(two[0].endpoint)
    with pytest.raises(jeton.DeadlineExceeded):
        ask(face, [node.endpoint for node in two], within=1)
    assert 3 <= len(two[0].operations) + len(two[1].operations) < 80


def test_what_no_node_takes_never_leaves(face: Face) -> None:
    async def story(endpoint: str) -> None:
        async with face.client(endpoint) as client:
            acme = client.tenant("acme")
            with pytest.raises(jeton.Error, match="no node takes so many") as error:
                await acme.put_record("code", "k", bytes(5 << 20))
            assert error.value.reason == "TOO_LARGE" and error.value.outcome_known
            assert await acme.get_family(FAMILY)

    with FakeNode() as node:
        face.run(story(node.endpoint))
        assert node.streams == 1


def test_large_messages_pass_both_ways(face: Face) -> None:
    payload = bytes(range(256)) * 8_000

    def answer(operation: Any) -> Any:
        assert operation.update_family.payload == payload
        return {"update_family": v1("UpdateFamilyResponse")(position=1, version=len(payload))}

    def large(operation: Any) -> Any:
        found = v1("Family")(family_id=FAMILY, payload=payload)
        return {"get_family": v1("GetFamilyResponse")(family=found)}

    async def story(endpoint: str) -> None:
        async with face.client(endpoint) as client:
            acme = client.tenant("acme")
            updated = jeton.unwrap(await acme.update_family(FAMILY, 1, payload=payload))
            assert updated.version == len(payload)
            node.answer = large
            for _ in range(12):  # More than the window of the connection.
                assert jeton.unwrap(await acme.get_family(FAMILY)).payload == payload

    with FakeNode(answer) as node:
        face.run(story(node.endpoint))


def test_a_connection_that_comes_after_the_end_is_closed(
    face: Face, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(endpoint: str) -> None:
        client = face.client(endpoint)
        runtime, made = client._core.runtime, []
        connect = runtime.connect

        async def slow(*arguments: Any, **options: Any) -> Any:
            made.append(await connect(*arguments, **options))
            await client.close()
            return made[0]

        monkeypatch.setattr(runtime, "connect", slow)
        with pytest.raises(jeton.Unavailable, match="closed"):
            await client.tenant("acme").get_family(FAMILY)
        assert len(made) == 1 and made[0].broken

    with FakeNode() as node:
        face.run(story(node.endpoint))


def test_a_closed_client_says_so(face: Face) -> None:
    async def story(endpoint: str) -> None:
        client = face.client(endpoint)
        acme = client.tenant("acme")
        assert await acme.get_family(FAMILY)
        await client.close()
        began = time.monotonic()
        with pytest.raises(jeton.Unavailable, match="closed"):
            await acme.get_family(FAMILY)
        assert time.monotonic() - began < 3

    with FakeNode(family) as node:
        face.run(story(node.endpoint))


def test_calls_belong_to_their_callers_span(face: Face) -> None:
    context = trace.SpanContext(7, 9, is_remote=False, trace_flags=trace.TraceFlags(1))

    async def story(endpoint: str) -> None:
        async with face.client(endpoint) as client:
            acme = client.tenant("acme")
            await acme.get_family(FAMILY)
            with trace.use_span(trace.NonRecordingSpan(context)):
                await acme.get_family(FAMILY)

    with FakeNode() as node:
        face.run(story(node.endpoint))
        parents = [operation.traceparent for operation in node.operations]
        assert parents == ["", f"00-{7:032x}-{9:016x}-01"]


@pytest.mark.parametrize("exact", [False, True])
def test_a_revocation_counts_records_and_redis_keys(exact: bool) -> None:
    count = v1("MatchCount")(
        families=1, sessions=2, exact=exact, records=3, redis_keys=4, others_exact=not exact
    )
    answer = {"revoke_where": v1("RevokeWhereResponse")(position=7, matched=count)}
    with FakeNode(lambda _: answer) as node, Client(node.endpoint) as client:
        matched = jeton.unwrap(client.tenant("acme").revoke_where(subject="alice")).matched
    assert matched == jeton.Matched(1, 2, exact, records=3, redis_keys=4, others_exact=not exact)
