"""Token, code and device models that implement Authlib's mixins."""

from __future__ import annotations

from dataclasses import dataclass, field
from time import time
from typing import Any

from authlib.oauth2.rfc6749 import AuthorizationCodeMixin, TokenMixin
from authlib.oauth2.rfc8628 import DeviceCredentialMixin

from jeton.model import Origin


@dataclass(frozen=True)
class Token(TokenMixin):
    """An access token, or a refresh token."""

    text: str = field(repr=False)
    """The token string that the client presented."""
    is_refresh: bool
    """Whether this is a refresh token instead of an access token."""
    client_id: str
    """The OAuth client's ID."""
    user_id: str | None
    """The user's ID, or None if the client acts on its own behalf."""
    scope: str
    """The scopes, separated by spaces."""
    issued_at: int
    """The issue time in Unix seconds."""
    expires_at: int
    """The expiry time in Unix seconds."""
    user: Any = field(default=None, repr=False)
    """The user object from the store's `load_user`, or None."""
    family: bytes = b""
    """The ID of the token's refresh token family, or empty."""
    client: Any = field(default=None, repr=False)
    """The client object from the store's `load_client`, or None."""

    def check_client(self, client: Any) -> bool:
        """Returns whether the token was issued to `client`."""
        return bool(self.client_id == client.get_client_id())

    def get_scope(self) -> str:
        """Returns the granted scopes, separated by spaces."""
        return self.scope

    def get_expires_in(self) -> int:
        """Returns the token's total lifetime in seconds."""
        return self.expires_at - self.issued_at

    def is_expired(self) -> bool:
        """Returns whether the token has expired."""
        return self.expires_at <= time()

    def is_revoked(self) -> bool:
        """Returns False, because the store never returns revoked tokens."""
        return False

    def get_user(self) -> Any:
        """Returns the user object from the store's `load_user`, or None."""
        return self.user

    def get_client(self) -> Any:
        """Returns the client for Authlib's UserInfo endpoint, or None if `load_client` is unset."""
        return self.client


@dataclass(frozen=True)
class AuthorizationCode(AuthorizationCodeMixin):
    """An authorization code and the parameters of its authorization request."""

    text: str = field(repr=False)
    """The code itself."""
    client_id: str
    """The OAuth client's ID."""
    user_id: str
    """The user's ID."""
    redirect_uri: str
    """The redirect URI of the request, or empty if it had none."""
    scope: str
    """The scopes, separated by spaces."""
    code_challenge: str | None
    """The PKCE challenge, or None if the request had none."""
    code_challenge_method: str | None
    """The PKCE method, or None if the request had none."""
    nonce: str | None
    """The OpenID Connect `nonce`, or None if the request had none."""
    auth_time: int | None
    """When the user logged in, in Unix seconds, or None if Authlib doesn't know."""
    is_replayed: bool = False
    """Whether the code was first exchanged more than `replay_grace` ago.

    If so, another exchange revokes the tokens that were issued for the code.
    """
    acr: str | None = None
    """The authentication context class that the login satisfied, or None."""
    amr: tuple[str, ...] = ()
    """The methods with which the user authenticated."""
    origin: Origin = field(default_factory=Origin, repr=False)
    """The address and device of the authorization request."""

    def get_redirect_uri(self) -> str:
        """Returns the redirect URI of the authorization request."""
        return self.redirect_uri

    def get_scope(self) -> str:
        """Returns the granted scopes, separated by spaces."""
        return self.scope

    def get_nonce(self) -> str | None:
        """Returns the ID token's `nonce`, or None."""
        return self.nonce

    def get_auth_time(self) -> int | None:
        """Returns the ID token's `auth_time`, or None."""
        return self.auth_time

    def get_acr(self) -> str | None:
        """Returns the ID token's `acr`, or None."""
        return self.acr

    def get_amr(self) -> list[str] | None:
        """Returns the ID token's `amr`, or None."""
        return list(self.amr) or None


@dataclass(frozen=True)
class DeviceCredential(DeviceCredentialMixin):
    """A pending device authorization."""

    text: str = field(repr=False)
    """The device code."""
    user_code: str = field(repr=False)
    client_id: str
    """The OAuth client's ID."""
    scope: str
    """The scopes, separated by spaces."""
    interval: int
    """The minimum polling interval in seconds."""

    def get_client_id(self) -> str:
        """Returns the device's client ID."""
        return self.client_id

    def get_scope(self) -> str:
        """Returns the requested scopes, separated by spaces."""
        return self.scope

    def get_user_code(self) -> str:
        """Returns the code that the user enters."""
        return self.user_code

    def is_expired(self) -> bool:
        """Returns False, because the store never returns expired device codes."""
        return False
