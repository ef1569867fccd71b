"""Moves a login from outside Jeton into a record, at most once.

Its cookie may stay valid where it came from. A mark therefore outlives the record, and prevents a
second move after the logout.
"""

from __future__ import annotations

from jeton._authentication import BEFORE_ALL_LOGOUTS
from jeton.model import RecordLogin, Refusal, RefusalCode, Seconds, Stopped, unwrap
from jeton.tenant import Tenant
from jeton.transactions import When

_MARK_KIND = "web/moved"


async def move(
    tenant: Tenant, kind: str, cookie: str, value: bytes, lifetime: Seconds, *, is_signed: bool
) -> bool:
    """Stores a login without an owner, as older than every logout.

    Returns False if the tenant is suspended, so that the move must be repeated. `is_signed` means
    that the cookie can't be deleted where it came from, so its mark never expires.
    """
    done = await tenant.transact(
        tenant.step.put_record(_MARK_KIND, cookie, lifetime=None if is_signed else lifetime),
        tenant.step.put_record(
            kind,
            cookie,
            value,
            lifetime=lifetime,
            authenticated_at=BEFORE_ALL_LOGOUTS,
            login=RecordLogin(),
        ),
        when=[When.record_absent(_MARK_KIND, cookie)],
    )
    result = done.answer if isinstance(done, Stopped) else done
    if isinstance(result, Refusal) and result.code in (RefusalCode.REVOKED, RefusalCode.SUSPENDED):
        return result.code is RefusalCode.REVOKED
    unwrap(done)
    return True
