"""Keeps a refresh token usable if its refresh failed after the rotation.

The OAuth client then still holds the spent token, and its retry would count as a theft.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from math import inf
from time import monotonic

from jeton._operations.families import Refreshed
from jeton.errors import Error
from jeton.model import Issued, Origin
from jeton.tenant import Tenant

_REPAIR_TIMEOUT = 600.0
"""Seconds for which the client retries a background write that makes a spent token usable."""
_RETRY_INTERVAL = 0.2
_REPAIRS_MAX = 1_000

Repair = Callable[[], Awaitable[object]]
"""An idempotent write that makes a spent refresh token usable again."""


class Rotations:
    """Rotates an adapter's refresh tokens.

    If a token's successor doesn't reach the OAuth client, this class makes the spent token usable
    again. That write is called a repair.
    """

    def __init__(self, tenant: Tenant) -> None:
        self._tenant = tenant
        self._repairs: dict[str, Repair] = {}

    async def rotate(self, token: str, client: str, origin: Origin) -> Refreshed:
        """Calls `Tenant.refresh`, and returns its result.

        If the caller is cancelled, or the outcome is unknown, the OAuth client doesn't get the
        successor. This method then marks the successor as undelivered.
        """
        await self.finish_repair(token)

        async def refresh() -> Refreshed:
            try:
                return await self._tenant.refresh(token, client, ip=origin.ip, device=origin.device)
            except Error as error:
                if not error.outcome_known:
                    self.mark_undelivered(token)
                raise

        async def after_cancellation(result: Refreshed) -> None:
            if isinstance(result, Issued):
                self.mark_undelivered(token)

        core = self._tenant._core
        if core.runtime.loop() is None:
            return await refresh()
        # Await the outcome even if the request is cancelled, and mark the successor as undelivered
        # only if one was issued. Marking it on every cancellation would let a thief make a spent
        # token usable again, by presenting the token and disconnecting.
        return await core.state.shelter.run(refresh, inf, after_cancellation)

    def mark_undelivered(self, token: str) -> None:
        """Calls `Tenant.mark_undelivered` in the background."""
        self.start_repair(token, partial(self._tenant.mark_undelivered, token))

    def start_repair(self, token: str, repair: Repair) -> None:
        """Runs `repair` in the background, with retries. The process may exit without waiting."""
        if token not in self._repairs and len(self._repairs) < _REPAIRS_MAX:
            self._repairs[token] = repair
            self._tenant._core.runtime.start(partial(self._retry, token), "jeton-repair")

    async def finish_repair(self, token: str) -> None:
        """Runs the pending write that makes `token` usable again, if there is such a write.

        Raises `Error` if the write fails.
        """
        if repair := self._repairs.get(token):
            await repair()
            self._repairs.pop(token, None)

    async def _retry(self, token: str) -> None:
        core = self._tenant._core
        deadline = monotonic() + _REPAIR_TIMEOUT
        while monotonic() < deadline and not core.state.router.is_closed:
            try:
                return await self.finish_repair(token)
            except Error as error:
                if not error.retriable:
                    break
            await core.runtime.sleep(_RETRY_INTERVAL)
        self._repairs.pop(token, None)
