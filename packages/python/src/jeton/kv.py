"""Storage for py-key-value, and so for FastMCP: all replicas have what one has put.

```python
store = JetonStore(client.tenant("default").strict(), key)
auth = GitHubProvider(…, client_storage=store)
```

The cluster sees neither keys nor values:

```text
 record  kind `kv`, key = first 16 bytes of HMAC-SHA-256(names, ["collection","key"])
 value   JSON, sealed as records are, under the secret of records
 names, records = HMAC-SHA-256(the store's key, `jeton/kv/1/` and `names` or `records`)
```

One more record, which only the right keys open, shows why a process with a wrong key finds nothing.

A revoked record leaves its key free. So each task stores a value with the position at which it has
read it, and the cluster refuses the value if the tenant was revoked since.
"""

from __future__ import annotations

import hmac
import json
import logging
from asyncio import Task, current_task, gather
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timezone
from typing import Any, SupportsFloat
from weakref import WeakKeyDictionary

from key_value.aio.errors import (
    DeserializationError,
    InvalidTTLError,
    SerializationError,
    ValueTooLargeError,
)
from key_value.aio.protocols import AsyncKeyValue

from jeton import _documents as documents
from jeton._adapters import LIFETIME_MAX
from jeton._fastmcp import noting_failures, patience
from jeton.errors import Overloaded, SealError, invalid
from jeton.model import Record, listed, unwrap
from jeton.tenant import Tenant
from jeton.tokens import Pepper, Secret, digest
from jeton.transactions import Step, When

_KIND = "kv"
VALUE_BYTES_MAX = 256 * 1024
"""The largest value, sealed."""
_READS_MAX = 1_000
"""How many of its latest reads a task remembers."""
_LOOKUPS_MAX = 100
"""How often a lookup begins again because its value has moved to another key."""
_OTHER_KEY = "values that were stored with another key: give the same key everywhere, or [new, old]"
_MAY_BE_WRONG = "a JetonStore's secret may be wrong: the tenant %r has %s, or name each application"


class JetonStore(AsyncKeyValue):
    """An `AsyncKeyValue` that is replicated. See the module.

    Every later read, through any node, sees what was put before. Of many concurrent deletions of a
    key, exactly one returns `True`.
    """

    def __init__(
        self,
        tenant: Tenant,
        key: documents.Keys,
        *,
        default_collection: str = "default_collection",
        application: str = "",
    ) -> None:
        """Keeps everything sealed under `key`: at least 16 random bytes, the same in all processes.

        To replace it, give a list: the first one stores, all read. The client stays yours: it
        connects by itself, and you close it.

        If the tenant's values have another key, the store logs a warning: they may belong to
        another application. If it names its `application`, and that application's values have
        another key, calls raise `SealError`.
        """
        secrets = documents.secrets(key)
        self.default_collection = default_collection
        self._tenant = tenant.strict()
        self._peppers = [Pepper(hmac.digest(it, b"jeton/kv/1/names", "sha256")) for it in secrets]
        self._openers = [Secret(hmac.digest(it, b"jeton/kv/1/records", "sha256")) for it in secrets]
        self._check_key = digest(f"jeton/kv/1/check{application}")
        self._application = application
        self._is_checked = False
        self._reads: WeakKeyDictionary[Task[Any], dict[bytes, int]] = WeakKeyDictionary()

    def __repr__(self) -> str:
        return f"JetonStore({self._tenant.name!r})"

    async def __aenter__(self) -> JetonStore:
        await self._tenant._core.connect()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Leaves the client open, as other stores do with a client that they were given."""

    async def get(self, key: str, *, collection: str | None = None) -> dict[str, Any] | None:
        """A value; `None`: there is none, or it has expired."""
        return (await self.ttl(key, collection=collection))[0]

    async def ttl(
        self, key: str, *, collection: str | None = None
    ) -> tuple[dict[str, Any] | None, float | None]:
        """A value, and in how many seconds it ends. `None`: never."""
        with noting_failures():
            return await self._get(collection, key, self._own_reads())

    def _own_reads(self) -> dict[bytes, int]:
        """The positions at which this task has found values, by their records' keys."""
        task = current_task()
        return {} if task is None else self._reads.setdefault(task, {})

    async def _get(
        self, collection: str | None, key: str, reads: dict[bytes, int], lookups: int = 1
    ) -> tuple[dict[str, Any] | None, float | None]:
        await self._check()
        places = list(zip(self._digests(collection, key), self._openers, strict=True))
        reads.pop(places[0][0], None)
        for place, opener in places:
            read = await self._tenant.get_record(_KIND, place, timeout=patience.get())
            if (record := documents.found(read)) is None:
                continue
            reads[places[0][0]] = record.read.position
            if len(reads) > _READS_MAX:
                del reads[next(iter(reads))]
            left = None
            if record.expires_at is not None:
                left = max(0.0, (record.expires_at - datetime.now(timezone.utc)).total_seconds())
            value = self._open(place, record, opener)
            if place != places[0][0]:
                # It may last longer than the old key, and another process may change it meanwhile.
                sealed = self._seal(collection, key, value)
                when = When.record_version(
                    _KIND, place, record.version, created=record.created_position
                )
                await self._put(collection, key, sealed, None, when, expires_at=record.expires_at)
            return value, left
        if len(places) > 1:
            # It may have moved meanwhile. A transaction sees all places at once, but needs a step.
            absent = [When.record_absent(_KIND, place) for place, _ in places]
            nothing = self._tenant.step.delete_record(_KIND, "no record has this key")
            if not await self._together(nothing, when=absent):
                if lookups == _LOOKUPS_MAX:
                    raise Overloaded("a value keeps moving: give all processes the same first key")
                return await self._get(collection, key, reads, lookups + 1)
        return None, None

    async def put(
        self,
        key: str,
        value: Mapping[str, Any],
        *,
        collection: str | None = None,
        ttl: SupportsFloat | None = None,
    ) -> None:
        """Keeps a value in place of the one that was there, for ever or for `ttl` seconds.

        A `ttl` of over 400 days is shortened to that.
        """
        await self.put_many([key], [value], collection=collection, ttl=ttl)

    async def delete(self, key: str, *, collection: str | None = None) -> bool:
        """Deletes a value. Returns whether there was one."""
        await self._check()
        # In one step: another process may move it from one place to the other.
        places = self._digests(collection, key)
        removals = (self._tenant.step.delete_record(_KIND, place) for place in places)
        return any(answer.existed for answer in await self._together(*removals))

    async def get_many(
        self, keys: Sequence[str], *, collection: str | None = None
    ) -> list[dict[str, Any] | None]:
        """The values of these keys, in order."""
        return [value for value, _ in await self.ttl_many(keys, collection=collection)]

    async def ttl_many(
        self, keys: Sequence[str], *, collection: str | None = None
    ) -> list[tuple[dict[str, Any] | None, float | None]]:
        """The same with the seconds that each has left."""
        reads, keys = self._own_reads(), listed(keys, "keys")
        return list(await gather(*(self._get(collection, key, reads) for key in keys)))

    async def put_many(
        self,
        keys: Sequence[str],
        values: Sequence[Mapping[str, Any]],
        *,
        collection: str | None = None,
        ttl: SupportsFloat | None = None,
    ) -> None:
        """Keeps several values. Nothing is kept if one of them can't be."""
        if len(keys) != len(values):
            raise invalid("keys", f"has {len(keys)} keys and {len(values)} values")
        lifetime = _lifetime(ttl)
        pairs = zip(listed(keys, "keys"), values, strict=True)
        sealed = [(key, self._seal(collection, key, value)) for key, value in pairs]
        await self._check()
        reads = self._own_reads()
        await gather(*(self._put(collection, *it, lifetime, reads=reads) for it in sealed))

    async def _put(
        self,
        collection: str | None,
        key: str,
        value: bytes,
        lifetime: float | None,
        *when: When,
        expires_at: datetime | None = None,
        reads: Mapping[bytes, int] | None = None,
    ) -> None:
        """Stores a sealed value, in place of one that was stored with an older key."""
        place, *older = self._digests(collection, key)
        step = self._tenant.step
        put = (step if older else self._tenant).put_record(
            *(_KIND, place, value),
            lifetime=lifetime,
            expires_at=expires_at,
            authenticated_at=reads.get(place) if reads else None,
            timeout=None if older else patience.get(),
        )
        if not older:
            unwrap(await put)
            return
        removals = (step.delete_record(_KIND, it) for it in older)
        await self._together(put, *removals, when=when)

    async def _together(self, *steps: Step, when: Sequence[When] = ()) -> tuple[Any, ...]:
        done = await self._tenant.transact(*steps, when=when, timeout=patience.get())
        return unwrap(done).answers

    async def delete_many(self, keys: Sequence[str], *, collection: str | None = None) -> int:
        """Deletes several values. Returns how many there were."""
        keys = listed(keys, "keys")
        return sum(await gather(*(self.delete(key, collection=collection) for key in keys)))

    async def _check(self) -> None:
        """Reports it if the tenant's values were stored with a key that is missing here."""
        if self._is_checked:
            return
        place = self._check_key
        record = documents.found(await self._tenant.get_record(_KIND, place))
        if record is not None and not self._opens(record, self._openers):
            if self._application:
                raise SealError(f"{self._application!r} has {_OTHER_KEY}")
            # Concurrent first calls log only once.
            if not self._is_checked:
                logging.getLogger("jeton").warning(_MAY_BE_WRONG, self._tenant.name, _OTHER_KEY)
        elif record is None or not self._opens(record, self._openers[:1]):
            # The first process of all, or the first one with a new key. If another one is faster,
            # it has stored the same.
            value = self._tenant.seal_value(_KIND, place, b"", self._openers)
            version = None if record is None else record.version
            await self._tenant.put_record(_KIND, place, value, absent=not record, version=version)
        self._is_checked = True

    def _opens(self, record: Record, openers: Sequence[Secret]) -> bool:
        for opener in openers:
            with suppress(SealError):
                self._tenant.open_value(_KIND, self._check_key, record.value, opener)
                return True
        return False

    def _digests(self, collection: str | None, key: str) -> list[bytes]:
        """The keys that a value's record may have: the first is that of new ones."""
        place = json.dumps([collection or self.default_collection, key], separators=(",", ":"))
        return [pepper.digest(place) for pepper in self._peppers]

    def _seal(self, collection: str | None, key: str, value: Mapping[str, Any]) -> bytes:
        if not isinstance(value, Mapping) or not all(isinstance(name, str) for name in value):
            raise SerializationError(f"a value is a mapping of texts, not {type(value).__name__}")
        try:
            text = json.dumps(dict(value), separators=(",", ":"))
        except (TypeError, ValueError, RecursionError) as error:
            raise SerializationError(f"the value is no JSON: {error}") from None
        place = self._digests(collection, key)[0]
        sealed = self._tenant.seal_value(_KIND, place, text.encode(), self._openers[:1])
        if len(sealed) > VALUE_BYTES_MAX:
            raise ValueTooLargeError(len(sealed), VALUE_BYTES_MAX, collection, key)
        return sealed

    def _open(self, place: bytes, record: Record, opener: Secret) -> dict[str, Any]:
        try:
            return documents.opened(self._tenant, _KIND, place, record, opener)
        except SealError as error:
            raise DeserializationError(f"the value can't be read: {error}") from None


def _lifetime(ttl: SupportsFloat | None) -> float | None:
    """How long the cluster keeps a value with this lifetime in seconds."""
    if ttl is None:
        return None
    try:
        seconds = float(ttl)
    except (TypeError, ValueError):
        seconds = 0.0
    if isinstance(ttl, bool) or not seconds > 0:
        raise InvalidTTLError(ttl)
    return min(max(0.001, seconds), LIFETIME_MAX)
