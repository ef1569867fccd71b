"""Migrates a login that was created without Jeton into a record, at most once.

The previous store may still accept the login's cookie. After a logout, that cookie could then
migrate the login again. To prevent this, the migration also writes a marker record, which a logout
doesn't delete.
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
    """Stores a migrated login. Its record has no owner yet, and every past logout applies to it.

    Returns False if the tenant is suspended. The caller must then repeat the migration later.

    Set `is_signed` for a signed cookie, which no server-side deletion can invalidate. The marker
    that prevents a second migration then never expires.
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
