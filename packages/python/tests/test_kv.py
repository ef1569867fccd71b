"""Storage for py-key-value, over several replicas."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from datetime import datetime
from typing import Any

import pytest
from nodes import Cluster

import jeton

pytest.importorskip("key_value")

from key_value.aio.errors import (
    DeserializationError,
    InvalidTTLError,
    SerializationError,
    ValueTooLargeError,
)
from key_value.aio.protocols import AsyncKeyValue

from jeton.kv import JetonStore

pytestmark = [pytest.mark.always, pytest.mark.xdist_group("adapters")]

Scenario = Callable[[list[JetonStore]], Awaitable[None]]
WRONG_KEY = "a key that is not the tenant's"


def run_scenario(nodes: Cluster, scenario: Scenario) -> None:
    """Runs a scenario with one store per node, each simulating an application replica."""
    key = jeton.OpaqueToken().expose()

    async def run() -> None:
        clients = [jeton.Client(endpoint, only_endpoints=True) for endpoint in nodes.endpoints]
        try:
            await scenario(
                [JetonStore(client.tenant("acme"), key, application=key) for client in clients]
            )
        finally:
            for client in clients:
                await client.close()

    asyncio.run(run())


def test_writes_are_visible_to_all_replicas(nodes: Cluster) -> None:
    async def scenario(replicas: list[JetonStore]) -> None:
        first, second, third = replicas
        assert isinstance(first, AsyncKeyValue)
        assert await first.get("k") is None and await first.ttl("k") == (None, None)

        await first.put("k", {"a": [1, None, "é"]})
        assert await second.get("k") == {"a": [1, None, "é"]}
        assert await second.ttl("k") == ({"a": [1, None, "é"]}, None)
        assert await third.get("k", collection="others") is None

        await second.put("k", {}, collection="others" * 100, ttl=60)
        value, left = await third.ttl("k", collection="others" * 100)
        assert value == {} and left is not None and 50 < left <= 61

        await third.put_many(["k", "l"], [{"b": 1}, {"b": 2}])
        assert await first.get_many(["l", "k", "m"]) == [{"b": 2}, {"b": 1}, None]
        large = {"a": "a" * 250_000}
        await first.put("m", large, ttl=60)
        assert await second.get("m") == large
        assert await first.delete_many(["k", "l", "m", "n"]) == 3
        assert await second.get("k") is None

    run_scenario(nodes, scenario)


def test_exactly_one_concurrent_delete_returns_true(nodes: Cluster) -> None:
    async def scenario(replicas: list[JetonStore]) -> None:
        await replicas[0].put("code", {"user": "alice"})
        deleted = await asyncio.gather(*(replica.delete("code") for replica in replicas * 20))
        assert deleted.count(True) == 1

    run_scenario(nodes, scenario)


def test_values_expire_on_all_replicas(nodes: Cluster) -> None:
    async def scenario(replicas: list[JetonStore]) -> None:
        await replicas[0].put("k", {"a": 1}, ttl=0.5)
        while await replicas[1].get("k") is not None:
            await asyncio.sleep(0.02)
        assert await replicas[2].ttl("k") == (None, None)
        assert not await replicas[2].delete("k")

    run_scenario(nodes, scenario)


def test_invalid_values_are_rejected_before_any_write(nodes: Cluster) -> None:
    async def scenario(replicas: list[JetonStore]) -> None:
        store = replicas[0]
        wrong: list[Any] = [{"a": object()}, {1: 2}, [1], {"a": float}]
        for value in wrong:
            with pytest.raises(SerializationError):
                await store.put_many(["k", "l"], [{"a": 1}, value])

        with pytest.raises(ValueTooLargeError):
            await store.put_many(["k", "l"], [{"a": 1}, {"a": "a" * 300_000}])
        endings: list[Any] = [0, -1, True, "soon", float("nan")]
        for ttl in endings:
            with pytest.raises(InvalidTTLError):
                await store.put("k", {"a": 1}, ttl=ttl)

        with pytest.raises(ValueError, match="2 keys and 1 values"):
            await store.put_many(["k", "l"], [{}])
        assert await store.get("k") is None

        await store.put("k", {"a": 1}, ttl=10 * 365 * 86_400)
        assert (await store.ttl("k"))[1] == pytest.approx(400 * 86_400, abs=60)

    run_scenario(nodes, scenario)


def test_the_cluster_sees_neither_keys_nor_values(nodes: Cluster) -> None:
    async def scenario(replicas: list[JetonStore]) -> None:
        store = replicas[0]
        await store.put("k", {"token": "in clear"})
        digest = store._digests(None, "k")[0]
        record = jeton.unwrap(await store._tenant.get_record("kv", digest))
        assert b"clear" not in record.value and digest != jeton.digest("k")

        other = JetonStore(store._tenant, "another key than theirs", application="another")
        assert await other.get("k") is None
        await store._tenant.put_record("kv", other._digests(None, "k")[0], record.value)
        with pytest.raises(DeserializationError):
            await other.get("k")

        with pytest.raises(jeton.InvalidRequest, match="16 random"):
            JetonStore(store._tenant, "short")

    run_scenario(nodes, scenario)


async def stored_expiry(store: JetonStore, key: str) -> datetime | None:
    found = await store._tenant.get_record("kv", store._digests(None, key)[0])
    return jeton.unwrap(found).expires_at


def test_delete_removes_a_value_that_is_being_reencrypted_concurrently(nodes: Cluster) -> None:
    async def scenario(replicas: list[JetonStore]) -> None:
        tenant = replicas[0]._tenant
        old = jeton.OpaqueToken().expose()
        new = jeton.OpaqueToken().expose()
        before, after = (JetonStore(tenant, key, application=old) for key in (old, [new, old]))
        keys = [str(number) for number in range(100)]
        await before.put_many(keys, [{"n": 1}] * len(keys))

        async def end(key: str) -> None:
            moving = asyncio.create_task(after.get(key))
            # Vary the delay, so that `delete` races with the re-encryption that `get` has started.
            await asyncio.sleep(int(key) / 10_000)
            assert await after.delete(key)
            await moving

        for key in keys:
            await end(key)
        assert await after.get_many(keys) == [None] * len(keys)

    run_scenario(nodes, scenario)


def test_get_finds_a_value_while_replicas_list_their_encryption_keys_in_opposite_order(
    nodes: Cluster,
) -> None:
    async def scenario(replicas: list[JetonStore]) -> None:
        tenant = replicas[0]._tenant
        old = jeton.OpaqueToken().expose()
        new = jeton.OpaqueToken().expose()
        stores = [JetonStore(tenant, keys, application=old) for keys in ([old, new], [new, old])]
        await stores[0].put("k", {"n": 1})

        async def use(store: JetonStore) -> None:
            for _ in range(100):
                assert await store.get("k") == {"n": 1}
                await store.put("k", {"n": 1})

        await asyncio.gather(*map(use, stores * 3))
        assert await stores[1].get("other") is None

    run_scenario(nodes, scenario)


def test_stored_values_stay_readable_while_the_encryption_key_is_rotated(nodes: Cluster) -> None:
    tenant = jeton.OpaqueToken().expose()[:16].lower().strip("-_")
    nodes.expect("tenant", "create", f"kv-{tenant}")
    old = jeton.OpaqueToken().expose()
    new = jeton.OpaqueToken().expose()

    async def run() -> None:
        async with jeton.Client(nodes.endpoints) as client:
            before, between, after, late, wrong = (
                JetonStore(client.tenant(f"kv-{tenant}"), key, application="calendar")
                for key in (old, [old, new], [new, old], new, WRONG_KEY)
            )
            await before.put_many(["a", "b", "c", "d"], [{"n": 1}] * 4)
            await before.put("e", {"n": 1}, ttl=60)
            ends = await stored_expiry(before, "e")
            await after.put("a", {"n": 2})
            for store in (between, after, between):
                assert await store.get_many(["a", "b"]) == [{"n": 2}, {"n": 1}]

            await between.put("a", {"n": 3})
            assert [await item.get("a") for item in (before, after)] == [{"n": 3}] * 2
            assert await after.delete("b") and not await after.delete("b")
            assert await before.get("b") is None

            await after.put("a", {"n": 4})
            # Reading a value re-encrypts it with the new key.
            assert await after.get_many(["d", "e"]) == [{"n": 1}] * 2
            assert await late.get_many(["a", "c", "d"]) == [{"n": 4}, None, {"n": 1}]
            assert ends is not None and await stored_expiry(late, "e") == ends

            for call in (wrong.get("a"), wrong.put("a", {}), wrong.delete("a")):
                with pytest.raises(jeton.SealError, match="stored with another key"):
                    await call

    asyncio.run(run())


def test_applications_with_different_encryption_keys_keep_separate_values_in_one_tenant(
    nodes: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    nodes.expect("tenant", "create", "two-applications")

    async def run() -> None:
        async with jeton.Client(nodes.endpoints, timeout=60) as client:
            first, second = (
                JetonStore(client.tenant("two-applications"), key) for key in (b"f" * 16, WRONG_KEY)
            )
            await first.put("k", {"of": "first"})
            assert "secret may be wrong" not in caplog.text
            assert await second.get_many(["k", "l"]) == [None, None]

            await second.put("k", {"of": "second"})
            assert [await item.get("k") for item in (first, second)] == [
                {"of": "first"},
                {"of": "second"},
            ]
            assert await second.delete("k") and await first.get("k")
            assert caplog.text.count("secret may be wrong") == 1

    asyncio.run(run())


@pytest.mark.parametrize("keys", [[b"n" * 16], [b"n" * 16, b"o" * 16]], ids=["one key", "two keys"])
def test_slow_request_cannot_undo_a_revocation(nodes: Cluster, keys: list[bytes]) -> None:
    name = f"revoked-{len(keys)}"
    nodes.expect("tenant", "create", name)

    async def run() -> None:
        async with jeton.Client(nodes.endpoints, timeout=60) as client:
            store = JetonStore(client.tenant(name), keys)
            await store.put_many(["k", "l"], [{}, {}])
            assert [await store.get("k"), *await store.get_many(["l"])] == [{}, {}]

            jeton.unwrap(await client.tenant(name).revoke_where(whole_tenant=True))
            for key in "kl":
                # Another request, in its own task, reads the key after the revocation. This task
                # read it before the revocation, so its write must still be refused.
                assert await asyncio.create_task(store.get(key)) is None
                with pytest.raises(jeton.Refused):
                    await store.put(key, {}, ttl=60)

            # A new request, in its own task, can write a revoked entry again. This task read the
            # entries before the revocation, so it can write an entry only after reading it again.
            await asyncio.create_task(store.put("k", {"new": 1}))
            assert await store.get("l") is None

            await store.put("l", {"new": 2})
            assert await store.get_many(["k", "l"]) == [{"new": 1}, {"new": 2}]

    asyncio.run(run())
