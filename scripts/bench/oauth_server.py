"""An authorization server on Authlib and Flask that keeps its refresh tokens in Jeton.

For scripts/bench/oauth: one client, refresh tokens only, access tokens signed with RS256. A refresh
costs two calls: the rotation, and a lookup of the family's owner.
"""

import base64
import hashlib
import json
import os
import secrets
import time
from collections.abc import Collection
from typing import Any, cast

import urllib3
from authlib.integrations.flask_oauth2 import AuthorizationServer
from authlib.jose import JsonWebKey, jwt
from authlib.oauth2.rfc6749 import ClientMixin, InvalidGrantError, TokenMixin, grants
from authlib.oauth2.rfc6750 import BearerTokenGenerator
from flask import Flask, Response, g

CLIENT = "web"
SECRET = os.environ["OAUTH_CLIENT_SECRET"]
KEY = JsonWebKey.generate_key("RSA", 2048, is_private=True)
ACCESS_TOKEN_S = 300
NODES = urllib3.PoolManager(maxsize=64)


def ask(operation: str, **fields: object) -> dict[str, Any]:
    """Calls a Jeton operation and returns its response."""
    url = f"http://{os.environ['JETON_ENDPOINT']}/v1/{operation}"
    body = {"tenant": "bench"} | fields
    answer = NODES.request("POST", url, json=body, timeout=10.0, retries=False)
    if answer.status != 200:
        raise RuntimeError(f"{operation}: {answer.status} {answer.data.decode()}")
    result: dict[str, Any] = json.loads(answer.data)
    return result


def digest(token: str) -> str:
    """Returns the token's digest, which is all that Jeton receives."""
    return base64.b64encode(hashlib.sha256(token.encode()).digest()[:16]).decode()


def name() -> dict[str, str]:
    """Returns a new request ID, which makes retries idempotent."""
    return {"id": base64.b64encode(secrets.token_bytes(16)).decode()}


class Client(ClientMixin):
    """The benchmark's only OAuth client."""

    def get_client_id(self) -> str:
        return CLIENT

    def get_allowed_scope(self, scope: Collection[str] | str) -> str:
        return scope if isinstance(scope, str) else " ".join(scope)

    def check_client_secret(self, client_secret: str) -> bool:
        return secrets.compare_digest(client_secret, SECRET)

    def check_endpoint_auth_method(self, method: str, endpoint: str) -> bool:
        return method == "client_secret_basic"

    def check_grant_type(self, grant_type: str) -> bool:
        return grant_type == "refresh_token"


class Credential(TokenMixin):
    """A refresh token that was just exchanged for its successor."""

    def __init__(self, subject: str, successor: str) -> None:
        self.subject = subject
        self.successor = successor

    def check_client(self, client: Client) -> bool:
        return client.get_client_id() == CLIENT

    def get_scope(self) -> str:
        return "openid"


class RefreshToken(grants.RefreshTokenGrant):
    """A grant that rotates the token first, so that a spent token is rejected early."""

    INCLUDE_NEW_REFRESH_TOKEN = True

    def authenticate_refresh_token(self, refresh_token: str) -> Credential:
        successor = secrets.token_urlsafe(32)
        answer = ask(
            "TokenService/Rotate",
            request=name(),
            token={"opaqueDigest": digest(refresh_token)},
            successor={"secretDigest": digest(successor)},
            client=CLIENT,
            losers="LOSERS_ADOPT",
        )
        issued = answer.get("rotated") or answer.get("adopted")
        if issued is None:
            raise InvalidGrantError
        found = ask(
            "TokenService/GetFamily",
            familyId=issued["familyId"],
            consistency={"atLeastPosition": answer["position"]},
        )
        g.successor = successor
        return Credential(found["family"]["subject"], successor)

    def authenticate_user(self, refresh_token: Credential) -> str:
        return refresh_token.subject

    def revoke_old_credential(self, refresh_token: TokenMixin) -> None:
        """Does nothing, because the rotation has already spent the token."""


def access_token(*, client: ClientMixin, grant_type: str, user: str, scope: str) -> str:
    """A JWT (RFC 9068) that services check by themselves."""
    now = int(time.time())
    claims = {
        "iss": "https://auth.example",
        "sub": user,
        "client_id": client.get_client_id(),
        "scope": scope,
        "iat": now,
        "exp": now + ACCESS_TOKEN_S,
        "jti": secrets.token_hex(16),
    }
    signed: bytes = jwt.encode({"alg": "RS256", "typ": "at+jwt"}, claims, KEY)
    return signed.decode()


app = Flask(__name__)
server = AuthorizationServer(
    app,
    query_client=lambda client_id: Client() if client_id == CLIENT else None,
    save_token=lambda token, request: None,
)
server.register_grant(RefreshToken)
server.register_token_generator(
    "default",
    BearerTokenGenerator(
        access_token,
        refresh_token_generator=lambda **of: g.successor,
        expires_generator=lambda client, grant_type: ACCESS_TOKEN_S,
    ),
)


@app.post("/token")
def issue() -> Response:
    """Serves the token endpoint (RFC 6749, section 6)."""
    return cast(Response, server.create_token_response())
