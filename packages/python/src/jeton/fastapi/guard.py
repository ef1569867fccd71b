"""Authenticates callers of a FastAPI application, and refuses revoked tokens.

```python
guard = Guard(client.tenant("acme"), keys, issuer="https://id.example.com", audience="api")

@app.get("/me")
async def me(claims: Annotated[dict[str, Any], Depends(guard)]) -> str:
    return claims["sub"]
```

```text
 token ─▶ signature, issuer, audience, end ─▶ what is revoked, in memory ─▶ claims
             └ ended, and in a cookie ─▶ refreshed by one caller for all, in all processes
```

No request asks the cluster, but for a refresh, and while the view of what is revoked is stale.
Callers that can't be checked are refused.
"""

# FastAPI reads the annotations of what it calls: they are no texts here.
import asyncio
import json
import logging
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from math import inf
from time import monotonic
from typing import Any

import jwt
from fastapi import FastAPI, HTTPException
from fastapi.openapi.models import HTTPBearer
from fastapi.requests import HTTPConnection
from fastapi.security import SecurityScopes
from fastapi.security.base import SecurityBase

from jeton import flight
from jeton._refreshes import GRACE
from jeton.errors import Error, InvalidRequest, Violation, encoded
from jeton.fastapi.cookies import Cookies, cookies_of
from jeton.fastapi.keys import FetchFailed, Keys, KeySource
from jeton.locks import TTL, give_back
from jeton.model import Claims, Seconds, is_list, ms
from jeton.tenant import Tenant
from jeton.tokens import digest
from jeton.view import RevocationView

Refresh = Callable[[str], Awaitable[Any]]
"""Exchanges a refresh token: gives the token endpoint's answer; what is false is a refusal."""

ALGORITHMS = (
    *("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    *("ES256", "ES384", "ES512", "EdDSA"),
)
"""How tokens may be signed: with any usual algorithm that has a public key."""
_TOLERANCE = 5.0
"""How many seconds clocks may be apart when ends are compared."""
_ASKING = 1.0
"""How long the cluster may take where the view can't decide."""
_REFRESHING = 15.0
"""How long a request waits for the refresh of another one. Its own refresh has no limit."""
_SECRET_BYTES_MIN = 16
_LOG_EVERY = 10.0
_log = logging.getLogger("jeton")


class Guard(SecurityBase):
    """A dependency that returns the caller's claims, or answers 401. See the module.

    With `Security(guard, scopes=[…])` the token must have these scopes, or the answer is 403. While
    revocations are unknown it is 503.
    """

    def __init__(
        self,
        tenant: Tenant,
        keys: KeySource,
        *,
        issuer: str,
        audience: str | Sequence[str],
        algorithms: Sequence[str] = ALGORITHMS,
        max_staleness: Seconds = 3.0,
        family_claim: str = "jeton_family",
        device_claim: str = "jeton_device",
        cookie: str | None = None,
        refresh_cookie: str | None = None,
        refresh: Refresh | None = None,
        secure: bool = True,
        cookie_domain: str | None = None,
        cookie_max_age: Seconds | None = None,
    ) -> None:
        """Accepts tokens of this issuer for this audience.

        * `keys`: the issuer's key set, the address where it is published, or what gets it.
        * `algorithms`: how tokens may be signed. Default: with any usual public key.
        * `max_staleness`: how old the view of what is revoked may be, in seconds, before the
          cluster is asked.
        * `family_claim`: the claim that names the family of refresh tokens, in hexadecimal digits:
          without it, tokens outlive a family that is revoked by its region or a cap.
        * `device_claim`: the claim that names the login's device: without it, tokens outlive a
          revocation by device.
        * `cookie`: the cookie with the access token of callers that send no header.
        * `refresh_cookie`, `refresh`: the cookie that has the refresh token, and what exchanges it
          when the access token has ended. Both new ones are set as cookies: call `install`.
        * `secure`: whether browsers send the cookies over TLS only.
        * `cookie_domain`, `cookie_max_age`: `Domain` and `Max-Age` of the cookies. Both must be as
          the login sets them: with another domain, the browser keeps the cookies of both, and a
          logout that deletes the login's leaves the user logged in.
        """
        needed = {"issuer": issuer, "audience": audience}
        wrong = [Violation(name, "is missing") for name, value in needed.items() if not value]
        # These values would silently turn a check off.
        for name, claim in {"family_claim": family_claim, "device_claim": device_claim}.items():
            if not (claim and isinstance(claim, str)):
                wrong.append(Violation(name, f"is {claim!r}: name a claim, or leave it out"))
        if secure not in (True, False):
            wrong.append(Violation("secure", f"is {secure!r}: give True or False"))
        if (refresh is None) != (refresh_cookie is None) or (refresh and not cookie):
            wrong.append(Violation("refresh", "needs refresh_cookie and cookie, too"))
        try:
            self._keys = Keys(keys)
        except ValueError as error:
            wrong.append(Violation("keys", str(error)))
        if wrong:
            raise InvalidRequest(wrong)
        self.model = HTTPBearer(bearerFormat="JWT")
        self.scheme_name = "Jeton"
        self._tenant = tenant.strict()
        self._issuer = issuer
        self._audience = list(audience) if is_list(audience) else audience
        self._algorithms = list(algorithms)
        self._max_staleness = max_staleness
        self._family_claim = family_claim
        self._device_claim = device_claim
        self._cookie = cookie
        self._refresh_cookie = refresh_cookie
        self._refresh = refresh
        self._attributes = {
            "secure": secure,
            "domain": cookie_domain or "",
            "max-age": "" if cookie_max_age is None else ms(cookie_max_age) // 1000,
        }
        self._views: dict[asyncio.AbstractEventLoop, RevocationView] = {}
        self._logged = float("-inf")

    def install(self, app: FastAPI) -> None:
        """Sets refreshed tokens as cookies, for all answers of the routes."""
        app.add_middleware(Cookies, attributes=self._attributes)

    async def __call__(self, request: HTTPConnection, wanted: SecurityScopes) -> dict[str, Any]:
        """The caller's claims. They are in `request.state.claims`, too."""
        token, is_cookie = self._shown(request)
        claims = None if token is None else await self._verified(token)
        if claims is None and is_cookie:
            renewed = await self._renewed(request)
            claims = None if renewed is None else await self._verified(renewed)
        if claims is None:
            if token is None:
                raise _denied(401, None, "a token is needed")
            raise _denied(401, "invalid_token", "the token has ended")
        await self._refuse_revoked(claims)
        scope = claims.get("scope") or claims.get("scp")
        has = scope.split() if isinstance(scope, str) else scope if isinstance(scope, list) else []
        if not all(it in has for it in wanted.scopes):
            raise _denied(403, "insufficient_scope", f"it takes the scope {wanted.scope_str}")
        request.state.claims = claims
        return claims

    def _shown(self, request: HTTPConnection) -> tuple[str | None, bool]:
        """The access token, and whether it came in a cookie, or would."""
        scheme, _, header = request.headers.get("authorization", "").partition(" ")
        header = header.strip()
        cookie = (self._cookie and request.cookies.get(self._cookie)) or None
        if scheme.lower() == "bearer" and header:
            if cookie is not None and cookie != header:
                words = "the header and the cookie have different tokens"
                raise _denied(401, "invalid_request", words)
            return header, False
        # The browser sends a cookie no matter which page made it ask. A WebSocket has no method.
        is_safe = request.scope.get("method") in ("GET", "HEAD", "OPTIONS")
        if not is_safe and request.headers.get("sec-fetch-site") == "cross-site":
            raise _denied(403, "invalid_request", "another site has sent this")
        return cookie, True

    async def _verified(self, token: str) -> dict[str, Any] | None:
        """A token's claims, if it is genuine. None: it was, and has expired."""
        try:
            return await self._keys.decode(
                token,
                self._algorithms,
                issuer=self._issuer,
                audience=self._audience,
                leeway=_TOLERANCE,
                # PyJWT refuses a `sub` that is a number.
                options={"require": ["exp", "iss", "aud"], "verify_sub": False},
            )
        except FetchFailed as error:
            raise self._unavailable("the issuer's keys can't be fetched", error) from error
        except jwt.ExpiredSignatureError:
            return None
        except jwt.PyJWTError as error:
            raise _denied(401, "invalid_token", str(error)) from None

    async def _refuse_revoked(self, claims: Mapping[str, Any]) -> None:
        """Goes by a view that is kept from the first request on."""
        loop = asyncio.get_running_loop()
        view = self._views.get(loop)
        if view is None:
            for other in list(self._views):
                if other.is_closed():
                    self._views.pop(other, None)
            view = self._views[loop] = self._tenant.view(max_staleness=self._max_staleness)
        try:
            access = await view.check_or_ask(self._claims(claims), timeout=_ASKING)
        except Error as error:
            raise self._unavailable("revocations can't be checked", error) from error
        if not access:
            raise _denied(401, "invalid_token", "the token is revoked")

    def _claims(self, token: Mapping[str, Any]) -> Claims:
        """The claims that the cluster checks: `docs/reference/access.md` of the repository."""

        def text(name: str, form: str = "(?s).*") -> str:
            # Some issuers write ids as numbers. A claim that is null or empty counts as absent.
            if (value := token.get(name)) in (None, ""):
                return ""
            if type(value) not in (str, int) or not re.fullmatch(form, str(value)):
                raise ValueError(f"the claim {name} has the wrong form")
            return str(value)

        try:
            client, position = text("client_id") or text("azp"), text("jpos", "[0-9]{1,19}")
            if type(issued_at := token.get("iat", 0)) not in (int, float) or issued_at < 0:
                raise ValueError("the claim iat is no time")
            return Claims(
                subject=text("sub"),
                client=client,
                # A `jti` is revoked together with its client. The cluster refuses one without it.
                jti=client and text("jti"),
                device=text(self._device_claim),
                session=text("sid"),
                family=bytes.fromhex(text(self._family_claim, "[0-9a-fA-F]{32}")),
                position=int(position) if position else None,
                issued_at=issued_at or None,
            )
        except ValueError as error:
            raise _denied(401, "invalid_token", str(error)) from None

    async def _renewed(self, request: HTTPConnection) -> str | None:
        """A new access token for a caller with a refresh token. None: it has no valid one."""
        old = request.cookies.get(self._refresh_cookie) if self._refresh_cookie else None
        if not old or self._refresh is None or not self._cookie or not self._refresh_cookie:
            return None
        if request.scope["type"] == "websocket":
            # A route that closes the socket at once sends no cookies: the new tokens would be lost.
            return None
        cookies = cookies_of(request)
        try:
            # It continues if this request is cancelled: no one else may present the old token.
            state = self._tenant._core.state
            tokens, _ = await state.sharing.share(
                ("refresh", self._tenant.name, old),
                lambda: state.shelter.run(lambda: self._exchange(old), inf),
                _REFRESHING,
            )
        except Exception as error:
            raise self._unavailable("the token can't be refreshed", error) from error
        if tokens is None:
            return None
        # Even without an access token, the browser needs the new refresh token.
        token: str = tokens.get("access_token") or ""
        cookies[self._cookie] = token
        cookies[self._refresh_cookie] = tokens.get("refresh_token") or old
        return token

    async def _exchange(self, old: str) -> dict[str, Any] | None:
        """One caller in the world exchanges a refresh token, and all get its answer.

        Clients in other languages do the same, under the same name.
        """
        assert self._refresh is not None
        tenant, name = self._tenant, f"guard/{digest(old).hex()}"
        # The issuer chooses the length. Whoever can guess a short token needn't open the result.
        secret = encoded(old.ljust(_SECRET_BYTES_MIN, "\0"))
        found = await flight.join(tenant, name, secret, ttl=TTL, after=0, timeout=_REFRESHING)
        if isinstance(found, flight.Landed):
            # Clients in other languages may have published that there are no tokens.
            shared: dict[str, Any] | None = json.loads(found.result)
            return shared
        try:
            # Once the exchange has begun, it continues even if the lease is lost.
            found.check()
            # A refusal is not published: the next caller asks the issuer again.
            if tokens := dict(await self._refresh(old) or {}):
                result = json.dumps(tokens, default=str).encode()
                await flight.land(tenant, found, secret, result, GRACE, tenant._seconds(None))
            return tokens or None
        finally:
            await give_back(found)

    def _unavailable(self, words: str, cause: Exception) -> HTTPException:
        """The refusal of a token that can't be checked. Only the log gets the cause."""
        if monotonic() >= self._logged + _LOG_EVERY:
            self._logged = monotonic()
            _log.warning("the guard responds with 503, since %s: %r", words, cause)
        return HTTPException(503, f"{words} at the moment", {"retry-after": "1"})


def _denied(status: int, error: str | None, words: str) -> HTTPException:
    """A refusal as RFC 6750 has it. Without an error: nothing was shown."""
    quoted = "".join(it for it in words if " " <= it <= "~" and it not in '"\\')
    detail = "" if error is None else f' error="{error}", error_description="{quoted}"'
    return HTTPException(status, words, {"www-authenticate": f"Bearer{detail}"})
