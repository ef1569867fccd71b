"""Reads the state of locks. `jeton.locks` acquires and renews them."""

from __future__ import annotations

from jeton._operations.base import RequestSender, consistency, outcome_or_refusal
from jeton._wire import messages as m
from jeton.model import LockState, Refusal, Seconds


class LockStates(RequestSender):
    """Lock queries. See `docs/reference/locks.md`."""

    async def get_lock(
        self,
        lock: str,
        *,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> LockState | Refusal:
        """Returns a lock's holder and number of waiters, or a `Refusal`.

        * `lock`: the lock's name.
        * `at_least`: allows a stale read that reflects at least this log position.
        * `max_age`: allows a read that is stale by at most this duration.
        * `timeout`: the time limit, including retries. Default: the client's.

        Raises `Error` if the call fails.

        Refusal codes: `TENANT_UNKNOWN`.
        """
        request = m.GetLockRequest(lock=lock, consistency=consistency(at_least, max_age))
        response = await self._request(m.GET_LOCK, request, timeout)
        return outcome_or_refusal(
            response, response.lock, lambda message: LockState.of(message, response.read)
        )
