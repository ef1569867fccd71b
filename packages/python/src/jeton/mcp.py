"""An authorization server for MCP servers: clients, logins and tokens, shared by all replicas.

```python
provider = JetonProvider(client.tenant("acme").strict(), key, login_url="https://example.com/login")
server = MCPServer("example", auth_server_provider=provider, auth=AuthSettings(…))
```

The page at `login_url` authenticates the user, and redirects the browser:

```python
back = await provider.approve(request.query_params["request"], "alice")
return RedirectResponse(back or "/too-late", 303)
```

| what | is kept as |
|---|---|
| client | record `mcp/client`, which ends when it is no longer used |
| login under way | record `mcp/request` |
| code | record `mcp/code`, with a grant, to which all that is made from it belongs |
| refresh token | a family of native tokens, whose payload has scopes and resource |
| access token | record `mcp/access`, which belongs to its family, user and client |

Keys are digests. Values of records are sealed under the provider's key, or under the token.

Other providers, FastMCP's for example, get `refresh_once`.
"""

from __future__ import annotations

import hmac
import json
from asyncio import current_task
from contextvars import ContextVar
from functools import partial
from math import inf
from time import time
from typing import Any, TypeVar

from mcp.server.auth import provider as sdk
from mcp.server.auth.provider import AuthorizationParams, TokenError, construct_redirect_uri
from mcp.shared.auth import OAuthClientInformationFull, OAuthToken

from jeton import _documents as documents
from jeton._adapters import accepted, family_lifetimes, is_replayed, shortened
from jeton._fastmcp import replicate
from jeton._operations.families import Code
from jeton._refreshes import Presented, Refreshes, asked_in
from jeton._sealing import draw
from jeton.errors import SealError
from jeton.locks import Lease, give_back
from jeton.model import Issued, Refusal, Roots, Seconds, Superseded, Updated, ms, unwrap
from jeton.tenant import Tenant
from jeton.tokens import OpaqueToken, Secret

T = TypeVar("T")

_CLIENT, _REQUEST, _CODE, _ACCESS = "mcp/client", "mcp/request", "mcp/code", "mcp/access"


class AuthorizationCode(sdk.AuthorizationCode):
    """A code that can be exchanged once."""

    # Releases of the SDK before 2 don't have it.
    subject: str | None = None
    is_replayed: bool = False
    """It was exchanged a while ago: another exchange ends what was made from it."""


class RefreshToken(sdk.RefreshToken):
    """A refresh token that was shown."""

    subject: str | None = None
    family: str = ""
    """In hexadecimal digits."""


class AccessToken(sdk.AccessToken):
    """An access token that was shown."""

    subject: str | None = None
    family: str = ""
    """Of the refresh token that was issued with it."""


class LoginRequest(AuthorizationParams):
    """What a client asks the user for."""

    client_id: str
    client_name: str | None = None


class _Answered(sdk.RefreshToken):
    """A refresh token that was exchanged a moment ago, and what came of it."""

    result: bytes


P = TypeVar("P", bound=sdk.OAuthAuthorizationServerProvider[Any, Any, Any])
_leases: ContextVar[list[Lease]] = ContextVar("jeton.mcp")
"""The lease under which a request will refresh its token, until it begins to."""


def refresh_once(provider: P, tenant: Tenant, *, grace: Seconds = 60.0) -> P:
    """Makes another provider refresh each token once, at all replicas, and returns the provider.

    Callers that present the same token within `grace`, as the same client and for the same scope,
    get the same answer. After that the provider sees a used token, and treats it as stolen: FastMCP
    does so after a minute. `JetonProvider` needs none of this.
    """
    tenant = tenant.strict()
    if hasattr(provider, "_get_refresh_lock"):
        replicate(provider, tenant)
    refreshes = Refreshes(tenant, grace)
    load, exchange = provider.load_refresh_token, provider.exchange_refresh_token
    core = tenant._core

    async def load_once(client: OAuthClientInformationFull, refresh_token: str) -> Any:
        shown = Presented(refresh_token, client.client_id or "")
        found = await refreshes.join(shown)
        if isinstance(found, bytes):
            answer = shown.answer_in(found)
            if answer is None:
                return None
            # These only pass the SDK's check. The exchange compares the scopes that are asked for.
            scopes = f"{client.scope or ''} {answer.get('scope') or ''}".split()
            return _Answered(token=shown.token, client_id=shown.client, scopes=scopes, result=found)
        leases = [found]

        def end(_: object) -> None:
            # The request may end before it begins the exchange. After that, the exchange continues.
            for lease in leases:
                core.runtime.start(partial(give_back, lease), "jeton-withdrawal")

        task = current_task()
        assert task is not None
        task.add_done_callback(end)
        _leases.set(leases)
        return await load(client, refresh_token)

    async def exchange_once(
        client: OAuthClientInformationFull, refresh_token: Any, scopes: list[str]
    ) -> OAuthToken:
        # The SDK passes no resource, and the token's own list if the request names no scope.
        form = {} if scopes is refresh_token.scopes else {"scope": " ".join(scopes)}
        shown = Presented(refresh_token.token, client.client_id or "", asked=asked_in(form))
        if isinstance(refresh_token, _Answered):
            return OAuthToken.model_validate(_granted(shown.answer_in(refresh_token.result)))
        leases = _leases.get([])
        if not leases or leases[0].lock != shown.lock:
            return await exchange(client, refresh_token, scopes)
        lease = leases.pop()

        async def work() -> OAuthToken:
            try:
                token: OAuthToken = await exchange(client, refresh_token, scopes)
                await refreshes.land(shown, lease, token.model_dump(mode="json", exclude_none=True))
                return token
            finally:
                await give_back(lease)

        return await core.state.shelter.run(work, inf)

    provider.load_refresh_token = load_once  # type: ignore[method-assign]
    provider.exchange_refresh_token = exchange_once  # type: ignore[method-assign]
    return provider


class JetonProvider(
    sdk.OAuthAuthorizationServerProvider[AuthorizationCode, RefreshToken, AccessToken]
):
    """An `OAuthAuthorizationServerProvider` that keeps everything in Jeton. See the module.

    All concurrent refreshes of a token get one successor; a code is redeemed once; a revocation is
    in force at all replicas when it returns.
    """

    def __init__(
        self,
        tenant: Tenant,
        key: documents.Keys,
        *,
        login_url: str,
        client_idle: Seconds = 90 * 86_400.0,
        login_lifetime: Seconds = 600.0,
        code_lifetime: Seconds = 300.0,
        access_lifetime: Seconds = 3_600.0,
        refresh_lifetime: Seconds | None = None,
        refresh_idle: Seconds | None = None,
        replay_grace: Seconds = 5.0,
    ) -> None:
        """Keeps an authorization server's state in this tenant.

        * `key`: at least 16 random bytes, the same at all replicas. What clients are is sealed
          under it. To replace it, give a list: the first one seals, all open.
        * `login_url`: where users sign in. It is given the parameter `request`.
        * `client_idle`: how long an unused client is remembered.
        * `login_lifetime`: how long a user may take to sign in.
        * `refresh_lifetime`, `refresh_idle`: how long refresh tokens are good, in all and without
          being used. Default: the tenant's.
        * `replay_grace`: a code that is presented again is refused; if that is so long after it was
          exchanged, and client and PKCE are right, what was made from it ends, too.
        """
        self._tenant = tenant.strict()
        self._openers = [
            Secret(hmac.digest(secret, b"jeton/mcp/1/records", "sha256"))
            for secret in documents.secrets(key)
        ]
        self._login_url = login_url
        self._client_idle = shortened(client_idle)
        self._login_lifetime = login_lifetime
        self._code_lifetime = code_lifetime
        self._access_lifetime = int(shortened(access_lifetime))
        self._lifetimes = family_lifetimes(refresh_lifetime, refresh_idle)
        self._replay_grace = ms(replay_grace) / 1000

    def __repr__(self) -> str:
        return f"JetonProvider({self._tenant.name!r})"

    # Clients.

    async def get_client(self, client_id: str) -> OAuthClientInformationFull | None:
        """A client that has registered."""
        record = documents.found(await self._tenant.get_record(_CLIENT, client_id))
        if record is None:
            return None
        newest, *older = self._openers
        try:
            value = documents.opened(self._tenant, _CLIENT, client_id, record, newest)
        except SealError:
            if not older:
                raise
            value = documents.opened(self._tenant, _CLIENT, client_id, record, *older)
            # A client that is used may outlast the old key.
            sealed = documents.seal(self._tenant, _CLIENT, client_id, value, newest)
            update = self._tenant.update_record
            await update(_CLIENT, client_id, value=sealed, version=record.version)
        return OAuthClientInformationFull.model_validate(value)

    async def register_client(self, client_info: OAuthClientInformationFull) -> None:
        """Keeps a client for as long as it is used."""
        if client_info.client_id is None:
            raise sdk.RegistrationError("invalid_client_metadata", "there is no client_id")
        value = client_info.model_dump(mode="json", exclude_none=True)
        opener, name = self._openers[0], client_info.client_id
        unwrap(await self._put(_CLIENT, name, value, opener, idle=self._client_idle))

    # Logins.

    async def authorize(
        self, client: OAuthClientInformationFull, params: AuthorizationParams
    ) -> str:
        """Where the user signs in."""
        name = OpaqueToken().expose()
        # A client that names no scope requests all that it has registered for.
        scopes = (client.scope or "").split() if params.scopes is None else params.scopes
        asked = LoginRequest(
            **{**params.model_dump(), "scopes": scopes},
            client_id=client.client_id or "",
            client_name=client.client_name,
        )
        put = self._put(
            _REQUEST,
            name,
            asked.model_dump(mode="json"),
            lifetime=self._login_lifetime,
            roots=Roots(client=asked.client_id),
        )
        unwrap(await put)
        return construct_redirect_uri(self._login_url, request=name)

    async def login_request(self, request: str) -> LoginRequest | None:
        """What a client asks for: for the page on which the user agrees. None: that is over."""
        value = await self._read(_REQUEST, request)
        return None if value is None else LoginRequest.model_validate(value)

    async def approve(
        self, request: str, subject: str | int, *, scopes: list[str] | None = None
    ) -> str | None:
        """The user has signed in, and agrees. Gives the address to send their browser to.

        `scopes` is what they agree to; None: all that was asked for. None is answered if the
        request is over, or was answered before.
        """
        asked = await self._take(request)
        if asked is None:
            return None
        subject = str(subject) if isinstance(subject, int) else subject
        code = OpaqueToken().expose()
        granted = AuthorizationCode(
            code="",
            scopes=asked.scopes or [] if scopes is None else scopes,
            expires_at=time() + ms(self._code_lifetime) / 1000,
            client_id=asked.client_id,
            code_challenge=asked.code_challenge,
            redirect_uri=asked.redirect_uri,
            redirect_uri_provided_explicitly=asked.redirect_uri_provided_explicitly,
            resource=asked.resource,
            subject=subject,
        )
        put = self._put(
            _CODE,
            code,
            granted.model_dump(mode="json"),
            lifetime=self._code_lifetime,
            roots=Roots(subject=subject, client=asked.client_id, grant=draw(16).hex()),
            preconditions={"client": asked.client_id},
        )
        unwrap(await put)
        return construct_redirect_uri(str(asked.redirect_uri), code=code, state=asked.state)

    async def deny(self, request: str) -> str | None:
        """The user doesn't agree. Gives the address to send their browser to."""
        asked = await self._take(request)
        if asked is None:
            return None
        back = str(asked.redirect_uri)
        return construct_redirect_uri(back, error="access_denied", state=asked.state)

    async def _take(self, request: str) -> LoginRequest | None:
        """A request that is answered now: once."""
        asked = await self.login_request(request)
        taken = await self._tenant.consume(_REQUEST, request)
        return None if accepted(taken) is None else asked

    # Codes.

    async def load_authorization_code(
        self, client: OAuthClientInformationFull, authorization_code: str
    ) -> AuthorizationCode | None:
        """A code. The exchange refuses a used one, after the SDK has checked client and PKCE."""
        code = authorization_code
        record = documents.found(await self._tenant.get_record(_CODE, code))
        # Earlier releases erased the value of a used code.
        if record is None or not record.value:
            return None
        value = documents.opened(self._tenant, _CODE, code, record, Secret(code))
        value |= {"code": code, "is_replayed": is_replayed(record, self._replay_grace)}
        return AuthorizationCode.model_validate(value)

    async def exchange_authorization_code(
        self, client: OAuthClientInformationFull, authorization_code: AuthorizationCode
    ) -> OAuthToken:
        """The first tokens of a login: for one caller in the world."""
        granted = authorization_code
        kept = {"scopes": granted.scopes, "resource": granted.resource}
        # The value stays, so that a replay is verified like the first exchange.
        shown, is_replay = {"client": granted.client_id}, granted.is_replayed
        issued = _granted(
            await self._tenant.create_family(
                granted.subject or granted.client_id,
                granted.client_id,
                payload=json.dumps(kept).encode(),
                code=Code(_CODE, granted.code, shown, revoke_on_replay=is_replay, keep_value=True),
                **self._lifetimes,
            )
        )
        return await self._issue(
            issued, granted.client_id, granted.subject, granted.scopes, granted.resource
        )

    # Tokens.

    async def load_refresh_token(
        self, client: OAuthClientInformationFull, refresh_token: str
    ) -> RefreshToken | None:
        """A refresh token that is about to be exchanged, old ones too: that finds out reuse."""
        family = await self._tenant.get_family(refresh_token)
        if isinstance(family, Refusal):
            # The revocation endpoint asks this, too, for an access token that a suspension hides.
            if await self._read(_ACCESS, refresh_token) is None:
                await self._revoke_hidden(client, refresh_token)
            return None
        if documents.has_ended(family) or family.client != client.client_id:
            return None
        kept = json.loads(family.payload or b"{}")
        return RefreshToken(
            token=refresh_token,
            client_id=family.client,
            scopes=kept.get("scopes", []),
            expires_at=int(min(family.expires_at, family.idle_expires_at).timestamp()),
            resource=kept.get("resource"),
            subject=family.subject,
            family=family.id.hex(),
        )

    async def exchange_refresh_token(
        self,
        client: OAuthClientInformationFull,
        refresh_token: RefreshToken,
        scopes: list[str],
    ) -> OAuthToken:
        """The next tokens: all concurrent callers get the same refresh token."""
        shown = refresh_token
        issued = _granted(await self._tenant.refresh(shown.token, shown.client_id))
        return await self._issue(
            issued, shown.client_id, shown.subject, scopes or shown.scopes, shown.resource
        )

    async def load_access_token(self, token: str) -> AccessToken | None:
        """An access token. None: it has ended, is revoked, or never was."""
        value = await self._read(_ACCESS, token)
        return None if value is None else AccessToken.model_validate({**value, "token": token})

    async def revoke_token(self, token: AccessToken | RefreshToken) -> None:
        """Ends a token, and all that belongs to the same login."""
        if token.family:
            unwrap(await self._tenant.revoke_family(bytes.fromhex(token.family)))
        if isinstance(token, AccessToken):
            unwrap(await self._tenant.delete_record(_ACCESS, token.token))

    async def _revoke_hidden(self, client: OAuthClientInformationFull, token: str) -> None:
        """Ends the login of an access token that a suspension hides, if it is this client's."""
        value = await self._read(_ACCESS, token, include_suspended=True)
        if value is None:
            # Nodes of release 0.3.0 never return a hidden record, but they delete it.
            unwrap(await self._tenant.delete_record(_ACCESS, token))
        elif value["client_id"] == client.client_id:
            await self.revoke_token(AccessToken.model_validate({**value, "token": token}))

    async def _issue(
        self,
        issued: Issued,
        client: str,
        subject: str | None,
        scopes: list[str],
        resource: str | None,
    ) -> OAuthToken:
        """An access token beside a refresh token."""
        text = OpaqueToken().expose()
        token = AccessToken(
            token="",
            client_id=client,
            scopes=scopes,
            expires_at=int(time()) + self._access_lifetime,
            resource=resource,
            subject=subject,
            family=issued.family.hex(),
        )
        put = await self._put(
            _ACCESS,
            text,
            token.model_dump(mode="json"),
            lifetime=self._access_lifetime,
            roots=Roots(subject=subject or "", client=client, family=issued.family),
        )
        # The user may have logged out meanwhile.
        _granted(put)
        return OAuthToken(
            access_token=text,
            expires_in=self._access_lifetime,
            scope=" ".join(scopes),
            refresh_token=issued.token.expose(),
        )

    # Records.

    async def _read(
        self, kind: str, key: str, *, include_suspended: bool = False
    ) -> dict[str, Any] | None:
        read = await self._tenant.get_record(kind, key, include_suspended=include_suspended)
        record = documents.found(read)
        if record is None or record.consumed_at is not None:
            return None
        return documents.opened(self._tenant, kind, key, record, Secret(key))

    async def _put(
        self, kind: str, key: str, value: dict[str, Any], opener: Secret | None = None, **more: Any
    ) -> Updated | Refusal:
        sealed = documents.seal(self._tenant, kind, key, value, opener or Secret(key))
        return await self._tenant.put_record(kind, key, sealed, **more)


def _granted(answer: T | Refusal | Superseded | None) -> T:
    """An answer that is no "no": in the words of OAuth, that is `invalid_grant`."""
    made = accepted(answer)
    if made is None:
        raise TokenError("invalid_grant", "it was used before, has ended, or is revoked")
    return made
