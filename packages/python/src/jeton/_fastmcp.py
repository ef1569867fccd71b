"""What FastMCP's OAuth proxy needs with several replicas. It has no public hooks for either.

It refreshes a user's upstream token at its token endpoint, and also while it checks a request. Only
the latter has a lock, and only within one process. It also treats a storage that fails during that
check as a user who isn't logged in.
"""

from __future__ import annotations

import json
from base64 import urlsafe_b64decode
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from typing import Any

from jeton._refreshes import TIMEOUT
from jeton.errors import Error
from jeton.locks import give_back
from jeton.model import unwrap
from jeton.tenant import Tenant
from jeton.tokens import digest

_failures: ContextVar[list[Error]] = ContextVar("jeton.fastmcp")
"""The errors that FastMCP has caught during the check of this request."""
patience: ContextVar[float | None] = ContextVar("jeton.patience", default=None)
"""The timeout of the store's calls. During a refresh, giving up would lose the new token."""


@contextmanager
def noting_failures() -> Iterator[None]:
    """Notes an error for the check that is running, if there is one."""
    try:
        yield
    except Error as error:
        _failures.get([]).append(error)
        raise


def replicate(proxy: Any, tenant: Tenant) -> None:
    """Makes all replicas share one lock for each upstream token, and fail if their storage does."""
    load, exchange = proxy.load_access_token, proxy.exchange_refresh_token

    @asynccontextmanager
    async def lock(token_id: str) -> AsyncIterator[None]:
        with noting_failures():
            lease = unwrap(await tenant.acquire(f"fastmcp/{digest(token_id).hex()}", wait=TIMEOUT))
            before = patience.set(max(60.0, tenant._seconds(None)))
            try:
                # Once the exchange has begun, it continues even if the lease is lost.
                yield
            finally:
                patience.reset(before)
                await give_back(lease)

    async def load_or_fail(token: str) -> Any:
        failures: list[Error] = []
        _failures.set(failures)
        found = await load(token)
        if found is None and failures:
            raise failures[0]
        return found

    async def exchange_in_turn(client: Any, refresh_token: Any, scopes: list[str]) -> Any:
        # FastMCP has found this token in its storage, so it is one of its JWTs.
        claims = json.loads(urlsafe_b64decode(refresh_token.token.split(".")[1] + "=="))
        mapping = await proxy._jti_mapping_store.get(key=claims["jti"])
        async with lock(mapping.upstream_token_id if mapping else claims["jti"]):
            return await exchange(client, refresh_token, scopes)

    proxy._get_refresh_lock = lock
    proxy.load_access_token = load_or_fail
    proxy.exchange_refresh_token = exchange_in_turn
