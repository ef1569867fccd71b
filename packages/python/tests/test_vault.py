"""Vault behaviour with slow refreshes, malformed responses and storage failures."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import datetime, timezone
from itertools import count
from typing import Any

import pytest
from fake_node import FakeNode, v1
from harnesses import Harness, until

import jeton
from jeton.sync import Client

KEY = bytes(range(32))
EXPIRED_GRANT = {"access_token": "a0", "refresh_token": "r0", "expires_in": 0}
NOT_FOUND = 1
VERSION_MISMATCH = 11
HELD = 50


class FakeStore:
    """Simulates a cluster with one record and one lock."""

    def __init__(self) -> None:
        self.record: tuple[int, bytes] | None = None
        self.holder = 0
        self.published: tuple[int, bytes] | None = None
        self._fences = count(1)

    def __call__(self, operation: Any) -> dict[str, Any] | None:
        kind = operation.WhichOneof("request")
        response = getattr(self, f"on_{kind}")(getattr(operation, kind))
        return None if response is None else {kind: response}

    def on_get_record(self, _: Any) -> Any:
        if self.record is None:
            return v1("GetRecordResponse")(refusal=v1("Refusal")(code=NOT_FOUND))
        version, value = self.record
        return v1("GetRecordResponse")(record=v1("Record")(version=version, value=value))

    def on_put_record(self, request: Any) -> Any:
        if request.index_keys:  # The vault's marker record, which this fake does not store.
            return v1("PutRecordResponse")(position=1)
        version = 0 if self.record is None else self.record[0]
        if request.WhichOneof("when") is not None and request.version != version:
            return v1("PutRecordResponse")(refusal=v1("Refusal")(code=VERSION_MISMATCH))
        self.record = (version + 1, request.value)
        return v1("PutRecordResponse")(position=9, version=version + 1)

    def on_update_record(self, request: Any) -> Any:
        if self.record is None:
            return v1("UpdateRecordResponse")(refusal=v1("Refusal")(code=NOT_FOUND))
        if request.version != self.record[0]:
            return v1("UpdateRecordResponse")(refusal=v1("Refusal")(code=VERSION_MISMATCH))
        self.record = (request.version + 1, request.value)
        return v1("UpdateRecordResponse")(position=9, version=request.version + 1)

    def on_transact(self, request: Any) -> Any:
        """Handles the transaction of `Vault.put`, which deletes and recreates the record."""
        self.record = None
        if (put := self.on_put_record(request.then[1].put_record)) is None:
            return None
        answers = [{"delete_record": {"position": 9}}, {"put_record": put}]
        return v1("TransactResponse")(position=9, done={"answers": answers})

    def on_acquire(self, request: Any) -> Any:
        if self.holder:
            return v1("AcquireResponse")(refusal=v1("Refusal")(code=HELD))
        self.holder = next(self._fences)
        grant = v1("LockGrant")(fence=self.holder, ttl_ms=request.ttl_ms)
        return v1("AcquireResponse")(position=1, granted=grant)

    def on_renew(self, _: Any) -> Any:
        return v1("RenewResponse")(position=1)

    def on_release(self, _: Any) -> Any:
        self.holder = 0
        return v1("ReleaseResponse")(position=1)

    def on_publish(self, request: Any) -> Any:
        self.published = (request.lease.fence, request.sealed_result)
        self.holder = 0
        return v1("PublishResponse")(position=1)

    def on_await(self, request: Any) -> Any:
        if self.published is not None and self.published[0] > request.after_fence:
            fence, sealed = self.published
            return v1("AwaitResponse")(landed=v1("FlightResult")(fence=fence, sealed_result=sealed))
        return v1("AwaitResponse")(grounded=True)


@pytest.fixture
def fake_store() -> Iterator[FakeStore]:
    with FakeNode() as node:
        created = FakeStore()
        node.answer = created
        created.endpoint = node.endpoint  # type: ignore[attr-defined]
        yield created


def test_hanging_refresh_does_not_block_other_callers(
    harness: Harness, fake_store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jeton.vault._REFRESH_TIMEOUT", 2.0)
    upstream_may_respond = False

    async def hang(old: jeton.Grant | None) -> dict[str, Any]:
        assert old is not None and old.refresh_token == "r0"
        await until(harness, lambda: upstream_may_respond)
        return {"access_token": "a1", "refresh_token": "r1", "expires_in": 3600}

    async def scenario() -> None:
        nonlocal upstream_may_respond
        async with harness.client(fake_store.endpoint) as client:
            vault = client.tenant("acme").vault(bytearray(KEY))
            await vault.put("host", EXPIRED_GRANT)
            began = time.monotonic()
            with pytest.raises(jeton.DeadlineExceeded) as error:
                await vault.get("host", hang, timeout=0.5)

            assert time.monotonic() - began < 1.8 and not error.value.outcome_known
            assert fake_store.holder, "it may be answered yet"
            await until(harness, lambda: not fake_store.holder)
            with pytest.raises(jeton.RefreshFailed, match="DeadlineExceeded"):
                await vault.get("host", hang)

            upstream_may_respond = True
            await until(harness, lambda: fake_store.record[0] == 2)
            assert (await vault.get("host", hang)).access_token == "a1"

    harness.run(scenario())


@pytest.mark.parametrize(
    "odd",
    [
        {"expires_in": ""},
        {"expires_in": "soon", "expires_at": float("nan")},
        {"expires_in": 1e300},
        {"received": datetime.now(), "raw": b"{}", "half": "\ud800", "ratio": float("inf")},
    ],
    ids=["empty", "no number", "huge", "no JSON"],
)
def test_vault_stores_the_tokens_of_a_response_whose_other_fields_are_malformed(
    fake_store: Any, odd: dict[str, Any]
) -> None:
    def refresh(old: jeton.Grant | None) -> dict[str, Any]:
        return {"access_token": "a1", "refresh_token": "r1", "scope": "all", **odd}

    with Client(fake_store.endpoint) as client:
        vault = client.tenant("acme").vault(KEY)
        created, kept = (vault.get("host", refresh) for _ in range(2))
        assert fake_store.record[0] == 1 and not fake_store.holder
        for grant in (created, kept):
            assert (grant.access_token, grant.refresh_token, grant["scope"]) == ("a1", "r1", "all")
            assert grant.expires_at is None


def test_tokens_that_one_vault_failed_to_save_are_available_to_a_new_vault_object(
    harness: Harness, fake_store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jeton.vault._SAVE_TIMEOUT", 0.1)
    presented_tokens = []

    async def refresh(old: Any) -> dict[str, Any]:
        presented_tokens.append(old.refresh_token)
        return {"access_token": "a1", "refresh_token": "r1"}

    async def scenario() -> None:
        async with harness.client(fake_store.endpoint) as client:
            acme = client.tenant("acme")
            await acme.vault(KEY).put("host", EXPIRED_GRANT)
            # The node stops responding to updates, so the refreshed tokens cannot be stored.
            fake_store.on_update_record = lambda _: None
            with pytest.raises(jeton.RefreshFailed):
                await acme.vault(KEY).get("host", refresh)
            del fake_store.on_update_record
            fake_store.published = None
            assert (await acme.vault(KEY).get("host", refresh)).access_token == "a1"
            assert presented_tokens == ["r0"]

    harness.run(scenario())


def test_vault_constructor_still_accepts_the_older_name_of_its_key_argument() -> None:
    acme = jeton.Client().tenant("acme")
    vaults = jeton.Vault(acme, key=KEY, margin=5), jeton.Vault(acme, keys=[KEY], margin=5)
    assert {vault._digest("host") for vault in vaults} == {acme.vault(KEY)._digest("host")}


def test_vault_tokens_accept_a_datetime_as_their_expiry() -> None:
    ends = datetime(2030, 1, 2, tzinfo=timezone.utc)
    assert jeton.Grant({"access_token": "a1", "expires_at": ends}).expires_at == ends
    local = ends.astimezone().replace(tzinfo=None)
    assert jeton.Grant({"access_token": "a1", "expires_at": local}).expires_at == ends


def test_refreshed_tokens_that_cannot_be_saved_are_attached_to_the_error(
    fake_store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> bytes:
        raise TypeError("it has no text")

    monkeypatch.setattr("jeton.vault._serialize_grant", fail)
    with Client(fake_store.endpoint) as client:
        vault = client.tenant("acme").vault(KEY)
        with pytest.raises(jeton.RefreshFailed, match="no text") as error:
            vault.get("host", lambda _: {"access_token": "a1"})
        assert error.value.unsaved is not None and error.value.unsaved.access_token == "a1"
        assert not fake_store.holder, "the next one may try"


@pytest.mark.parametrize("step", ["acquire", "put_record", "release"])
def test_vault_put_respects_its_timeout_whichever_of_its_requests_hangs(
    harness: Harness, fake_store: Any, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    async def scenario() -> None:
        async with harness.client(fake_store.endpoint, timeout=30) as client:
            vault = client.tenant("acme").vault(KEY)
            began = time.monotonic()
            if step == "release":
                await vault.put("host", EXPIRED_GRANT, timeout=0.5)
            else:
                with pytest.raises(jeton.DeadlineExceeded):
                    await vault.put("host", EXPIRED_GRANT, timeout=0.5)
            assert time.monotonic() - began < 5

    monkeypatch.setattr(fake_store, f"on_{step}", lambda _: None)
    harness.run(scenario())
