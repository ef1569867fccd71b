"""An OAuth client, and its user's browser."""

import base64
import hashlib
import json
import secrets
from dataclasses import dataclass
from http.client import HTTPConnection
from urllib.parse import parse_qs, urlencode, urljoin, urlsplit

from runner.stories import Json

REDIRECT_URI = "http://127.0.0.1:1/back"
VERIFIERS = {"right": "r" * 50, "wrong": "w" * 50}


class Failed(Exception):
    """The provider did not do what the table expects."""


@dataclass(frozen=True)
class Response:
    status: int
    text: str
    location: str
    cookies: dict[str, str]

    @property
    def body(self) -> Json:
        return json.loads(self.text) if self.text.startswith("{") else {}

    @property
    def outcome(self) -> str:
        """The outcome's name, as defined in README.md."""
        if self.status >= 500:
            return "server_error"
        if self.status == 200:
            return "tokens" if "access_token" in self.body else "active" if self.body else "ok"
        return str(self.body.get("error", self.status))


def send(url: str, headers: dict[str, str], body: str | None = None) -> Response:
    """Sends one request, and follows no redirect."""
    parts = urlsplit(url)
    connection = HTTPConnection(parts.netloc, timeout=60)
    try:
        target = f"{parts.path}?{parts.query}".removesuffix("?")
        connection.request("GET" if body is None else "POST", target, body, headers)
        response = connection.getresponse()
        pairs = (it.split(";")[0] for it in response.headers.get_all("set-cookie", []))
        cookies = dict(it.split("=", 1) for it in pairs)
        location = response.headers.get("location", "")
        return Response(response.status, response.read().decode(), location, cookies)
    finally:
        connection.close()


def post(url: str, form: dict[str, str]) -> Response:
    kind = "application/x-www-form-urlencoded"
    return send(url, {"content-type": kind, "accept": "application/json"}, urlencode(form))


def register(url: str) -> str:
    """Registers a public client, and returns its id."""
    client = {"redirect_uris": [REDIRECT_URI], "token_endpoint_auth_method": "none"}
    response = send(url, {"content-type": "application/json"}, json.dumps(client))
    if response.status != 201:
        raise Failed(f"no client was registered: {response.status} {response.text}")
    return str(response.body["client_id"])


def authorize(url: str, parameters: dict[str, str], user: str) -> str:
    """Follows the redirects of a login, submits `user` at each page, and returns the code."""
    digest = hashlib.sha256(VERIFIERS["right"].encode()).digest()
    query = {
        "response_type": "code",
        "redirect_uri": REDIRECT_URI,
        "state": secrets.token_urlsafe(),
        "code_challenge": base64.urlsafe_b64encode(digest).rstrip(b"=").decode(),
        "code_challenge_method": "S256",
    }
    url = f"{url}?{urlencode(query | parameters)}"
    origin = urljoin(url, "/")
    cookies: dict[str, str] = {}
    for _ in range(10):
        cookie = "; ".join(f"{name}={value}" for name, value in cookies.items())
        response = send(f"{url}{'&' if '?' in url else '?'}user={user}", {"cookie": cookie})
        cookies |= response.cookies
        url = urljoin(url, response.location)
        if not response.location or not url.startswith(origin):
            break
    codes = parse_qs(urlsplit(url).query).get("code")
    if not codes:
        raise Failed(f"the login ended without a code, at {url}: {response.status} {response.text}")
    return codes[0]
