"""What an authorization server's or resource server's OAuth library does with a node.

Run by tests/interop/oauth/check. Authlib speaks RFC 7009 and RFC 7662 here, unchanged.
"""

import json
import os
import subprocess
import time
from pathlib import Path

from authlib.integrations.requests_client import OAuth2Session
from authlib.jose import JsonWebKey, jwt

# Authlib wants TLS otherwise; this is a node on loopback.
os.environ["AUTHLIB_INSECURE_TRANSPORT"] = "1"
BASE = f"http://{os.environ['JETON_ENDPOINTS']}"
INACTIVE = {"active": False}


def jeton(*args):
    """A command of the jeton binary, as JSON."""
    command = [os.environ["JETON"], *args, "-o", "json"]
    return json.loads(subprocess.run(command, check=True, capture_output=True, text=True).stdout)


def session(secret, method, name="dev"):
    """A client that authenticates in this way."""
    return OAuth2Session(
        name,
        secret,
        token_endpoint_auth_method=method,
        revocation_endpoint_auth_method=method,
    )


def introspect(client, token, path="/oauth2/introspect"):
    answer = client.introspect_token(f"{BASE}{path}", token=token, token_type_hint="refresh_token")
    assert answer.status_code == 200, (answer.status_code, answer.text)
    assert answer.headers["Cache-Control"] == "no-store"
    assert token not in answer.text
    return answer.json()


def revoke(client, token, path="/oauth2/revoke"):
    answer = client.revoke_token(f"{BASE}{path}", token=token, token_type_hint="refresh_token")
    assert (answer.status_code, answer.text) == (200, ""), (answer.status_code, answer.text)


def access_token(jti, key=None):
    """An access token as RFC 9068 has it, signed by an authorization server."""
    key = key or JsonWebKey.import_key(json.loads(Path(os.environ["PRIVATE_KEY"]).read_text()))
    now = int(time.time())
    claims = {"iss": "https://auth", "aud": "https://api", "sub": "alice", "client_id": "web"}
    claims |= {"jti": jti, "iat": now, "exp": now + 600}
    alg = "RS256" if key.kty == "RSA" else "ES256"
    return jwt.encode({"alg": alg, "typ": "at+jwt", "kid": key.kid}, claims, key).decode()


for method in ("client_secret_basic", "client_secret_post"):
    client = session(os.environ["SECRET"], method)
    token = jeton("token", "create", "--subject", "alice", "--client", "web")["token"]
    claims = introspect(client, token)
    assert claims["active"] is True and claims["token_type"] == "refresh_token", claims
    assert (claims["sub"], claims["client_id"]) == ("alice", "web"), claims
    assert claims["iat"] < claims["exp"], claims

    rotated = jeton("token", "rotate", "--client", "web", token)["token"]
    assert introspect(client, token) == INACTIVE, "a spent token is not active"
    assert introspect(client, rotated, "/t/default/oauth2/introspect")["jeton_generation"] == "1"

    # A spent token revokes its family, as any genuine one does; a retry succeeds.
    revoke(client, token)
    assert introspect(client, rotated) == INACTIVE
    revoke(client, rotated, "/t/default/oauth2/revoke")
    revoke(client, "never-issued")
    assert introspect(client, "never-issued") == INACTIVE

    signed = access_token(method)
    assert introspect(client, signed)["sub"] == "alice"
    revoke(client, signed)
    assert introspect(client, signed) == INACTIVE

    stranger = session("guessed", method)
    answer = stranger.revoke_token(f"{BASE}/oauth2/revoke", token=rotated)
    assert answer.status_code == 401, (answer.status_code, answer.text)
    assert answer.json()["error"] == "invalid_client"
    assert answer.headers["WWW-Authenticate"].startswith("Basic ")

# An app has no secret, and revokes its own tokens by its name.
app, owner = session(None, "none", "dev-app"), session(os.environ["SECRET"], "client_secret_post")
for client, lives in (("dev-app", False), ("web", True)):
    token = jeton("token", "create", "--subject", "alice", "--client", client)["token"]
    answer = app.revoke_token(f"{BASE}/oauth2/revoke", token=token)
    assert answer.status_code == (400 if lives else 200), (answer.status_code, answer.text)
    assert introspect(owner, token)["active"] is lives

# A resource server gets answers about access tokens for itself, and about nothing else.
api = session(os.environ["SECRET"], "client_secret_basic", "dev-api")
assert introspect(api, token) == INACTIVE, "a refresh token is no access token"
for audience, active in (("https://api", True), ("https://mail", False)):
    opaque = f"{audience}/0123456789abcdef0123456789abcdef"
    value = json.dumps({"client_id": "web", "aud": audience, "cnf": {"jkt": "thumbprint"}})
    jeton("record", "put", "access_token", opaque, "--value", value, "--lifetime", "1m")
    claims = introspect(api, opaque)
    assert claims["active"] is active, claims
    assert not active or claims["token_type"] == "DPoP", claims

foreign = access_token("f", JsonWebKey.generate_key("EC", "P-256", {"kid": "?"}, is_private=True))
answer = owner.revoke_token(f"{BASE}/oauth2/revoke", token=foreign)
assert (answer.status_code, answer.json()["error"]) == (400, "unsupported_token_type"), answer.text

print("Authlib introspects and revokes, authenticated in both ways")
