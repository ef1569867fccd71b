"""Tests all operations against three real nodes."""

from __future__ import annotations

import os
import secrets
import time
from datetime import datetime, timedelta, timezone
from functools import partial
from typing import Any

import pytest
from harnesses import Harness
from nodes import Cluster

import jeton
from jeton import RefusalCode, When, unwrap
from jeton._clock import uptime
from jeton.sync import Client


def run_scenario(harness: Harness, nodes: Cluster, scenario: Any) -> Any:
    """Runs a scenario against a tenant, through a client that is configured with all nodes."""

    async def run_with_client() -> Any:
        async with harness.client(nodes.endpoints) as client:
            return await scenario(client.tenant("acme"))

    return harness.run(run_with_client())


def name(what: str) -> str:
    """A name that no other test uses."""
    return f"{what}-{secrets.token_hex(8)}"


def test_hundred_concurrent_refreshes_of_one_token_get_the_same_successor(
    harness: Harness, nodes: Cluster
) -> None:
    async def scenario() -> None:
        clients = [harness.client(nodes.endpoints) for _ in range(5)]
        tenants = [client.tenant("acme") for client in clients]
        first = unwrap(await tenants[0].create_family(name("alice"), "web")).token
        calls = [
            lambda tenant=tenant: tenant.refresh(first, "web")
            for tenant in tenants
            for _ in range(20)
        ]
        answers = [unwrap(result) for result in await harness.together(calls)]
        assert len({result.token for result in answers}) == 1
        assert answers[0].generation == 1
        assert {result.replayed for result in answers} == {True, False}, "one client has rotated"

        head = unwrap(await tenants[0].get_family(first))
        assert head.generation == 1, "there was exactly one rotation"
        assert unwrap(await tenants[0].validate(answers[0].token, "web")).id == head.id

        for client in clients:
            await client.close()

    harness.run(scenario())


def test_token_reuse_revokes_the_family(harness: Harness, nodes: Cluster) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        first = unwrap(await acme.create_family(name("alice"), "web", grace=0))
        second = unwrap(await acme.refresh(first.token.expose(), "web", device="laptop"))
        assert second.position > first.position and second.family == first.family

        spent = await acme.validate(first.token)
        assert isinstance(spent, jeton.Refusal) and spent.code is RefusalCode.SPENT
        assert spent.head_generation == 1

        stolen = await acme.refresh(first.token, "web")
        assert isinstance(stolen, jeton.Refusal) and stolen.code is RefusalCode.REUSED
        assert stolen.reused is not None and stolen.reused.revoked

        dead = await acme.refresh(second.token, "web")
        assert isinstance(dead, jeton.Refusal) and dead.revoked is not None
        assert dead.revoked.cause is jeton.Cause.REUSE

    run_scenario(harness, nodes, scenario)


def test_malformed_tokens_are_refused(harness: Harness, nodes: Cluster) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        for text in ("", "jrt_x", "Bearer x", "x" * 5000):
            for response in (
                await acme.refresh(text, "web"),
                await acme.validate(text),
                await acme.touch(text),
                await acme.revoke_token(text, "web"),
                await acme.get_family(text),
            ):
                assert (
                    isinstance(response, jeton.Refusal) and response.code is RefusalCode.NOT_FOUND
                )

    run_scenario(harness, nodes, scenario)


def test_opaque_token_is_rotated_once_for_all_callers(harness: Harness, nodes: Cluster) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        first = jeton.OpaqueToken()
        created = unwrap(await acme.create_family(name("alice"), "web", token=first))
        assert created.token == first

        winner = unwrap(await acme.refresh(first, "web"))
        assert isinstance(winner.token, jeton.OpaqueToken) and winner.token != first
        sibling = unwrap(await acme.refresh(first.expose(), "web"))
        assert sibling.token == winner.token and sibling.replayed

        own = jeton.OpaqueToken()
        adopted = unwrap(await acme.refresh(first, "web", successor=own, adopt=True))
        assert adopted.adopted and adopted.token == own
        assert await acme.validate(own) and await acme.validate(winner.token)

        family = unwrap(await acme.get_family(own))
        assert family.opaque and family.generation == 1

    run_scenario(harness, nodes, scenario)


def test_families_can_be_created_read_and_updated(harness: Harness, nodes: Cluster) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        alice = name("alice")
        binding = jeton.Binding(jkt="thumbprint")
        created = unwrap(
            await acme.create_family(
                alice,
                "web",
                device="laptop",
                binding=binding,
                ip="10.0.0.7",
                attributes={"region": "eu"},
                payload=b"scope",
                lifetime=timedelta(days=2),
                idle=3600,
                cap=jeton.Cap(2),
            )
        )

        family = unwrap(await acme.get_family(created.family, at_least=created.position))
        assert (family.subject, family.client, family.device) == (alice, "web", "laptop")
        assert (family.attributes, family.payload, family.binding) == (
            {"region": "eu"},
            b"scope",
            binding,
        )

        time_to_expiry = family.expires_at - datetime.now(timezone.utc)
        assert timedelta(hours=47) < time_to_expiry < timedelta(hours=49)
        mismatch = await acme.refresh(created.token, "web")
        assert isinstance(mismatch, jeton.Refusal)
        assert mismatch.code is RefusalCode.BINDING_MISMATCH
        assert await acme.refresh(created.token, "web", binding=binding)

        version = unwrap(await acme.get_family(created.family)).version
        updated = unwrap(await acme.update_family(created.family, version, attributes={}, grace=0))
        late = await acme.update_family(created.family, version, payload=b"")
        assert isinstance(late, jeton.Refusal) and late.current_version == updated.version

        others = [unwrap(await acme.create_family(alice, "app", cap=jeton.Cap(2))) for _ in "ab"]
        assert others[1].evicted == (created.family,)
        listed = [family.id async for family in acme.list_families(subject=alice, page_size=1)]
        assert listed == [item.family for item in others]

        everything = acme.list_families(subject=alice, include_dead=True)
        assert [item.dead is None async for item in everything] == [False, True, True]
        assert await acme.count_families(subject=alice) == jeton.Count(2, False)

        # For compatibility, an explicit `device=""` counts as an omitted filter.
        assert await acme.count_families(subject=alice, device="") == jeton.Count(2, False)
        assert await acme.touch(others[0].token)

    run_scenario(harness, nodes, scenario)


def test_revocations_deny_matching_access_tokens(harness: Harness, nodes: Cluster) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        alice = name("alice")
        before = await acme.position()
        created = unwrap(await acme.create_family(alice, "web", authenticated_at=before))
        claims = jeton.Claims(alice, "web", jti=name("jti"), position=created.position)
        assert unwrap(await acme.check_access([claims, claims])) == [jeton.Access(True)] * 2

        assert unwrap(await acme.suspend(subject=alice, reason="fraud")).already is False
        (denied,) = unwrap(await acme.check_access([claims]))
        assert not denied and denied.basis is jeton.Basis.SUSPENSION
        assert unwrap(await acme.resume(subject=alice)).already is False
        assert unwrap(await acme.revoke_access_token(claims.jti, "web")).position

        (denied,) = unwrap(await acme.check_access([claims]))
        assert denied.basis is jeton.Basis.JTI

        dry_run_matches = unwrap(await acme.revoke_where(subject=alice, dry_run=True)).matched
        assert dry_run_matches == jeton.Matched(families=1, sessions=0, exact=True)
        cutoff = unwrap(await acme.revoke_where(subject=alice, reason="breach"))
        everywhere = await acme.wait_for_all(cutoff.position)
        assert everywhere == jeton.Everywhere((), 0.0)

        dead = await acme.refresh(created.token, "web")
        assert isinstance(dead, jeton.Refusal) and dead.revoked is not None
        assert (dead.revoked.reason, dead.revoked.position) == ("breach", cutoff.position)

        late = await acme.create_family(alice, "web", authenticated_at=before)
        assert isinstance(late, jeton.Refusal), "it is as old as its authentication"
        assert unwrap(await acme.get_revocation(cutoff.position)).reason == "breach"

        again = unwrap(await acme.create_family(alice, "web"))
        assert unwrap(await acme.revoke_token(again.token, "web")).result.name == "REVOKED"
        assert unwrap(await acme.revoke_family(again.family)).result.name == "ALREADY"
        assert unwrap(await acme.require_reauthentication(alice)).position > cutoff.position

        with pytest.raises(jeton.InvalidRequest, match="one of subject, client"):
            await acme.suspend()

    run_scenario(harness, nodes, scenario)


def test_sessions_can_be_created_read_and_ended(harness: Harness, nodes: Cluster) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        alice = name("alice")
        sid = name("sid")
        created = unwrap(await acme.create_session(sid, alice, attributes={"a": "b"}, idle=600))
        taken = await acme.create_session(sid, alice)
        assert isinstance(taken, jeton.Refusal) and taken.code is RefusalCode.ALREADY_EXISTS

        for client in ("web", "app"):
            assert await acme.create_family(alice, client, session=sid)
        session = unwrap(await acme.get_session(sid))
        assert (session.subject, session.attributes, session.clients) == (alice, {"a": "b"}, 2)

        touched = unwrap(await acme.touch_session(sid, version=session.version, payload=b"new"))
        assert touched.version > session.version and touched.position > created.position
        clients = [client async for client in acme.list_session_clients(sid, page_size=1)]
        assert sorted(clients) == ["app", "web"]

        ended = unwrap(await acme.end_session(sid, reason="logout"))
        assert sorted(ended.clients) == ["app", "web"] and ended.next_page_token is None
        assert [session async for session in acme.list_sessions(alice)] == []

        (dead,) = [session async for session in acme.list_sessions(alice, include_ended=True)]
        assert dead.dead is not None and dead.dead.revoked is not None
        assert dead.dead.revoked.reason == "logout"

    run_scenario(harness, nodes, scenario)


def test_exactly_one_concurrent_caller_consumes_a_code(harness: Harness, nodes: Cluster) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        code = secrets.token_urlsafe()
        fixed = {"client": "web", "redirect_uri": "https://rp.example/cb"}
        assert await acme.put_record("code", code, b"grant", lifetime=60, preconditions=fixed)

        wrong = await acme.consume("code", code, shown={"client": "web"})
        assert isinstance(wrong, jeton.Refusal) and wrong.code is RefusalCode.PRECONDITION_FAILED
        calls = [lambda: acme.consume("code", code, shown=fixed)] * 50
        answers = await harness.together(calls)
        assert [result.value for result in answers if isinstance(result, jeton.Consumed)] == [
            b"grant"
        ]

        losers = {result.code for result in answers if isinstance(result, jeton.Refusal)}
        assert losers == {RefusalCode.ALREADY}

    run_scenario(harness, nodes, scenario)


def test_records_can_be_stored_found_and_deleted(harness: Harness, nodes: Cluster) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        kind = name("consent")
        owner = name("alice")
        for key in "abc":
            put = acme.put_record(kind, key, key.encode(), absent=True, index_keys=[owner])
            assert unwrap(await put).version == 1

        taken = await acme.put_record(kind, "a", absent=True)
        assert isinstance(taken, jeton.Refusal) and taken.code is RefusalCode.ALREADY_EXISTS
        assert unwrap(await acme.put_record(kind, "a", b"x", version=1)).version == 2
        assert unwrap(await acme.get_record(kind, jeton.digest("a"))).value == b"x"
        assert len([item async for item in acme.find_records(kind, owner, page_size=2)]) == 2
        assert unwrap(await acme.delete_record(kind, "b")).existed

        first = unwrap(await acme.put_record(kind, "lock", b"ann")).position
        assert unwrap(await acme.delete_record(kind, "lock", created=first)).existed
        second = unwrap(await acme.put_record(kind, "lock", b"ben")).position
        for late in (
            await acme.delete_record(kind, "lock", created=first),
            await acme.update_record(kind, "lock", value=b"ann", created=first),
            await acme.put_record(kind, "lock", b"ann", created=first),
        ):
            assert isinstance(late, jeton.Refusal) and late.code is RefusalCode.NOT_FOUND

        assert unwrap(await acme.delete_record(kind, "lock", created=second)).existed
        assert await acme.delete_records(kind, owner)
        gone = await acme.get_record(kind, "c")
        assert isinstance(gone, jeton.Refusal) and gone.code is RefusalCode.NOT_FOUND
        assert unwrap(await acme.collect_expired(kind, time.time())).count == 0

        opener = jeton.Secret("c")
        sealed = acme.seal_value(kind, "c", b"the value", [opener])
        assert b"value" not in sealed
        assert acme.open_value(kind, "c", sealed, opener) == b"the value"

        with pytest.raises(jeton.SealError):
            acme.open_value(kind, "d", sealed, opener)

        ends = time.time() + 60
        assert await acme.seen_once("dpop", "web", owner, ends)
        replay = await acme.seen_once("dpop", "web", owner, ends)
        assert isinstance(replay, jeton.Refusal) and replay.code is RefusalCode.REPLAY

    run_scenario(harness, nodes, scenario)


def test_failed_record_lookups_are_counted(harness: Harness, nodes: Cluster) -> None:
    kind = name("device")
    limits = ("--misses", "2", "--misses-per-tenant", "100", "--window", "1m")
    created = nodes.cli("record", "kind", "set", "--tenant", "acme", kind, *limits)
    assert created.returncode == 0, created.stderr

    async def scenario(acme: jeton.Tenant) -> None:
        assert await acme.put_record(kind, "right", b"x")
        for _ in range(2):
            missed = await acme.look_up_record(kind, "10.0.0.7", key="wrong")
            assert isinstance(missed, jeton.Refusal) and missed.code is RefusalCode.NOT_FOUND
        barred = await acme.look_up_record(kind, "10.0.0.7", key="right")
        assert isinstance(barred, jeton.Refusal) and barred.retry_after > 0
        assert unwrap(await acme.look_up_record(kind, "10.0.0.8", key="right")).value == b"x"

    run_scenario(harness, nodes, scenario)


def test_a_transaction_is_all_or_nothing(harness: Harness, nodes: Cluster) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        alice = name("alice")
        code = secrets.token_urlsafe()
        step = acme.step
        assert await acme.put_record("code", code, b"grant", lifetime=60)

        consent = When.record_absent("consent", alice)

        def exchange() -> Any:
            return acme.transact(
                step.consume("code", code),
                step.create_family(alice, "web"),
                step.put_record("consent", alice, b"read"),
                when=[consent],
            )

        done = await exchange()
        assert isinstance(done, jeton.Transacted) and done.unmet is None
        consumed, issued, put = done.answers
        assert (consumed.value, put.version) == (b"grant", 1)

        rotated = await acme.transact(step.refresh(issued.token, "web"))
        assert isinstance(rotated, jeton.Transacted)
        assert await acme.validate(rotated.answers[0].token)

        late = await acme.transact(
            step.put_record("consent", alice, b"write", version=1),
            step.consume("code", code),
        )
        assert isinstance(late, jeton.Stopped) and not late
        assert isinstance(late.answer, jeton.Refusal) and late.step == 1
        assert late.answer.code is RefusalCode.ALREADY

        with pytest.raises(jeton.Refused):
            unwrap(late)
        assert unwrap(await acme.get_record("consent", alice)).value == b"read"

        other = await acme.transact(
            step.delete_record("consent", alice),
            when=[consent],
            otherwise=[step.put_record("consent", alice, b"kept")],
        )
        assert isinstance(other, jeton.Transacted) and other.unmet == 0
        assert other.answers[0].version == 2

        garbage = await acme.transact(
            step.put_record("consent", alice), step.refresh("no token", "web")
        )
        assert isinstance(garbage, jeton.Stopped) and garbage.step == 1
        assert unwrap(await acme.get_record("consent", alice)).value == b"kept"

        with pytest.raises(jeton.InvalidRequest, match=r"then\[0\] get_record can't be part"):
            await acme.transact(step.get_record("consent", alice))
        with pytest.raises(jeton.InvalidRequest, match="make steps with"):
            await acme.transact(acme.delete_record("consent", alice))
        assert await acme.get_record("consent", alice)

    run_scenario(harness, nodes, scenario)


def test_call_to_an_unknown_tenant_is_refused(harness: Harness, nodes: Cluster) -> None:
    async def scenario() -> None:
        async with harness.client(nodes.endpoints) as client:
            nobody = client.tenant("nobody")
            response = await nobody.create_family("alice", "web")
            assert isinstance(response, jeton.Refusal)
            assert response.code is RefusalCode.TENANT_UNKNOWN
            with pytest.raises(jeton.Refused):
                [family async for family in nobody.list_families(subject="alice")]
            with pytest.raises(jeton.Refused):
                await nobody.position()

    harness.run(scenario())


def test_retry_with_the_same_request_id_is_idempotent(harness: Harness, nodes: Cluster) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        key = name("key")
        request_id = secrets.token_bytes(16)
        first = await acme.put_record("code", key, b"x", absent=True, request_id=request_id)
        again = await acme.put_record("code", key, b"x", absent=True, request_id=request_id)
        assert first == again and first
        other = await acme.put_record("code", key, b"y", absent=True, request_id=request_id)
        assert isinstance(other, jeton.Refusal) and other.code is RefusalCode.NAME_REUSED

    run_scenario(harness, nodes, scenario)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here")
def test_a_forked_process_has_connections_of_its_own(nodes: Cluster) -> None:
    with Client(nodes.endpoints) as client:
        acme = client.tenant("acme")
        position = acme.position()
        child = os.fork()
        if child == 0:
            try:
                os._exit(0 if acme.position() >= position else 1)
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0
        assert acme.position() >= position


def test_blocking_client_has_all_methods(nodes: Cluster) -> None:
    public = {attribute for attribute in dir(jeton.Tenant) if not attribute.startswith("_")}
    assert public <= {
        attribute
        for attribute in dir(type(Client().tenant("acme")))
        if not attribute.startswith("_")
    }

    with Client(nodes.endpoints) as client:
        acme = client.tenant("acme")
        alice = name("alice")
        issued = unwrap(acme.create_family(alice, "web"))
        assert [family.id for family in acme.list_families(subject=alice)] == [issued.family]
        assert acme.refresh(issued.token, "web")
        assert list(acme.list_sessions(alice)) == []


def test_login_retried_with_an_idempotency_key_counts_only_once_towards_the_cap(
    nodes: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Client(nodes.endpoints) as client:
        tenant = client.tenant("acme").strict()
        log_in = partial(tenant.create_family, name("alice"), "web", cap=jeton.Cap(2))
        other_login = unwrap(log_in())
        key = jeton.IdempotencyKey()
        first = unwrap(log_in(idempotency_key=key))
        assert unwrap(log_in(idempotency_key=key)).token == first.token
        assert tenant.validate(other_login.token)
        assert tenant.validate(first.token)

        with pytest.raises(jeton.Error) as error:
            tenant.create_family(name("bob"), "web", idempotency_key=key)
        assert error.value.reason == "NAME_REUSED"

        monkeypatch.setattr("jeton._operations.families.uptime", lambda: uptime() + 601)
        with pytest.raises(jeton.Error) as error:
            log_in(idempotency_key=key)
        assert error.value.reason == "STALE_REQUEST"
