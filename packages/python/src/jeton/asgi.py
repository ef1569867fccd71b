"""ASGI middleware that makes the refreshes of your own authorization server idempotent."""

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
"""The result of the callback `authenticate`.

It is the OAuth client's ID, or a pair of that ID and the client's key thumbprint. None means that
authentication failed.
"""


class RefreshOnce:
    """Calls your token endpoint once for each refresh token, and repeats its response.

    A caller that presents the same token again within `grace` gets the same response. Its client,
    proof-of-possession key, scope and resource must match those of the first request. Other
    requests pass through.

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
        """Wraps the token endpoint at `path`.

        * `authenticate`: authenticates a request, and returns the client ID. With DPoP or mutual
          TLS, it returns the ID and the key thumbprint. If it returns None, the request is
          forwarded for your endpoint to reject. The middleware stores the result as `jeton.client`
          in the ASGI scope, so that your endpoint need not check a single-use client assertion
          again.
        * `grace`: how long a response is replayed. Later requests reach your endpoint.

        Raises `InvalidRequest` unless `grace` is positive and at most an hour.
        """
        self._app = app
        self._authenticate = authenticate
        self._path = path
        self._refreshes = Refreshes(tenant.strict(), grace)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handles refresh requests, and forwards all other requests to the application."""
        # Behind a proxy or under a mount, the path may include the application's root path.
        paths = self._path, scope.get("root_path", "") + self._path
        if (scope["type"], scope.get("method")) != ("http", "POST") or scope["path"] not in paths:
            return await self._app(scope, receive, send)

        messages, form = await _read_body(receive)
        headers = {
            name.decode("latin-1"): header.decode("latin-1") for name, header in scope["headers"]
        }
        request = None if form is None else refresh_request(headers, form, scope)
        identity: Client = None
        if request is not None:
            found = self._authenticate(request)
            identity = await found if isawaitable(found) else found

        if request is None or identity is None:
            return await self._app(scope, _replay_messages(messages, receive), send)
        sent: list[Message] = []

        # Disable compression, so that the response can be parsed and stored.
        plain = [header for header in scope["headers"] if header[0] != b"accept-encoding"]
        inner_scope = {**scope, "headers": plain, "jeton.client": identity}

        async def buffer_message(message: Message) -> None:
            sent.append(message)

        async def endpoint() -> tuple[int, bytes]:
            await self._app(inner_scope, _replay_messages(messages, _block_forever), buffer_message)
            status = next(
                event["status"] for event in sent if event["type"] == "http.response.start"
            )
            return status, b"".join(event.get("body", b"") for event in sent)

        if repeated := await self._refreshes.respond(request.presented(identity), endpoint):
            status, texts, body = repeated
            pairs = [(name.encode(), value.encode()) for name, value in texts]
            sent = [
                {"type": "http.response.start", "status": status, "headers": pairs},
                {"type": "http.response.body", "body": body},
            ]

        for message in sent:
            await send(message)


async def _read_body(receive: Receive) -> tuple[list[Message], bytes | None]:
    """Returns the received messages and the body. The body is None if too large or incomplete."""
    messages: list[Message] = []
    body = b""
    while True:
        messages.append(await receive())
        if messages[-1]["type"] != "http.request":
            return messages, None
        body += messages[-1].get("body", b"")
        if len(body) > FORM_BYTES_MAX:
            return messages, None
        if not messages[-1].get("more_body", False):
            return messages, body


def _replay_messages(messages: list[Message], rest: Receive) -> Receive:
    """Returns a `receive` function that replays buffered messages, then delegates to `rest`."""
    remaining = iter(messages)

    async def receive() -> Message:
        message = next(remaining, None)
        return await rest() if message is None else message

    return receive


async def _block_forever() -> Message:
    """An ASGI `receive` function that never returns, so the endpoint sees no client disconnect.

    The endpoint must finish the refresh even if the client has disconnected, because the client's
    retry needs the response.
    """
    gone: asyncio.Future[Message] = asyncio.get_running_loop().create_future()
    return await gone
