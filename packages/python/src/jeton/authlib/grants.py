"""Authlib's grants, with a store."""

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
    """Reports a wrong tenant as OAuth's `server_error`, which clients can read."""
    try:
        yield
    except Error as error:
        if error.reason != "TENANT_UNKNOWN":
            raise
        logging.getLogger("jeton").error("the store's tenant doesn't exist: %s", error)
        raise OAuth2Error(error="server_error", status_code=500) from error


class AuthorizationCodeGrant(grants.AuthorizationCodeGrant):
    """Codes, of which each is exchanged once."""

    store: Store
    TOKEN_ENDPOINT_AUTH_METHODS = ["client_secret_basic", "client_secret_post", "none"]

    def save_authorization_code(self, code: str, request: Any) -> None:
        """Keeps a new code."""
        self.store.save_code(code, request)

    @_tenant_must_exist()
    def query_authorization_code(self, code: str, client: Any) -> AuthorizationCode | None:
        """A code of this client."""
        return self.store.query_code(code, client)

    def delete_authorization_code(self, authorization_code: AuthorizationCode) -> None:
        """It was consumed as the token was saved: one caller in the world has got there."""

    def authenticate_user(self, authorization_code: AuthorizationCode) -> Any:
        """The user that has agreed."""
        return self.store.user(authorization_code.user_id)


class OpenIDCode(_OpenIDCode):
    """An extension of the grant above: ID tokens. Keys, claims and users are yours."""

    store: Store

    def exists_nonce(self, nonce: str, request: Any) -> bool:
        """Whether this client has used a nonce before."""
        return self.store.knows_nonce(request.payload.client_id, nonce)


class RefreshTokenGrant(grants.RefreshTokenGrant):
    """Refresh tokens that rotate, and end if an old one comes back."""

    store: Store
    TOKEN_ENDPOINT_AUTH_METHODS = ["client_secret_basic", "client_secret_post", "none"]
    INCLUDE_NEW_REFRESH_TOKEN = True

    @_tenant_must_exist()
    def authenticate_refresh_token(  # type: ignore[override]  # Authlib looks whether there is one.
        self, refresh_token: str
    ) -> Token | None:
        """A token that is about to be exchanged."""
        return self.store.presented(refresh_token)

    def authenticate_user(self, refresh_token: Token) -> Any:
        """Whose authorization it is."""
        return refresh_token.user

    def revoke_old_credential(self, refresh_token: Any) -> None:
        """It was exchanged as the new one was saved."""


class DeviceCodeGrant(_DeviceCodeGrant):
    """Devices whose users sign in elsewhere."""

    store: Store

    @_tenant_must_exist()
    def query_device_credential(self, device_code: str) -> DeviceCredential | None:
        """A device that waits."""
        return self.store.query_device(device_code)

    def query_user_grant(self, user_code: str) -> tuple[Any, bool] | None:
        """The user, and whether they agreed."""
        return self.store.device_answer(user_code)

    def should_slow_down(self, credential: DeviceCredential) -> bool:
        """Whether the device polls more often than allowed."""
        return self.store.asks_too_often(credential)
