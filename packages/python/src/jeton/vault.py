"""Tokens of another server that many processes share.

An upstream server that rotates refresh tokens revokes them when two callers present one at once. So
of all callers that find the access token expired, in any process, one refreshes, and the others
wait for its result.

```text
 get ─▶ record: good still? ─▶ yes: that is it
                            └▶ no: lock ─▶ record again ─▶ refresh ─▶ record ─▶ all get it
```

It is a record, a lock and a single flight, all under the vault's key, which the cluster never sees:

```text
 secrets  HMAC-SHA-256(vault's key, `jeton/vault/1/` and `names`, `records` or `flights`)
 record   kind `vault`, key = first 16 bytes of HMAC-SHA-256(secret of names, name)
 value    {"accessToken": …, "expiresAt": Unix ms, "refreshToken": …, "fence": "…", "rest": {…}},
          sealed as records are, under the secret of records
 lock     `vault/` and the record's key in hexadecimal digits
 result   the same value, or {"failed": "…"}; sealed as flights are, under the secret of flights
 marker   an empty record under the name NUL + "marker", with the index key `jeton/vault/1/marker`
```

`rest` has what else the token endpoint has answered, `failed` the kind of an error. Clients in
other languages keep the same: `conformance/vectors/vault.json` of the repository.

A refresh that has begun continues to its end even if its caller is interrupted, or has no time
left, and the end of the client, its event loop or the process waits for it (`jeton._shelter`):
upstream may have rotated, and the new refresh token is nowhere else until the record has it. One
that takes too long counts as failed, so that the next caller may try. If its answer comes after
all, it is kept unless another one was kept meanwhile. An answer that could not be stored stays in
the client, which stores it before its next refresh, or when it is closed.

A record can belong to a user, a grant or a session, and ends with it, also while it is refreshed.
"""

from __future__ import annotations

import hmac
import json
import logging
import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from datetime import datetime
from functools import partial
from time import monotonic, time
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

from jeton import _documents as documents
from jeton import _sealing as sealing
from jeton import flight
from jeton._operations.asker import pairs
from jeton._shelter import put_off_termination
from jeton.errors import DeadlineExceeded, Error, invalid
from jeton.locks import Lease, acquire, give_back
from jeton.model import Record, Refusal, RefusalCode, Refused, Roots, Seconds, instant, ms, unwrap
from jeton.tokens import Pepper, Secret

if TYPE_CHECKING:
    from jeton.tenant import Tenant

MARGIN = 30.0
"""How long before its end an access token is refreshed by default."""
_KIND = "vault"
_MARKER, _MARKERS = "\0marker", "jeton/vault/1/marker"
"""The name of the record that shows that a secret is in use, and the index key of all of them."""
_SECONDS_MAX = 1e11
_WORDS = "the upstream token was not refreshed"
_ERROR_TTL = 2.0
"""How long later callers get the error of a failed refresh, before one of them tries again."""
_REFRESHING = 60.0
"""How long a refresh may take, before it counts as failed for others."""
_SAVING = 60.0
"""How long a refreshed token may take to be kept: it is nowhere else."""
_LOOK_EVERY = 0.02
_LIFETIME = 400 * 86_400.0
"""How long something that can end with a user or a grant is kept after its last refresh."""
_ANSWERED = 3_600.0
"""However late another server answers, it does so within this time."""
_TEMPORARY = RefusalCode.SUSPENDED, RefusalCode.LIMIT_REACHED, RefusalCode.STALE_REQUEST
"""After these refusals the record still has the spent refresh token, and needs the new one."""


class Grant:
    """What an upstream server has granted. It doesn't print itself."""

    __slots__ = ("_members",)

    def __init__(self, answer: Mapping[str, Any]) -> None:
        """Takes a token endpoint's answer (RFC 6749 section 5.1), with `access_token`.

        `expires_in` counts from now, unless there is `expires_at`, a `datetime` or in seconds since
        1970. Others are ignored, and what JSON can't hold is left out: the tokens are worth more.
        """
        members = {name: it for name, it in pairs(answer, "grant").items() if _is_json(name, it)}
        if not isinstance(members.get("access_token"), str):
            raise invalid("access_token", "is missing: give the token endpoint's answer")
        seconds = _seconds(members.pop("expires_in", None))
        members.pop("expires_at", None)
        at = _seconds(answer.get("expires_at"))
        if at is None and seconds is not None:
            at = int(time() + seconds)
        if at is not None:
            members["expires_at"] = at
        self._members = members

    def __repr__(self) -> str:
        return f"Grant(expires_at={self.expires_at})"

    def __format__(self, spec: str) -> str:
        return format(repr(self), spec)

    def __reduce_ex__(self, protocol: object) -> NoReturn:
        raise TypeError("a Grant can't be pickled: it would be stored in clear")

    @property
    def access_token(self) -> str:
        """It gives access to its holder."""
        token: str = self._members["access_token"]
        return token

    @property
    def refresh_token(self) -> str | None:
        """For the next refresh."""
        return self._members.get("refresh_token")

    @property
    def expires_at(self) -> datetime | None:
        """When the access token ends. None: unknown."""
        at = self._members.get("expires_at")
        return None if at is None else instant(int(float(at) * 1000))

    def __getitem__(self, name: str) -> Any:
        """Any member of the token endpoint's answer."""
        return self._members[name]

    def get(self, name: str, default: Any = None) -> Any:
        """The same, or `default` if there is none."""
        return self._members.get(name, default)

    def lasts(self, margin: float) -> bool:
        """Whether the access token is good for so many seconds more."""
        at = self._members.get("expires_at")
        return at is None or time() + margin < float(at)


def _is_json(name: object, value: object) -> bool:
    """Whether a member can be kept, and read by clients in all languages."""
    try:
        json.dumps({name: value}, ensure_ascii=False, allow_nan=False).encode()
    except (TypeError, ValueError, RecursionError):
        return False
    return isinstance(name, str)


def _seconds(value: Any) -> float | None:
    """A number of seconds that dates can hold. Some servers send it as a text, or an empty one."""
    try:
        seconds = float(value.timestamp() if isinstance(value, datetime) else value)
    except (TypeError, ValueError, OverflowError, OSError):
        return None
    return seconds if abs(seconds) < _SECONDS_MAX else None


class RefreshFailed(Error):
    """The upstream token could not be refreshed, here or by the caller that did it for all."""

    reason = "REFRESH_FAILED"
    unsaved: Grant | None = None
    """What was refreshed and could not be stored. After an outage, the client stores it later."""


Refresh = Callable[[Grant | None], Awaitable[Grant | Mapping[str, Any]]]
"""Refreshes a grant at the upstream server, or makes the first one of `None`."""


class Vault:
    """Keeps another server's tokens, and lets one process refresh them. See `Tenant.vault`."""

    def __init__(self, tenant: Tenant, *arguments: Any, **named: Any) -> None:
        """Takes what `Tenant.vault` takes. Releases have called the key both `key` and `keys`."""
        if "keys" in named:
            named["key"] = named.pop("keys")
        self._set_up(tenant, *arguments, **named)

    def _set_up(self, tenant: Tenant, key: documents.Keys, margin: Seconds = MARGIN) -> None:
        self._tenant, self._check_named = tenant.strict(), tenant._check_named
        first, *older = documents.secrets(key)
        self._older = [Vault(tenant, it, margin) for it in older]
        # One secret for each purpose.
        names, records, flights = (
            hmac.digest(first, f"jeton/vault/1/{purpose}".encode(), "sha256")
            for purpose in ("names", "records", "flights")
        )
        self._pepper = Pepper(names)
        self._opener = Secret(records)
        self._flights = flights
        self._margin = ms(margin, "margin") / 1000
        self._memory = tenant._core.vaults.setdefault((tenant.name, names), _Memory())
        put_off_termination()

    async def get(
        self,
        name: str,
        refresh: Refresh,
        *,
        roots: Roots | None = None,
        refused: Grant | str | None = None,
        timeout: Seconds | None = None,
    ) -> Grant:
        """A grant whose access token is good.

        If it has expired, one caller in all processes refreshes it, and all waiting callers get the
        result. `refresh` is given the old grant, `None` if there is none, and gives the token
        endpoint's answer. Raises `RefreshFailed` for all of them if it fails, or takes longer than
        a minute. A caller with less time gets `DeadlineExceeded`, and the refresh continues.

        `roots` is what the first grant belongs to, if `refresh` makes it: see `put`. `refused` is a
        grant or access token that upstream has refused: it counts as expired.
        """
        deadline = monotonic() + self._tenant._seconds(timeout)
        bad = refused.access_token if isinstance(refused, Grant) else refused
        if not isinstance(bad, str | None):
            raise invalid("refused", "must be a Grant, or its access token")
        wanted = _Wanted(name, refresh, self._named(roots), bad, deadline)
        key = "vault", self._tenant.name, self._opener, name, bad
        share = partial(self._tenant._core.state.sharing.share, key, partial(self._fly, wanted))
        kept = await self._read(name, deadline)
        while not (grant := self._usable(kept, wanted)):
            grant, has_joined = await share(deadline - monotonic())
            if not has_joined:
                break
            # The shared result may be older than a revocation that came before this call.
            kept = await self._read(name, deadline)
            if kept.grant and kept.grant.access_token == grant.access_token:
                break
        return grant

    async def put(
        self,
        name: str,
        grant: Grant | Mapping[str, Any],
        *,
        roots: Roots | None = None,
        timeout: Seconds | None = None,
    ) -> None:
        """Stores a new grant, and replaces any other: after the user has authorized anew.

        It ends with its `roots`: a user, a session, or a grant that you have named, for an agent
        for example. Waits for a refresh that is under way. `timeout` is for all of it.
        """
        made = grant if isinstance(grant, Grant) else Grant(grant)
        if not made.access_token:
            raise invalid("access_token", "is empty: give the token endpoint's answer")
        roots, seconds = self._named(roots), self._tenant._seconds(timeout)
        deadline = monotonic() + seconds
        # The rest is for the way there and back, and for the record.
        wait, rest = seconds * 0.7, seconds * 0.3
        lease = unwrap(await acquire(self._tenant, self._lock(name), wait=wait, timeout=rest))
        try:
            value = self._seal(name, _text(made, lease.fence))
            lifetime = None if roots is None else _LIFETIME
            await self._replace(name, _left(deadline), value=value, roots=roots, lifetime=lifetime)
            await self._mark(_left(deadline))
        finally:
            # What was kept is kept, however long giving the lock back takes.
            with suppress(DeadlineExceeded):
                shelter = self._tenant._core.state.shelter
                await shelter.run(partial(give_back, lease), _left(deadline))

    async def delete(self, name: str) -> None:
        """Forgets a grant."""
        await self._replace(name)

    async def _replace(self, name: str, timeout: Seconds | None = None, **new: Any) -> None:
        """Deletes the records of all keys, and creates one. A replaced one keeps its origin."""
        step = self._tenant.step
        own, *older = (step.delete_record(_KIND, it._digest(name)) for it in (self, *self._older))
        put = [step.put_record(_KIND, self._digest(name), **new)] if new else []
        unwrap(await self._tenant.transact(own, *put, *older, timeout=timeout))
        self._memory.unsaved.pop(name, None)

    async def _mark(self, timeout: float | None = None) -> None:
        """Shows once that this secret is in use, so that a vault with a wrong one can warn."""
        if not self._memory.is_marked:
            self._memory.is_marked = True
            key = self._digest(_MARKER)
            with suppress(Error):
                await self._tenant.put_record(_KIND, key, index_keys=[_MARKERS], timeout=timeout)

    async def _check_secret(self) -> None:
        """Warns once if only other secrets have stored anything. They may be another program's."""
        if self._memory.is_checked:
            return
        self._memory.is_checked = True
        get = partial(self._tenant.get_record, _KIND)
        with suppress(Error):
            own = [await get(it._digest(_MARKER)) for it in (self, *self._older)]
            if not any(own) and await get(index_key=_MARKERS):
                words = "a vault's secret may be wrong: in the tenant %r, only others have entries"
                logging.getLogger("jeton").warning(words, self._tenant.name)

    def _digest(self, name: str) -> bytes:
        return self._pepper.digest(name)

    def _named(self, roots: Roots | None) -> Roots | None:
        """Leaves out the roots that are `None`, unless the caller's tenant is strict."""
        if not isinstance(roots, Roots):
            return roots
        self._check_named(given := asdict(roots))
        return Roots(**{name: root for name, root in given.items() if root is not None})

    def _lock(self, name: str) -> str:
        return f"{_KIND}/{self._digest(name).hex()}"

    def _seal(self, name: str, value: bytes) -> bytes:
        return self._tenant.seal_value(_KIND, self._digest(name), value, [self._opener])

    async def _read(self, name: str, deadline: float) -> _Kept:
        """What is kept."""
        key = self._digest(name)
        record = documents.found(await self._tenant.get_record(_KIND, key, timeout=_left(deadline)))
        if record is None:
            return _Kept(None, None, 0)
        value = documents.opened(self._tenant, _KIND, key, record, self._opener)
        return _Kept(_grant(value), record, int(value["fence"]))

    async def _read_newest(self, name: str, deadline: float) -> _Kept:
        """First stores an answer that is left over: the stored refresh token is spent then."""
        if unsaved := self._memory.unsaved.get(name):
            await self._store(unsaved, _left(deadline))
        return await self._read(name, deadline)

    def _usable(self, kept: _Kept, wanted: _Wanted, refreshed: int | None = None) -> Grant | None:
        """The grant, if it lasts or was refreshed just now: then it is as good as it gets."""
        if kept.grant is None or kept.grant.access_token in ("", wanted.refused):
            return None
        margin = 0 if refreshed == kept.fence else self._margin
        return kept.grant if kept.grant.lasts(margin) else None

    async def _fly(self, wanted: _Wanted) -> Grant:
        """Refreshes for all, or waits for the caller that does."""
        lock, deadline = self._lock(wanted.name), wanted.deadline
        while monotonic() < deadline:
            lease = await acquire(self._tenant, lock, timeout=_left(deadline))
            if isinstance(lease, Lease):
                work = partial(self._refresh, wanted, lease)
                return await self._tenant._core.state.shelter.run(work, deadline - monotonic())
            if lease.code is not RefusalCode.HELD:
                raise Refused(lease)
            # Results that are older than the grant that is kept are ignored.
            after = (await self._read(wanted.name, deadline)).fence
            refreshed = await self._await_refresh(lock, after, _left(deadline) * 0.9, deadline)
            if grant := self._usable(await self._read(wanted.name, deadline), wanted, refreshed):
                return grant
        raise DeadlineExceeded("no process refreshed the token before the deadline")

    async def _await_refresh(self, lock: str, after: int, wait: float, end: float) -> int | None:
        """Waits until another caller has refreshed: then the record has the grant, under its fence.

        Raises `RefreshFailed` if it has failed, now or a moment ago.
        """
        seen = await flight.await_landing(self._tenant, lock, self._flights, after, wait, end)
        if seen is None:
            return None
        if (failed := json.loads(seen.result).get("failed")) is not None:
            raise RefreshFailed(f"{_WORDS}: {failed}")
        return seen.fence

    async def _refresh(self, wanted: _Wanted, lease: Lease) -> Grant:
        """Refreshes for all, with the lock held."""
        name, deadline = wanted.name, wanted.deadline
        try:
            # A refresh that has lost its lease has presented the stored refresh token already. It
            # may belong to another event loop, so no signal can announce its end.
            while self._memory.running.setdefault(name, lease) is not lease:
                if monotonic() >= deadline:
                    raise DeadlineExceeded("an earlier refresh of the token is still under way")
                await self._tenant._core.runtime.signal().wait(_LOOK_EVERY)
            # Another one may have refreshed between the look and the grant, or failed.
            kept = await self._read_newest(name, deadline)
            if kept.grant is None and await self._move(name, lease, deadline):
                kept = await self._read(name, deadline)
            if kept.grant is None:
                await self._check_secret()
            refreshed = await self._await_refresh(lease.lock, max(0, kept.fence - 1), 0.0, deadline)
            return self._usable(kept, wanted, refreshed) or await self._renew(wanted, kept, lease)
        finally:
            if self._memory.running.get(name) is lease:
                del self._memory.running[name]
            await give_back(lease)

    async def _renew(self, wanted: _Wanted, kept: _Kept, lease: Lease) -> Grant:
        """Asks upstream, and saves its answer."""
        for vault in (self, *self._older) if kept.record is None else ():
            # This is always refused. Unlike a read, it shows whether the entry is only suspended.
            key = vault._digest(wanted.name)
            probe = await self._tenant.update_record(_KIND, key, version=1 << 62, lifetime=1)
            if isinstance(probe, Refusal) and probe.code is not RefusalCode.NOT_FOUND:
                raise await self._fail(lease, probe.code.name)
        source: tuple[str, bytes] | None = None
        if kept.record is None and wanted.roots is not None:
            # What revokes a root during the refresh also revokes what is made from this.
            source = (_KIND, sealing.draw(16))
            unwrap(await self._tenant.put_record(*source, roots=wanted.roots, lifetime=_ANSWERED))

        async def ask() -> _Refreshed:
            grant, is_usable = _successor(kept.grant, await wanted.refresh(kept.grant))
            return _Refreshed(self, wanted, grant, lease.fence, is_usable, kept.record, source)

        async def keep(late: _Refreshed) -> None:
            # No caller waits for it any more.
            with suppress(Error):
                await self._store(late, _SAVING)

        # The reads may have outlasted the lease. Then another caller presents this refresh token.
        lease.check()
        try:
            new = await self._tenant._core.state.shelter.run(ask, _REFRESHING, keep)
        except Exception as error:
            raise await self._fail(lease, _kind(error)) from error
        return await self._save(new, lease)

    async def _save(self, new: _Refreshed, lease: Lease) -> Grant:
        """Stores a new grant, unless another one was stored meanwhile: then returns that."""
        try:
            if (refusal := await self._store(new, _SAVING)) is not None:
                kept = await self._read(new.wanted.name, monotonic() + _SAVING)
                if grant := self._usable(kept, new.wanted):
                    return grant
                raise Refused(refusal)
        except Exception as error:
            # For any error, other callers must learn of it, and this one must have the grant.
            await self._fail(lease, "it was not kept")
            failed = RefreshFailed(f"the refreshed token was not kept: {error}")
            failed.unsaved = new.grant
            raise failed from error
        if not new.is_usable:
            raise await self._fail(lease, "the answer has no access token")
        await self._publish(lease, _text(new.grant, lease.fence))
        await self._mark()
        return new.grant

    async def _store(self, new: _Refreshed, timeout: float) -> Refusal | None:
        """Replaces the record that was refreshed. The client keeps the grant until that is decided.

        However late it is, and also if the lease was lost: no other caller has this refresh token.
        """
        name, roots, old = new.wanted.name, new.wanted.roots, new.old
        value = self._seal(name, _text(new.grant, new.fence))
        self._memory.unsaved.setdefault(name, new)
        if old is None:
            store = partial(self._tenant.put_record, absent=True, roots=roots, made_from=new.source)
        else:
            # The version alone isn't enough: a record that is made anew begins at 1 again.
            update = self._tenant.update_record
            store = partial(update, version=old.version, created=old.created_position)
        lifetime = _LIFETIME if (roots if old is None else old.expires_at) else None
        key = self._digest(name)
        answer = await store(_KIND, key, value=value, lifetime=lifetime, timeout=timeout)
        if isinstance(answer, Refusal) and answer.code in _TEMPORARY:
            raise Refused(answer)
        if self._memory.unsaved.get(name) is new:
            self._memory.unsaved.pop(name, None)
        return answer if isinstance(answer, Refusal) else None

    async def _move(self, name: str, lease: Lease, deadline: float) -> bool:
        """Stores with the first key what was stored with an older one. Returns whether there was.

        A process whose first key is the older one may be refreshing it: so its lock is needed, too.
        """
        for older in self._older:
            if (await older._read(name, deadline)).grant is None:
                continue
            wait = _left(deadline) / 2
            held = unwrap(await acquire(self._tenant, older._lock(name), wait=wait, timeout=wait))
            try:
                grant, record, _ = await older._read_newest(name, deadline)
                if grant is not None and record is not None:
                    await self._replace(
                        name,
                        value=self._seal(name, _text(grant, lease.fence)),
                        roots=record.roots,
                        lifetime=None if record.expires_at is None else _LIFETIME,
                        made_from=(_KIND, record.key),
                    )
                    await self._mark()
                    return True
            finally:
                await give_back(held)
        return False

    async def _fail(self, lease: Lease, why: str) -> RefreshFailed:
        """Publishes a failure, and returns it for this caller."""
        await self._publish(lease, json.dumps({"failed": why}).encode())
        return RefreshFailed(f"{_WORDS}: {why}")

    async def _publish(self, lease: Lease, result: bytes) -> None:
        """Publishes the result for all waiting callers, and releases the lock."""
        timeout = self._tenant._seconds(None)
        await flight.land(self._tenant, lease, self._flights, result, _ERROR_TTL, timeout)


class _Wanted(NamedTuple):
    """What a caller of `get` asks for."""

    name: str
    refresh: Refresh
    roots: Roots | None
    refused: str | None
    deadline: float


class _Kept(NamedTuple):
    """What is kept under a name."""

    grant: Grant | None
    record: Record | None
    fence: int
    """Which grant of the lock it was made under."""


class _Refreshed(NamedTuple):
    """Upstream's answer, and the record that it replaces or is made from."""

    vault: Vault
    wanted: _Wanted
    grant: Grant
    fence: int
    is_usable: bool
    old: Record | None
    source: tuple[str, bytes] | None


@dataclass(slots=True)
class _Memory:
    """What a client keeps for the vaults of one secret."""

    unsaved: dict[str, _Refreshed] = field(default_factory=dict)
    running: dict[str, Lease] = field(default_factory=dict)
    is_marked: bool = False
    is_checked: bool = False

    async def save_leftovers(self, deadline: float) -> None:
        """Tries once more to store what could not be stored, before the client is closed."""
        for new in list(self.unsaved.values()):
            with suppress(Error):
                await new.vault._store(new, _left(deadline))


def _left(deadline: float) -> float:
    return max(0.001, deadline - monotonic())


def _successor(old: Grant | None, answer: Grant | Mapping[str, Any]) -> tuple[Grant, bool]:
    """What to store of upstream's answer, and whether that has a new access token."""
    members = dict(answer._members if isinstance(answer, Grant) else answer)
    access, refresh = members.get("access_token"), members.pop("refresh_token", None)
    is_rotated = isinstance(refresh, str) and refresh != ""
    if not is_rotated:
        # RFC 6749 section 6: the old one stays good.
        refresh = None if old is None else old.refresh_token
    tokens = {} if refresh is None else {"refresh_token": refresh}
    if isinstance(access, str) and access:
        return Grant({**members, **tokens}), True
    if not is_rotated:
        raise invalid("access_token", "is missing: give the token endpoint's answer")
    # The new refresh token is the only one left. All clients read this as a token that has expired.
    before = {"access_token": ""} if old is None else old._members
    return Grant({**before, **tokens, "expires_at": 0.001}), False


def _kind(error: Exception) -> str:
    """What others receive of an error: its class, and the code that OAuth libraries give it.

    Its words may hold a token.
    """
    for name in ("error", "code"):
        code = getattr(error, name, None)
        if isinstance(code, str) and re.fullmatch(r"[\w.-]{1,40}", code, re.ASCII):
            return f"{type(error).__name__} {code}"
    return type(error).__name__


def _text(grant: Grant, fence: int) -> bytes:
    """A grant as it is kept."""
    rest = dict(grant._members)
    at = rest.pop("expires_at", None)
    value = {
        "accessToken": rest.pop("access_token"),
        "expiresAt": None if at is None else round(float(at) * 1000),
        "refreshToken": rest.pop("refresh_token", None),
        "fence": str(fence),
        "rest": rest or None,
    }
    known = {name: it for name, it in value.items() if it is not None}
    return json.dumps(known, ensure_ascii=False, separators=(",", ":")).encode()


def _grant(value: dict[str, Any]) -> Grant:
    """What `_text` was made of."""
    members = dict(value.get("rest", {}), access_token=value["accessToken"])
    if "refreshToken" in value:
        members["refresh_token"] = value["refreshToken"]
    if "expiresAt" in value:
        members["expires_at"] = value["expiresAt"] / 1000
    return Grant(members)
