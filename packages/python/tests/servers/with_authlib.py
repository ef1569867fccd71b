"""An OAuth server, built with Flask and Authlib, that stores its tokens in Jeton.

Arguments: port, Jeton endpoints. The tests in conformance/adapters/providers also run this server,
and set the environment variables TENANT and LIFETIME_S.
"""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass
from typing import Any

from authlib.integrations.flask_oauth2 import AuthorizationServer, ResourceProtector, current_token
from authlib.oauth2 import OAuth2Error
from authlib.oauth2.rfc6749 import ClientMixin, grants
from authlib.oauth2.rfc7636 import CodeChallenge
from authlib.oidc.core import UserInfo
from flask import Flask, Response, jsonify, request

from jeton.authlib import (
    AuthorizationCodeGrant,
    BearerTokenValidator,
    ClientAssertion,
    DeviceAuthorizationEndpoint,
    DeviceCodeGrant,
    IntrospectionEndpoint,
    OpenIDCode,
    RefreshTokenGrant,
    RevocationEndpoint,
    Store,
)
from jeton.sync import Client as Jeton

os.environ["AUTHLIB_INSECURE_TRANSPORT"] = "1"
KEY = {"kty": "oct", "k": "a2V5IG9mIHRlc3RzLCBrZXkgb2YgdGVzdHMsIGtleSBvZiB0ZXN0cw"}


@dataclass
class User:
    id: str | int


@dataclass
class Client(ClientMixin):
    id: str
    secret: str

    def get_client_id(self) -> str:
        return self.id

    def get_default_redirect_uri(self) -> str:
        return "http://127.0.0.1:1/back"

    def get_allowed_scope(self, scope: str | None) -> str:
        return scope or ""

    def check_redirect_uri(self, redirect_uri: str) -> bool:
        return redirect_uri == self.get_default_redirect_uri()

    def check_client_secret(self, client_secret: str) -> bool:
        return client_secret == self.secret

    def check_endpoint_auth_method(self, method: str, endpoint: str) -> bool:
        return method in ("client_secret_basic" if self.secret else "none", "client_assertion_jwt")

    def check_response_type(self, response_type: str) -> bool:
        return True

    def check_grant_type(self, grant_type: str) -> bool:
        return self.id != "brief" or grant_type != "refresh_token"


CLIENTS = {
    name: Client(name, secret)
    for name, secret in {"web": "s", "brief": "s", "app": "", "other": ""}.items()
}
LIFETIME_S = int(os.environ.get("LIFETIME_S", 3600))


def load_user(name: str) -> User:
    """Accepts any user. Numeric IDs become integers, as in many databases."""
    return User(int(name) if name.isdecimal() else name)


port, *nodes = sys.argv[1:]
app = Flask("tests")
app.config["OAUTH2_REFRESH_TOKEN_GENERATOR"] = True
app.config["OAUTH2_TOKEN_EXPIRES_IN"] = {"authorization_code": LIFETIME_S}
store = Store(
    Jeton(nodes, only_endpoints=True).tenant(os.environ.get("TENANT", "acme")),
    load_user=load_user,
    pepper=b"known to all processes",
    refresh_lifetime=LIFETIME_S,
    refresh_idle=LIFETIME_S,
)


class PasswordGrant(grants.ResourceOwnerPasswordCredentialsGrant):
    def authenticate_user(self, username: str, password: str) -> User | None:
        return load_user(username) if password == "right" else None


class IdTokens(OpenIDCode):
    def resolve_client_private_key(self, client: Any) -> dict[str, str]:
        return KEY

    def get_client_algorithm(self, client: Any) -> str:
        return "HS256"

    def get_client_claims(self, client: Any) -> dict[str, str]:
        return {"iss": "http://127.0.0.1:1"}

    def generate_user_info(self, user: User, scope: str) -> UserInfo:
        return UserInfo(sub=str(user.id))


class Assertions(ClientAssertion):
    def get_audiences(self) -> list[str]:
        return ["http://127.0.0.1:1"]

    def resolve_client_public_key(self, client: Client) -> dict[str, str]:
        return KEY


class ClientCredentials(grants.ClientCredentialsGrant):
    TOKEN_ENDPOINT_AUTH_METHODS = ["client_secret_basic", "client_assertion_jwt"]


class Devices(DeviceAuthorizationEndpoint):
    def get_verification_uri(self) -> str:
        return "http://127.0.0.1:1/device"


class Introspection(IntrospectionEndpoint):
    def check_permission(self, token: Any, client: Any, request: Any) -> bool:
        return True


server = AuthorizationServer(app, query_client=CLIENTS.get, save_token=store.save_token)
extensions = [CodeChallenge(required=True), store.bind(IdTokens)()]
server.register_grant(store.bind(AuthorizationCodeGrant), extensions)
server.register_grant(store.bind(RefreshTokenGrant))
server.register_grant(store.bind(DeviceCodeGrant))
server.register_client_auth_method("client_assertion_jwt", store.bind(Assertions)())
server.register_grant(ClientCredentials)
server.register_grant(grants.ImplicitGrant)
server.register_grant(PasswordGrant)
server.register_endpoint(store.bind(RevocationEndpoint))
server.register_endpoint(store.bind(Introspection))
server.register_endpoint(store.bind(Devices))
protected = ResourceProtector()
protected.register_token_validator(BearerTokenValidator(store))


@app.get("/authorize")
def authorize() -> Response:
    """Approves every authorization request."""
    user = load_user(request.args["user"])
    try:
        grant = server.get_consent_grant(end_user=user)
    except OAuth2Error as error:
        return server.handle_error_response(server.create_oauth2_request(None), error)
    return server.create_authorization_response(grant_user=user, grant=grant)


@app.post("/token")
def token() -> Response:
    return server.create_token_response()


@app.post("/device")
def device() -> Response:
    return server.create_endpoint_response(Devices.ENDPOINT_NAME)


@app.post("/answer")
def answer() -> Response:
    """Records a user's decision on a device request."""
    form = request.form
    requested = store.device_request(form["user_code"])
    is_known = store.answer_device(
        form["user_code"], load_user(form["user"]), approved=form["approved"] == "yes"
    )
    return jsonify(asked=requested, known=is_known)


@app.post("/revoke")
def revoke() -> Response:
    return server.create_endpoint_response("revocation")


@app.post("/introspect")
def introspect() -> Response:
    return server.create_endpoint_response("introspection")


@app.get("/me")
@protected("profile")
def me() -> Response:
    return jsonify(sub=current_token.get_user().id)


app.run("127.0.0.1", int(port), threaded=True)
