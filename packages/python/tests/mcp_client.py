"""A minimal OAuth client and browser for testing MCP servers."""

from __future__ import annotations

import base64
import hashlib
import secrets
from typing import Any
from urllib.parse import parse_qs, urlsplit

import httpx

BACK = "http://127.0.0.1:1/back"


def parameters(answer: httpx.Response) -> dict[str, str]:
    """Returns the query parameters of a redirect."""
    assert answer.status_code in (302, 307), answer.text
    found = parse_qs(urlsplit(answer.headers["location"]).query)
    return {name: value[0] for name, value in found.items()}


class Login:
    """An authorization flow that has reached the login page."""

    def __init__(self, web: httpx.Client, client: dict[str, Any], **more: str) -> None:
        self._client = client
        self._verifier = secrets.token_urlsafe(48)
        digest = hashlib.sha256(self._verifier.encode()).digest()
        request = {
            "response_type": "code",
            "client_id": client["client_id"],
            "redirect_uri": BACK,
            "state": "s",
            "code_challenge": base64.urlsafe_b64encode(digest).rstrip(b"=").decode(),
            "code_challenge_method": "S256",
        }
        self.sent = parameters(web.get("/authorize", params={**request, **more}))

    def form(self, code: str) -> dict[str, str]:
        """Returns the form for the code exchange."""
        return {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": BACK,
            "code_verifier": self._verifier,
        }


def register(web: httpx.Client) -> dict[str, Any]:
    """Registers a client."""
    wanted = {"redirect_uris": [BACK], "client_name": "a test"}
    response = web.post("/register", json=wanted)
    assert response.status_code == 201, response.text
    return dict(response.json())


def post(
    web: httpx.Client, path: str, client: dict[str, Any], timeout: float = 60, **form: str
) -> httpx.Response:
    """Sends a request with client authentication."""
    own = {"client_id": client["client_id"], "client_secret": client.get("client_secret", "")}
    return web.post(path, data={**form, **own}, timeout=timeout)


def exchange(web: httpx.Client, client: dict[str, Any], form: dict[str, str]) -> dict[str, Any]:
    """Exchanges an authorization code for tokens."""
    response = post(web, "/token", client, **form)
    assert response.status_code == 200, response.text
    return dict(response.json())


def refresh(web: httpx.Client, client: dict[str, Any], token: dict[str, Any]) -> dict[str, Any]:
    """Exchanges a refresh token for new tokens."""
    form = {"grant_type": "refresh_token", "refresh_token": token["refresh_token"]}
    return exchange(web, client, form)


def call(web: httpx.Client, token: dict[str, Any]) -> httpx.Response:
    """Calls the tool that returns the token's user."""
    message = {
        "jsonrpc": "2.0",
        "id": 1,
        "method": "tools/call",
        "params": {"name": "who", "arguments": {}},
    }
    headers = {
        "authorization": f"Bearer {token['access_token']}",
        "accept": "application/json, text/event-stream",
    }
    return web.post("/mcp", json=message, headers=headers)
