"""What is kept, as Authlib asks for it."""

from __future__ import annotations

from dataclasses import dataclass, field
from time import time
from typing import Any

from authlib.oauth2.rfc6749 import AuthorizationCodeMixin, TokenMixin
from authlib.oauth2.rfc8628 import DeviceCredentialMixin


@dataclass(frozen=True)
class Token(TokenMixin):
    """An access token, or a refresh token."""

    text: str = field(repr=False)
    """The token itself, as it was shown."""
    is_refresh: bool
    client_id: str
    user_id: str | None
    """None: the client acts for itself."""
    scope: str
    issued_at: int
    """In seconds since 1970, as `expires_at`."""
    expires_at: int
    user: Any = field(default=None, repr=False)
    family: bytes = b""
    """The family of refresh tokens that it belongs to. Empty: none."""
    client: Any = field(default=None, repr=False)

    def check_client(self, client: Any) -> bool:
        """Whether it was issued to this client."""
        return bool(self.client_id == client.get_client_id())

    def get_scope(self) -> str:
        """Its scope."""
        return self.scope

    def get_expires_in(self) -> int:
        """For how many seconds it was issued."""
        return self.expires_at - self.issued_at

    def is_expired(self) -> bool:
        """Whether it has ended by itself."""
        return self.expires_at <= time()

    def is_revoked(self) -> bool:
        """One that was revoked is not found at all."""
        return False

    def get_user(self) -> Any:
        """The user's id."""
        return self.user

    def get_client(self) -> Any:
        """The client, if the store can load clients: Authlib's UserInfo endpoint needs it."""
        return self.client


@dataclass(frozen=True)
class AuthorizationCode(AuthorizationCodeMixin):
    """An authorization code, and what it was asked for with."""

    text: str = field(repr=False)
    """The code itself."""
    client_id: str
    user_id: str
    redirect_uri: str
    """As the client asked. Empty: it didn't."""
    scope: str
    code_challenge: str | None
    code_challenge_method: str | None
    nonce: str | None
    auth_time: int
    """When the user agreed, in seconds since 1970."""
    is_replayed: bool = False
    """It was exchanged a while ago: another exchange ends what was made from it."""

    def get_redirect_uri(self) -> str:
        """Where the answer was sent."""
        return self.redirect_uri

    def get_scope(self) -> str:
        """What the user has agreed to."""
        return self.scope

    def get_nonce(self) -> str | None:
        """For the ID token."""
        return self.nonce

    def get_auth_time(self) -> int:
        """For the ID token."""
        return self.auth_time

    def get_acr(self) -> str | None:
        """How the user has signed in is not known here."""
        return None

    def get_amr(self) -> list[str] | None:
        """How the user has signed in is not known here."""
        return None


@dataclass(frozen=True)
class DeviceCredential(DeviceCredentialMixin):
    """A device that waits for its user."""

    text: str = field(repr=False)
    """The device code."""
    user_code: str = field(repr=False)
    client_id: str
    scope: str
    interval: int
    """How many seconds it has to wait between two questions."""

    def get_client_id(self) -> str:
        """Whose device it is."""
        return self.client_id

    def get_scope(self) -> str:
        """What it has asked for."""
        return self.scope

    def get_user_code(self) -> str:
        """What the user types."""
        return self.user_code

    def is_expired(self) -> bool:
        """One that has ended is not found at all."""
        return False
