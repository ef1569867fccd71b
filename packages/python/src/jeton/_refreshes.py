"""Refreshes of one's own authorization server: each is done once, and its answer repeated safely.

A server that rotates refresh tokens logs users out if two tabs refresh at once, or if a phone loses
the answer. Here the first caller with a token has the server refresh it. Callers that present the
same token within its grace, as the same client, with the same key, and for the same scope and
resource, get the same answer. After that the server sees a used token, and treats it as stolen.

It is a single flight, and the cluster can't read its result:

```text
 lock    `refresh/` and the token's digest in hexadecimal digits
 result  {"client": "web", "key": "<thumbprint>", "asked": "scope=notes", "answer": {…}},
         sealed under the token
```

Clients in other languages keep the same: `conformance/vectors/refresh-answers.json`.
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
"""How long an answer is repeated."""
_GRACE_MAX = 3600.0
TIMEOUT = 20.0
"""How long a caller waits for another one's answer, and for its own to be stored."""
FORM_BYTES_MAX = 64 * 1024
"""The longest request that is looked at."""

Answer = dict[str, Any]
"""A token endpoint's answer (RFC 6749 section 5.1)."""
Response = tuple[int, list[tuple[str, str]], bytes]
"""Status, headers and body."""

_HEADERS = {"content-type": "application/json", "cache-control": "no-store", "pragma": "no-cache"}
_USED_WORDS = "this refresh token was used by another client, or for another key, scope or resource"
_USED = {"error": "invalid_grant", "error_description": _USED_WORDS}


@dataclass(frozen=True, slots=True)
class Presented:
    """A refresh token, and the client that presents it."""

    token: str = field(repr=False)
    client: str
    """The client, as the server has authenticated it."""
    key: str = ""
    """The thumbprint of the key that the client has proved to have. Empty: none."""
    asked: str | None = None
    """What the request asks for: see `asked_in`. None: that is not known."""

    @property
    def secret(self) -> str:
        """Seals the answer. Anybody can present a token that is too short for a single flight."""
        return self.token.ljust(16, "\0")

    @property
    def lock(self) -> str:
        """Under which it is refreshed."""
        return f"refresh/{digest(self.secret).hex()}"

    def result(self, answer: Mapping[str, Any]) -> bytes:
        """What is kept of an answer."""
        key = {"key": self.key} if self.key else {}
        asked = {} if self.asked is None else {"asked": self.asked}
        value = {"client": self.client, **key, **asked, "answer": dict(answer)}
        return json.dumps(value, ensure_ascii=False, separators=(",", ":"), default=str).encode()

    def answer_in(self, result: bytes) -> Answer | None:
        """The answer that was kept. None: it was for another client, key, scope or resource."""
        kept = json.loads(result)
        is_same = (kept["client"], kept.get("key", "")) == (self.client, self.key)
        asks_same = self.asked is None or kept.get("asked", self.asked) == self.asked
        return kept["answer"] if is_same and asks_same else None


def asked_in(form: Mapping[str, str]) -> str:
    """The scopes and resources that a form asks for, as one text in which order is no matter."""
    names = ("resource", "scope")
    return " ".join(sorted(f"{name}={it}" for name in names for it in form.get(name, "").split()))


class Refreshes:
    """Does each refresh of a tenant once, and repeats its answer within `grace`."""

    def __init__(
        self, tenant: Tenant, grace: Seconds = GRACE, timeout: Seconds | None = None
    ) -> None:
        self._tenant = tenant
        self._grace = ms(grace) / 1000
        if not 0 < self._grace <= _GRACE_MAX:
            words = f"is {self._grace} s: give more than nothing, and at most an hour"
            raise invalid("grace", words)
        self._timeout = TIMEOUT if timeout is None else tenant._seconds(timeout)

    async def join(self, shown: Presented) -> Lease | bytes:
        """The result that a token has got, or the lock: then the server refreshes it now."""
        secret = encoded(shown.secret)
        found = await flight.join(
            self._tenant, shown.lock, secret, ttl=TTL, after=0, timeout=self._timeout
        )
        return found if isinstance(found, Lease) else found.result

    async def land(self, shown: Presented, lease: Lease, answer: Mapping[str, Any]) -> None:
        """Stores the answer for callers that present the token again."""
        secret, result = encoded(shown.secret), shown.result(answer)
        await flight.land(self._tenant, lease, secret, result, self._grace, self._timeout)

    async def answer(
        self, shown: Presented, refresh: Callable[[], Awaitable[Mapping[str, Any] | None]]
    ) -> Answer | None:
        """See `Tenant.answer_refresh`."""
        found = await self.join(shown)
        if not isinstance(found, Lease):
            return shown.answer_in(found)
        lease = found

        async def whole() -> Answer | None:
            try:
                if (answer := await refresh()) is None:
                    return None
                await self.land(shown, lease, answer)
                return dict(answer)
            finally:
                await give_back(lease)

        core = self._tenant._core
        # Threads can't be interrupted, and may hold what only they can use.
        return await (core.state.shelter.run(whole, inf) if core.runtime.loop() else whole())

    async def respond(
        self, shown: Presented, endpoint: Callable[[], Awaitable[tuple[int, bytes]]]
    ) -> Response | None:
        """The same over HTTP. None: `endpoint` was called, and its own response is to be sent."""
        is_called = False

        async def refresh() -> Answer | None:
            nonlocal is_called
            is_called = True
            return _tokens(*await endpoint())

        try:
            answer = await self.answer(shown, refresh)
        except Error as error:
            # The endpoint's own errors are passed on.
            if is_called:
                raise
            logging.getLogger("jeton").warning("a refresh got the status 503: %s", error)
            return _response(503, {"error": "temporarily_unavailable"})
        if is_called:
            return None
        return _response(400, _USED) if answer is None else _response(200, answer)


@dataclass(frozen=True, slots=True)
class TokenRequest:
    """A request for a refresh, whose client is to be authenticated."""

    headers: Mapping[str, str] = field(repr=False)
    """By their names in lower case."""
    form: Mapping[str, str] = field(repr=False)
    """The parameters in its body. Several values of `resource` are joined by spaces."""
    native: Any = field(repr=False)
    """The scope of ASGI, or the environment of WSGI."""

    def presented(self, who: str | tuple[str, str]) -> Presented:
        """What was presented, by a client that is known now."""
        client, key = (who, "") if isinstance(who, str) else who
        return Presented(self.form["refresh_token"], client, key, asked_in(self.form))


def refresh_request(headers: Mapping[str, str], body: bytes, native: Any) -> TokenRequest | None:
    """A request that asks for a refresh. None: it asks for something else, or makes no sense.

    What could be read in two ways is none: the server might refresh another token than this one.
    """
    kind = headers.get("content-type", "").partition(";")[0].strip().lower()
    if kind != "application/x-www-form-urlencoded":
        return None
    try:
        pairs = parse_qsl(body.decode("ascii"), keep_blank_values=True, errors="strict")
    except ValueError:
        return None
    # RFC 8707 lets a client repeat this one parameter.
    if resources := [value for name, value in pairs if name == "resource"]:
        pairs = [it for it in pairs if it[0] != "resource"] + [("resource", " ".join(resources))]
    form = dict(pairs)
    if len(form) != len(pairs) or form.get("grant_type") != "refresh_token":
        return None
    return TokenRequest(headers, form, native) if form.get("refresh_token") else None


def _tokens(status: int, body: bytes) -> Answer | None:
    """The answer that a server has given. None: it has refused, or failed."""
    if status != 200:
        return None
    try:
        answer = json.loads(body)
    except ValueError:
        return None
    return answer if isinstance(answer, dict) and "access_token" in answer else None


def _response(status: int, answer: Answer) -> Response:
    body = json.dumps(answer).encode()
    return status, [*_HEADERS.items(), ("content-length", str(len(body)))], body
