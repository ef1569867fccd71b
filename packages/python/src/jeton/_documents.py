"""Records whose values are JSON, sealed under a secret."""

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
"""The key of a storage, or the new one and those that it replaces: the first stores, all read."""

_GONE = (
    RefusalCode.NOT_FOUND,
    RefusalCode.REVOKED,
    RefusalCode.EXPIRED,
    RefusalCode.SUSPENDED,
    RefusalCode.SESSION_DEAD,
)


def secrets(keys: Keys) -> list[bytes]:
    """The keys of a storage: at least 16 random bytes each. Raises `InvalidRequest`."""
    given: list[Any] = list(keys) if is_list(keys) else [keys]
    return [long_enough(key, "key") for key in given or [b""]]


def seal(
    tenant: Sealer, kind: str, key: str | bytes, value: Mapping[str, Any], opener: Secret
) -> bytes:
    """A document as a record's value."""
    return tenant.seal_value(kind, key, json.dumps(value).encode(), [opener])


def opened(
    tenant: Sealer, kind: str, key: str | bytes, record: Record, opener: Secret, *older: Secret
) -> dict[str, Any]:
    """The document that a record has. Raises `SealError` if none of the secrets opens it."""
    try:
        value: dict[str, Any] = json.loads(tenant.open_value(kind, key, record.value, opener))
    except SealError:
        if not older:
            raise
        return opened(tenant, kind, key, record, *older)
    return value


def found(answer: T | Refusal) -> T | None:
    """A record that was read or changed. None: there is none, or what it belonged to has ended."""
    if not isinstance(answer, Refusal):
        return answer
    if answer.code in _GONE:
        return None
    raise Refused(answer)


def has_ended(family: Family) -> bool:
    """Whether it has ended for good. A suspended family must still be found, to be revoked."""
    by = None if family.dead is None else family.dead.revoked
    return not family.is_active and (by is None or by.cause != Cause.SUSPENSION)
