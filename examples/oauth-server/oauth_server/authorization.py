"""The supported grants and their access rules.

Two grants of RFC 6749 are omitted, following RFC 9700. *Implicit* puts access tokens into URLs,
which end up in browser histories and logs. *Password* exposes users' passwords to clients.
"""

import logging
from typing import Any

from authlib.oauth2 import OAuth2Error, OAuth2Request
from authlib.oauth2.rfc6749 import InvalidRequestError
from authlib.oauth2.rfc6749.grants import ClientCredentialsGrant
from authlib.oauth2.rfc7636 import CodeChallenge
from fastapi import Response
from jeton.authlib import (
    AuthorizationCodeGrant,
    DeviceAuthorizationEndpoint,
    DeviceCodeGrant,
    IntrospectionEndpoint,
    RefreshTokenGrant,
    RevocationEndpoint,
    Token,
)
from jeton.authlib.fastapi import AuthorizationServer

from oauth_server import metrics
from oauth_server.clients import CLIENTS, SCOPES, Client
from oauth_server.settings import ISSUER
from oauth_server.storage import store

ACCESS_TOKEN_LIFETIME_S = 600
log = logging.getLogger(__name__)


class Server(AuthorizationServer):
    """An authorization server that counts and logs grants and errors. It never logs tokens."""

    def save_token(self, token: dict[str, Any], request: OAuth2Request) -> None:
        """Stores a new token."""
        super().save_token(token, request)
        assert request.payload is not None and request.client is not None
        grant_type = request.payload.grant_type
        metrics.TOKENS.labels(grant_type).inc()
        user = getattr(request.user, "id", None)
        fields = {"grant_type": grant_type, "client": request.client.get_client_id(), "user": user}
        log.info("token issued", extra={"fields": fields})

    def handle_error_response(self, request: OAuth2Request | None, error: OAuth2Error) -> Response:
        """Records an OAuth error and returns its response."""
        metrics.REFUSALS.labels(error.error).inc()
        log.info("refused", extra={"fields": {"error": error.error}})
        return super().handle_error_response(request, error)


class RequiredCodeChallenge(CodeChallenge):
    """PKCE, also for clients with a secret: RFC 9700 recommends it (section 2.1.1)."""

    SUPPORTED_CODE_CHALLENGE_METHOD = ["S256"]

    def validate_code_challenge(self, grant: Any, redirect_uri: str) -> None:
        """Rejects a request that has no code challenge."""
        if grant.request.payload.data.get("code_challenge_method") != "S256":
            raise InvalidRequestError("PKCE is required, with code_challenge_method=S256")
        super().validate_code_challenge(grant, redirect_uri)


class DeviceAuthorization(DeviceAuthorizationEndpoint):
    """The endpoint that issues device codes and user codes."""

    def get_verification_uri(self) -> str:
        """Returns the URL of the page where users enter their code."""
        return f"{ISSUER}/device"


class Introspection(IntrospectionEndpoint):
    """The token introspection endpoint for resource servers."""

    def check_permission(self, token: Token, client: Client, request: OAuth2Request) -> bool:
        """Lets resource servers introspect access tokens, and other clients their own tokens."""
        if client.is_resource_server:
            return not token.is_refresh
        return super().check_permission(token, client, request)


server = Server(
    ISSUER,
    query_client=CLIENTS.get,
    save_token=store.save_token,
    scopes_supported=list(SCOPES),
    access_lifetime=ACCESS_TOKEN_LIFETIME_S,
)
server.register_grant(store.bind(AuthorizationCodeGrant), [RequiredCodeChallenge()])
server.register_grant(store.bind(RefreshTokenGrant))
server.register_grant(store.bind(DeviceCodeGrant))
server.register_grant(ClientCredentialsGrant)
server.register_endpoint(store.bind(DeviceAuthorization))  # type: ignore[arg-type]
server.register_endpoint(store.bind(RevocationEndpoint))
server.register_endpoint(store.bind(Introspection))
