"""For an authorization server of your own with Starlette, FastAPI or any other ASGI framework."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, MutableMapping
from inspect import isawaitable
from typing import Any

from jeton._refreshes import FORM_BYTES_MAX, GRACE, Refreshes, TokenRequest, refresh_request
from jeton.model import Seconds
from jeton.tenant import Tenant

__all__ = ["RefreshOnce", "TokenRequest"]

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]
Client = str | tuple[str, str] | None
"""A client's id, or that and the thumbprint of the key that it has proved to have."""


class RefreshOnce:
    """Calls your token endpoint once for each refresh token, and repeats its answer.

    Callers that present the same token within `grace`, as the same client, with the same key, and
    for the same scope and resource, get the same answer. All else goes to your application.

    ```python
    app.add_middleware(RefreshOnce, tenant=acme, authenticate=authenticate)
    ```
    """

    def __init__(
        self,
        app: App,
        tenant: Tenant,
        authenticate: Callable[[TokenRequest], Client | Awaitable[Client]],
        *,
        path: str = "/token",
        grace: Seconds = GRACE,
    ) -> None:
        """Protects the token endpoint at `path`.

        * `authenticate`: returns the id of the client that has sent a request, once the client has
          proved it. With DPoP or mutual TLS it returns a pair: the id and the key's thumbprint.
          None: your endpoint refuses the request. Your endpoint finds the result in the scope,
          as `jeton.client`, so that it need not check an assertion twice.
        * `grace`: how long an answer is repeated. Your endpoint sees a token that is used later.
        """
        self._app = app
        self._authenticate = authenticate
        self._path = path
        self._refreshes = Refreshes(tenant.strict(), grace)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answers a refresh, and passes on all else."""
        # Behind a proxy or below a mount, the path may begin with that of the application.
        paths = self._path, scope.get("root_path", "") + self._path
        if (scope["type"], scope.get("method")) != ("http", "POST") or scope["path"] not in paths:
            return await self._app(scope, receive, send)
        read, form = await _read(receive)
        headers = {name.decode("latin-1"): it.decode("latin-1") for name, it in scope["headers"]}
        request = None if form is None else refresh_request(headers, form, scope)
        who: Client = None
        if request is not None:
            found = self._authenticate(request)
            who = await found if isawaitable(found) else found
        if request is None or who is None:
            return await self._app(scope, _again(read, receive), send)
        sent: list[Message] = []
        # What is repeated has to be readable here.
        plain = [it for it in scope["headers"] if it[0] != b"accept-encoding"]
        known = {**scope, "headers": plain, "jeton.client": who}

        async def keep(message: Message) -> None:
            sent.append(message)

        async def endpoint() -> tuple[int, bytes]:
            await self._app(known, _again(read, _never), keep)
            status = next(it["status"] for it in sent if it["type"] == "http.response.start")
            return status, b"".join(it.get("body", b"") for it in sent)

        if repeated := await self._refreshes.respond(request.presented(who), endpoint):
            status, texts, body = repeated
            pairs = [(name.encode(), value.encode()) for name, value in texts]
            sent = [
                {"type": "http.response.start", "status": status, "headers": pairs},
                {"type": "http.response.body", "body": body},
            ]
        for message in sent:
            await send(message)


async def _read(receive: Receive) -> tuple[list[Message], bytes | None]:
    """What has come, and the body that it is. None: it is too long, or the client is gone."""
    read: list[Message] = []
    body = b""
    while True:
        read.append(await receive())
        if read[-1]["type"] != "http.request":
            return read, None
        body += read[-1].get("body", b"")
        if len(body) > FORM_BYTES_MAX:
            return read, None
        if not read[-1].get("more_body", False):
            return read, body


def _again(read: list[Message], rest: Receive) -> Receive:
    """Brings what has come once more, and then the rest."""
    left = iter(read)

    async def receive() -> Message:
        message = next(left, None)
        return await rest() if message is None else message

    return receive


async def _never() -> Message:
    """Hides that the client has left: the answer is also for the one that asks again."""
    gone: asyncio.Future[Message] = asyncio.get_running_loop().create_future()
    return await gone
