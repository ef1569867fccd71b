"""Caches an issuer's signing keys.

The keys are refetched periodically, and when a token is signed with an unknown key.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from time import monotonic
from typing import Any
from urllib.request import Request, urlopen

import jwt

from jeton._version import __version__

KeySet = Mapping[str, Any]
"""A JSON Web Key Set (RFC 7517)."""
KeySource = KeySet | str | Callable[[], Awaitable[KeySet]]
"""A key set, its URL (`jwks_uri`), or an async function that returns it."""

_FETCH_INTERVAL_MIN = 10.0
"""Minimum seconds between two fetches of the key set that unknown signing keys trigger."""
_FETCH_TIMEOUT = 5.0
_CACHE_TTL = 300.0
"""Seconds for which the issuer's keys are cached.

If the issuer withdraws a key, the guard may still accept that key for this long.
"""


class FetchFailed(Exception):
    """A token's key is unknown, and the issuer's keys can't be fetched."""


class Keys:
    """Verifies tokens with the keys of one issuer."""

    def __init__(self, source: KeySource) -> None:
        """Raises `ValueError` if `source` is not a key set, a URL or a function."""
        self._fetch: Callable[[], Awaitable[KeySet]] | None = None
        self._jwks: list[Mapping[str, Any]] = []
        self._parsed_keys: dict[str, list[jwt.PyJWK]] = {}
        """Parsed keys by algorithm."""
        self._fetched_at = float("-inf")
        self._cache_expires_at = float("-inf")
        self._fetching: dict[asyncio.AbstractEventLoop, asyncio.Task[None]] = {}
        if isinstance(source, str):
            if not source.startswith(("https://", "http://")):
                raise ValueError("is neither a key set nor a URL that begins with https://")
            self._fetch = lambda: asyncio.to_thread(_download_key_set, source)
        elif callable(source):
            self._fetch = source
        else:
            self._set_keys(source)

    async def decode(self, token: str, algorithms: list[str], **options: Any) -> dict[str, Any]:
        """Verifies a token, and returns its claims. Keyword arguments are passed to PyJWT.

        Raises `jwt.InvalidTokenError`, or `FetchFailed`.
        """
        header = jwt.get_unverified_header(token)
        kid = header.get("kid")
        algorithm = header.get("alg", "")
        if algorithm not in algorithms:
            raise jwt.InvalidAlgorithmError(f"tokens signed with {algorithm} are not accepted")

        def verify() -> dict[str, Any] | None:
            for key in self._keys_for(algorithm):
                if kid is None or key.key_id in (kid, None):
                    with suppress(jwt.InvalidSignatureError, jwt.InvalidKeyError):
                        return dict(jwt.decode(token, key, algorithms, **options))
            return None

        cached_jwks = self._jwks
        claims = verify()

        # The token's signing key counts as cached if a cached key has the token's `kid`, or
        # verifies the token's signature. Otherwise, the issuer may have a new key, so refetch the
        # keys before the cache expires.
        is_kid_cached = kid is not None and any(jwk.get("kid") == kid for jwk in cached_jwks)
        await self._renew(is_kid_cached or claims is not None)
        if self._jwks is not cached_jwks:
            claims = verify()
        if claims is None:
            raise jwt.InvalidSignatureError("no key of the issuer has signed the token")
        return claims

    def _keys_for(self, algorithm: str) -> list[jwt.PyJWK]:
        if algorithm not in self._parsed_keys:
            parsed = self._parsed_keys[algorithm] = []
            for jwk in self._jwks:
                if jwk.get("alg", algorithm) == algorithm:
                    # Skip a key if its type does not fit the algorithm. PyJWT raises an error for
                    # such a key.
                    with suppress(jwt.PyJWTError, ValueError):
                        parsed.append(jwt.PyJWK(dict(jwk), algorithm))
        return self._parsed_keys[algorithm]

    async def _renew(self, is_known: bool) -> None:
        """Refetches the keys when the cache expires, or sooner if a token's key is unknown."""
        due = self._cache_expires_at if is_known else self._fetched_at + _FETCH_INTERVAL_MIN
        if not self._fetch or monotonic() < due:
            return

        # All callers in an event loop share one fetch task. `shield` keeps the task running if a
        # caller is cancelled.
        loop = asyncio.get_running_loop()
        if loop not in self._fetching:
            task = self._fetching[loop] = loop.create_task(self._get(self._fetch))
            task.add_done_callback(lambda _: self._fetching.pop(loop))

        try:
            await asyncio.shield(self._fetching[loop])
        except Exception as error:
            # Keep using cached keys while the issuer is unreachable.
            if not is_known:
                raise FetchFailed(error) from error

    async def _get(self, fetch: Callable[[], Awaitable[KeySet]]) -> None:
        self._cache_expires_at = monotonic() + _CACHE_TTL
        self._set_keys(await asyncio.wait_for(fetch(), _FETCH_TIMEOUT))
        self._fetched_at = monotonic()

    def _set_keys(self, source: KeySet) -> None:
        # Require a list of keys. The list may be empty, and every token is then invalid.
        keys = source.get("keys") if isinstance(source, Mapping) else None
        if not isinstance(keys, list | tuple):
            raise ValueError("is not a key set: it has no list `keys`")
        self._jwks = [jwk for jwk in keys if isinstance(jwk, Mapping) and jwk.get("use") != "enc"]
        self._parsed_keys = {}


def _download_key_set(url: str) -> KeySet:
    # Send a custom user agent, because some firewalls block urllib's default one.
    request = Request(url, headers={"user-agent": f"jeton-client/{__version__}"})
    with urlopen(request, timeout=_FETCH_TIMEOUT) as response:
        found: KeySet = json.load(response)
    return found
