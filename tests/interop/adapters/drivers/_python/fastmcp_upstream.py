"""A local stand-in for GitHub. Its codes and tokens begin with the user's name."""

import json
import secrets
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

from fastmcp.server.auth import AccessToken, TokenVerifier
from fastmcp.server.auth.oauth_proxy import OAuthProxy


class TokenEndpoint(BaseHTTPRequestHandler):
    def do_POST(self):
        form = dict(parse_qsl(self.rfile.read(int(self.headers["content-length"])).decode()))
        user = (form.get("code") or form["refresh_token"]).partition(":")[0]
        tokens = {
            name: f"{user}:{secrets.token_hex()}" for name in ("access_token", "refresh_token")
        }
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(tokens | {"token_type": "Bearer", "expires_in": 3600}).encode())


class Verifier(TokenVerifier):
    async def verify_token(self, token):
        user = token.partition(":")[0]
        return AccessToken(
            token=token, client_id=user, scopes=[], subject=user, claims={"sub": user}
        )


class GitHubProvider(OAuthProxy):
    def __init__(self, client_id, client_secret, **options):
        server = ThreadingHTTPServer(("127.0.0.1", 0), TokenEndpoint)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        super().__init__(
            upstream_authorization_endpoint=f"{url}/authorize",
            upstream_token_endpoint=f"{url}/token",
            upstream_client_id=client_id,
            upstream_client_secret=client_secret,
            token_verifier=Verifier(),
            require_authorization_consent="external",
            **options,
        )
