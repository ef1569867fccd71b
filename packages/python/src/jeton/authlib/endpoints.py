"""Authlib's endpoints and its validator, with a store."""

from __future__ import annotations

from typing import Any

from authlib.oauth2 import rfc6750, rfc7009, rfc7523, rfc7662, rfc8628

from jeton.authlib.kept import Token
from jeton.authlib.store import Store

_CLUSTER_LEEWAY = 60
"""How many seconds the cluster expects a proof's `iat` to be ahead, at most."""


class RevocationEndpoint(rfc7009.RevocationEndpoint):
    """Ends tokens (RFC 7009): when it answers, no node takes them any more."""

    store: Store
    CLIENT_AUTH_METHODS = ["client_secret_basic", "client_secret_post", "none"]

    def query_token(self, token_string: str, token_type_hint: str | None) -> Token | None:
        """The token that is meant, old refresh tokens too."""
        return self.store._to_revoke(token_string, token_type_hint)

    def revoke_token(self, token: Token, request: Any) -> None:
        """Ends a token, and its family unless an access token alone is meant."""
        self.store.revoke_token(token, request.form.get("token_type_hint"))


class IntrospectionEndpoint(rfc7662.IntrospectionEndpoint):
    """Returns what is known of a token (RFC 7662)."""

    store: Store

    def check_permission(self, token: Token, client: Any, request: Any) -> bool:
        """Which clients may introspect a token: its own. Override it to allow resource servers."""
        return token.check_client(client)

    def query_token(self, token_string: str, token_type_hint: str | None) -> Token | None:
        """The token that is meant."""
        return self.store.query_token(token_string, token_type_hint)

    def introspect_token(self, token: Token) -> dict[str, Any]:
        """The response for this token."""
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
    """Where devices ask for codes (RFC 8628). `get_verification_uri` is yours."""

    store: Store

    def save_device_credential(
        self, client_id: str, scope: str | None, data: dict[str, Any]
    ) -> None:
        """Keeps a device that waits for its user."""
        self.store.save_device(client_id, scope, data)


class ClientAssertion(rfc7523.JWTBearerClientAssertion):
    """Clients that authenticate with a JWT (RFC 7523). Keys and audiences are yours."""

    store: Store

    def validate_jti(self, claims: dict[str, Any], jti: Any) -> bool:
        """Whether it is presented for the first time: `True` in one of all processes."""
        ends = claims["exp"] + self.leeway
        # RFC 7523 makes `iat` optional, and an unusable one counts as missing.
        iat = claims.get("iat")
        issued_at = None
        if isinstance(iat, int | float) and self.leeway < iat < ends:
            issued_at = iat - max(0, self.leeway - _CLUSTER_LEEWAY)
        return self.store.is_first(claims["sub"], str(jti), ends, issued_at)


class BearerTokenValidator(rfc6750.BearerTokenValidator):
    """For a `ResourceProtector`."""

    def __init__(self, store: Store, realm: str | None = None, **attributes: Any) -> None:
        super().__init__(realm, **attributes)
        self.store = store

    def authenticate_token(self, token_string: str) -> Token | None:
        """An access token that was shown."""
        return self.store.access_token(token_string)
