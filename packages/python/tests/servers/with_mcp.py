"""An MCP server that is its own authorization server, and keeps everything in Jeton.

Arguments: port, public URL, Jeton endpoint. The tests in conformance/adapters/providers also run
this server, and set the environment variables TENANT and LIFETIME_S.
"""

from __future__ import annotations

import os
import sys

from mcp.server import MCPServer
from mcp.server.auth.middleware.auth_context import get_access_token
from mcp.server.auth.settings import AuthSettings, ClientRegistrationOptions, RevocationOptions
from pydantic import AnyHttpUrl
from starlette.requests import Request
from starlette.responses import JSONResponse, RedirectResponse, Response

import jeton
from jeton.mcp import JetonProvider

port, address, node = sys.argv[1:]
lifetime = int(os.environ.get("LIFETIME_S", 3600))
provider = JetonProvider(
    jeton.Client(node, only_endpoints=True).tenant(os.environ.get("TENANT", "acme")),
    "a key that all replicas share",
    login_url=f"{address}/login",
    client_idle=lifetime,
    access_lifetime=lifetime,
    refresh_lifetime=lifetime,
    refresh_idle=lifetime,
)
server = MCPServer(
    "tests",
    auth_server_provider=provider,
    auth=AuthSettings(
        issuer_url=AnyHttpUrl(address),
        resource_server_url=AnyHttpUrl(f"{address}/mcp"),
        validate_token_resource=True,
        client_registration_options=ClientRegistrationOptions(
            enabled=True, default_scopes=["read", "write"]
        ),
        revocation_options=RevocationOptions(enabled=True),
        required_scopes=["read"],
    ),
)


@server.custom_route("/login", methods=["GET"])
async def login(request: Request) -> Response:
    """Signs in the user named in the query string, and approves all scopes."""
    name = request.query_params["request"]
    user = request.query_params.get("user")
    requested = await provider.login_request(name)
    # Imitate an application whose database has numeric user IDs.
    subject = int(user) if user and user.isdecimal() else user
    back = await provider.approve(name, subject) if subject else await provider.deny(name)
    if requested is None or back is None:
        return JSONResponse({"error": "this login is over"}, 410)
    return RedirectResponse(back, 302, {"x-asks": f"{requested.client_name}: {requested.scopes}"})


@server.custom_route("/me", methods=["GET"])
async def me(request: Request) -> Response:
    """Returns the authenticated user."""
    token = await provider.load_access_token(request.headers["authorization"].split()[1])
    return JSONResponse({"sub": token.subject}) if token else Response(status_code=401)


@server.tool()
def who() -> str:
    """Returns the authenticated user."""
    token = get_access_token()
    return f"{token.subject} with {token.scopes}" if token else "nobody"


server.run("streamable-http", host="127.0.0.1", port=int(port), stateless_http=True)
