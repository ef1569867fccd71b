"""Stores JSON documents as encrypted record values."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from jeton.errors import SealError
from jeton.model import Cause, Family, Record, Refusal, RefusalCode, Refused, is_list
from jeton.tokens import Secret, long_enough

if TYPE_CHECKING:
    from jeton import Tenant, sync

    Sealer = Tenant | sync.Tenant

T = TypeVar("T")
Keys = bytes | str | Sequence[bytes | str]
"""An encryption key, or a list for key rotation: the first key encrypts, and all keys decrypt."""

_ABSENT_CODES = (
    RefusalCode.NOT_FOUND,
    RefusalCode.REVOKED,
    RefusalCode.EXPIRED,
    RefusalCode.SUSPENDED,
    RefusalCode.SESSION_DEAD,
)


def secrets(keys: Keys) -> list[bytes]:
    """Returns the keys as a list. Raises `InvalidRequest` if a key has fewer than 16 bytes."""
    key_list: list[Any] = list(keys) if is_list(keys) else [keys]
    # Treat an empty list as one empty key, so that it fails the length check.
    return [long_enough(key, "key") for key in key_list or [b""]]


def seal(
    tenant: Sealer, kind: str, key: str | bytes, value: Mapping[str, Any], opener: Secret
) -> bytes:
    """Serializes a document, and encrypts it with the secret `opener` for storage in a record."""
    return tenant.seal_value(kind, key, json.dumps(value).encode(), [opener])


def open_document(
    tenant: Sealer, kind: str, key: str | bytes, record: Record, opener: Secret, *older: Secret
) -> dict[str, Any]:
    """Decrypts and parses a record's value, trying the secret `opener` and then each of `older`.

    Raises `SealError` if none of the secrets decrypts the value.
    """
    try:
        value: dict[str, Any] = json.loads(tenant.open_value(kind, key, record.value, opener))
    except SealError:
        if not older:
            raise
        return open_document(tenant, kind, key, record, *older)
    return value


def result_or_none(result: T | Refusal) -> T | None:
    """Returns the result, or None if the record is missing, expired, revoked or suspended.

    Raises `Refused` for any other refusal.
    """
    if not isinstance(result, Refusal):
        return result
    if result.code in _ABSENT_CODES:
        return None
    raise Refused(result)


def has_ended(family: Family) -> bool:
    """Returns whether a family has expired or was revoked.

    A suspended family has not ended, because it becomes active again when it is resumed.
    """
    revocation = None if family.dead is None else family.dead.revoked
    return not family.is_active and (revocation is None or revocation.cause != Cause.SUSPENSION)
