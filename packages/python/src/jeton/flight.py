"""Single flight across processes: one of all concurrent callers does the work for all.

The cluster passes the result on and can't read it: it is sealed under a secret that only these
callers know, for example the expired token that all of them hold.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from time import monotonic
from typing import TYPE_CHECKING

from jeton import _sealing as sealing
from jeton._operations.asker import given, unless_refused
from jeton._wire import messages as m
from jeton.errors import DeadlineExceeded, Error, invalid, mistyped
from jeton.locks import Guard, Lease, acquire, give_back
from jeton.model import RefusalCode, Refused, Seconds, ms, unwrap

if TYPE_CHECKING:
    from jeton.tenant import Tenant

_PUBLISHING = 600.0
"""How long publishing continues in the background."""


@dataclass(frozen=True, slots=True)
class Landed:
    """The result of a single flight."""

    result: bytes = field(repr=False)
    """What the work gave."""
    fence: int
    """Its flight: a caller that finds it stale requests one `after` it."""
    shared: bool
    """Whether another one did the work."""


async def fly(
    tenant: Tenant,
    lock: str,
    secret: bytes,
    work: Callable[[Lease], Awaitable[bytes]],
    *,
    ttl: Seconds,
    result_ttl: Seconds,
    after: int,
    timeout: Seconds | None,
) -> Landed:
    """See `Tenant.single_flight`."""
    # Wrong arguments are found before the work is done.
    result_ttl = ms(result_ttl, "result_ttl") / 1000
    found = await join(tenant, lock, secret, ttl=ttl, after=after, timeout=tenant._seconds(timeout))
    if isinstance(found, Landed):
        return found
    try:
        async with Guard(found):
            result = await work(found)
            if not isinstance(result, bytes | bytearray | memoryview):
                raise mistyped("result", result, "bytes")
            is_late = not found.is_held and not found._is_released
            error = await land(tenant, found, secret, result, result_ttl, tenant._seconds(None))
    finally:
        await give_back(found)
    if error is not None and error.reason in ("INVALID_REQUEST", "TOO_LARGE"):
        raise invalid("result", f"can't be shared with the other callers: {error}")
    if error is not None and is_late:
        found.check()
    return Landed(result, found.fence, shared=False)


async def join(
    tenant: Tenant, lock: str, secret: bytes, *, ttl: Seconds, after: int, timeout: float
) -> Landed | Lease:
    """The result of another one's flight, or the lock: then the work is the caller's.

    They `land` with its result, or give the lock back.
    """
    deadline = monotonic() + timeout

    async def landed(wait: float) -> Landed | None:
        return await await_landing(tenant, lock, secret, after, wait, deadline)

    while True:
        left = deadline - monotonic()
        if left <= 0:
            raise DeadlineExceeded("no caller finished the work before the deadline")
        lease = await acquire(tenant, lock, ttl=ttl, timeout=left)
        if isinstance(lease, Lease):
            try:
                # Another flight may have landed between the asking and the grant.
                seen = await landed(0.0)
            except BaseException:
                await give_back(lease)
                raise
            if seen is None:
                return lease
            await give_back(lease)
            return seen
        if lease.code is not RefusalCode.HELD:
            raise Refused(lease)
        # The rest is for the way there and back.
        seen = await landed(max(0.0, (deadline - monotonic()) * 0.9))
        if seen is not None:
            return seen


async def await_landing(
    tenant: Tenant, lock: str, secret: bytes, after: int, wait: float, deadline: float
) -> Landed | None:
    """The result of a later flight than `after`. None: no caller works, or the wait is over."""
    ends, pace = monotonic() + wait, wait + tenant._core.settings.attempt_timeout

    def rest() -> bytes:
        left = max(0.0, ends - monotonic())
        return m.AwaitRequest(lock=lock, after_fence=after, wait_ms=ms(left)).encode()

    timeout = max(0.001, deadline - monotonic())
    answer = await tenant._ask(m.AWAIT, m.AwaitRequest(), timeout, pace=pace, rest=rest)
    seen = unwrap(unless_refused(answer, lambda: answer.landed))
    if seen is None:
        given(answer.flying or answer.grounded, "outcome")
        return None
    result = sealing.flight(tenant.name, lock, seen.fence, secret).open(seen.sealed_result)
    return Landed(result, seen.fence, shared=True)


async def land(
    tenant: Tenant, lease: Lease, secret: bytes, result: bytes, ttl: Seconds, timeout: float
) -> Error | None:
    """Publishes a result for the waiting callers, and releases the lock in the same step.

    The work is done, and its result is valid even if they don't receive it: so an error is
    returned, not raised. After `timeout`, publishing continues in the background with the lock.
    """
    sealed = sealing.flight(tenant.name, lease.lock, lease.fence, secret).close(result)
    request = m.PublishRequest(
        lease=lease._name, sealed_result=sealed, ttl_ms=ms(ttl), release=True
    )
    done = tenant._core.runtime.signal()
    errors: list[Error] = []

    async def publish() -> None:
        try:
            answer = await tenant._ask(m.PUBLISH, request, _PUBLISHING)
            unwrap(unless_refused(answer, lambda: None))
        except Error as error:
            errors.append(error)
            with suppress(Error):
                await lease.release()
        finally:
            lease._end()
            done.set()

    # The lease is still renewed, but `give_back` and `Guard` leave it alone from here on.
    lease._is_released = True
    tenant._core.runtime.start(publish, "jeton-publishing")
    await done.wait(timeout)
    return errors[0] if errors else None
