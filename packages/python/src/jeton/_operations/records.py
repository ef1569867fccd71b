"""One-time and keyed records: codes, pushed requests, device codes, proofs, clients, consents."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime

from jeton import _sealing as sealing
from jeton._operations.base import (
    Key,
    Listing,
    RequestSender,
    consistency,
    key_digest,
    outcome_or_refusal,
    required,
    result_or_refusal,
    to_message,
)
from jeton._operations.base import preconditions as encode_preconditions
from jeton._operations.families import Code
from jeton._wire import messages as m
from jeton.errors import invalid
from jeton.model import (
    Collected,
    Consumed,
    Deleted,
    Done,
    Origin,
    ReadMark,
    Record,
    RecordLogin,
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


class Records(RequestSender):
    """Record operations. See `docs/reference/records.md`."""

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
        login: RecordLogin | None = None,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Updated | Refusal:
        """Creates or replaces a record, and returns `Updated` or a `Refusal`.

        * `absent`: write only if the record does not exist.
        * `version`: write only if the record is at this version.
        * `created`: write only if the existing record was created at this log position. The write
          is refused if the record has been recreated since.
        * `lifetime`, `expires_at`: when the record expires.
        * `idle`: the record also expires after this long without a read or an update.
        * `index_keys`: secondary keys by which the record can be found.
        * `roots`: owners whose revocation also ends the record.
        * `family`: the family that the record refers to.
        * `preconditions`: values that a caller must present to consume the record.
        * `authenticated_at`: the result of `position()` from before the credentials were checked.
        * `made_from`: the kind and key of a source record. Revocations since the source's creation
          also apply to the new record.
        * `login`: marks the record as a login. Pass it with every put of that record.
        * `kind`: the record's kind.
        * `key`: the record's key, or its 16-byte digest.
        * `value`: the bytes to store.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `NOT_FOUND`, `REVOKED`, `SUSPENDED`, `EXPIRED`, `ALREADY`, `ALREADY_EXISTS`,
        `VERSION_MISMATCH`, `TENANT_UNKNOWN`, `NAME_REUSED` or `STALE_REQUEST`.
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
            roots=to_message(roots, Roots),
            family_id=family_id(family),
            preconditions=encode_preconditions(preconditions),
            authenticated_at_position=authenticated_at,
            made_from=None
            if made_from is None
            else m.RecordKey(kind=made_from[0], key=key_digest(made_from[1])),
            login=to_message(login, RecordLogin),
            created_position=created,
        )

        if request.roots is not None:
            self._check_not_none({name: getattr(roots, name) for name in Roots.__slots__})
        response = await self._request(m.PUT_RECORD, request, timeout, request_id)
        return result_or_refusal(response, lambda: Updated(response.position, response.version))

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
        """Updates the given fields of a record, and returns `Updated` or a `Refusal`.

        All other fields, including the roots, are unchanged. The idle timeout restarts. `version`
        and `created` make the update conditional on the record's version and creation position.

        * `kind`: the record's kind.
        * `key`: the record's key, or its 16-byte digest.
        * `value`: the bytes to store.
        * `lifetime`: the time from now until the expiry.
        * `expires_at`: the expiry time, as a `datetime` or Unix seconds.
        * `index_keys`: the new secondary keys, which replace all existing ones.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `NOT_FOUND`, `REVOKED`, `SUSPENDED`, `EXPIRED`, `ALREADY`,
        `VERSION_MISMATCH`, `TENANT_UNKNOWN`, `NAME_REUSED` or `STALE_REQUEST`.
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

        response = await self._request(m.UPDATE_RECORD, request, timeout, request_id)
        return result_or_refusal(response, lambda: Updated(response.position, response.version))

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
        """Returns a record or a `Refusal`. With `index_key`, returns the newest matching record.

        `include_suspended` also returns a record that a suspension hides. Use this option only to
        find the records that a logout must revoke, and never to grant access.

        * `kind`: the record's kind.
        * `at_least`: allows a stale read that reflects at least this log position.
        * `max_age`: allows a read that is stale by at most this duration.
        * `timeout`: the time limit, including retries. Default: the client's.

        Raises `Error` if the call fails.

        Refusal codes: `NOT_FOUND`, `LIMIT_REACHED` or `TENANT_UNKNOWN`.
        """
        _require_one_key(key, index_key)
        request = m.GetRecordRequest(
            kind=kind,
            key=b"" if key is None else key_digest(key),
            index_key=b"" if index_key is None else key_digest(index_key),
            consistency=consistency(at_least, max_age),
            include_suspended=include_suspended,
        )

        response = await self._request(m.GET_RECORD, request, timeout)
        return outcome_or_refusal(
            response,
            response.record,
            lambda message: Record.of(message, ReadMark.of(response.read)),
        )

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
        """Returns an iterator over the records that have the secondary key `index_key`.

        `include_suspended` also lists records that a suspension hides. Use this option only to find
        the records that a logout must revoke, and never to grant access.

        * `kind`: the record's kind.
        * `index_key`: a secondary key that was set with `index_keys`.
        * `page_size`: the maximum number of items to fetch per request.
        * `at_least`: allows a stale read that reflects at least this log position.
        * `max_age`: allows a read that is stale by at most this duration.

        `timeout` applies to each page. Iteration can raise `Refused` or `Error`.

        Refusal codes: `TENANT_UNKNOWN`.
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
        """Finds a record by its key or an index key, and returns the record or a `Refusal`.

        The cluster counts failed lookups, so use this method for record kinds that limit guessing.
        `guesser` identifies the caller, such as by session or IP address.

        * `kind`: the record's kind.
        * `key`: the record's key, or its 16-byte digest.
        * `index_key`: a secondary key that was set with `index_keys`.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `NOT_FOUND`, `ATTEMPTS_EXCEEDED`, `TENANT_UNKNOWN`, `NAME_REUSED` or
        `STALE_REQUEST`.
        """
        _require_one_key(key, index_key)
        request = m.LookUpRecordRequest(
            kind=kind,
            key=None if key is None else key_digest(key),
            index_key=None if index_key is None else key_digest(index_key),
            guesser=key_digest(guesser),
        )

        response = await self._request(m.LOOK_UP_RECORD, request, timeout, request_id)
        read = ReadMark(response.position, None)
        return outcome_or_refusal(
            response, response.record, lambda message: Record.of(message, read)
        )

    async def delete_record(
        self,
        kind: str,
        key: Key,
        *,
        version: int | None = None,
        created: int | None = None,
        reused_from: Origin | None = None,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Deleted | Refusal:
        """Deletes a record, and returns `Deleted` or a `Refusal`.

        The cluster still remembers whether the record was consumed. `version` and `created` make
        the deletion conditional on the record's version and creation position. If you use a record
        as a lock, pass `created`, so that you cannot delete a record that a later holder has
        created under the same key.

        * `reused_from`: reports a theft. Pass the IP address and device from which a spent refresh
          token was presented.
        * `kind`: the record's kind.
        * `key`: the record's key, or its 16-byte digest.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `NOT_FOUND`, `VERSION_MISMATCH`, `TENANT_UNKNOWN`, `NAME_REUSED` or
        `STALE_REQUEST`.
        """
        request = m.DeleteRecordRequest(
            kind=kind,
            key=key_digest(key),
            version=version,
            created_position=created,
            reused_from=to_message(reused_from, Origin),
        )
        response = await self._request(m.DELETE_RECORD, request, timeout, request_id)
        return result_or_refusal(response, lambda: Deleted(response.position, response.existed))

    async def delete_records(
        self,
        kind: str,
        index_key: Key,
        *,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Done | Refusal:
        """Atomically deletes all records that have `index_key`, and returns `Done` or a `Refusal`.

        * `kind`: the record's kind.
        * `index_key`: a secondary key that was set with `index_keys`.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `TENANT_UNKNOWN`, `NAME_REUSED` or `STALE_REQUEST`.
        """
        request = m.DeleteRecordsRequest(kind=kind, index_key=key_digest(index_key))
        response = await self._request(m.DELETE_RECORDS, request, timeout, request_id)
        return result_or_refusal(response, lambda: Done(response.position))

    async def collect_expired(
        self,
        kind: str,
        before: datetime | float,
        *,
        records_max: int = 0,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Collected | Refusal:
        """Deletes up to 1,000 expired records. Use it for kinds that retain expired records.

        Returns `Collected` or a `Refusal`.

        * `kind`: the record's kind.
        * `before`: only records that expired before this time are deleted.
        * `records_max`: the maximum number of records to delete.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `TENANT_UNKNOWN`, `NAME_REUSED` or `STALE_REQUEST`.
        """
        request = m.CollectExpiredRequest(
            kind=kind, before_unix_ms=unix_ms(before), records_max=records_max
        )
        response = await self._request(m.COLLECT_EXPIRED, request, timeout, request_id)
        return result_or_refusal(
            response, lambda: Collected(response.position, response.count, response.more)
        )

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
        """Consumes a one-time record. One caller gets `Consumed`, and all others a `Refusal`.

        * `shown`: values for the record's preconditions, which must match exactly.
        * `guesser`: identifies the caller, if the kind limits failed lookups.
        * `revoke_on_replay`: a second consumption revokes the derived family and grant.
        * `keep_value`: later reads still return the value, along with the time of consumption.
        * `family`: the family that will be derived from the record. To create it atomically, pass a
          `Code` to `create_family` instead.
        * `kind`: the record's kind.
        * `key`: the record's key, or its 16-byte digest.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `NOT_FOUND`, `ALREADY`, `EXPIRED`, `REVOKED`, `PRECONDITION_FAILED`,
        `ATTEMPTS_EXCEEDED`, `TENANT_UNKNOWN`, `NAME_REUSED` or `STALE_REQUEST`.
        """
        record = Code(kind, key, shown, guesser, revoke_on_replay, keep_value).message()
        request = m.ConsumeRequest(record=record, family_id=family_id(family))
        response = await self._request(m.CONSUME, request, timeout, request_id)
        if response.refusal is not None:
            return Refusal.of(response.refusal)

        message = required(response.first, "value")
        return Consumed(
            value=message.value,
            position=response.position,
            created_at=instant(message.created_at_unix_ms),
            origin_position=message.origin_position,
            authenticated_at=message.authenticated_at_position,
            expires_at=maybe_instant(message.expires_at_unix_ms),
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
        """Records a client assertion or DPoP proof, and returns `Done` on its first use.

        A replay is refused with `REPLAY`. Pass the proof's `iat` as `issued_at`: without it, a
        restored cluster can't tell a new proof from one that was used before the restore.

        * `kind`: the record's kind.
        * `issuer`: the proof's `iss` claim.
        * `id`: the proof's `jti` claim.
        * `expires_at`: the expiry time, as a `datetime` or Unix seconds.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `REPLAY`, `EXPIRED`, `TENANT_UNKNOWN`, `NAME_REUSED` or `STALE_REQUEST`.
        """
        request = m.SeenOnceRequest(
            kind=kind,
            issuer=issuer,
            key=key_digest(id),
            expires_at_unix_ms=unix_ms(expires_at),
            issued_at_unix_ms=None if issued_at is None else unix_ms(issued_at, "issued_at"),
        )
        response = await self._request(m.SEEN_ONCE, request, timeout, request_id)
        return result_or_refusal(response, lambda: Done(response.position))

    def seal_value(self, kind: str, key: Key, value: bytes, openers: Sequence[Secret]) -> bytes:
        """Encrypts `value` for one record, so that each secret in `openers` can decrypt it.

        Use `Secret(key)` for a random key, and `Pepper.opener(key)` for a guessable key. The
        overhead is 42 bytes, plus 72 per opener. Raises `InvalidRequest` unless there are 1 to 9
        openers.
        """
        if not 0 < len(openers) <= sealing.OPENERS_MAX:
            raise invalid("openers", f"has {len(openers)}: give 1 to {sealing.OPENERS_MAX}")
        random = sealing.random_bytes(sealing.KEY_BYTES + (len(openers) + 1) * sealing.NONCE_BYTES)
        secrets = [opener._bytes for opener in openers]
        return sealing.seal_record(self._seal_context(kind, key), secrets, value, random)

    def open_value(self, kind: str, key: Key, sealed: bytes, opener: Secret) -> bytes:
        """Decrypts the output of `seal_value`, and returns the plaintext.

        `opener` is one of the secrets that were passed to `seal_value`. Raises `SealError` if the
        value was altered, belongs to another record, or was encrypted for other secrets.
        """
        return sealing.open_record(self._seal_context(kind, key), opener._bytes, sealed)

    def _seal_context(self, kind: str, key: Key) -> bytes:
        return sealing.text(self.name) + sealing.text(kind) + key_digest(key)


def _digests(index_keys: Iterable[Key]) -> list[bytes]:
    return [key_digest(index_key) for index_key in listed(index_keys, "index_keys")]


def _require_one_key(key: Key | None, index_key: Key | None) -> None:
    if (key is None) == (index_key is None):
        raise invalid("key", "or index_key is required, but not both")
