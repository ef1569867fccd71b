"""A test authorization server that stores its own tokens.

Its processes share a database. The server accepts each refresh token only once, and a reused token
ends its login immediately. Each request's `authorization` header ends with a random value, which is
also accepted only once, like a client assertion.
"""

from __future__ import annotations

import json
import secrets
import threading
from typing import Any
from urllib.parse import parse_qsl

from jeton._refreshes import TokenRequest

Client = tuple[str, str] | None


class Logins:
    """The server's database of logins."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._login_of: dict[str, int] = {}
        self._newest: dict[int, str] = {}
        self._assertions: set[str] = set()
        self.refreshed = 0

    def log_in(self) -> str:
        """Creates a login, and returns its first refresh token."""
        with self._lock:
            return self._issue(len(self._newest))

    def _issue(self, login: int) -> str:
        token = secrets.token_urlsafe()
        self._login_of[token] = login
        self._newest[login] = token
        return token

    def authenticate(self, request: TokenRequest) -> Client:
        """Returns the client's ID and DPoP key, or None if authentication fails."""
        name, secret, number = request.headers.get("authorization", "").split(":")
        with self._lock:
            if secret != f"secret of {name}" or number in self._assertions:
                return None
            self._assertions.add(number)
        return name, request.headers.get("dpop", "")

    def answer(self, client: Client, body: bytes) -> tuple[int, dict[str, Any]]:
        """Returns the token endpoint's response."""
        if client is None:
            return 401, {"error": "invalid_client"}
        shown = dict(parse_qsl(body.decode()))["refresh_token"]
        with self._lock:
            self.refreshed += 1
            login = self._login_of.get(shown)
            if login is None or self._newest.get(login) != shown:
                if login is not None:
                    self._newest[login] = ""
                return 400, {"error": "invalid_grant"}
            tokens = {"access_token": secrets.token_urlsafe(), "refresh_token": self._issue(login)}
        return 200, {**tokens, "token_type": "Bearer", "expires_in": 60, "extra": "é"}

    async def asgi(self, scope: Any, receive: Any, send: Any) -> None:
        """Serves the token endpoint as an ASGI application."""
        message = await receive()
        status, response = self.answer(scope.get("jeton.client"), message["body"])
        headers = [(b"content-type", b"application/json")]
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": json.dumps(response).encode()})

    def wsgi(self, environ: Any, start_response: Any) -> list[bytes]:
        """Serves the token endpoint as a WSGI application."""
        body = environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"]))
        status, response = self.answer(environ.get("jeton.client"), body)
        start_response(f"{status} Answer", [("content-type", "application/json")])
        return [json.dumps(response).encode()]


def form(token: str) -> dict[str, str]:
    """Returns the form of a refresh request."""
    return {"grant_type": "refresh_token", "refresh_token": token}


def credentials(client: str = "web", key: str = "", secret: str = "") -> dict[str, str]:
    """Returns the HTTP headers that authenticate an OAuth client for one request.

    The `authorization` header ends with a new random value, which the test server accepts only
    once. A non-empty `key` is sent as the client's DPoP key.
    """
    known = secret or f"secret of {client}"
    proof = {"dpop": key} if key else {}
    return {"authorization": f"{client}:{known}:{secrets.token_hex()}", **proof}
