"""What a lock's state is. What acquires and keeps locks is `jeton.locks`."""

from __future__ import annotations

from jeton._operations.asker import Asker, consistency, decided
from jeton._wire import messages as m
from jeton.model import LockState, Refusal, Seconds


class LockStates(Asker):
    """See `docs/reference/locks.md`."""

    async def get_lock(
        self,
        lock: str,
        *,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> LockState | Refusal:
        """Returns a lock's holder, and how many callers wait."""
        request = m.GetLockRequest(lock=lock, consistency=consistency(at_least, max_age))
        answer = await self._ask(m.GET_LOCK, request, timeout)
        return decided(answer, answer.lock, lambda it: LockState.of(it, answer.read))
