"""An application that is an OpenID Connect client of a realm."""

import secrets
from dataclasses import dataclass, replace
from typing import Self
from urllib.parse import parse_qs, urlencode

from .browser import PASSWORD, Browser
from .response import Response, claims
from .site import Site

SECRET = "client-secret"
OFFLINE = "openid offline_access"
# The example of RFC 7636.
VERIFIER = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk"
CHALLENGE = "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM"


@dataclass
class App:
    site: Site
    realm: str
    name: str

    @property
    def url(self) -> str:
        """The application's own address, for redirects and for the back channel."""
        port = self.site.deployment.stage.back_channel.port
        return f"http://127.0.0.1:{port}/{self.realm}/{self.name}"

    def at(self, server: int) -> Self:
        return replace(self, site=self.site.at(server))

    def endpoint(self, name: str, **query: str) -> str:
        url = f"{self.site.deployment.url}/realms/{self.realm}/protocol/openid-connect/{name}"
        return f"{url}?{urlencode(query)}" if query else url

    def post(self, endpoint: str, **form: str) -> Response:
        form |= {"client_id": self.name, "client_secret": SECRET}
        return self.site.send("POST", self.endpoint(endpoint), form=form)

    def grant(self, grant_type: str, **form: str) -> Response:
        return self.post("token", grant_type=grant_type, **form)

    def login_request(self) -> dict[str, str]:
        return {
            "response_type": "code",
            "client_id": self.name,
            "redirect_uri": self.url,
            "scope": "openid",
            "state": secrets.token_hex(),
            "nonce": secrets.token_hex(),
            "code_challenge": CHALLENGE,
            "code_challenge_method": "S256",
        }

    def login_url(self, **query: str) -> str:
        return self.endpoint("auth", **self.login_request() | query)

    def authorize(self, browser: Browser | None = None, **query: str) -> Response:
        """Sends the user to Keycloak, where she enters her password if it asks for it."""
        browser = browser or Browser(self.site)
        response = browser.visit(self.login_url(**query))
        return browser.enter_password(response) if response.page == "login" else response

    def redeem(self, redirect: Response) -> Response:
        proof = {"redirect_uri": self.url, "code_verifier": VERIFIER}
        return self.grant("authorization_code", code=redirect["code"], **proof)

    def log_in(self, browser: Browser | None = None, **query: str) -> Response:
        return self.redeem(self.authorize(browser, **query)).succeeded()

    def log_in_directly(self, user: str = "ada", password: str = PASSWORD) -> Response:
        return self.grant("password", username=user, password=password, scope="openid")

    def recognizes(self, browser: Browser) -> bool:
        """Returns whether the browser gets a code without entering a password."""
        return browser.copy(self.site.server).visit(self.login_url(prompt="none")).has_code

    def refresh(self, tokens: Response) -> Response:
        return self.grant("refresh_token", refresh_token=tokens["refresh_token"])

    def is_active(self, tokens: Response, kind: str = "access_token") -> bool:
        return self.post("token/introspect", token=tokens[kind], token_type_hint=kind)["active"]

    def userinfo(self, tokens: Response) -> Response:
        return self.site.send("GET", self.endpoint("userinfo"), bearer=tokens["access_token"])

    def revoke(self, tokens: Response, kind: str) -> None:
        self.post("revoke", token=tokens[kind]).succeeded()

    def log_out(self, tokens: Response) -> None:
        self.post("logout", refresh_token=tokens["refresh_token"]).succeeded()

    def logout_url(self, tokens: Response) -> str:
        hint = tokens["id_token"]
        return self.endpoint("logout", id_token_hint=hint, post_logout_redirect_uri=self.url)

    def received(self, field: str) -> list[str]:
        """Returns one field of each form that Keycloak has sent to the back channel."""
        calls = self.site.deployment.stage.back_channel.received[f"/{self.realm}/{self.name}"]
        return [parse_qs(call.body)[field][0] for call in calls]

    def logged_out_sids(self) -> list[str]:
        return sorted(claims(token)["sid"] for token in self.received("logout_token"))
