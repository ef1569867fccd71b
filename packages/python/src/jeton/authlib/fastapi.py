"""An Authlib authorization server for FastAPI, like Authlib's own for Flask and Django.

```python
server = AuthorizationServer(
    "https://id.example.com", query_client=CLIENTS.get, save_token=store.save_token
)

@app.post("/token")
def token(request: Annotated[OAuth2Request, Depends(server.posted)]) -> Response:
    return server.create_token_response(request)
```
"""

# This module omits `from __future__ import annotations`, because FastAPI evaluates annotations at
# runtime.
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any
from urllib.parse import parse_qsl, urljoin

from authlib.common.security import generate_token
from authlib.common.urls import add_params_to_uri
from authlib.oauth2 import AuthorizationServer as _AuthorizationServer
from authlib.oauth2 import OAuth2Error, OAuth2Request
from authlib.oauth2.rfc6749 import ClientMixin, InvalidRequestError, OAuth2Payload
from authlib.oauth2.rfc6750 import BearerTokenGenerator
from fastapi import Request, Response
from fastapi.responses import JSONResponse, RedirectResponse

__all__ = ["AuthorizationServer", "OAuth2Request"]


class _Parameters(OAuth2Payload):
    def __init__(self, pairs: Iterable[tuple[str, str]]) -> None:
        self._all: dict[str, list[str]] = defaultdict(list)
        for name, value in pairs:
            self._all[name].append(value)

    @property
    def data(self) -> dict[str, str]:
        """The last value of each parameter."""
        return {name: values[-1] for name, values in self._all.items()}

    @property
    def datalist(self) -> dict[str, list[str]]:
        """All values of each parameter, so that Authlib can reject duplicates."""
        return self._all


class _Request(OAuth2Request):
    def __init__(self, request: Request, issuer: str, parameters: str) -> None:
        # Build the URL from `issuer`, the server's public URL. The request's own URL may be plain
        # HTTP, because a proxy may terminate TLS.
        url = urljoin(issuer, request.url.path)
        super().__init__(request.method, url, headers=request.headers)
        self._request = request
        # `parse_qsl` turns invalid UTF-8 into replacement characters. That is safe, because such a
        # parameter matches no stored value.
        self.payload = _Parameters(parse_qsl(parameters, keep_blank_values=True))

    @property
    def form(self) -> dict[str, str]:
        """The request's parameters by name."""
        assert self.payload is not None
        return self.payload.data


class AuthorizationServer(_AuthorizationServer):
    """An Authlib server for FastAPI. Register grants and endpoints as usual.

    Routes get their request from one of the dependencies `server.asked` and `server.posted`. Define
    the routes with `def`, not `async def`, because the store blocks its thread while it calls the
    cluster.
    """

    def __init__(
        self,
        issuer: str,
        *,
        query_client: Callable[[str], ClientMixin | None],
        save_token: Callable[[dict[str, Any], OAuth2Request], None],
        scopes_supported: list[str] | None = None,
        access_lifetime: int = 3600,
    ) -> None:
        """Creates a server whose public URL is `issuer`.

        * `query_client`: receives a client ID, and returns that client, or None.
        * `save_token`: usually `Store.save_token`.
        * `scopes_supported`: the scopes that clients may request. Default: any.
        * `access_lifetime`: the access token lifetime in seconds. Use `register_token_generator` to
          customize tokens further.
        """
        super().__init__(scopes_supported)
        self.issuer = issuer
        self._query_client = query_client
        self._save_token = save_token
        generator = BearerTokenGenerator(_random, _random, lambda *_: access_lifetime)
        self.register_token_generator("default", generator)

    async def asked(self, request: Request) -> OAuth2Request:
        """A FastAPI dependency that builds an OAuth request from the query string."""
        return _Request(request, self.issuer, request.url.query)

    async def posted(self, request: Request) -> OAuth2Request:
        """A FastAPI dependency that builds an OAuth request from the form body."""
        return _Request(request, self.issuer, (await request.body()).decode("latin-1"))

    def query_client(self, client_id: str) -> ClientMixin | None:  # type: ignore[override]
        """Returns a registered client, or None."""
        return self._query_client(client_id)

    def save_token(self, token: dict[str, Any], request: OAuth2Request) -> None:
        """Stores a new token."""
        self._save_token(token, request)

    def create_oauth2_request(self, request: OAuth2Request) -> OAuth2Request:
        """Returns `request` unchanged, because `asked` or `posted` has already converted it."""
        return request

    def get_consent_grant(self, request: OAuth2Request, end_user: object = None) -> Any:  # type: ignore[override]
        """Validates an authorization request, and returns the grant for the consent page.

        Raises `OAuth2Error`, which you can pass to `handle_error_response`.
        """
        try:
            return super().get_consent_grant(request, end_user)  # type: ignore[no-untyped-call]
        except ValueError:
            # Authlib copies request parameters into its error descriptions, and raises `ValueError`
            # if they contain characters that OAuth forbids there.
            raise InvalidRequestError("The request has characters that are not allowed.") from None

    def create_endpoint_response(self, name: str, request: OAuth2Request) -> Response:  # type: ignore[override]
        """Returns the response of a registered endpoint, such as `revocation`."""
        return self._answer(partial(super().create_endpoint_response, name), request)

    def create_token_response(self, request: OAuth2Request) -> Response:  # type: ignore[override]
        """Returns the response of the token endpoint."""
        return self._answer(super().create_token_response, request)

    def _answer(self, create: Callable[[OAuth2Request], Any], request: OAuth2Request) -> Response:
        try:
            response: Response = create(request)
        except UnicodeError:
            # Authlib raises this error for credentials that are not valid UTF-8.
            return self.handle_error_response(request, InvalidRequestError())
        return response

    def create_authorization_response(  # type: ignore[override]
        self, request: OAuth2Request, grant_user: object = None, grant: Any = None
    ) -> Response:
        """Returns a redirect to the OAuth client.

        The redirect carries an authorization code. If `grant_user` is None, it carries an error.
        """
        response: Response = super().create_authorization_response(request, grant_user, grant)  # type: ignore[assignment]
        return response

    def handle_error_response(self, request: OAuth2Request | None, error: OAuth2Error) -> Response:
        """Converts an OAuth error to an HTTP response."""
        return self.handle_response(*error())

    def handle_response(
        self, status: int, body: object, headers: Mapping[str, str] | list[tuple[str, str]]
    ) -> Response:
        """Builds a JSON response, an HTML page or a redirect from Authlib's result."""
        headers = dict(headers)
        if "Location" not in headers:
            # With `response_mode=form_post`, the body is HTML.
            kind = JSONResponse if isinstance(body, dict) else Response
            return kind(body, status, headers)
        # Add the parameter `iss`, which prevents mix-up attacks (RFC 9207). Redirect with status
        # 303, so that the browser doesn't post the user's credentials to the OAuth client.
        location = add_params_to_uri(headers["Location"], [("iss", self.issuer)])
        return RedirectResponse(location, 303)

    def send_signal(self, name: str, *args: object, **kwargs: object) -> None:
        """Does nothing: FastAPI has no signals."""


def _random(**_: object) -> str:
    """Generates a random token. `Store.save_token` replaces refresh tokens with Jeton's own."""
    text: str = generate_token(42)
    return text
