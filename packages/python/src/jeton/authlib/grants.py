"""Authlib grants, backed by a `Store`."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from authlib.oauth2.rfc6749 import OAuth2Error, grants
from authlib.oauth2.rfc8628 import DeviceCodeGrant as _DeviceCodeGrant
from authlib.oidc.core import OpenIDCode as _OpenIDCode

from jeton.authlib.kept import AuthorizationCode, DeviceCredential, Token
from jeton.authlib.store import Store
from jeton.errors import Error


@contextmanager
def _tenant_must_exist() -> Iterator[None]:
    """Converts a `TENANT_UNKNOWN` error to an OAuth `server_error` response, and logs it."""
    try:
        yield
    except Error as error:
        if error.reason != "TENANT_UNKNOWN":
            raise
        logging.getLogger("jeton").error("the store's tenant doesn't exist: %s", error)
        raise OAuth2Error(error="server_error", status_code=500) from error


class _StoredGrant(grants.BaseGrant):
    """A grant that spends its code or refresh token in Jeton when the new token is saved."""

    store: Store

    def save_token(self, token: dict[str, Any]) -> Any:
        """Calls the server's `save_token`, and ensures that the code or refresh token is spent.

        Normally, `Store.save_token` spends the code or refresh token. If the server saves its
        tokens outside Jeton, this method spends it instead.
        """
        saved = super().save_token(token)  # type: ignore[no-untyped-call]
        if not hasattr(self.request, "_saved_in_jeton"):
            # Replace the server's refresh token with Jeton's only if the server uses Jeton's
            # `RefreshTokenGrant`. Any other refresh grant looks tokens up in the server's own
            # storage, and would not find Jeton's token.
            find_in_jeton = RefreshTokenGrant.authenticate_refresh_token
            rotates = any(
                getattr(grant, "authenticate_refresh_token", None) is find_in_jeton
                for grant, _ in self.server._token_grants
            )
            self.store._save_after_server(token, self.request, rotates=rotates)
        return saved


class AuthorizationCodeGrant(_StoredGrant, grants.AuthorizationCodeGrant):
    """The authorization code grant. Each code can be exchanged only once."""

    store: Store
    TOKEN_ENDPOINT_AUTH_METHODS = ["client_secret_basic", "client_secret_post", "none"]

    def save_authorization_code(self, code: str, request: Any) -> None:
        """Stores a new authorization code."""
        self.store.save_code(code, request)

    @_tenant_must_exist()
    def query_authorization_code(self, code: str, client: Any) -> AuthorizationCode | None:
        """Returns a code, or None if it is unknown, expired or belongs to another client."""
        return self.store.query_code(code, client)

    def delete_authorization_code(self, authorization_code: AuthorizationCode) -> None:
        """Does nothing, because `Store.save_token` consumes the code atomically."""

    def authenticate_user(self, authorization_code: AuthorizationCode) -> Any:
        """Returns the user who authorized the code, or None."""
        return self.store.user(authorization_code.user_id)


class OpenIDCode(_OpenIDCode):
    """Adds ID tokens to the code grant. Your subclass supplies keys, claims and user info."""

    store: Store

    def exists_nonce(self, nonce: str, request: Any) -> bool:
        """Returns whether this client has used the nonce within the last day."""
        return self.store.knows_nonce(request.payload.client_id, nonce)


class RefreshTokenGrant(_StoredGrant, grants.RefreshTokenGrant):
    """The refresh token grant, with rotation and reuse detection."""

    store: Store
    TOKEN_ENDPOINT_AUTH_METHODS = ["client_secret_basic", "client_secret_post", "none"]
    INCLUDE_NEW_REFRESH_TOKEN = True

    def validate_token_request(self) -> None:
        """Validates the request, and prepares for a failure after the token's rotation.

        After such a failure, the client still holds the spent token. The grant then marks the
        successor as undelivered, so that the client's retry doesn't count as a theft.
        """
        super().validate_token_request()
        create_response = self.create_token_response
        request: Any = self.request

        def create_or_mark_undelivered() -> Any:
            try:
                return create_response()
            except BaseException:
                if hasattr(request, "_saved_in_jeton"):
                    self.store._rotations.mark_undelivered(request.refresh_token.text)
                raise

        # Wrap `create_token_response` on the instance, so that the wrapper also catches failures in
        # Authlib's hooks. An overriding method would miss those failures, because Authlib runs its
        # hooks before and after that method.
        self.create_token_response = create_or_mark_undelivered  # type: ignore[method-assign]

    @_tenant_must_exist()
    def authenticate_refresh_token(  # type: ignore[override]  # Authlib accepts None.
        self, refresh_token: str
    ) -> Token | None:
        """Returns a refresh token, even a spent one.

        Returns None if the token's family is unknown or has ended.
        """
        return self.store.presented(refresh_token)

    def authenticate_user(self, refresh_token: Token) -> Any:
        """Returns the user who owns the token, or None."""
        return refresh_token.user

    def revoke_old_credential(self, refresh_token: Any) -> None:
        """Does nothing, because `Store.save_token` has already rotated the token."""


class DeviceCodeGrant(_StoredGrant, _DeviceCodeGrant):
    """The device authorization grant (RFC 8628)."""

    store: Store

    @_tenant_must_exist()
    def query_device_credential(self, device_code: str) -> DeviceCredential | None:
        """Returns a pending device authorization, or None."""
        return self.store.query_device(device_code)

    def query_user_grant(self, user_code: str) -> tuple[Any, bool] | None:
        """Returns the user and whether they approved, or None if they have not decided."""
        return self.store.device_answer(user_code)

    def should_slow_down(self, credential: DeviceCredential) -> bool:
        """Returns whether the device polls more often than allowed."""
        return self.store.asks_too_often(credential)
