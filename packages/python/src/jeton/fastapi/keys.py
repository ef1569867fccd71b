"""An issuer's keys: given, or fetched for tokens that name unknown ones, and every few minutes."""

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
"""A key set, the address where it is published (`jwks_uri`), or what gets it."""

_FETCH_EVERY = 10.0
"""How often keys are fetched anew because of tokens that name unknown ones."""
_FETCH_TIME = 5.0
_KEEP = 300.0
"""An issuer that withdraws a key is heeded after this time."""


class FetchFailed(Exception):
    """A token's key is unknown, and the issuer's keys can't be fetched."""


class Keys:
    """Verifies tokens with the keys of one issuer."""

    def __init__(self, source: KeySource) -> None:
        """Raises `ValueError` if this is none."""
        self._fetch: Callable[[], Awaitable[KeySet]] | None = None
        self._known: list[Mapping[str, Any]] = []
        self._made: dict[str, list[jwt.PyJWK]] = {}
        """The known keys that fit an algorithm."""
        self._fetched = float("-inf")
        self._kept_until = float("-inf")
        self._fetching: dict[asyncio.AbstractEventLoop, asyncio.Task[None]] = {}
        if isinstance(source, str):
            if not source.startswith(("https://", "http://")):
                raise ValueError("is no key set, and no address that begins with https://")
            self._fetch = lambda: asyncio.to_thread(_published, source)
        elif callable(source):
            self._fetch = source
        else:
            self._take(source)

    async def decode(self, token: str, algorithms: list[str], **demands: Any) -> dict[str, Any]:
        """A token's claims, if one of the keys has signed it, and it meets PyJWT's `demands`.

        Raises `jwt.InvalidTokenError`, or `FetchFailed`.
        """
        header = jwt.get_unverified_header(token)
        name, algorithm = header.get("kid"), header.get("alg", "")
        if algorithm not in algorithms:
            raise jwt.InvalidAlgorithmError(f"tokens signed with {algorithm} are not accepted")

        def signed() -> dict[str, Any] | None:
            for key in self._fitting(algorithm):
                if name is None or key.key_id in (name, None):
                    with suppress(jwt.InvalidSignatureError, jwt.InvalidKeyError):
                        return dict(jwt.decode(token, key, algorithms, **demands))
            return None

        tried, claims = self._known, signed()
        # Some issuers don't name their keys: then only the signature shows whether a key is known.
        is_named = name is not None and any(it.get("kid") == name for it in tried)
        await self._renew(is_named or claims is not None)
        if self._known is not tried:
            claims = signed()
        if claims is None:
            raise jwt.InvalidSignatureError("no key of the issuer has signed the token")
        return claims

    def _fitting(self, algorithm: str) -> list[jwt.PyJWK]:
        if algorithm not in self._made:
            made = self._made[algorithm] = []
            for it in self._known:
                if it.get("alg", algorithm) == algorithm:
                    # PyJWT refuses a key of another type than the algorithm's.
                    with suppress(jwt.PyJWTError, ValueError):
                        made.append(jwt.PyJWK(dict(it), algorithm))
        return self._made[algorithm]

    async def _renew(self, is_known: bool) -> None:
        """Fetches the keys if that is due, which is sooner for a token whose key is unknown."""
        due = self._kept_until if is_known else self._fetched + _FETCH_EVERY
        if not self._fetch or monotonic() < due:
            return
        # One task fetches for all callers in its event loop, and continues if its caller is gone.
        loop = asyncio.get_running_loop()
        if loop not in self._fetching:
            task = self._fetching[loop] = loop.create_task(self._get(self._fetch))
            task.add_done_callback(lambda _: self._fetching.pop(loop))
        try:
            await asyncio.shield(self._fetching[loop])
        except Exception as error:
            # While the issuer can't be reached, what it has signed stays valid.
            if not is_known:
                raise FetchFailed(error) from error

    async def _get(self, fetch: Callable[[], Awaitable[KeySet]]) -> None:
        self._kept_until = monotonic() + _KEEP
        self._take(await asyncio.wait_for(fetch(), _FETCH_TIME))
        self._fetched = monotonic()

    def _take(self, source: KeySet) -> None:
        # An empty list is no error: no token is valid then.
        keys = source.get("keys") if isinstance(source, Mapping) else None
        if not isinstance(keys, list | tuple):
            raise ValueError("is no key set: it has no list `keys`")
        self._known = [it for it in keys if isinstance(it, Mapping) and it.get("use") != "enc"]
        self._made = {}


def _published(url: str) -> KeySet:
    # Firewalls block urllib's own name.
    request = Request(url, headers={"user-agent": f"jeton-client/{__version__}"})
    with urlopen(request, timeout=_FETCH_TIME) as answer:
        found: KeySet = json.load(answer)
    return found
