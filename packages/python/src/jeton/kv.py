"""A replicated storage backend for py-key-value and FastMCP.

```python
store = JetonStore(client.tenant("default").strict(), key)
auth = GitHubProvider(…, client_storage=store)
```

The cluster sees neither keys nor values. The store derives two secrets from its encryption key:
one to hash keys, and one to encrypt values. It stores each value in a record of the kind `kv`:

```text
 name secret    HMAC-SHA-256(encryption key, "jeton/kv/1/names")
 record secret  HMAC-SHA-256(encryption key, "jeton/kv/1/records")
 record key     first 16 bytes of HMAC-SHA-256(name secret, the JSON array [collection,key])
 record value   the value as JSON, encrypted by `Tenant.seal_value` with the record secret
```

The store also writes one empty, encrypted record. A process that cannot decrypt that record knows
that its encryption key is wrong.

A slow request must not recreate a revoked value. So each write carries the log position at which
the same asyncio task read the value, and the cluster refuses the write if the tenant was revoked
since.
"""

from __future__ import annotations

import hmac
import json
import logging
from asyncio import Task, current_task, gather
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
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
from jeton._fastmcp import (
    ADDRESS_FIELD,
    CLIENTS,
    CODES,
    TOKEN_SETS,
    TRANSACTIONS,
    RecordFailures,
    is_refreshing,
    is_revoking,
    login_position,
    storage_timeout,
)
from jeton.errors import Overloaded, SealError, invalid
from jeton.model import (
    Origin,
    Record,
    RecordLogin,
    Refusal,
    RefusalCode,
    Roots,
    Stopped,
    Superseded,
    Updated,
    listed,
    unwrap,
)
from jeton.tenant import Tenant
from jeton.tokens import Pepper, Secret, digest
from jeton.transactions import Step, Transacted, When

_KIND = "kv"
_CLIENT_KIND = "mcp/client"
"""The record kind for second copies of FastMCP's OAuth client registrations.

The store copies a registration only if it has an expiry. A logout of all users ends every `kv`
record that has an expiry, so the client stays registered only through the copy.
"""
VALUE_BYTES_MAX = 256 * 1024
"""Maximum size of a value after encryption."""
_READS_MAX = 1_000
"""Maximum number of read positions that the store remembers for one asyncio task.

A read position is the log position at which the task last read a record.
"""
_LOOKUPS_MAX = 100
"""Maximum number of attempts to read a value while processes disagree on the encryption key.

Each process re-encrypts the value with the first key in its own list of keys. Each re-encryption
moves the value to another record, so a read can miss the value.
"""
_MOVING_MESSAGE = "a value keeps moving: give all processes the same first key"
_KEY_MISMATCH_MESSAGE = (
    "values that were stored with another key: give the same key everywhere, or [new, old]"
)
_KEY_MISMATCH_WARNING = (
    "a JetonStore's secret may be wrong: the tenant %r has %s, or name each application"
)
_OWNERLESS_WARNING = (
    "FastMCP's logins have no owner, so a logout of the user can't end them. Call refresh_once "
    "with user=True, or with the claim that holds the user's ID. To store no IDs, pass user=False"
)


@dataclass(frozen=True, slots=True)
class _Entry:
    """A decrypted value, and the record that holds it."""

    value: dict[str, Any] = field(repr=False)
    record: Record


class JetonStore(AsyncKeyValue):
    """A replicated, encrypted `AsyncKeyValue`.

    Reads through any node see all earlier writes. Of several concurrent deletions of a key, exactly
    one returns True. Methods raise `jeton.Error` if a call to the cluster fails.
    """

    def __init__(
        self,
        tenant: Tenant,
        key: documents.Keys,
        *,
        default_collection: str = "default_collection",
        application: str = "",
    ) -> None:
        """Creates a store encrypted with `key`: at least 16 random bytes, equal in all processes.

        To rotate the key, pass a list: the first key encrypts, and all keys decrypt. The store does
        not close the tenant's client.

        If the tenant holds values that were encrypted with a different key, the store only logs a
        warning, because those values may belong to another application. If you set `application`,
        and that application's values were encrypted with a different key, calls raise `SealError`.
        """
        secrets = documents.secrets(key)
        self.default_collection = default_collection
        self._tenant = tenant.strict()
        self._peppers = [
            Pepper(hmac.digest(secret, b"jeton/kv/1/names", "sha256")) for secret in secrets
        ]
        self._record_secrets = [
            Secret(hmac.digest(secret, b"jeton/kv/1/records", "sha256")) for secret in secrets
        ]
        self._check_key = digest(f"jeton/kv/1/check{application}")
        self._application = application
        self._is_key_verified = False
        self._may_warn_of_owners = True
        self._reads: WeakKeyDictionary[Task[Any], dict[bytes, int]] = WeakKeyDictionary()

    def __repr__(self) -> str:
        return f"JetonStore({self._tenant.name!r})"

    async def __aenter__(self) -> JetonStore:
        await self._tenant._core.connect()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Does nothing. The Jeton client stays open, because the caller owns it."""

    async def get(self, key: str, *, collection: str | None = None) -> dict[str, Any] | None:
        """Returns a value, or None if it is missing or has expired."""
        return (await self.ttl(key, collection=collection))[0]

    async def ttl(
        self, key: str, *, collection: str | None = None
    ) -> tuple[dict[str, Any] | None, float | None]:
        """Returns a value and the seconds until it expires.

        The seconds are None if the value never expires. Both are None if the key is missing.
        """
        with RecordFailures():
            return await self._get(collection, key, self._task_reads())

    def _task_reads(self) -> dict[bytes, int]:
        """Returns the log position at which the current task last read each record."""
        task = current_task()
        return {} if task is None else self._reads.setdefault(task, {})

    async def _get(
        self, collection: str | None, key: str, reads: dict[bytes, int]
    ) -> tuple[dict[str, Any] | None, float | None]:
        entry = await self._find(collection, key, reads)
        if entry is None and collection == CLIENTS:
            entry = await self._find_in_place(_CLIENT_KIND, collection, key, reads)
        # A revocation must find its client and token in a suspended tenant, too. Upstream tokens
        # stay hidden, because FastMCP might refresh them, and it can delete them unseen.
        if entry is None and is_revoking.get() and collection != TOKEN_SETS:
            entry = await self._find_in_place(_KIND, collection, key, reads)
        if entry is None:
            return None, None
        if entry.record.expires_at is None:
            return entry.value, None
        remaining = entry.record.expires_at - datetime.now(timezone.utc)
        return entry.value, max(0.0, remaining.total_seconds())

    async def _find_in_place(
        self, kind: str, collection: str | None, key: str, reads: dict[bytes, int]
    ) -> _Entry | None:
        """Returns an entry without re-encrypting it. A revocation also finds a suspended entry."""
        record_keys = self._digests(collection, key)
        for record_key, opener in zip(record_keys, self._record_secrets, strict=True):
            read = await self._tenant.get_record(
                kind, record_key, include_suspended=is_revoking.get()
            )
            if record := documents.result_or_none(read):
                reads[record_keys[0]] = record.read.position
                return _Entry(self._open(record_key, record, opener), record)
        return None

    async def _find(
        self, collection: str | None, key: str, reads: dict[bytes, int], lookups: int = 1
    ) -> _Entry | None:
        await self._verify_key()
        # The record that holds the value depends on the encryption key. List each record's lookup
        # key and decryption secret, starting with the newest encryption key.
        locations = list(zip(self._digests(collection, key), self._record_secrets, strict=True))
        reads.pop(locations[0][0], None)
        for record_key, opener in locations:
            read = await self._tenant.get_record(_KIND, record_key, timeout=storage_timeout.get())
            if (record := documents.result_or_none(read)) is None:
                continue

            reads[locations[0][0]] = record.read.position
            if len(reads) > _READS_MAX:
                del reads[next(iter(reads))]

            entry = _Entry(self._open(record_key, record, opener), record)
            if record_key != locations[0][0]:
                moved = await self._rewrite(collection, key, entry, record.roots)
                if documents.result_or_none(moved) is None:
                    return None
            return entry

        if len(locations) > 1:
            # Between the reads above, another process may have re-encrypted the value, and so moved
            # it to a record that was already read. Use a transaction's conditions to check that all
            # the records are absent at the same moment. The transaction's only step does nothing.
            absent = [When.record_absent(_KIND, record_key) for record_key, _ in locations]
            nothing = self._tenant.step.delete_record(_KIND, "no record has this key")
            if not await self._transact(nothing, when=absent):
                if lookups == _LOOKUPS_MAX:
                    raise Overloaded(_MOVING_MESSAGE)
                return await self._find(collection, key, reads, lookups + 1)
        return None

    async def put(
        self,
        key: str,
        value: Mapping[str, Any],
        *,
        collection: str | None = None,
        ttl: SupportsFloat | None = None,
    ) -> None:
        """Stores a value, permanently or for `ttl` seconds, capped at 400 days.

        Raises `InvalidTTLError`, `SerializationError` or `ValueTooLargeError` for invalid input.
        """
        if collection == TOKEN_SETS and is_refreshing.get():
            self._warn_of_ownerless_logins()
            unwrap(await self._update(collection, key, value, _lifetime(ttl)))
        else:
            await self.put_many([key], [value], collection=collection, ttl=ttl)

    async def delete(self, key: str, *, collection: str | None = None) -> bool:
        """Deletes a value. Returns whether there was one."""
        return await self._delete(collection, key, reused_from=None)

    async def _delete(self, collection: str | None, key: str, reused_from: Origin | None) -> bool:
        await self._verify_key()
        # The record that holds the value depends on the encryption key. Delete the records for all
        # encryption keys in one transaction, because another process may be moving the value from
        # one record to another.
        locations = self._digests(collection, key)
        removals = (
            self._tenant.step.delete_record(kind, record_key, reused_from=reused_from)
            for kind in ((_KIND, _CLIENT_KIND) if collection == CLIENTS else (_KIND,))
            for record_key in locations
        )
        return any(response.existed for response in await self._transact(*removals))

    async def get_many(
        self, keys: Sequence[str], *, collection: str | None = None
    ) -> list[dict[str, Any] | None]:
        """Returns the values of `keys` in order, with None for missing values."""
        return [value for value, _ in await self.ttl_many(keys, collection=collection)]

    async def ttl_many(
        self, keys: Sequence[str], *, collection: str | None = None
    ) -> list[tuple[dict[str, Any] | None, float | None]]:
        """Returns the value and remaining seconds of each key, in order."""
        reads = self._task_reads()
        keys = listed(keys, "keys")
        return list(await gather(*(self._get(collection, key, reads) for key in keys)))

    async def put_many(
        self,
        keys: Sequence[str],
        values: Sequence[Mapping[str, Any]],
        *,
        collection: str | None = None,
        ttl: SupportsFloat | None = None,
    ) -> None:
        """Stores several values. All are validated first, but the writes are not atomic."""
        if len(keys) != len(values):
            raise invalid("keys", f"has {len(keys)} keys and {len(values)} values")
        lifetime = _lifetime(ttl)
        pairs = zip(listed(keys, "keys"), values, strict=True)
        sealed = [(key, self._seal(collection, key, value)) for key, value in pairs]
        await self._verify_key()
        reads = self._task_reads()
        login = None
        if collection == TOKEN_SETS:
            login = RecordLogin()
            self._warn_of_ownerless_logins()

        async def put_one(key: str, value: bytes) -> None:
            record_key = self._digests(collection, key)[0]
            position = reads.get(record_key)
            if collection in (CODES, TOKEN_SETS):
                position = login_position.get() or position
            written = await self._put(
                collection, key, value, lifetime=lifetime, authenticated_at=position, login=login
            )
            is_suspended = isinstance(written, Refusal) and written.code is RefusalCode.SUSPENDED
            if is_suspended and is_revoking.get():
                # FastMCP marks a login as ended, and then deletes it. A suspended tenant refuses
                # the mark, which must not prevent the deletion.
                return
            unwrap(written)
            if collection == CLIENTS and lifetime is not None:
                copy = self._tenant.put_record(
                    _CLIENT_KIND, record_key, value, lifetime=lifetime, authenticated_at=position
                )
                unwrap(await copy)

        await gather(*(put_one(key, value) for key, value in sealed))

    def _warn_of_ownerless_logins(self) -> None:
        if self._may_warn_of_owners:
            self._may_warn_of_owners = False
            logging.getLogger("jeton").warning(_OWNERLESS_WARNING)

    async def _write(
        self, collection: str, key: str, value: Mapping[str, Any], ttl: float | None, **options: Any
    ) -> Updated | Transacted | Refusal:
        """Encrypts and stores a value. `options` are arguments of `put_record`."""
        sealed = self._seal(collection, key, value)
        return await self._put(collection, key, sealed, lifetime=_lifetime(ttl), **options)

    async def _update(
        self, collection: str, key: str, value: Mapping[str, Any], ttl: float | None
    ) -> Updated | Refusal:
        """Replaces a value and keeps its owner. Is refused if the value is gone or suspended."""
        for _ in range(_LOOKUPS_MAX):
            updated = await self._tenant.update_record(
                _KIND,
                self._digests(collection, key)[0],
                value=self._seal(collection, key, value),
                lifetime=_lifetime(ttl),
                timeout=storage_timeout.get(),
            )
            # The update finds no record if another process has re-encrypted the value with a
            # different key. `_find` then moves the value back to this store's newest key, and the
            # loop repeats the update.
            if documents.result_or_none(updated) or not await self._find(collection, key, {}):
                return updated
        raise Overloaded(_MOVING_MESSAGE)

    async def _rewrite(
        self, collection: str | None, key: str, entry: _Entry, roots: Roots
    ) -> Updated | Transacted | Refusal:
        """Writes an entry again, with the owners `roots` and under the newest encryption key.

        The write is skipped if the entry's record has changed since it was read.
        """
        record = entry.record
        is_part_of_login = collection in (TRANSACTIONS, CODES, TOKEN_SETS)
        ip = entry.value.get(ADDRESS_FIELD, "")
        # A moved login names its former record. Otherwise it would count as a new login, to which
        # a revocation of its address applies even if the login came there only afterwards.
        is_moved_login = (
            collection == TOKEN_SETS and record.key != self._digests(collection, key)[0]
        )
        return await self._put(
            collection,
            key,
            self._seal(collection, key, entry.value),
            When.record_version(_KIND, record.key, record.version, created=record.created_position),
            expires_at=record.expires_at,
            roots=roots,
            authenticated_at=record.origin_position if is_part_of_login else None,
            made_from=(_KIND, record.key) if is_moved_login else None,
            login=RecordLogin(ip=ip) if collection == TOKEN_SETS else None,
        )

    async def _put(
        self, collection: str | None, key: str, value: bytes, *when: When, **options: Any
    ) -> Updated | Transacted | Refusal:
        """Stores an encrypted value, and deletes its copies under older encryption keys."""
        record_key, *older = self._digests(collection, key)
        timeout = storage_timeout.get()
        if not older and not when:
            return await self._tenant.put_record(
                _KIND, record_key, value, timeout=timeout, **options
            )

        step = self._tenant.step
        put = step.put_record(_KIND, record_key, value, **options)
        removals = (step.delete_record(_KIND, older_key) for older_key in older)
        done = await self._tenant.transact(put, *removals, when=when, timeout=timeout)
        if isinstance(done, Stopped):
            assert not isinstance(done.answer, Superseded)  # Only a token refresh returns that.
            return done.answer
        return done

    async def _transact(self, *steps: Step, when: Sequence[When] = ()) -> tuple[Any, ...]:
        done = await self._tenant.transact(*steps, when=when, timeout=storage_timeout.get())
        return unwrap(done).answers

    async def delete_many(self, keys: Sequence[str], *, collection: str | None = None) -> int:
        """Deletes several values. Returns how many there were."""
        keys = listed(keys, "keys")
        return sum(await gather(*(self.delete(key, collection=collection) for key in keys)))

    async def _verify_key(self) -> None:
        """Warns or raises if the tenant's values were encrypted with an unknown key."""
        if self._is_key_verified:
            return
        record_key = self._check_key
        record = documents.result_or_none(await self._tenant.get_record(_KIND, record_key))
        if record is not None and not self._can_decrypt(record, self._record_secrets):
            if self._application:
                raise SealError(f"{self._application!r} has {_KEY_MISMATCH_MESSAGE}")
            # Check the flag again, because a concurrent call may already have logged the warning.
            if not self._is_key_verified:
                logging.getLogger("jeton").warning(
                    _KEY_MISMATCH_WARNING, self._tenant.name, _KEY_MISMATCH_MESSAGE
                )
        elif record is None or not self._can_decrypt(record, self._record_secrets[:1]):
            # On first use or after key rotation, write the empty record that other processes
            # decrypt to verify their encryption key. Concurrent writes are harmless, because they
            # store equivalent records.
            value = self._tenant.seal_value(_KIND, record_key, b"", self._record_secrets)
            version = None if record is None else record.version
            await self._tenant.put_record(
                _KIND, record_key, value, absent=not record, version=version
            )
        self._is_key_verified = True

    def _can_decrypt(self, record: Record, openers: Sequence[Secret]) -> bool:
        for opener in openers:
            with suppress(SealError):
                self._tenant.open_value(_KIND, self._check_key, record.value, opener)
                return True
        return False

    def _location(self, collection: str, key: str) -> tuple[str, bytes]:
        """Returns the kind and the key of a value's record, under the newest encryption key."""
        return _KIND, self._digests(collection, key)[0]

    def _digests(self, collection: str | None, key: str) -> list[bytes]:
        """Returns the lookup keys of the records that may hold a value.

        There is one record for each encryption key. The newest encryption key comes first.
        """
        record_key = json.dumps([collection or self.default_collection, key], separators=(",", ":"))
        return [pepper.digest(record_key) for pepper in self._peppers]

    def _seal(self, collection: str | None, key: str, value: Mapping[str, Any]) -> bytes:
        if not isinstance(value, Mapping) or not all(isinstance(name, str) for name in value):
            raise SerializationError(
                f"expected a mapping with string keys, not {type(value).__name__}"
            )

        try:
            text = json.dumps(dict(value), separators=(",", ":"))
        except (TypeError, ValueError, RecursionError) as error:
            raise SerializationError(f"the value is not JSON-serializable: {error}") from None

        record_key = self._digests(collection, key)[0]
        sealed = self._tenant.seal_value(_KIND, record_key, text.encode(), self._record_secrets[:1])
        if len(sealed) > VALUE_BYTES_MAX:
            raise ValueTooLargeError(len(sealed), VALUE_BYTES_MAX, collection, key)
        return sealed

    def _open(self, record_key: bytes, record: Record, opener: Secret) -> dict[str, Any]:
        try:
            return documents.open_document(self._tenant, _KIND, record_key, record, opener)
        except SealError as error:
            raise DeserializationError(f"the value can't be read: {error}") from None


def _lifetime(ttl: SupportsFloat | None) -> float | None:
    """Validates a TTL, and clamps it to the range that the cluster accepts."""
    if ttl is None:
        return None
    try:
        seconds = float(ttl)
    except (TypeError, ValueError):
        seconds = 0.0
    if isinstance(ttl, bool) or not seconds > 0:
        raise InvalidTTLError(ttl)
    return min(max(0.001, seconds), LIFETIME_MAX)
