"""Makes refreshes idempotent for an authorization server that stores its own tokens.

A server that rotates refresh tokens logs users out if two tabs refresh at once, or if a response is
lost. This module forwards only the first request for a token. Requests within the grace period get
the same response if their client, key, scope and resource match. Later requests reach the server,
which treats the spent token as stolen.

One request takes a lock and refreshes. It then shares its encrypted result with the other requests
(see `jeton.flight`):

```text
 lock    `refresh/` and the token's digest in hexadecimal digits
 result  {"client": "web", "key": "<thumbprint>", "asked": "scope=notes", "answer": {…}},
         sealed under the token
```

All client libraries use this format: see `conformance/vectors/refresh-answers.json`.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qsl

from jeton import flight
from jeton.errors import Error, encoded, invalid
from jeton.locks import TTL, Lease, give_back
from jeton.model import Seconds, ms
from jeton.tokens import digest

if TYPE_CHECKING:
    from jeton.tenant import Tenant

GRACE = 30.0
"""Default number of seconds for which a response is replayed."""
_GRACE_MAX = 3600.0
TIMEOUT = 20.0
"""Timeout in seconds for awaiting another caller's response, and for storing a response."""
FORM_BYTES_MAX = 64 * 1024
"""Maximum size of a request body that the middleware parses."""

Answer = dict[str, Any]
"""A token endpoint's response (RFC 6749 section 5.1)."""
Response = tuple[int, list[tuple[str, str]], bytes]
"""Status, headers and body."""

_HEADERS = {"content-type": "application/json", "cache-control": "no-store", "pragma": "no-cache"}
_MISMATCH_DESCRIPTION = (
    "this refresh token was used by another client, or for another key, scope or resource"
)
_MISMATCH_ERROR = {"error": "invalid_grant", "error_description": _MISMATCH_DESCRIPTION}


@dataclass(frozen=True, slots=True)
class PresentedRefresh:
    """A refresh token, and the client that presents it."""

    token: str = field(repr=False)
    client: str
    """The ID of the OAuth client that the server has authenticated."""
    key: str = ""
    """The thumbprint of the client's proof-of-possession key, or empty."""
    asked: str | None = None
    """The requested scopes and resources in canonical form, or None if unknown."""

    @property
    def secret(self) -> str:
        """The token, padded to 16 characters, as the secret that encrypts the stored response."""
        return self.token.ljust(16, "\0")

    @property
    def lock(self) -> str:
        """The name of the lock that serializes refreshes of this token."""
        return f"refresh/{digest(self.secret).hex()}"

    def result(self, response: Mapping[str, Any]) -> bytes:
        """Serializes a token response with the request's client, key thumbprint and scope."""
        key = {"key": self.key} if self.key else {}
        request = {} if self.asked is None else {"asked": self.asked}
        value = {"client": self.client, **key, **request, "answer": dict(response)}
        return json.dumps(value, ensure_ascii=False, separators=(",", ":"), default=str).encode()

    def stored_response(self, result: bytes) -> Answer | None:
        """Returns the token response that `result` stores.

        Returns None if the response was issued for a different client, proof-of-possession key,
        scope or resource than this request has.
        """
        stored = json.loads(result)
        is_same_client = (stored["client"], stored.get("key", "")) == (self.client, self.key)
        is_same_scope = self.asked is None or stored.get("asked", self.asked) == self.asked
        return stored["answer"] if is_same_client and is_same_scope else None


def canonical_scope(form: Mapping[str, str]) -> str:
    """Returns a form's scopes and resources as a sorted, canonical string."""
    names = ("resource", "scope")
    return " ".join(
        sorted(f"{name}={item}" for name in names for item in form.get(name, "").split())
    )


class Refreshes:
    """Executes each refresh once, and replays its response within `grace`."""

    def __init__(
        self, tenant: Tenant, grace: Seconds = GRACE, timeout: Seconds | None = None
    ) -> None:
        self._tenant = tenant
        self._grace = ms(grace) / 1000
        if not 0 < self._grace <= _GRACE_MAX:
            message = f"is {self._grace} s: it must be positive, and at most an hour"
            raise invalid("grace", message)
        self._timeout = TIMEOUT if timeout is None else tenant._timeout_seconds(timeout)

    async def join(self, presented: PresentedRefresh) -> Lease | bytes:
        """Returns the stored result of this token's refresh, waiting if one is in progress.

        If there is no result, returns a lease on the token's lock. The caller must then refresh.
        """
        secret = encoded(presented.secret)
        found = await flight.join(
            self._tenant, presented.lock, secret, ttl=TTL, after=0, timeout=self._timeout
        )
        return found if isinstance(found, Lease) else found.result

    async def land(
        self, presented: PresentedRefresh, lease: Lease, response: Mapping[str, Any]
    ) -> None:
        """Stores the response for callers that present the token again."""
        secret = encoded(presented.secret)
        result = presented.result(response)
        await flight.land(self._tenant, lease, secret, result, self._grace, self._timeout)

    async def answer(
        self,
        presented: PresentedRefresh,
        refresh: Callable[[], Awaitable[Mapping[str, Any] | None]],
    ) -> Answer | None:
        """Calls `refresh` once per token, and replays its response. See `Tenant.answer_refresh`."""
        found = await self.join(presented)
        if not isinstance(found, Lease):
            return presented.stored_response(found)

        lease = found

        async def refresh_and_publish() -> Answer | None:
            try:
                if (answer := await refresh()) is None:
                    return None
                await self.land(presented, lease, answer)
                return dict(answer)
            finally:
                await give_back(lease)

        core = self._tenant._core
        # With asyncio, run the refresh in a task that continues if the caller is cancelled. With
        # the blocking client, run the refresh on the caller's thread: such a caller cannot be
        # cancelled, and the callback `refresh` may need that thread's local state.
        return await (
            core.state.shelter.run(refresh_and_publish, inf)
            if core.runtime.loop()
            else refresh_and_publish()
        )

    async def respond(
        self, presented: PresentedRefresh, endpoint: Callable[[], Awaitable[tuple[int, bytes]]]
    ) -> Response | None:
        """Handles an HTTP refresh request, and returns the response to send.

        Returns None if this call ran `endpoint`. The caller then sends the endpoint's own response.
        """
        was_endpoint_called = False

        async def refresh() -> Answer | None:
            nonlocal was_endpoint_called
            was_endpoint_called = True
            return _parse_token_response(*await endpoint())

        try:
            response = await self.answer(presented, refresh)
        except Error as error:
            # If the endpoint has run, propagate the error. Respond with 503 only if the cluster
            # failed before the endpoint was called.
            if was_endpoint_called:
                raise
            logging.getLogger("jeton").warning("a refresh got the status 503: %s", error)
            return _response(503, {"error": "temporarily_unavailable"})

        if was_endpoint_called:
            return None
        return _response(400, _MISMATCH_ERROR) if response is None else _response(200, response)


@dataclass(frozen=True, slots=True)
class TokenRequest:
    """A refresh request, as passed to the `authenticate` callback."""

    headers: Mapping[str, str] = field(repr=False)
    """HTTP headers, keyed by lowercase name."""
    form: Mapping[str, str] = field(repr=False)
    """The form parameters. Multiple `resource` values are joined by spaces."""
    native: Any = field(repr=False)
    """The ASGI scope or the WSGI environment."""

    def presented(self, who: str | tuple[str, str]) -> PresentedRefresh:
        """Combines the request's token and scope with the authenticated client.

        `who` is the client's ID, or a pair of that ID and the client's key thumbprint.
        """
        client, key = (who, "") if isinstance(who, str) else who
        return PresentedRefresh(self.form["refresh_token"], client, key, canonical_scope(self.form))


def refresh_request(headers: Mapping[str, str], body: bytes, native: Any) -> TokenRequest | None:
    """Parses a refresh request. Returns None for other grants and malformed requests.

    A request with a duplicate parameter also returns None, because the server might use a different
    value than this parser.
    """
    kind = headers.get("content-type", "").partition(";")[0].strip().lower()
    if kind != "application/x-www-form-urlencoded":
        return None

    try:
        pairs = parse_qsl(body.decode("ascii"), keep_blank_values=True, errors="strict")
    except ValueError:
        return None

    # `resource` is the only parameter that a client may repeat (RFC 8707).
    if resources := [value for name, value in pairs if name == "resource"]:
        pairs = [pair for pair in pairs if pair[0] != "resource"] + [
            ("resource", " ".join(resources))
        ]

    form = dict(pairs)
    if len(form) != len(pairs) or form.get("grant_type") != "refresh_token":
        return None
    return TokenRequest(headers, form, native) if form.get("refresh_token") else None


def _parse_token_response(status: int, body: bytes) -> Answer | None:
    """Parses a successful token response. Returns None for any other response."""
    if status != 200:
        return None
    try:
        response = json.loads(body)
    except ValueError:
        return None
    return response if isinstance(response, dict) and "access_token" in response else None


def _response(status: int, response: Answer) -> Response:
    body = json.dumps(response).encode()
    return status, [*_HEADERS.items(), ("content-length", str(len(body)))], body
