"""Locks that are held: renewed by the client, and known to be lost before another caller gets them.

```text
 sent ──────────────── ttl × (1 − 2ε) ─────────────▶ own deadline: lost
   └─▶ cluster: granted or renewed ─────────── ttl ───────────────▶ the next one may have it
```

The holder counts from the moment it *sent* what was granted, by its own monotonic clock, a little
short: ε = 2 % for its clock and ε for the leader's. Where the system has such a clock, it also
counts while the machine is suspended. A holder that was paused finds on waking that its deadline
has passed. It may still do what it had decided before the pause: so send the fence along, and have
the guarded resource refuse a smaller one than it has seen.
"""

from __future__ import annotations

import sys
import threading
import weakref
from asyncio import CancelledError, Task, current_task
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from jeton import _sealing as sealing
from jeton._clock import uptime
from jeton._operations.asker import given, unless_refused
from jeton._wire import messages as m
from jeton._wire.codec import Operation
from jeton.errors import Error, LeaseLost
from jeton.model import Refusal, RefusalCode, Seconds, ms, unwrap

if TYPE_CHECKING:
    from jeton._transport.runtime import Cancel, Runtime, Signal
    from jeton.tenant import Tenant

TTL = 15.0
"""How long a lease lasts by default."""
_SHARE = 0.96
_RENEW_PART = 3
_ALONG_PART = 6
_PACE_PART = 6
_AGAIN_PART = 30
_OLD_PART = 10
_RENEWED_AT_ONCE = 256
_LOOK_EVERY = 1.0
_TIDY = 5.0
"""How long releasing an unused lease may take."""


class Lease:
    """A lock that is held. The client renews it until it is released or no longer referenced."""

    def __init__(self, tenant: Tenant, name: m.LeaseName, ttl: float, sent: float) -> None:
        self._tenant = tenant
        self._name = name
        self._ttl = ttl
        self._until = sent + ttl * _SHARE
        self._due = sent + ttl / _RENEW_PART
        self._lock = threading.Lock()
        self._over = tenant._core.runtime.signal()
        self._is_over = False
        self._is_released = False

    def __repr__(self) -> str:
        left = max(0.0, self._until - uptime())
        return f"Lease({self.lock!r}, fence={self.fence}, left={left:.1f})"

    @property
    def lock(self) -> str:
        """Which lock."""
        return self._name.lock

    @property
    def holder(self) -> str:
        """The holder."""
        return self._name.holder

    @property
    def fence(self) -> int:
        """Larger than that of every grant of this lock before.

        Send it along with each request that must not come late, and have it refused there if a
        larger one was seen.
        """
        return self._name.fence

    @property
    def is_held(self) -> bool:
        """Whether it may be acted on now."""
        return not self._is_over and uptime() < self._until

    def check(self) -> None:
        """Raises `LeaseLost` unless it may be acted on now."""
        if not self.is_held:
            raise LeaseLost(f"the lease of {self.lock} has ended: another one may have the lock")

    async def lost(self) -> None:
        """Waits until it must not be acted on any more."""
        while self.is_held:
            # Waiting itself stands still while the machine is suspended.
            await self._over.wait(min(self._until - uptime(), _LOOK_EVERY))

    async def release(self, *, timeout: Seconds | None = None) -> bool:
        """Gives the lock back. False: the lease had ended before."""
        # From here on the holder must not act on it, however long the release takes.
        self._is_released = True
        self._end()
        request = m.ReleaseRequest(lease=self._name)
        try:
            answer = await self._tenant._ask(m.RELEASE, request, timeout)
        except CancelledError:
            _tidy(self._tenant, m.RELEASE, request)
            raise
        if answer.refusal is not None and answer.refusal.code is RefusalCode.LOST:
            return False
        return unwrap(unless_refused(answer, lambda: True))

    def _renewed(self, sent: float) -> None:
        """The cluster has renewed it, on what was sent then. What was lost meanwhile stays so."""
        with self._lock:
            if self.is_held:
                self._until = max(self._until, sent + self._ttl * _SHARE)
            self._due = sent + self._ttl / _RENEW_PART

    def _end(self) -> None:
        self._is_over = True
        self._over.set()

    async def _renew_first(self, timeout: float) -> bool:
        """Renews a grant of unknown age: it is unknown how much of it is left."""
        sent = uptime()
        if await _send_renewal([self], timeout):
            return False
        self._until = sent + self._ttl * _SHARE
        self._due = sent + self._ttl / _RENEW_PART
        return self.is_held


class Keeper:
    """Keeps all leases of a client: one command for each tenant and interval.

    It holds them weakly: one that is no longer referenced is not renewed.
    """

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._leases: list[weakref.ref[Lease]] = []
        self._lock = threading.Lock()
        self._runs = False
        self._more = runtime.signal()
        self._cancel: Cancel = lambda: None

    def take(self, lease: Lease) -> None:
        """Keeps one more."""
        with self._lock:
            self._leases.append(weakref.ref(lease))
            begins, self._runs = not self._runs, True
            if begins:
                # The one before may belong to an event loop that is over.
                self._more = self._runtime.signal()
            more = self._more
        if begins:
            self._cancel = self._runtime.start(partial(self._run, more), "jeton-leases")
        more.set()

    def close(self) -> None:
        """Keeps none any more."""
        with self._lock:
            self._leases.clear()
        self._more.set()
        self._cancel()

    async def _run(self, more: Signal) -> None:
        try:
            while True:
                more.clear()
                pause = self._renew_due()
                if pause is None:
                    return
                await more.wait(pause)
        finally:
            with self._lock:
                # Another one may have begun when this one had nothing left to keep.
                if self._more is more:
                    self._runs = False

    def _renew_due(self) -> float | None:
        """Sends what is due; returns when to look again, `None` when no lease is left."""
        now = uptime()
        with self._lock:
            held = [lease for ref in self._leases if (lease := ref()) is not None and lease.is_held]
            self._leases = [weakref.ref(lease) for lease in held]
            self._runs = bool(held)
        if not held:
            return None
        if min(lease._due for lease in held) <= now:
            tenants: dict[str, list[Lease]] = {}
            for lease in held:
                if lease._due <= now + lease._ttl / _ALONG_PART:
                    # Not again before this renewal has come back, or the lease is over.
                    lease._due = lease._until
                    tenants.setdefault(lease._tenant.name, []).append(lease)
            for leases in tenants.values():
                for at in range(0, len(leases), _RENEWED_AT_ONCE):
                    renew = partial(self._renew, leases[at : at + _RENEWED_AT_ONCE])
                    self._runtime.start(renew, "jeton-renewal")
        return max(0.0, min(lease._due for lease in held) - uptime())

    async def _renew(self, leases: list[Lease]) -> None:
        """Renews leases of one tenant."""
        sent = uptime()
        timeout = min(lease._until for lease in leases) - sent
        pace = min(lease._ttl for lease in leases) / _PACE_PART
        try:
            lost = await _send_renewal(leases, max(0.001, timeout), pace)
        except Error:
            # They end at their own deadline. Until then it is tried again.
            for lease in leases:
                lease._due = uptime() + lease._ttl / _AGAIN_PART
        else:
            for place, lease in enumerate(leases):
                if place in lost:
                    lease._end()
                else:
                    lease._renewed(sent)
        self._more.set()


async def _send_renewal(leases: list[Lease], timeout: float, pace: float = 0.0) -> list[int]:
    """Returns the places of the leases that were lost."""
    request = m.RenewRequest(leases=[lease._name for lease in leases])
    answer = await leases[0]._tenant._ask(m.RENEW, request, timeout, pace=pace)
    return unwrap(unless_refused(answer, lambda: answer.lost))


async def acquire(
    tenant: Tenant,
    lock: str,
    *,
    ttl: Seconds = TTL,
    wait: Seconds = 0.0,
    holder: str | None = None,
    timeout: Seconds | None = None,
) -> Lease | Refusal:
    """See `Tenant.acquire`."""
    ttl_ms, wait_s = ms(ttl, "ttl"), ms(wait, "wait") / 1000
    extra = tenant._seconds(timeout)
    ends = uptime() + wait_s
    name = holder or sealing.draw(16).hex()
    while True:
        asked = uptime()
        left = max(0.0, ends - asked)
        request = m.AcquireRequest(lock=lock, holder=name, ttl_ms=ttl_ms, wait_ms=ms(left))
        answer = await _ask_for(tenant, request, left, extra)
        if answer.refusal is not None:
            if answer.refusal.code is RefusalCode.LOST and uptime() < ends:
                continue
            return Refusal.of(answer.refusal)
        grant = given(answer.granted, "grant")
        lease_name = m.LeaseName(lock=lock, holder=name, fence=grant.fence)
        lease = Lease(tenant, lease_name, grant.ttl_ms / 1000, asked)
        is_old = grant.waited or uptime() - asked > lease._ttl / _OLD_PART
        try:
            if not is_old or await lease._renew_first(extra):
                tenant._core.state.keeper.take(lease)
                return lease
        except BaseException:
            _tidy(tenant, m.RELEASE, m.ReleaseRequest(lease=lease_name))
            raise
        if uptime() >= ends:
            return Refusal(RefusalCode.LOST, "the lease had ended when its grant came")


async def _ask_for(
    tenant: Tenant, request: m.AcquireRequest, wait: float, extra: float
) -> m.AcquireResponse:
    """Asks once, and withdraws the request if the caller is gone before the answer."""
    request_id = sealing.draw(16)
    # An attempt lasts as long as the wait: asking again would only find the same place.
    pace = wait + tenant._core.settings.attempt_timeout
    try:
        return await tenant._ask(m.ACQUIRE, request, wait + extra, request_id, pace=pace)
    except BaseException as error:
        if not isinstance(error, Error) or not error.outcome_known:
            _tidy(tenant, m.WITHDRAW, m.WithdrawRequest(lock=request.lock, acquire_id=request_id))
        raise


def _tidy(tenant: Tenant, operation: Operation[Any, Any], request: Any) -> None:
    """Ends the wait or lease of a caller that is gone. If that fails, it ends by itself."""

    async def work() -> None:
        with suppress(Error):
            await tenant._ask(operation, request, _TIDY)

    tenant._core.runtime.start(work, "jeton-withdrawal")


class Held(AbstractAsyncContextManager[Lease]):
    """A lock that is held for as long as a block runs. See `Tenant.lock`."""

    def __init__(
        self,
        tenant: Tenant,
        lock: str,
        ttl: Seconds,
        wait: Seconds,
        holder: str | None,
        timeout: Seconds | None,
    ) -> None:
        self._acquire = partial(
            acquire, tenant, lock, ttl=ttl, wait=wait, holder=holder, timeout=timeout
        )
        self._guard: Guard | None = None

    async def __aenter__(self) -> Lease:
        lease = unwrap(await self._acquire())
        self._guard = Guard(lease)
        await self._guard.__aenter__()
        return lease

    async def __aexit__(
        self, kind: type[BaseException] | None, error: object, traceback: object
    ) -> None:
        assert self._guard is not None
        try:
            await self._guard.__aexit__(kind, error, traceback)
        finally:
            await give_back(self._guard._lease)


async def give_back(lease: Lease) -> None:
    """Releases a lease, and ignores errors: it ends by itself, too."""
    with suppress(Error):
        if not lease._is_released:
            await lease.release(timeout=_TIDY)


class Guard(AbstractAsyncContextManager[None]):
    """A block that must not continue once a lease is lost.

    Its caller is interrupted where it waits, if it can be. Otherwise the end of the block raises
    the error.
    """

    def __init__(self, lease: Lease) -> None:
        self._lease = lease
        self._cancel: Cancel = lambda: None
        self._interrupted: Task[Any] | None = None

    async def __aenter__(self) -> None:
        runtime = self._lease._tenant._core.runtime
        if runtime.loop() is not None and (caller := current_task()) is not None:
            self._cancel = runtime.start(partial(self._watch, caller), "jeton-guard")

    async def _watch(self, caller: Task[Any]) -> None:
        await self._lease.lost()
        if not self._lease._is_released:
            self._interrupted = caller
            caller.cancel()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: object, traceback: object
    ) -> None:
        self._cancel()
        # From 3.11 on, Python counts cancellations: another one may have come, too.
        caller = self._interrupted
        is_own = caller is not None and (sys.version_info < (3, 11) or caller.uncancel() == 0)
        is_cancelled = kind is not None and issubclass(kind, CancelledError)
        if (kind is None and not self._lease._is_released) or (is_own and is_cancelled):
            self._lease.check()
