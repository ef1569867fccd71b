"""The registered clients, and the scopes that they may ask for."""

import hmac
from dataclasses import dataclass, field
from hashlib import sha256

from authlib.oauth2.rfc6749 import ClientMixin
from authlib.oauth2.rfc8628 import DEVICE_CODE_GRANT_TYPE

SCOPES = {
    "notes:read": "Read your notes",
    "notes:write": "Change your notes",
}
"""Each with the words that a user agrees to."""


@dataclass(frozen=True)
class Client(ClientMixin):
    """A registered client, which implements Authlib's client interface."""

    id: str
    name: str
    grant_types: frozenset[str] = frozenset()
    scopes: frozenset[str] = frozenset(SCOPES)
    redirect_uri: str = ""
    secret_digest: str = field(default="", repr=False)
    """SHA-256 does for a secret that is long and random. Empty: a public client, which has none."""
    is_resource_server: bool = False
    """Whether it may introspect the access tokens that it is shown."""

    def get_client_id(self) -> str:
        """Returns the client ID."""
        return self.id

    def get_default_redirect_uri(self) -> str:
        """Returns the redirect URI for requests that don't specify one."""
        return self.redirect_uri

    def check_redirect_uri(self, redirect_uri: str) -> bool:
        """Requires an exact match: prefixes and patterns can leak codes (RFC 9700 section 2.1)."""
        return redirect_uri == self.redirect_uri

    def get_allowed_scope(self, scope: object) -> str:
        """Returns the requested scopes that this client is allowed to use."""
        return " ".join(it for it in str(scope or "").split() if it in self.scopes)

    def check_client_secret(self, client_secret: str) -> bool:
        """Returns whether the client secret is correct."""
        shown = sha256(client_secret.encode()).hexdigest()
        return hmac.compare_digest(shown, self.secret_digest)

    def check_endpoint_auth_method(self, method: str, endpoint: str) -> bool:
        """Requires a client that has a secret to authenticate with it."""
        return (method == "none") == (not self.secret_digest)

    def check_response_type(self, response_type: str) -> bool:
        """Accepts only the response type `code`."""
        return response_type == "code"

    def check_grant_type(self, grant_type: str) -> bool:
        """Returns whether the client is registered for the grant type."""
        return grant_type in self.grant_types


# The secrets are "notes-secret", "worker-secret" and "api-secret".
CLIENTS = {
    client.id: client
    for client in (
        Client(
            "notes",
            "Notes on the web",
            grant_types=frozenset({"authorization_code", "refresh_token"}),
            redirect_uri="https://notes.example/callback",
            secret_digest="ff710dac0805e5ddb74b62e11d1b0402a8588a57f16ffb19a3fd878b825609f0",
        ),
        Client(
            "tv",
            "Notes on TV",
            grant_types=frozenset({DEVICE_CODE_GRANT_TYPE, "refresh_token"}),
            scopes=frozenset({"notes:read"}),
        ),
        Client(
            "worker",
            "The nightly export",
            grant_types=frozenset({"client_credentials"}),
            scopes=frozenset({"notes:read"}),
            secret_digest="6fb46f7a92742970166379ed5195e79c4493a7cc5664280c039cfd4095ba5faf",
        ),
        Client(
            "api",
            "The API that has the notes",
            secret_digest="014c243ff960e87afc8482648f41e2084dce765aa062dcdcbf4e0e43c4db8a41",
            is_resource_server=True,
        ),
    )
}
