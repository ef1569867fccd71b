"""For an authorization server of your own with Flask, Django or any other WSGI framework."""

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
    """Calls your token endpoint once for each refresh token, and repeats its answer.

    Callers that present the same token within `grace`, as the same client, with the same key, and
    for the same scope and resource, get the same answer. All else goes to your application.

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
        """Protects the token endpoint at `path`.

        * `authenticate`: returns the id of the client that has sent a request, once the client has
          proved it. With DPoP or mutual TLS it returns a pair: the id and the key's thumbprint.
          None: your endpoint refuses the request. Your endpoint finds the result in `environ`, as
          `jeton.client`, so that it need not check an assertion twice.
        * `grace`: how long an answer is repeated. Your endpoint sees a token that is used later.
        """
        self._app = app
        self._authenticate = authenticate
        self._path = path
        self._refreshes = Refreshes(tenant._it.strict(), grace)

    def __call__(self, environ: Environment, start_response: StartResponse) -> Iterable[bytes]:
        """Answers a refresh, and passes on all else."""
        length = environ.get("CONTENT_LENGTH") or ""
        where = environ.get("REQUEST_METHOD"), environ.get("PATH_INFO")
        if where != ("POST", self._path) or not length.isdecimal() or int(length) > FORM_BYTES_MAX:
            return self._app(environ, start_response)
        body = environ["wsgi.input"].read(int(length))
        environ = {**environ, "wsgi.input": BytesIO(body)}
        request = refresh_request(_headers(environ), body, environ)
        who = None if request is None else self._authenticate(request)
        if request is None or who is None:
            return self._app(environ, start_response)
        # What is repeated has to be readable here.
        environ.pop("HTTP_ACCEPT_ENCODING", None)
        environ["jeton.client"] = who
        given: list[tuple[str, list[tuple[str, str]], bytes]] = []

        async def endpoint() -> tuple[int, bytes]:
            given.append(_called(self._app, environ))
            return int(given[0][0][:3]), given[0][2]

        if repeated := run(self._refreshes.respond(request.presented(who), endpoint)):
            status, headers, text = repeated
            line = f"{status} {HTTPStatus(status).phrase}"
        else:
            ((line, headers, text),) = given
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


def _called(app: App, environ: Environment) -> tuple[str, list[tuple[str, str]], bytes]:
    """What an application answers: status, headers and body."""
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
