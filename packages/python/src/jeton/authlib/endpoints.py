"""Authlib endpoints and a bearer token validator, backed by a `Store`."""

from __future__ import annotations

from typing import Any

from authlib.oauth2 import rfc6750, rfc7009, rfc7523, rfc7662, rfc8628

from jeton.authlib.kept import Token
from jeton.authlib.store import Store

_CLUSTER_LEEWAY = 60
"""The clock skew that the cluster allows for an assertion's `iat`, in seconds."""


class RevocationEndpoint(rfc7009.RevocationEndpoint):
    """The revocation endpoint (RFC 7009). It responds after the revocation has taken effect."""

    store: Store
    CLIENT_AUTH_METHODS = ["client_secret_basic", "client_secret_post", "none"]

    def query_token(self, token_string: str, token_type_hint: str | None) -> Token | None:
        """Returns the token to revoke, even if it is spent or suspended, or None."""
        return self.store._find_for_revocation(token_string, token_type_hint)

    def revoke_token(self, token: Token, request: Any) -> None:
        """Revokes a token and its family.

        If the token is an access token and the hint is `access_token`, the family stays active.
        """
        self.store.revoke_token(token, request.form.get("token_type_hint"))


class IntrospectionEndpoint(rfc7662.IntrospectionEndpoint):
    """The token introspection endpoint (RFC 7662)."""

    store: Store

    def check_permission(self, token: Token, client: Any, request: Any) -> bool:
        """Returns whether the client owns the token. Override this to allow resource servers."""
        return token.check_client(client)

    def query_token(self, token_string: str, token_type_hint: str | None) -> Token | None:
        """Returns an access or refresh token, or None if it is unknown or revoked."""
        return self.store.query_token(token_string, token_type_hint)

    def introspect_token(self, token: Token) -> dict[str, Any]:
        """Returns the introspection response for an active token."""
        response = {
            "active": True,
            "client_id": token.client_id,
            "token_type": "refresh_token" if token.is_refresh else "Bearer",
            "scope": token.scope,
            "exp": token.expires_at,
            "iat": token.issued_at,
        }
        return response if token.user_id is None else {**response, "sub": token.user_id}


class DeviceAuthorizationEndpoint(rfc8628.DeviceAuthorizationEndpoint):
    """The device authorization endpoint (RFC 8628). Implement `get_verification_uri`."""

    store: Store

    def save_device_credential(
        self, client_id: str, scope: str | None, data: dict[str, Any]
    ) -> None:
        """Stores a pending device authorization."""
        self.store.save_device(client_id, scope, data)


class ClientAssertion(rfc7523.JWTBearerClientAssertion):
    """JWT client authentication (RFC 7523). Your subclass supplies the keys and audiences."""

    store: Store

    def validate_jti(self, claims: dict[str, Any], jti: Any) -> bool:
        """Records the assertion, and returns True only for its first use across all processes."""
        ends = claims["exp"] + self.leeway
        # RFC 7523 makes `iat` optional. Ignore an `iat` that is not a number or is out of range.
        iat = claims.get("iat")
        issued_at = None
        if isinstance(iat, int | float) and self.leeway < iat < ends:
            issued_at = iat - max(0, self.leeway - _CLUSTER_LEEWAY)
        return self.store.is_first(claims["sub"], str(jti), ends, issued_at)


class BearerTokenValidator(rfc6750.BearerTokenValidator):
    """Validates bearer tokens from a `Store` for Authlib's `ResourceProtector`."""

    def __init__(self, store: Store, realm: str | None = None, **attributes: Any) -> None:
        super().__init__(realm, **attributes)
        self.store = store

    def authenticate_token(self, token_string: str) -> Token | None:
        """Returns an access token, or None if it is unknown or revoked."""
        return self.store.access_token(token_string)
