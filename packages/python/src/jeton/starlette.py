"""Sessions for Starlette and FastAPI, shared by all processes."""

from __future__ import annotations

import json
from functools import partial
from typing import Any, Literal

from starlette.datastructures import MutableHeaders
from starlette.requests import HTTPConnection
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from jeton._adapters import LIFETIME_MAX, OriginOption, origin_of
from jeton._authentication import REQUEST_KEY
from jeton._owners import Owners, UserOption
from jeton._web_sessions import Sessions, Values
from jeton.model import Seconds
from jeton.tenant import Tenant


class SessionMiddleware:
    """A replacement for Starlette's session middleware that stores sessions in Jeton.

    ```python
    app.add_middleware(SessionMiddleware, tenant=acme, user=True)
    ```

    `request.session` is a dictionary whose values are JSON. Call `request.session.clear()` to log
    the user out. A request that is still running at the logout can't write the session back.
    """

    def __init__(
        self,
        app: ASGIApp,
        tenant: Tenant,
        *,
        user: UserOption = "user_id",
        origin: OriginOption | None = None,
        max_idle: Seconds = 14 * 86_400.0,
        session_cookie: str = "session",
        path: str = "/",
        same_site: Literal["lax", "strict", "none"] = "lax",
        https_only: bool = True,
        domain: str | None = None,
    ) -> None:
        """Stores sessions in `tenant`.

        * `user`: where a session holds its user's ID. True means the keys `user_id`, `_user_id` and
          `user`. A string names one key. A function receives the session's values, and returns the
          user. False stores no IDs. The cookie is rotated when the ID changes. Passing the ID to
          `tenant.log_out` ends the session.
        * `origin`: True stores the client's IP address with each login. False stores no address.
          You can also pass a function that receives the request, and returns the `jeton.Origin` to
          store. The default is True if `user` is True or a function, and otherwise False.
        * `max_idle`: the idle timeout of a session.
        * `session_cookie`, `path`, `same_site`, `https_only`, `domain`: the cookie's name and
          attributes.
        """
        self._app = app
        self._tenant = tenant
        self._idle = max_idle
        self._owners = Owners(user)
        self._origin = self._owners.is_automatic if origin is None else origin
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
        connection = HTTPConnection(scope)
        cookie = connection.cookies.get(self._name)
        origin = partial(origin_of, self._origin, connection)
        sessions = Sessions(self._tenant, self._owners, json.loads, idle=self._idle, origin=origin)
        stored = await sessions.open(cookie, scope.get("method", "GET"))
        scope[REQUEST_KEY] = sessions.authentication
        scope["session"] = values = Values(stored, self._owners.keys)

        async def save_and_send(message: Message) -> None:
            if message["type"] == "http.response.start":
                data = scope["session"]
                if data is not values and not data:
                    values.clear()
                parts = {name: json.dumps(value) for name, value in data.items()}
                new = await sessions.save(values, parts)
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
