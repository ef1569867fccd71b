"""Argument validation, strict tenants and exception types."""

from __future__ import annotations

import asyncio
import copy
import pickle
import threading
from datetime import datetime
from typing import Any

import grpc
import pytest
from fake_node import FakeNode, failure, family
from nodes import Cluster

import jeton
from jeton.sync import Client

LONE_SURROGATE = "half of a character: \ud800"


def test_error_names_the_invalid_argument() -> None:
    client = Client("127.0.0.1:1", timeout=0.1)
    acme: Any = client.tenant("acme")
    calls: list[Any] = [
        lambda: client.tenant(LONE_SURROGATE),
        lambda: acme.get_record("code", LONE_SURROGATE),
        lambda: acme.create_family(LONE_SURROGATE, "web"),
        lambda: acme.consume("code", "c", shown={"client": LONE_SURROGATE}),
        lambda: acme.create_family(5, "web"),
        lambda: acme.put_record("code", "c", "a text"),
        lambda: acme.put_record("code", "c", lifetime=float("nan")),
        lambda: acme.put_record("code", "c", expires_at=float("inf")),
        lambda: acme.put_record("code", 5),
        lambda: acme.put_record("code", "c", roots="alice"),
        lambda: acme.put_record("code", "c", roots=jeton.Roots(subject=0)),  # type: ignore[arg-type]
        lambda: acme.put_record("code", "c", index_keys="alice"),
        lambda: acme.put_record("code", "c", version=-1),
        lambda: acme.put_record("code", "c", version="1"),
        lambda: acme.create_family("alice", "web", attributes="paid"),
        lambda: acme.create_family("alice", "web", token="a text that is long enough"),
        lambda: acme.create_family("alice", "web", idempotency_key="guessable"),
        lambda: acme.refresh(5, "web"),
        lambda: acme.revoke_family("alice's"),
        lambda: acme.revoke_where(subject="alice", except_sessions="s1"),
        lambda: acme.strict().revoke_where(client="web", attributes={}),
        lambda: acme.strict().list_families(subject="", client="web"),
        lambda: acme.strict().suspend(subject=None, client="web"),
        lambda: acme.transact(acme.strict().step.revoke_where(subject=None, client="web")),
        lambda: acme.check_access([{"sub": "alice"}]),
        lambda: acme.position(timeout="5s"),
        lambda: acme.single_flight("report", None, bytes),
        lambda: acme.view(on_stale="alow"),
        lambda: acme.watch(7),
        lambda: acme.vault(32),
        lambda: acme.vault(bytes(32), margin=-1),
        lambda: jeton.Pepper(b"short"),
        lambda: jeton.Grant({"refresh_token": "r"}),
    ]

    for call in calls:
        with pytest.raises(jeton.InvalidRequest) as error:
            call()
        assert isinstance(error.value, jeton.Error) and "\ud800" not in str(error.value)

    with pytest.raises(jeton.Error):
        jeton.OpaqueToken("short")


@pytest.mark.always
@pytest.mark.xdist_group("nodes")
def test_suspicious_revocation_arguments_raise_an_error_only_on_a_strict_tenant(
    nodes: Cluster,
) -> None:
    naive = datetime.fromisoformat("2020-01-01")
    calls: list[Any] = [
        lambda tenant: tenant.revoke_where(subject="mia", created_before=600),
        lambda tenant: tenant.revoke_where(subject="mia", created_before=naive),
        lambda tenant: tenant.revoke_where(subject="mia", attributes=iter([])),
        lambda tenant: tenant.revoke_access_token("naive", "web", expires_at=naive),
    ]

    with Client(nodes.endpoints, timeout=60) as client:
        acme: Any = client.tenant("acme")
        for call in calls:
            assert not isinstance(call(acme), jeton.Refusal)
            with pytest.raises(jeton.InvalidRequest):
                call(acme.strict())


@pytest.mark.always
@pytest.mark.xdist_group("nodes")
def test_access_token_is_revoked_even_if_its_expiry_is_given_in_the_wrong_unit(
    nodes: Cluster,
) -> None:
    with Client(nodes.endpoints, timeout=60) as client:
        acme: Any = client.tenant("acme").strict()
        claims = [jeton.Claims(jti="early", client="web", position=acme.position())]
        assert acme.check_access(claims)[0].active
        acme.revoke_access_token("early", "web", expires_at=600)
        assert not acme.check_access(claims)[0].active


@pytest.mark.always
@pytest.mark.xdist_group("nodes")
def test_malformed_token_stops_a_transaction_only_if_its_branch_runs(nodes: Cluster) -> None:
    with Client(nodes.endpoints, timeout=60) as client:
        acme: Any = client.tenant("acme")
        step = acme.step
        unmet = [jeton.When.record_exists("branch", "absent")]
        for bad in (lambda: step.refresh("no token", "web"), lambda: step.touch("no token")):
            assert acme.transact(step.put_record("branch", "a"), otherwise=[bad()])
            assert acme.transact(bad(), when=unmet, otherwise=[step.put_record("branch", "a")])
            steps = [step.put_record("branch", "b"), bad(), bad()]
            stopped = acme.transact(when=unmet, otherwise=steps)
            assert (stopped.step, stopped.unmet, stopped.answer.code.name) == (1, 0, "NOT_FOUND")
            assert not acme.get_record("branch", "b")


@pytest.mark.always
@pytest.mark.xdist_group("nodes")
def test_validate_checks_the_key_binding_only_if_the_caller_passes_one(nodes: Cluster) -> None:
    with Client(nodes.endpoints, timeout=60) as client:
        acme: Any = client.tenant("acme")
        token = acme.create_family("bound", "web", binding=jeton.Binding(jkt="a")).token
        assert acme.validate(token) and acme.validate(token, binding=jeton.Binding())
        assert not acme.validate(token, binding=jeton.Binding(jkt="b"))
        assert not acme.refresh(token, "web")


@pytest.mark.always
@pytest.mark.xdist_group("nodes")
def test_transact_accepts_iterators_for_its_conditions_and_steps(nodes: Cluster) -> None:
    with Client(nodes.endpoints, timeout=60) as client:
        acme: Any = client.tenant("acme")
        login = acme.create_family("generated", "web")
        done = acme.transact(
            acme.step.put_record("branch", "c"),
            when=iter([jeton.When.record_exists("branch", "absent")]),
            otherwise=(acme.step.revoke_family(item) for item in [login.family]),
        )
        assert done.unmet == 0 and not acme.validate(login.token)


@pytest.mark.always
@pytest.mark.xdist_group("nodes")
def test_strict_tenant_rejects_a_request_id_on_a_transaction_step(nodes: Cluster) -> None:
    with Client(nodes.endpoints, timeout=60) as client:
        acme: Any = client.tenant("acme")
        strict = acme.strict()
        with pytest.raises(jeton.InvalidRequest, match="request_id"):
            strict.transact(strict.step.put_record("rooted", "c", request_id=bytes(16)))
        assert acme.transact(acme.step.put_record("rooted", "c", request_id=bytes(16)))


@pytest.mark.always
@pytest.mark.xdist_group("nodes")
def test_using_the_dead_attribute_as_a_boolean_warns_and_recommends_is_active(
    nodes: Cluster,
) -> None:
    with Client(nodes.endpoints, timeout=60) as client:
        acme: Any = client.tenant("acme")
        acme.create_session("flagged", "flora")
        login = acme.create_family("flora", "web", session="flagged")

        def read_session_and_family() -> list[Any]:
            return [acme.get_session("flagged"), acme.get_family(login.family)]

        assert all(item.is_active for item in read_session_and_family())
        acme.suspend(subject="flora")
        assert not any(item.is_active for item in read_session_and_family())

        acme.resume(subject="flora")
        acme.end_session("flagged")
        for ended in read_session_and_family():
            assert not ended.is_active
            with pytest.warns(UserWarning, match="is_active"):
                assert not ended.dead


def test_reading_a_token_from_a_refusal_raises_an_error_with_the_refusal_message() -> None:
    refusal = jeton.Refusal(jeton.RefusalCode.NOT_FOUND, "there is no such tenant")
    with pytest.raises(AttributeError, match=r"no token, .*: there is no such tenant"):
        refusal.token  # noqa: B018
    assert pickle.loads(pickle.dumps(refusal)) == copy.deepcopy(refusal) == refusal


def test_errors_can_be_pickled() -> None:
    """Errors must survive pickling, because a failure to unpickle breaks a process pool."""
    refusal = jeton.Refusal(jeton.RefusalCode.REVOKED, "it was revoked")
    late = jeton.DeadlineExceeded("too late")
    late.outcome_known = False
    late.request_id = bytes(16)
    for error in [
        jeton.InvalidRequest([jeton.Violation("kind", "is too long")]),
        jeton.tokens.InvalidToken("short", "it is too short"),
        jeton.Refused(refusal),
        late,
    ]:
        copy = pickle.loads(pickle.dumps(error))
        assert type(copy) is type(error) and str(copy) == str(error)
        assert vars(copy) == vars(error)


def test_client_works_in_several_event_loops_at_once() -> None:
    """Each event loop keeps its own connection."""
    loops = 4
    calls = 20
    gate = threading.Barrier(loops)
    errors: list[BaseException] = []

    async def scenario() -> None:
        for _ in range(calls):
            gate.wait()
            found = await asyncio.gather(*(acme.get_family(bytes(16)) for _ in range(3)))
            assert all(found)
        gate.wait()
        # The barrier returns 0 in exactly one thread. That thread closes the client, which must
        # close the connections of all event loops.
        if gate.wait() == 0:
            await client.close()
        while acme._core.states[asyncio.get_running_loop()].router._current.is_open:
            await asyncio.sleep(0.001)

    def run() -> None:
        try:
            asyncio.run(scenario())
        except BaseException as error:
            errors.append(error)
            gate.abort()

    with FakeNode(family) as node:
        client = jeton.Client(node.endpoint)
        acme = client.tenant("acme")
        threads = [threading.Thread(target=run) for _ in range(loops)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert not errors, errors
        assert node.streams == loops


def test_log_out_all_users_on_an_old_node_fails_with_advice_to_upgrade() -> None:
    violations = [{"field": "whole_tenant", "description": "must be set"}]
    old_node = failure(grpc.StatusCode.INVALID_ARGUMENT, "INVALID_REQUEST", violations=violations)
    with (
        FakeNode(old_node) as node,
        Client(node.endpoint) as client,
        pytest.raises(jeton.InvalidRequest, match="upgrade all nodes") as error,
    ):
        client.tenant("acme").log_out_all_users()
    assert "whole_tenant" not in str(error.value)
