"""One-time and keyed records: codes, pushed requests, device codes, proofs, clients, consents."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime

from jeton import _sealing as sealing
from jeton._operations.asker import (
    Asker,
    Key,
    Listing,
    consistency,
    decided,
    given,
    key_digest,
    message_of,
    unless_refused,
)
from jeton._operations.asker import preconditions as fixed
from jeton._operations.families import Code
from jeton._wire import messages as m
from jeton.errors import invalid
from jeton.model import (
    Collected,
    Consumed,
    Deleted,
    Done,
    ReadMark,
    Record,
    Refusal,
    Roots,
    Seconds,
    Updated,
    family_id,
    instant,
    listed,
    maybe_instant,
    maybe_ms,
    maybe_unix_ms,
    unix_ms,
)
from jeton.tokens import Secret


class Records(Asker):
    """See `docs/reference/records.md`."""

    async def put_record(
        self,
        kind: str,
        key: Key,
        value: bytes = b"",
        *,
        absent: bool = False,
        version: int | None = None,
        created: int | None = None,
        lifetime: Seconds | None = None,
        expires_at: datetime | float | None = None,
        idle: Seconds | None = None,
        index_keys: Iterable[Key] = (),
        roots: Roots | None = None,
        family: bytes | str = b"",
        preconditions: Mapping[str, Key] | None = None,
        authenticated_at: int | None = None,
        made_from: tuple[str, Key] | None = None,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Updated | Refusal:
        """Creates a record, or replaces it as a whole.

        With `absent` only if there is none, with `version` only the one at that version, with
        `created` only the one that was created at that position: a later one is another one.
        `preconditions` is what a caller must show to consume it.

        It ends after its `lifetime`, or at `expires_at`; with `idle` also when it was neither read
        nor updated for so long. `made_from` is the kind and key of the record that it is made from:
        what was revoked since that one was made holds for this one, too.
        """
        if absent and (version, created) != (None, None):
            field = "created" if version is None else "version"
            raise invalid(field, "is given together with absent")
        request = m.PutRecordRequest(
            kind=kind,
            key=key_digest(key),
            absent=absent or None,
            version=version,
            value=value,
            lifetime_ms=maybe_ms(lifetime),
            expires_at_unix_ms=maybe_unix_ms(expires_at),
            idle_ms=maybe_ms(idle),
            index_keys=_digests(index_keys),
            roots=message_of(roots, Roots),
            family_id=family_id(family),
            preconditions=fixed(preconditions),
            authenticated_at_position=authenticated_at,
            made_from=None
            if made_from is None
            else m.RecordKey(kind=made_from[0], key=key_digest(made_from[1])),
            created_position=created,
        )
        if request.roots is not None:
            self._check_named({name: getattr(roots, name) for name in Roots.__slots__})
        answer = await self._ask(m.PUT_RECORD, request, timeout, request_id)
        return unless_refused(answer, lambda: Updated(answer.position, answer.version))

    async def update_record(
        self,
        kind: str,
        key: Key,
        *,
        version: int | None = None,
        created: int | None = None,
        value: bytes | None = None,
        lifetime: Seconds | None = None,
        expires_at: datetime | float | None = None,
        index_keys: Iterable[Key] | None = None,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Updated | Refusal:
        """Changes a record. What is None stays, and so does all else, as its roots.

        With `version` only the one at that version, with `created` only the one that was created at
        that position. Renews an idle lifetime, too.
        """
        request = m.UpdateRecordRequest(
            kind=kind,
            key=key_digest(key),
            version=version,
            value=value,
            lifetime_ms=maybe_ms(lifetime),
            expires_at_unix_ms=maybe_unix_ms(expires_at),
            index_keys=None if index_keys is None else m.IndexKeys(keys=_digests(index_keys)),
            created_position=created,
        )
        answer = await self._ask(m.UPDATE_RECORD, request, timeout, request_id)
        return unless_refused(answer, lambda: Updated(answer.position, answer.version))

    async def get_record(
        self,
        kind: str,
        key: Key | None = None,
        *,
        index_key: Key | None = None,
        include_suspended: bool = False,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> Record | Refusal:
        """Shows a record: by its key, or the newest that has an index key.

        `include_suspended` also returns a record that a suspension hides. Set it only to find what
        a logout must end, never to grant access.
        """
        _one_of(key, index_key)
        request = m.GetRecordRequest(
            kind=kind,
            key=b"" if key is None else key_digest(key),
            index_key=b"" if index_key is None else key_digest(index_key),
            consistency=consistency(at_least, max_age),
            include_suspended=include_suspended,
        )
        answer = await self._ask(m.GET_RECORD, request, timeout)
        return decided(answer, answer.record, lambda it: Record.of(it, ReadMark.of(answer.read)))

    def find_records(
        self,
        kind: str,
        index_key: Key,
        *,
        include_suspended: bool = False,
        page_size: int = 0,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> Listing[Record]:
        """The records that have an index key. `timeout` is for each page.

        `include_suspended` also lists records that a suspension hides. Set it only to find what a
        logout must end, never to grant access.
        """
        request = m.FindRecordsRequest(
            kind=kind,
            index_key=key_digest(index_key),
            include_suspended=include_suspended,
            page_size=page_size,
            consistency=consistency(at_least, max_age),
        )
        return self._list(m.FIND_RECORDS, request, timeout, "records", Record.of)

    async def look_up_record(
        self,
        kind: str,
        guesser: Key,
        *,
        key: Key | None = None,
        index_key: Key | None = None,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Record | Refusal:
        """Returns a record of a kind that counts misses, by its key or an index key.

        `guesser` names the caller: a session, an address.
        """
        _one_of(key, index_key)
        request = m.LookUpRecordRequest(
            kind=kind,
            key=None if key is None else key_digest(key),
            index_key=None if index_key is None else key_digest(index_key),
            guesser=key_digest(guesser),
        )
        answer = await self._ask(m.LOOK_UP_RECORD, request, timeout, request_id)
        read = ReadMark(answer.position, None)
        return decided(answer, answer.record, lambda it: Record.of(it, read))

    async def delete_record(
        self,
        kind: str,
        key: Key,
        *,
        version: int | None = None,
        created: int | None = None,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Deleted | Refusal:
        """Deletes a record. That it was consumed is still known.

        With `created` only the one that was created at that position: so the holder of a lock that
        is a record releases only its own.
        """
        request = m.DeleteRecordRequest(
            kind=kind, key=key_digest(key), version=version, created_position=created
        )
        answer = await self._ask(m.DELETE_RECORD, request, timeout, request_id)
        return unless_refused(answer, lambda: Deleted(answer.position, answer.existed))

    async def delete_records(
        self,
        kind: str,
        index_key: Key,
        *,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Done | Refusal:
        """Deletes all records that have an index key: gone at once, however many they are."""
        request = m.DeleteRecordsRequest(kind=kind, index_key=key_digest(index_key))
        answer = await self._ask(m.DELETE_RECORDS, request, timeout, request_id)
        return unless_refused(answer, lambda: Done(answer.position))

    async def collect_expired(
        self,
        kind: str,
        before: datetime | float,
        *,
        records_max: int = 0,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Collected | Refusal:
        """Deletes records that were kept after they expired, at most 1,000 at once."""
        request = m.CollectExpiredRequest(
            kind=kind, before_unix_ms=unix_ms(before), records_max=records_max
        )
        answer = await self._ask(m.COLLECT_EXPIRED, request, timeout, request_id)
        return unless_refused(answer, lambda: Collected(answer.position, answer.count, answer.more))

    async def consume(
        self,
        kind: str,
        key: Key,
        *,
        shown: Mapping[str, Key] | None = None,
        guesser: Key = b"",
        revoke_on_replay: bool = False,
        keep_value: bool = False,
        family: bytes | str = b"",
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Consumed | Refusal:
        """Takes a record's value: exactly one caller in the world gets it.

        `shown` is what is shown for it: all that it asks for, and nothing else. With `keep_value`
        later reads still show the value, and when it was consumed. `family` is what will be made
        from it. To make that in the same step, give a `Code` to `create_family`.
        """
        record = Code(kind, key, shown, guesser, revoke_on_replay, keep_value).message()
        request = m.ConsumeRequest(record=record, family_id=family_id(family))
        answer = await self._ask(m.CONSUME, request, timeout, request_id)
        if answer.refusal is not None:
            return Refusal.of(answer.refusal)
        it = given(answer.first, "value")
        return Consumed(
            value=it.value,
            position=answer.position,
            created_at=instant(it.created_at_unix_ms),
            origin_position=it.origin_position,
            authenticated_at=it.authenticated_at_position,
            expires_at=maybe_instant(it.expires_at_unix_ms),
        )

    async def seen_once(
        self,
        kind: str,
        issuer: str,
        id: Key,
        expires_at: datetime | float,
        *,
        issued_at: datetime | float | None = None,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Done | Refusal:
        """Checks that a proof is presented for the first time: a client assertion, a DPoP proof.

        A replay is refused with `REPLAY`. Pass the proof's `iat` as `issued_at`: without it, a
        restored cluster can't tell a new proof from one that was used before the restore.
        """
        request = m.SeenOnceRequest(
            kind=kind,
            issuer=issuer,
            key=key_digest(id),
            expires_at_unix_ms=unix_ms(expires_at),
            issued_at_unix_ms=None if issued_at is None else unix_ms(issued_at, "issued_at"),
        )
        answer = await self._ask(m.SEEN_ONCE, request, timeout, request_id)
        return unless_refused(answer, lambda: Done(answer.position))

    def seal_value(self, kind: str, key: Key, value: bytes, openers: Sequence[Secret]) -> bytes:
        """Seals a value for this record, to be opened by the holder of any of its openers.

        A key that can't be guessed opens by itself, `Secret(key)`; one that could be guessed by
        `Pepper.opener(key)`. It grows by 42 bytes, and 72 for each opener, of which there are 1 to
        9.
        """
        if not 0 < len(openers) <= sealing.OPENERS_MAX:
            raise invalid("openers", f"has {len(openers)}: give 1 to {sealing.OPENERS_MAX}")
        random = sealing.draw(sealing.KEY_BYTES + (len(openers) + 1) * sealing.NONCE_BYTES)
        secrets = [opener._bytes for opener in openers]
        return sealing.seal_record(self._place(kind, key), secrets, value, random)

    def open_value(self, kind: str, key: Key, sealed: bytes, opener: Secret) -> bytes:
        """Opens a value that was sealed for this record.

        Raises `SealError`.
        """
        return sealing.open_record(self._place(kind, key), opener._bytes, sealed)

    def _place(self, kind: str, key: Key) -> bytes:
        return sealing.text(self.name) + sealing.text(kind) + key_digest(key)


def _digests(index_keys: Iterable[Key]) -> list[bytes]:
    return [key_digest(it) for it in listed(index_keys, "index_keys")]


def _one_of(key: Key | None, index_key: Key | None) -> None:
    if (key is None) == (index_key is None):
        raise invalid("key", "or index_key has to be given, one of them")
