"""An application that is a SAML service provider of a realm. Its messages are unsigned."""

import base64
import secrets
import zlib
from datetime import UTC, datetime
from urllib.parse import urlencode
from xml.etree import ElementTree

from .app import App
from .realm import Realm
from .response import Response

SAML = "urn:oasis:names:tc:SAML:2.0"


class SamlMessage:
    def __init__(self, encoded: str) -> None:
        root = ElementTree.fromstring(base64.b64decode(encoded))
        status, statement = root.find(".//{*}StatusCode"), root.find(".//{*}AuthnStatement")
        self.is_success = status is not None and status.get("Value") == f"{SAML}:status:Success"
        self.user = root.findtext(".//{*}NameID")
        self.session_index = root.findtext(".//{*}SessionIndex")
        if statement is not None:
            self.session_index = statement.get("SessionIndex")


class SamlApp:
    def __init__(self, realm: Realm) -> None:
        self._app = App(realm.site, realm.name, "payroll")
        self._endpoint = f"{realm.url}/protocol/saml"
        attributes = {
            "saml.client.signature": "false",
            "saml.server.signature": "false",
            "saml_assertion_consumer_url_post": self._app.url,
            "saml_single_logout_service_url_post": self._app.url,
        }
        client = {"clientId": self._app.name, "protocol": "saml", "frontchannelLogout": False}
        realm.add_key("rsa")
        realm.admin("POST", "clients", client | {"attributes": attributes})

    def login_url(self) -> str:
        return self._url("AuthnRequest", "")

    def logout_url(self, login: SamlMessage) -> str:
        session = f"<p:SessionIndex>{login.session_index}</p:SessionIndex>"
        return self._url("LogoutRequest", f"<NameID>{login.user}</NameID>{session}")

    def read(self, page: Response) -> SamlMessage:
        """Returns the message that a page makes the browser post to the application."""
        return SamlMessage(page.field("SAMLResponse"))

    def logged_out_sessions(self) -> list[str]:
        return [SamlMessage(it).session_index for it in self._app.received("SAMLRequest")]

    def _url(self, kind: str, content: str) -> str:
        xml = (
            f'<p:{kind} xmlns:p="{SAML}:protocol" xmlns="{SAML}:assertion" Version="2.0" '
            f'ID="_{secrets.token_hex(16)}" IssueInstant="{datetime.now(UTC):%FT%TZ}" '
            f'Destination="{self._endpoint}"><Issuer>{self._app.name}</Issuer>{content}</p:{kind}>'
        )
        request = base64.b64encode(zlib.compress(xml.encode(), wbits=-15))
        return f"{self._endpoint}?{urlencode({'SAMLRequest': request})}"
