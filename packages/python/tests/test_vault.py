"""The vault, where a refresh or its answer is not as it should be."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import datetime, timezone
from itertools import count
from typing import Any

import pytest
from faces import Face, until
from fake_node import FakeNode, v1

import jeton
from jeton.sync import Client

KEY = bytes(range(32))
OLD = {"access_token": "a0", "refresh_token": "r0", "expires_in": 0}
NOT_FOUND, VERSION_MISMATCH, HELD = 1, 11, 50


class Shelf:
    """Answers as a cluster with one record and one lock."""

    def __init__(self) -> None:
        self.record: tuple[int, bytes] | None = None
        self.holder = 0
        self.published: tuple[int, bytes] | None = None
        self._fences = count(1)

    def __call__(self, operation: Any) -> dict[str, Any] | None:
        kind = operation.WhichOneof("request")
        answer = getattr(self, f"on_{kind}")(getattr(operation, kind))
        return None if answer is None else {kind: answer}

    def on_get_record(self, _: Any) -> Any:
        if self.record is None:
            return v1("GetRecordResponse")(refusal=v1("Refusal")(code=NOT_FOUND))
        version, value = self.record
        return v1("GetRecordResponse")(record=v1("Record")(version=version, value=value))

    def on_put_record(self, it: Any) -> Any:
        if it.index_keys:  # The marker.
            return v1("PutRecordResponse")(position=1)
        version = 0 if self.record is None else self.record[0]
        if it.WhichOneof("when") is not None and it.version != version:
            return v1("PutRecordResponse")(refusal=v1("Refusal")(code=VERSION_MISMATCH))
        self.record = (version + 1, it.value)
        return v1("PutRecordResponse")(position=9, version=version + 1)

    def on_update_record(self, it: Any) -> Any:
        if self.record is None:
            return v1("UpdateRecordResponse")(refusal=v1("Refusal")(code=NOT_FOUND))
        if it.version != self.record[0]:
            return v1("UpdateRecordResponse")(refusal=v1("Refusal")(code=VERSION_MISMATCH))
        self.record = (it.version + 1, it.value)
        return v1("UpdateRecordResponse")(position=9, version=it.version + 1)

    def on_transact(self, it: Any) -> Any:
        """A vault's put: it deletes the record, and creates it."""
        self.record = None
        if (put := self.on_put_record(it.then[1].put_record)) is None:
            return None
        answers = [{"delete_record": {"position": 9}}, {"put_record": put}]
        return v1("TransactResponse")(position=9, done={"answers": answers})

    def on_acquire(self, it: Any) -> Any:
        if self.holder:
            return v1("AcquireResponse")(refusal=v1("Refusal")(code=HELD))
        self.holder = next(self._fences)
        grant = v1("LockGrant")(fence=self.holder, ttl_ms=it.ttl_ms)
        return v1("AcquireResponse")(position=1, granted=grant)

    def on_renew(self, _: Any) -> Any:
        return v1("RenewResponse")(position=1)

    def on_release(self, _: Any) -> Any:
        self.holder = 0
        return v1("ReleaseResponse")(position=1)

    def on_publish(self, it: Any) -> Any:
        self.published, self.holder = (it.lease.fence, it.sealed_result), 0
        return v1("PublishResponse")(position=1)

    def on_await(self, it: Any) -> Any:
        if self.published is not None and self.published[0] > it.after_fence:
            fence, sealed = self.published
            return v1("AwaitResponse")(landed=v1("FlightResult")(fence=fence, sealed_result=sealed))
        return v1("AwaitResponse")(grounded=True)


@pytest.fixture
def shelf() -> Iterator[Shelf]:
    with FakeNode() as node:
        made = Shelf()
        node.answer = made
        made.endpoint = node.endpoint  # type: ignore[attr-defined]
        yield made


def test_a_refresh_that_hangs_holds_up_nobody(
    face: Face, shelf: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jeton.vault._REFRESHING", 2.0)
    goes_on = False

    async def hang(old: jeton.Grant | None) -> dict[str, Any]:
        assert old is not None and old.refresh_token == "r0"
        await until(face, lambda: goes_on)
        return {"access_token": "a1", "refresh_token": "r1", "expires_in": 3600}

    async def story() -> None:
        nonlocal goes_on
        async with face.client(shelf.endpoint) as client:
            vault = client.tenant("acme").vault(bytearray(KEY))
            await vault.put("host", OLD)
            began = time.monotonic()
            with pytest.raises(jeton.DeadlineExceeded) as error:
                await vault.get("host", hang, timeout=0.5)
            assert time.monotonic() - began < 1.8 and not error.value.outcome_known
            assert shelf.holder, "it may be answered yet"
            await until(face, lambda: not shelf.holder)
            with pytest.raises(jeton.RefreshFailed, match="DeadlineExceeded"):
                await vault.get("host", hang)
            goes_on = True
            await until(face, lambda: shelf.record[0] == 2)
            assert (await vault.get("host", hang)).access_token == "a1"

    face.run(story())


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
def test_an_odd_answer_loses_no_token(shelf: Any, odd: dict[str, Any]) -> None:
    def refresh(old: jeton.Grant | None) -> dict[str, Any]:
        return {"access_token": "a1", "refresh_token": "r1", "scope": "all", **odd}

    with Client(shelf.endpoint) as client:
        vault = client.tenant("acme").vault(KEY)
        made, kept = (vault.get("host", refresh) for _ in range(2))
        assert shelf.record[0] == 1 and not shelf.holder
        for grant in (made, kept):
            assert (grant.access_token, grant.refresh_token, grant["scope"]) == ("a1", "r1", "all")
            assert grant.expires_at is None


def test_an_answer_that_was_not_stored_outlasts_its_vault(
    face: Face, shelf: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jeton.vault._SAVING", 0.1)
    shown = []

    async def refresh(old: Any) -> dict[str, Any]:
        shown.append(old.refresh_token)
        return {"access_token": "a1", "refresh_token": "r1"}

    async def story() -> None:
        async with face.client(shelf.endpoint) as client:
            acme = client.tenant("acme")
            await acme.vault(KEY).put("host", OLD)
            shelf.on_update_record = lambda _: None
            with pytest.raises(jeton.RefreshFailed):
                await acme.vault(KEY).get("host", refresh)
            del shelf.on_update_record
            shelf.published = None
            assert (await acme.vault(KEY).get("host", refresh)).access_token == "a1"
            assert shown == ["r0"]

    face.run(story())


def test_a_vault_takes_its_key_under_both_released_names() -> None:
    acme = jeton.Client().tenant("acme")
    vaults = jeton.Vault(acme, key=KEY, margin=5), jeton.Vault(acme, keys=[KEY], margin=5)
    assert {it._digest("host") for it in vaults} == {acme.vault(KEY)._digest("host")}


def test_a_grant_may_end_at_a_datetime() -> None:
    ends = datetime(2030, 1, 2, tzinfo=timezone.utc)
    assert jeton.Grant({"access_token": "a1", "expires_at": ends}).expires_at == ends
    local = ends.astimezone().replace(tzinfo=None)
    assert jeton.Grant({"access_token": "a1", "expires_at": local}).expires_at == ends


def test_a_grant_that_cannot_be_kept_is_handed_over(
    shelf: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> bytes:
        raise TypeError("it has no text")

    monkeypatch.setattr("jeton.vault._text", fail)
    with Client(shelf.endpoint) as client:
        vault = client.tenant("acme").vault(KEY)
        with pytest.raises(jeton.RefreshFailed, match="no text") as error:
            vault.get("host", lambda _: {"access_token": "a1"})
        assert error.value.unsaved is not None and error.value.unsaved.access_token == "a1"
        assert not shelf.holder, "the next one may try"


@pytest.mark.parametrize("step", ["acquire", "put_record", "release"])
def test_putting_has_one_deadline_for_all_its_steps(
    face: Face, shelf: Any, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    async def story() -> None:
        async with face.client(shelf.endpoint, timeout=30) as client:
            vault = client.tenant("acme").vault(KEY)
            began = time.monotonic()
            if step == "release":
                await vault.put("host", OLD, timeout=0.5)
            else:
                with pytest.raises(jeton.DeadlineExceeded):
                    await vault.put("host", OLD, timeout=0.5)
            assert time.monotonic() - began < 5

    monkeypatch.setattr(shelf, f"on_{step}", lambda _: None)
    face.run(story())
