"""Sessions for Starlette and FastAPI, shared by all processes."""

from __future__ import annotations

import json
from typing import Any, Literal

from starlette.datastructures import MutableHeaders
from starlette.requests import HTTPConnection
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from jeton._adapters import LIFETIME_MAX
from jeton._web_sessions import Sessions, Values, subject_of
from jeton.model import Seconds
from jeton.tenant import Tenant


class SessionMiddleware:
    """A replacement for Starlette's session middleware that stores sessions in Jeton.

    ```python
    app.add_middleware(SessionMiddleware, tenant=acme)
    ```

    `request.session` is a dictionary whose values are JSON. Call `request.session.clear()` to log
    the user out. A request that is still running at the logout can't write the session back.
    """

    def __init__(
        self,
        app: ASGIApp,
        tenant: Tenant,
        *,
        user: str = "user_id",
        max_idle: Seconds = 14 * 86_400.0,
        session_cookie: str = "session",
        path: str = "/",
        same_site: Literal["lax", "strict", "none"] = "lax",
        https_only: bool = True,
        domain: str | None = None,
    ) -> None:
        """Stores sessions in `tenant`.

        * `user`: the session key that holds the user's ID. The cookie is rotated when that ID
          changes, and `tenant.log_out` with that ID ends the session.
        * `max_idle`: the idle timeout of a session.
        * `session_cookie`, `path`, `same_site`, `https_only`, `domain`: the cookie's name and
          attributes.
        """
        self._app = app
        self._sessions = Sessions(tenant, idle=max_idle)
        self._user = user
        self._name = session_cookie
        self._cookie: dict[str, Any] = {
            "path": path,
            "samesite": same_site,
            "secure": https_only,
            "domain": domain,
            "httponly": True,
        }

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Loads the session before the request, and saves its changes with the response."""
        if scope["type"] not in ("http", "websocket"):
            return await self._app(scope, receive, send)
        cookie = HTTPConnection(scope).cookies.get(self._name)
        session = await self._sessions.read(cookie) if cookie else None
        scope["session"] = values = Values(cookie, session, self._user, json.loads)

        async def save_and_send(message: Message) -> None:
            if message["type"] == "http.response.start":
                data = scope["session"]
                parts = {name: json.dumps(value) for name, value in data.items()}
                new = await self._sessions.save(values, parts, subject_of(data.get(self._user)))
                headers = MutableHeaders(scope=message)
                if cookie or parts:
                    headers.add_vary_header("Cookie")
                if new is not None:
                    response = Response()
                    age = LIFETIME_MAX if new else 0
                    response.set_cookie(self._name, new, max_age=age, **self._cookie)
                    headers.append("set-cookie", response.headers["set-cookie"])
            await send(message)

        await self._app(scope, receive, save_and_send)
