"""Grants, parent families and partial record updates."""

from __future__ import annotations

import time

from harnesses import Harness
from nodes import Cluster
from test_operations import name, run_scenario

import jeton
from jeton import RefusalCode, Roots, unwrap


def refused(answer: object) -> RefusalCode:
    """Returns the code of an expected refusal."""
    assert isinstance(answer, jeton.Refusal), answer
    return answer.code


def test_code_consumed_with_keep_value_is_readable_but_cannot_be_consumed_again(
    harness: Harness, nodes: Cluster
) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        code = name("code")
        assert await acme.put_record("code", code, b"x", lifetime=60)
        calls = [lambda: acme.consume("code", code, keep_value=True) for _ in range(20)]
        answers = await harness.together(calls)
        assert [unwrap(result).value for result in answers if result] == [b"x"]
        record = unwrap(await acme.get_record("code", code))
        assert record.value == b"x" and record.consumed_at is not None
        again = await acme.consume("code", code)
        assert refused(again) is RefusalCode.ALREADY

    run_scenario(harness, nodes, scenario)


def test_update_preserves_omitted_fields(harness: Harness, nodes: Cluster) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        key = name("key")
        owner = name("alice")
        other = name("bob")
        ends = int(time.time()) + 3600
        put = acme.put_record(
            "grant", key, b"a", expires_at=ends, index_keys=[owner], roots=Roots(subject=owner)
        )
        assert await put
        assert unwrap(await acme.update_record("grant", key, value=b"b")).version == 2

        found = unwrap(await acme.get_record("grant", index_key=owner))
        assert (found.value, found.roots.subject) == (b"b", owner)
        assert found.expires_at is not None and int(found.expires_at.timestamp()) == ends

        late = await acme.update_record("grant", key, version=1, value=b"c")
        assert refused(late) is RefusalCode.VERSION_MISMATCH
        assert await acme.update_record("grant", key, index_keys=[other], lifetime=60)
        assert refused(await acme.get_record("grant", index_key=owner)) is RefusalCode.NOT_FOUND

        changed = unwrap(await acme.get_record("grant", index_key=other))
        assert changed.value == b"b" and changed.expires_at is not None
        assert changed.expires_at.timestamp() < ends - 60
        assert refused(await acme.update_record("grant", name("no key"))) is RefusalCode.NOT_FOUND

        step = acme.step
        assert await acme.transact(step.update_record("grant", key, value=b"d"))

    run_scenario(harness, nodes, scenario)


def test_record_reports_its_idle_timeout(harness: Harness, nodes: Cluster) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        key = name("client")
        assert await acme.put_record("client", key, b"x", idle=3600)
        record = unwrap(await acme.get_record("client", key))
        assert record.idle == 3600 and record.value == b"x"

    run_scenario(harness, nodes, scenario)


def test_revoking_a_grant_revokes_everything_derived_from_it(
    harness: Harness, nodes: Cluster
) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        grant = name("grant")
        code = name("code")
        late = name("late")
        alice = name("alice")
        roots = Roots(subject=alice, grant=grant)
        for key in (code, late):
            assert await acme.put_record("code", key, b"x", lifetime=60, roots=roots)

        created = unwrap(await acme.create_family(alice, "web", code=jeton.Code("code", code)))
        family = unwrap(await acme.get_family(created.family))
        assert family.grant == grant
        assert [family.id async for family in acme.list_families(grant=grant)] == [created.family]

        put = acme.put_record("access", code, b"t", lifetime=60, made_from=("code", code))
        assert await put
        assert unwrap(await acme.get_record("access", code)).roots.grant == grant

        child = unwrap(await acme.create_family(alice, "agent", parent=created.family))
        assert unwrap(await acme.get_family(child.family)).parent == created.family
        assert await acme.revoke_where(grant=grant)

        for key in (code, late):
            assert not await acme.get_record("access", key)
            assert not await acme.create_family(alice, "web", code=jeton.Code("code", key))

        assert refused(await acme.refresh(created.token, "web")) is RefusalCode.REVOKED
        assert refused(await acme.refresh(child.token, "agent")) is RefusalCode.REVOKED

    run_scenario(harness, nodes, scenario)


def test_session_records_the_authentication_method(harness: Harness, nodes: Cluster) -> None:
    async def scenario(acme: jeton.Tenant) -> None:
        session = name("session")
        at = int(time.time()) - 60
        proof = jeton.Proof(("pwd",), "silver", at)
        assert await acme.create_session(session, name("alice"), proof=proof)

        found = unwrap(await acme.get_session(session)).proof
        assert found is not None and found.at == jeton.model.instant(at * 1000)
        assert (found.methods, found.context) == (("pwd",), "silver")

        touch = acme.touch_session(session, client="site", proof=jeton.Proof(("pwd", "otp")))
        assert await touch
        found = unwrap(await acme.get_session(session)).proof
        assert found is not None and found.methods == ("pwd", "otp")
        assert unwrap(await acme.end_session(session)).clients == ("site",)

    run_scenario(harness, nodes, scenario)
