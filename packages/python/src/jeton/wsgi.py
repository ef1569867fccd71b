"""WSGI middleware that makes the refreshes of your own authorization server idempotent."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from http import HTTPStatus
from io import BytesIO
from typing import Any

from jeton._refreshes import FORM_BYTES_MAX, GRACE, Refreshes, TokenRequest, refresh_request
from jeton._transport.blocking import run
from jeton.model import Seconds
from jeton.sync import Tenant

__all__ = ["RefreshOnce", "TokenRequest"]

Environment = dict[str, Any]
StartResponse = Callable[..., Any]
App = Callable[[Environment, StartResponse], Iterable[bytes]]


class RefreshOnce:
    """Calls your token endpoint once for each refresh token, and repeats its response.

    A caller that presents the same token again within `grace` gets the same response. Its client,
    proof-of-possession key, scope and resource must match those of the first request. Other
    requests pass through.

    ```python
    app.wsgi_app = RefreshOnce(app.wsgi_app, acme, authenticate)
    ```
    """

    def __init__(
        self,
        app: App,
        tenant: Tenant,
        authenticate: Callable[[TokenRequest], str | tuple[str, str] | None],
        *,
        path: str = "/token",
        grace: Seconds = GRACE,
    ) -> None:
        """Wraps the token endpoint at `path`.

        * `authenticate`: authenticates a request, and returns the client ID. With DPoP or mutual
          TLS, it returns the ID and the key thumbprint. If it returns None, the request is
          forwarded for your endpoint to reject. The result is stored as `jeton.client` in
          `environ`, so that your endpoint need not check a single-use client assertion again.
        * `grace`: how long a response is replayed. Later requests reach your endpoint.

        Raises `InvalidRequest` unless `grace` is positive and at most an hour.
        """
        self._app = app
        self._authenticate = authenticate
        self._path = path
        self._refreshes = Refreshes(tenant._inner.strict(), grace)

    def __call__(self, environ: Environment, start_response: StartResponse) -> Iterable[bytes]:
        """Handles refresh requests, and forwards all other requests to the application."""
        length = environ.get("CONTENT_LENGTH") or ""
        where = environ.get("REQUEST_METHOD"), environ.get("PATH_INFO")
        if where != ("POST", self._path) or not length.isdecimal() or int(length) > FORM_BYTES_MAX:
            return self._app(environ, start_response)

        body = environ["wsgi.input"].read(int(length))
        environ = {**environ, "wsgi.input": BytesIO(body)}
        request = refresh_request(_headers(environ), body, environ)
        identity = None if request is None else self._authenticate(request)
        if request is None or identity is None:
            return self._app(environ, start_response)

        # Disable compression, so that the response can be parsed and stored.
        environ.pop("HTTP_ACCEPT_ENCODING", None)
        environ["jeton.client"] = identity
        responses: list[tuple[str, list[tuple[str, str]], bytes]] = []

        async def endpoint() -> tuple[int, bytes]:
            responses.append(_call_app(self._app, environ))
            return int(responses[0][0][:3]), responses[0][2]

        if repeated := run(self._refreshes.respond(request.presented(identity), endpoint)):
            status, headers, text = repeated
            line = f"{status} {HTTPStatus(status).phrase}"
        else:
            ((line, headers, text),) = responses

        start_response(line, headers)
        return [text]


def _headers(environ: Environment) -> dict[str, str]:
    """The headers of a request, by their names in lower case."""
    found = {
        name[5:].replace("_", "-").lower(): value
        for name, value in environ.items()
        if name.startswith("HTTP_")
    }
    return {**found, "content-type": environ.get("CONTENT_TYPE", "")}


def _call_app(app: App, environ: Environment) -> tuple[str, list[tuple[str, str]], bytes]:
    """Calls a WSGI application, and returns its status, headers and body."""
    head: list[Any] = []
    written: list[bytes] = []

    def start_response(status: str, headers: list[Any], _: object = None) -> Callable[..., None]:
        head[:] = status, headers
        return written.append

    parts = app(environ, start_response)
    try:
        body = b"".join(parts)
    finally:
        close = getattr(parts, "close", None)
        if close is not None:
            close()
    return head[0], head[1], b"".join(written) + body
