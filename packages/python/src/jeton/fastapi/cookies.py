"""Adds refreshed token cookies to any response of a route."""

from __future__ import annotations

from collections.abc import Mapping
from http.cookies import SimpleCookie
from typing import Any

from fastapi.requests import HTTPConnection
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from jeton.errors import Error

_SCOPE = "jeton.cookies"


def cookies_of(request: HTTPConnection) -> dict[str, str]:
    """Returns the dictionary of cookies that the response will set.

    Raises `Error` if the `Cookies` middleware is not installed.
    """
    cookies: dict[str, str] | None = request.scope.get(_SCOPE)
    if cookies is None:
        raise Error("refreshed tokens would be lost: call guard.install(app)")
    return cookies


class Cookies:
    """An ASGI middleware that adds the cookies of a refresh to the response."""

    def __init__(self, app: ASGIApp, attributes: Mapping[str, Any]) -> None:
        self._app = app
        self._attributes = {"path": "/", "samesite": "lax", "httponly": True, **attributes}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Calls the application, and adds pending cookies to the response headers."""
        cookies: dict[str, str] = {}

        async def send_with_cookies(message: Message) -> None:
            if message["type"] == "http.response.start" and cookies:
                message["headers"] = [*message.get("headers", []), *self._headers(cookies)]
            await send(message)

        if scope["type"] == "http":
            scope[_SCOPE] = cookies
        await self._app(scope, receive, send_with_cookies)

    def _headers(self, cookies: Mapping[str, str]) -> list[tuple[bytes, bytes]]:
        jar: SimpleCookie = SimpleCookie()
        for name, value in cookies.items():
            jar[name] = value
            jar[name].update(self._attributes)
        return [(b"set-cookie", morsel.OutputString().encode("latin-1")) for morsel in jar.values()]
