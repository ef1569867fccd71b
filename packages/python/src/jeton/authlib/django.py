"""An Authlib authorization server for Django that needs no model for tokens."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from authlib.integrations.django_oauth2 import AuthorizationServer as _AuthorizationServer
from authlib.oauth2 import OAuth2Request
from authlib.oauth2.rfc6749 import ClientMixin

__all__ = ["AuthorizationServer"]


class AuthorizationServer(_AuthorizationServer):
    """Authlib's server for Django, with the callbacks `query_client` and `save_token`.

    Authlib's server for Flask takes the same callbacks.
    """

    def __init__(
        self,
        *,
        query_client: Callable[[str], ClientMixin | None],
        save_token: Callable[[dict[str, Any], OAuth2Request], None],
        **options: Any,
    ) -> None:
        """Creates a server that follows the setting `AUTHLIB_OAUTH2_PROVIDER`.

        * `query_client`: receives a client ID, and returns that client, or None.
        * `save_token`: usually `Store.save_token`.
        * `options`: further arguments for Authlib's server.
        """
        super().__init__(client_model=None, token_model=None, **options)
        self._query_client = query_client
        self._save_token = save_token

    def query_client(self, client_id: str) -> Any:
        """Returns a registered client, or None."""
        return self._query_client(client_id)

    def save_token(self, token: dict[str, Any], request: OAuth2Request) -> None:
        """Stores a new token."""
        self._save_token(token, request)
