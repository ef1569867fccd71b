"""An authorization server for MCP servers: clients, logins and tokens, shared by all replicas.

```python
provider = JetonProvider(client.tenant("acme").strict(), key, login_url="https://example.com/login")
server = MCPServer("example", auth_server_provider=provider, auth=AuthSettings(…))
```

The page at `login_url` authenticates the user, and redirects the browser:

```python
async with provider.authenticating(request):
    back = await provider.approve(request.query_params["request"], await sign_in(request))
return RedirectResponse(back or "/too-late", 303)
```

| item | storage |
|---|---|
| client | record `mcp/client`, which ends when it is no longer used |
| login under way | record `mcp/request` |
| code | record `mcp/code`, with a grant that all derived tokens inherit |
| refresh token | a family of native tokens, whose payload has scopes and resource |
| access token | record `mcp/access`, which belongs to its family, user and client |

Keys are digests. Values of records are sealed under the provider's key, or under the token.

For other providers, such as FastMCP's, use `refresh_once`.
"""

from __future__ import annotations

import hmac
import json
from asyncio import current_task
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from math import inf
from time import time
from typing import Any, TypeVar
from uuid import UUID

from mcp.server.auth import provider as sdk
from mcp.server.auth.provider import AuthorizationParams, TokenError, construct_redirect_uri
from mcp.shared.auth import OAuthClientInformationFull, OAuthToken

from jeton import _documents as documents
from jeton._adapters import (
    OriginOption,
    accepted,
    clamp_lifetime,
    family_lifetimes,
    is_replayed,
    origin_of,
)
from jeton._authentication import Authentication
from jeton._fastmcp import is_current, replicate
from jeton._operations.families import Code
from jeton._owners import UserOption
from jeton._refreshes import PresentedRefresh, Refreshes, canonical_scope
from jeton._sealing import random_bytes
from jeton._undelivered import Rotations
from jeton.errors import SealError, invalid
from jeton.locks import Lease, give_back
from jeton.model import Origin, Refusal, Roots, Seconds, Superseded, Updated, ms, unwrap
from jeton.tenant import Tenant
from jeton.tokens import OpaqueToken, Secret

T = TypeVar("T")

_CLIENT_KIND = "mcp/client"
_REQUEST_KIND = "mcp/request"
_CODE_KIND = "mcp/code"
_ACCESS_KIND = "mcp/access"


class AuthorizationCode(sdk.AuthorizationCode):
    """A code that can be exchanged once."""

    # Declare `subject` here, because the base class lacks it before version 2 of the MCP SDK.
    subject: str | None = None
    """The user's ID."""
    is_replayed: bool = False
    """Whether the code was first exchanged more than `replay_grace` ago.

    If so, another exchange revokes the tokens that were issued for the code.
    """
    origin: Origin = Origin()
    """The address and device from which the user approved the request."""


class RefreshToken(sdk.RefreshToken):
    """A refresh token that a client presented."""

    subject: str | None = None
    """The user's ID."""
    family: str = ""
    """The ID of the refresh token family, in hexadecimal."""


class AccessToken(sdk.AccessToken):
    """An access token that a client presented."""

    subject: str | None = None
    """The user's ID."""
    family: str = ""
    """The ID of the refresh token family, in hexadecimal."""


class LoginRequest(AuthorizationParams):
    """An authorization request that awaits the user's consent."""

    client_id: str
    """The OAuth client's ID."""
    client_name: str | None = None
    """The client's registered display name, if any."""


class _ExchangedToken(sdk.RefreshToken):
    """A recently exchanged refresh token, with the stored response."""

    result: bytes


@dataclass(frozen=True, slots=True)
class _LoginAttempt:
    """The state of a `JetonProvider.authenticating` block."""

    authentication: Authentication
    origin: Origin


_attempt: ContextVar[_LoginAttempt | None] = ContextVar("jeton.mcp.login", default=None)
P = TypeVar("P", bound=sdk.OAuthAuthorizationServerProvider[Any, Any, Any])
_leases: ContextVar[list[Lease]] = ContextVar("jeton.mcp")
"""The current request's lease on the lock of its refresh token.

The lease is acquired when the SDK loads the token, and kept here until the SDK exchanges the token.
"""


def refresh_once(
    provider: P,
    tenant: Tenant,
    *,
    grace: Seconds = 60.0,
    user: UserOption | None = None,
    origin: OriginOption = True,
) -> P:
    """Patches a provider to refresh each token once across replicas, and returns the provider.

    Requests with the same token, client and scope within `grace` get the same response. Later
    requests reach the provider, which treats the spent token as stolen. FastMCP's provider treats a
    spent token as stolen one minute after its rotation. `JetonProvider` does not need this
    function.

    The following options apply only to a FastMCP provider, and only if its `client_storage` is a
    `JetonStore`:

    * `user`: the owner of each login, by which `tenant.log_out` finds it. True means the `sub` of
      the verified upstream token. A string names another claim. A function receives the verified
      token, and returns the user. False stores no IDs. If a login has an owner, revoking its OAuth
      client also ends the login. By default, logins have no owner, and a warning is logged.
    * `origin`: True stores the MCP client's IP address with each login that has an owner. False
      stores no address. You can also pass a function that receives the request, and returns the
      `jeton.Origin` to store.
    """
    tenant = tenant.strict()
    is_proxy = hasattr(provider, "_get_refresh_lock")
    if is_proxy:
        # Import `_fastmcp_logins` only here, because it needs the optional package FastMCP.
        from jeton._fastmcp_logins import name_owners

        name_owners(provider, user, origin)
        replicate(provider, tenant)
    elif user:
        raise invalid("user", "applies only to the OAuth proxy of FastMCP: leave it out")

    refreshes = Refreshes(tenant, grace)
    load = provider.load_refresh_token
    exchange = provider.exchange_refresh_token
    core = tenant._core

    async def load_once(client: OAuthClientInformationFull, refresh_token: str) -> Any:
        presented = PresentedRefresh(refresh_token, client.client_id or "")
        found = await refreshes.join(presented)
        if isinstance(found, bytes):
            result = presented.stored_response(found)
            if result is None:
                return None
            # Don't replay the stored response if its refresh token has since been spent or revoked.
            # If the client presented a spent token later, it would be treated as a thief.
            if is_proxy and not await is_current(provider, result["refresh_token"]):
                return None
            # Give the token all scopes of the client and of the stored response, so that the SDK's
            # scope check passes. `exchange_once` does the real check: it compares the requested
            # scopes with the scopes of the request that first exchanged this token.
            scopes = f"{client.scope or ''} {result.get('scope') or ''}".split()
            return _ExchangedToken(
                token=presented.token, client_id=presented.client, scopes=scopes, result=found
            )

        leases = [found]

        def end(_: object) -> None:
            # Release the lease if the request ends before its exchange starts.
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
        # If the client requested no scope, the SDK passes the very list `refresh_token.scopes` as
        # `scopes`. The identity test detects that case. `form` never has a `resource`, because the
        # SDK doesn't pass the requested resource.
        form = {} if scopes is refresh_token.scopes else {"scope": " ".join(scopes)}
        presented = PresentedRefresh(
            refresh_token.token, client.client_id or "", asked=canonical_scope(form)
        )
        if isinstance(refresh_token, _ExchangedToken):
            return OAuthToken.model_validate(
                _require_granted(presented.stored_response(refresh_token.result))
            )

        leases = _leases.get([])
        if not leases or leases[0].lock != presented.lock:
            return await exchange(client, refresh_token, scopes)

        lease = leases.pop()

        async def work() -> OAuthToken:
            try:
                token: OAuthToken = await exchange(client, refresh_token, scopes)
                await refreshes.land(
                    presented, lease, token.model_dump(mode="json", exclude_none=True)
                )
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
    """An `OAuthAuthorizationServerProvider` that stores its state in Jeton.

    Concurrent refreshes get the same successor, codes are single-use, and revocations apply to all
    replicas immediately. Methods raise `jeton.Error` if a call to the cluster fails.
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
        origin: OriginOption = False,
    ) -> None:
        """Creates a provider that stores its state in `tenant`.

        * `key`: encrypts client registrations. At least 16 random bytes, equal on all replicas. To
          rotate it, pass a list: the first key encrypts, and all keys decrypt.
        * `login_url`: your login page, which receives the query parameter `request`.
        * `client_idle`: how long an unused client stays registered.
        * `login_lifetime`: how long a user may take to sign in.
        * `code_lifetime`, `access_lifetime`: the lifetimes of codes and access tokens.
        * `refresh_lifetime`, `refresh_idle`: the absolute lifetime and idle timeout of refresh
          tokens. Default: the tenant's.
        * `replay_grace`: how long after its first exchange a reused authorization code counts as a
          retry. The provider always refuses a reused code. After this period, it also revokes the
          code's tokens, if the request has the right client and PKCE verifier.
        * `origin`: True stores an IP address with each login. The address comes from the request
          that you pass to `authenticating`. False stores no address. You can also pass a function
          that receives that request, and returns the `jeton.Origin` to store.
        """
        self._tenant = tenant.strict()
        self._record_secrets = [
            Secret(hmac.digest(secret, b"jeton/mcp/1/records", "sha256"))
            for secret in documents.secrets(key)
        ]
        self._login_url = login_url
        self._client_idle = clamp_lifetime(client_idle)
        self._login_lifetime = login_lifetime
        self._code_lifetime = code_lifetime
        self._access_lifetime = int(clamp_lifetime(access_lifetime))
        self._lifetimes = family_lifetimes(refresh_lifetime, refresh_idle)
        self._replay_grace = ms(replay_grace) / 1000
        self._origin = origin
        self._rotations = Rotations(self._tenant)

    def __repr__(self) -> str:
        return f"JetonProvider({self._tenant.name!r})"

    # OAuth client registrations.

    async def get_client(self, client_id: str) -> OAuthClientInformationFull | None:
        """Returns a registered client, or None. Raises `SealError` if no key decrypts it."""
        read = partial(self._tenant.get_record, _CLIENT_KIND, client_id)
        # The client of a suspended tenant gets no tokens, but must be able to revoke its own. The
        # ordinary read comes first, because only that read renews the idle lifetime.
        record = documents.result_or_none(await read() or await read(include_suspended=True))
        if record is None:
            return None

        newest, *older = self._record_secrets
        try:
            value = documents.open_document(self._tenant, _CLIENT_KIND, client_id, record, newest)
        except SealError:
            if not older:
                raise
            value = documents.open_document(self._tenant, _CLIENT_KIND, client_id, record, *older)
            # Re-encrypt with the newest key, so that the old key can be retired.
            sealed = documents.seal(self._tenant, _CLIENT_KIND, client_id, value, newest)
            update = self._tenant.update_record
            await update(_CLIENT_KIND, client_id, value=sealed, version=record.version)
        return OAuthClientInformationFull.model_validate(value)

    async def register_client(self, client_info: OAuthClientInformationFull) -> None:
        """Stores an OAuth client's registration, which expires if unused for `client_idle`.

        Raises `RegistrationError` if `client_info` has no client ID.
        """
        if client_info.client_id is None:
            raise sdk.RegistrationError("invalid_client_metadata", "there is no client_id")
        value = client_info.model_dump(mode="json", exclude_none=True)
        opener = self._record_secrets[0]
        name = client_info.client_id
        unwrap(await self._put(_CLIENT_KIND, name, value, opener, idle=self._client_idle))

    # Authorization requests that await the user's decision.

    async def authorize(
        self, client: OAuthClientInformationFull, params: AuthorizationParams
    ) -> str:
        """Stores an authorization request, and returns the URL of the login page.

        Raises `AuthorizeError` if the client or the tenant is suspended.
        """
        name = OpaqueToken().expose()
        # If the request has no `scope`, use all scopes that the client has registered.
        scopes = (client.scope or "").split() if params.scopes is None else params.scopes
        login = LoginRequest(
            **{**params.model_dump(), "scopes": scopes},
            client_id=client.client_id or "",
            client_name=client.client_name,
        )
        put = self._put(
            _REQUEST_KIND,
            name,
            login.model_dump(mode="json"),
            lifetime=self._login_lifetime,
            roots=Roots(client=login.client_id),
        )

        if documents.result_or_none(await put) is None:
            raise sdk.AuthorizeError("access_denied", "the client is suspended")
        return construct_redirect_uri(self._login_url, request=name)

    async def login_request(self, request: str) -> LoginRequest | None:
        """Returns a pending request for the consent page, or None if it is no longer pending."""
        value = await self._read(_REQUEST_KIND, request)
        return None if value is None else LoginRequest.model_validate(value)

    @asynccontextmanager
    async def authenticating(self, request: Any) -> AsyncIterator[None]:
        """Wraps the part of your program that authenticates a user and then calls `approve`.

        `request` is the HTTP request to your login page. If another request logs the user out
        while the block runs, the new login is refused.
        """
        attempt = _LoginAttempt(Authentication(self._tenant), origin_of(self._origin, request))
        attempt.authentication.include_session(request)
        await attempt.authentication.begin()
        before = _attempt.set(attempt)
        try:
            yield
        finally:
            _attempt.reset(before)

    async def approve(
        self, request: str, subject: str | int | UUID, *, scopes: list[str] | None = None
    ) -> str | None:
        """Approves a request for `subject`, and returns the URL to redirect the browser to.

        `scopes` are the granted scopes, by default all requested ones. Returns None if the request
        has expired or was already decided. The URL reports `access_denied` if the user is
        suspended, or was logged out during the login. Within `authenticating`, an empty `subject`
        raises `InvalidRequest`.
        """
        subject = str(subject) if isinstance(subject, int | UUID) else subject
        # Release 0.3.0 had no `authenticating`, and its programs may rely on logins without a user.
        if not subject and _attempt.get() is not None:
            raise invalid("subject", "is empty, so no logout could name it: pass the user's ID")
        attempt = _attempt.get() or _LoginAttempt(Authentication(self._tenant), Origin())
        login = await self.login_request(request)
        if login is None:
            return None
        position = await attempt.authentication.position_for(
            subject, client=login.client_id, origin=attempt.origin
        )
        # Consume the request only now, so that the user can try again if a read has failed.
        if not await self._consume_request(request):
            return None

        code = OpaqueToken().expose()
        granted = AuthorizationCode(
            code="",
            scopes=login.scopes or [] if scopes is None else scopes,
            expires_at=time() + ms(self._code_lifetime) / 1000,
            client_id=login.client_id,
            code_challenge=login.code_challenge,
            redirect_uri=login.redirect_uri,
            redirect_uri_provided_explicitly=login.redirect_uri_provided_explicitly,
            resource=login.resource,
            subject=subject,
            origin=attempt.origin,
        )

        put = self._put(
            _CODE_KIND,
            code,
            granted.model_dump(mode="json"),
            lifetime=self._code_lifetime,
            roots=Roots(subject=subject, client=login.client_id, grant=random_bytes(16).hex()),
            preconditions={"client": login.client_id},
            authenticated_at=position,
        )

        if documents.result_or_none(await put) is None:
            return _denial_url(login)
        return construct_redirect_uri(str(login.redirect_uri), code=code, state=login.state)

    async def deny(self, request: str) -> str | None:
        """Denies a request. Returns the redirect URL, or None if it is no longer pending."""
        login = await self.login_request(request)
        return _denial_url(login) if login and await self._consume_request(request) else None

    async def _consume_request(self, request: str) -> bool:
        """Consumes a pending request. Returns False if it has expired or was already decided."""
        return accepted(await self._tenant.consume(_REQUEST_KIND, request)) is not None

    # Authorization codes.

    async def load_authorization_code(
        self, client: OAuthClientInformationFull, authorization_code: str
    ) -> AuthorizationCode | None:
        """Returns an authorization code, or None if it is unknown, expired or revoked.

        A used code is returned, too. The exchange rejects it after the client and PKCE checks.
        """
        code = authorization_code
        record = documents.result_or_none(await self._tenant.get_record(_CODE_KIND, code))
        # Earlier releases erased a code's value when they consumed the code, so an empty value
        # means that the code was already used.
        if record is None or not record.value:
            return None
        value = documents.open_document(self._tenant, _CODE_KIND, code, record, Secret(code))
        value |= {"code": code, "is_replayed": is_replayed(record, self._replay_grace)}
        return AuthorizationCode.model_validate(value)

    async def exchange_authorization_code(
        self, client: OAuthClientInformationFull, authorization_code: AuthorizationCode
    ) -> OAuthToken:
        """Consumes a code, and returns the first tokens. Raises `TokenError` if it is refused."""
        granted = authorization_code
        stored = {"scopes": granted.scopes, "resource": granted.resource}

        # Keep the code's value after consumption, so that a replayed code goes through the same
        # client and PKCE checks as the first exchange.
        presented = {"client": granted.client_id}
        is_replay = granted.is_replayed
        issued = _require_granted(
            await self._tenant.create_family(
                granted.subject or granted.client_id,
                granted.client_id,
                payload=json.dumps(stored).encode(),
                code=Code(
                    _CODE_KIND, granted.code, presented, revoke_on_replay=is_replay, keep_value=True
                ),
                ip=granted.origin.ip,
                device=granted.origin.device,
                **self._lifetimes,
            )
        )

        response = await self._issue_access_token(
            issued.family, granted.client_id, granted.subject, granted.scopes, granted.resource
        )
        response.refresh_token = issued.token.expose()
        return response

    # Access tokens and refresh tokens.

    async def load_refresh_token(
        self, client: OAuthClientInformationFull, refresh_token: str
    ) -> RefreshToken | None:
        """Returns this client's refresh token, or None if its family is unknown or has ended.

        Spent tokens are returned, too, so that the exchange can detect reuse.
        """
        family = await self._tenant.get_family(refresh_token)
        if isinstance(family, Refusal):
            # The SDK's revocation endpoint falls back to this method if it finds no access token.
            # So the argument `refresh_token` may really be a suspended access token, which must
            # still be revoked.
            if await self._read(_ACCESS_KIND, refresh_token) is None:
                await self._revoke_suspended_token(client, refresh_token)
            return None
        if documents.has_ended(family) or family.client != client.client_id:
            return None

        stored = json.loads(family.payload or b"{}")
        return RefreshToken(
            token=refresh_token,
            client_id=family.client,
            scopes=stored.get("scopes", []),
            expires_at=int(min(family.expires_at, family.idle_expires_at).timestamp()),
            resource=stored.get("resource"),
            subject=family.subject,
            family=family.id.hex(),
        )

    async def exchange_refresh_token(
        self,
        client: OAuthClientInformationFull,
        refresh_token: RefreshToken,
        scopes: list[str],
    ) -> OAuthToken:
        """Rotates a refresh token, and returns new tokens. Raises `TokenError` if it is refused."""
        presented = refresh_token
        family = bytes.fromhex(presented.family)
        if not family:
            # The token has no family ID if the caller built the token object itself, instead of
            # calling `load_refresh_token`. Look the family up.
            family = _require_granted(await self._tenant.get_family(presented.token)).id
        response = await self._issue_access_token(
            family,
            presented.client_id,
            presented.subject,
            scopes or presented.scopes,
            presented.resource,
        )
        # Rotate the refresh token only after the access token is saved. If that save fails, the
        # client's refresh token is then still unspent.
        rotated = await self._rotations.rotate(presented.token, presented.client_id, Origin())
        response.refresh_token = _require_granted(rotated).token.expose()
        return response

    async def load_access_token(self, token: str) -> AccessToken | None:
        """Returns an access token, or None if it is unknown, expired or revoked."""
        value = await self._read(_ACCESS_KIND, token)
        return None if value is None else AccessToken.model_validate({**value, "token": token})

    async def revoke_token(self, token: AccessToken | RefreshToken) -> None:
        """Revokes a token, and all other tokens of the same login."""
        if token.family:
            unwrap(await self._tenant.revoke_family(bytes.fromhex(token.family)))
        if isinstance(token, AccessToken):
            unwrap(await self._tenant.delete_record(_ACCESS_KIND, token.token))

    async def _revoke_suspended_token(self, client: OAuthClientInformationFull, token: str) -> None:
        """Revokes a suspended access token and its family, if the token belongs to `client`."""
        value = await self._read(_ACCESS_KIND, token, include_suspended=True)
        if value is None:
            # No such token was found, but it may still exist: nodes of release 0.3.0 report a
            # suspended record as missing. Those nodes can still delete the record. So delete it, or
            # the token would become valid again when the suspension is lifted.
            unwrap(await self._tenant.delete_record(_ACCESS_KIND, token))
        elif value["client_id"] == client.client_id:
            await self.revoke_token(AccessToken.model_validate({**value, "token": token}))

    async def _issue_access_token(
        self,
        family: bytes,
        client: str,
        subject: str | None,
        scopes: list[str],
        resource: str | None,
    ) -> OAuthToken:
        """Creates an access token, and returns a response that still lacks the refresh token."""
        text = OpaqueToken().expose()
        token = AccessToken(
            token="",
            client_id=client,
            scopes=scopes,
            expires_at=int(time()) + self._access_lifetime,
            resource=resource,
            subject=subject,
            family=family.hex(),
        )

        put = await self._put(
            _ACCESS_KIND,
            text,
            token.model_dump(mode="json"),
            lifetime=self._access_lifetime,
            roots=Roots(subject=subject or "", client=client, family=family),
        )

        # Raise `invalid_grant` if the cluster refused the write. That happens if the user has
        # logged out during this request.
        _require_granted(put)
        return OAuthToken(
            access_token=text,
            expires_in=self._access_lifetime,
            scope=" ".join(scopes),
        )

    # Helpers that read and write encrypted records.

    async def _read(
        self, kind: str, key: str, *, include_suspended: bool = False
    ) -> dict[str, Any] | None:
        read = await self._tenant.get_record(kind, key, include_suspended=include_suspended)
        record = documents.result_or_none(read)
        if record is None or record.consumed_at is not None:
            return None
        return documents.open_document(self._tenant, kind, key, record, Secret(key))

    async def _put(
        self, kind: str, key: str, value: dict[str, Any], opener: Secret | None = None, **more: Any
    ) -> Updated | Refusal:
        sealed = documents.seal(self._tenant, kind, key, value, opener or Secret(key))
        return await self._tenant.put_record(kind, key, sealed, **more)


def _denial_url(login: LoginRequest) -> str:
    return construct_redirect_uri(str(login.redirect_uri), error="access_denied", state=login.state)


def _require_granted(result: T | Refusal | Superseded | None) -> T:
    """Returns a successful result, or raises OAuth's `invalid_grant`."""
    value = accepted(result)
    if value is None:
        raise TokenError("invalid_grant", "it was used before, has ended, or is revoked")
    return value
