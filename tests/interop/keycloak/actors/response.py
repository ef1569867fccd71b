"""A response of Keycloak, read as JSON, as a redirect or as a page."""

import base64
import html
import json
import re
from dataclasses import dataclass
from email.message import Message
from typing import Any, Self
from urllib.parse import parse_qsl, urlsplit

OK = "200"
REFUSED = "400 invalid_grant"


class Unexpected(Exception):
    """The story can't continue with this response."""


@dataclass(repr=False)
class Response:
    status: int
    headers: Message
    text: str

    @property
    def json(self) -> Any:
        return json.loads(self.text) if self.text.startswith(("{", "[")) else {}

    @property
    def outcome(self) -> str:
        """The status, and the OAuth error if there is one."""
        error = self.json.get("error") or self.parameters.get("error")
        return f"{self.status} {error}" if error else str(self.status)

    @property
    def location(self) -> str:
        return self.headers.get("Location", "")

    @property
    def parameters(self) -> dict[str, str]:
        return dict(parse_qsl(urlsplit(self.location).query))

    @property
    def has_code(self) -> bool:
        return "code" in self.parameters

    @property
    def page(self) -> str:
        """The name of the page's template, such as "login" or "error"."""
        return "".join(re.findall(r'data-page-id="login-([^"]+)"', self.text))

    @property
    def sid(self) -> str:
        return claims(self["access_token"])["sid"]

    def __getitem__(self, name: str) -> Any:
        """Returns a field of the JSON object, or a parameter of the redirect."""
        fields = self.json or self.parameters
        if name not in fields:
            raise Unexpected(f"no {name} in {self}")
        return fields[name]

    def find(self, pattern: str) -> str:
        if found := re.search(pattern, self.text, re.IGNORECASE):
            return html.unescape(found[1])
        raise Unexpected(f"no {pattern} in {self}")

    def link(self, part: str) -> str:
        return self.find(rf'<a [^>]*href="([^"]*{part}[^"]*)"')

    def field(self, name: str) -> str:
        return self.find(rf'name="{name}" value="([^"]*)"')

    def succeeded(self) -> Self:
        if self.status >= 300:
            raise Unexpected(str(self))
        return self

    def __repr__(self) -> str:
        words = re.sub(r"(?s)<(head|script)\b.*?</\1>|<[^>]*>", " ", self.text).split()
        return " ".join([str(self.status), self.location, *words])[:300]


def claims(jwt: str) -> dict[str, Any]:
    _, payload, _ = jwt.split(".")
    return json.loads(base64.urlsafe_b64decode(payload + "=" * (-len(payload) % 4)))
