"""Patches FastMCP's OAuth proxy to work with several replicas.

The proxy refreshes upstream tokens at its token endpoint and while authenticating requests. Only
the second path takes a lock, and that lock is process-local. The proxy also treats a storage
failure during authentication as a logged-out user. No public hook changes either behaviour.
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
"""Errors that FastMCP swallowed while authenticating the current request."""
storage_timeout: ContextVar[float | None] = ContextVar("jeton.patience", default=None)
"""A longer timeout for `JetonStore` calls during a refresh, or None at other times.

If the write of a new upstream token timed out, that token would be lost.
"""


@contextmanager
def record_failures() -> Iterator[None]:
    """Adds an `Error` from the block to the current request's `_failures`, and re-raises it."""
    try:
        yield
    except Error as error:
        _failures.get([]).append(error)
        raise


def replicate(proxy: Any, tenant: Tenant) -> None:
    """Patches FastMCP's OAuth proxy for use on several replicas.

    The proxy then takes a cluster-wide lock to refresh an upstream token, and raises storage errors
    instead of treating the user as logged out.
    """
    load = proxy.load_access_token
    exchange = proxy.exchange_refresh_token

    @asynccontextmanager
    async def lock(token_id: str) -> AsyncIterator[None]:
        with record_failures():
            lease = unwrap(await tenant.acquire(f"fastmcp/{digest(token_id).hex()}", wait=TIMEOUT))
            before = storage_timeout.set(max(60.0, tenant._timeout_seconds(None)))
            try:
                # Do not interrupt the caller's `async with` block if the lease is lost. The block
                # refreshes the upstream token, and an interruption would lose the new token.
                yield
            finally:
                storage_timeout.reset(before)
                await give_back(lease)

    async def load_or_fail(token: str) -> Any:
        failures: list[Error] = []
        _failures.set(failures)
        found = await load(token)
        if found is None and failures:
            raise failures[0]
        return found

    async def exchange_with_lock(client: Any, refresh_token: Any, scopes: list[str]) -> Any:
        # The token needs no verification here: FastMCP has found it in its own storage, so it is a
        # JWT that FastMCP issued.
        claims = json.loads(urlsafe_b64decode(refresh_token.token.split(".")[1] + "=="))
        mapping = await proxy._jti_mapping_store.get(key=claims["jti"])
        async with lock(mapping.upstream_token_id if mapping else claims["jti"]):
            return await exchange(client, refresh_token, scopes)

    proxy._get_refresh_lock = lock
    proxy.load_access_token = load_or_fail
    proxy.exchange_refresh_token = exchange_with_lock
