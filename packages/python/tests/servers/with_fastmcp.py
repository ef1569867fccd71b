"""An MCP server whose users log in at another server. FastMCP keeps their logins in Jeton.

Arguments: port, public URL, Jeton endpoint, upstream URL.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

from fastmcp import FastMCP
from fastmcp.server.auth import AccessToken, TokenVerifier
from fastmcp.server.auth.oauth_proxy import OAuthProxy
from fastmcp.server.dependencies import get_access_token

import jeton
from jeton.kv import JetonStore
from jeton.mcp import refresh_once


class Upstream(TokenVerifier):
    """Verifies the tokens of the upstream authorization server, at which users log in."""

    async def verify_token(self, token: str) -> AccessToken | None:
        name = token.removeprefix("upstream-")
        return (
            AccessToken(token=token, client_id=name, scopes=[], subject=name)
            if name != token
            else None
        )


def replica(
    address: str,
    nodes: str,
    upstream: str,
    grace: float = 60.0,
    tenant: str = "acme",
    user: bool | None = None,
    keys: Sequence[bytes] = (b"a key that all replicas share",),
    **more: Any,
) -> FastMCP[None]:
    """Creates one replica of the server."""
    client = jeton.Client(nodes, timeout=60)
    acme = client.tenant(tenant)

    @asynccontextmanager
    async def lifespan(_: object) -> AsyncIterator[None]:
        async with client:
            yield

    auth = OAuthProxy(
        upstream_authorization_endpoint=f"{upstream}/authorize",
        upstream_token_endpoint=f"{upstream}/token",
        upstream_client_id="mcp",
        upstream_client_secret="a secret of the upstream server",
        token_verifier=Upstream(),
        base_url=address,
        client_storage=JetonStore(acme, keys),
        jwt_signing_key=b"another key that all replicas share",  # FastMCP uses bytes as is.
        require_authorization_consent="external",
        **more,
    )

    server: FastMCP[None] = FastMCP(
        "tests", auth=refresh_once(auth, acme, grace=grace, user=user), lifespan=lifespan
    )

    @server.tool
    def who() -> str:
        """Returns the authenticated user."""
        token = get_access_token()
        return token.client_id if token else "nobody"

    return server


if __name__ == "__main__":
    port, *shared = sys.argv[1:]
    replica(*shared).run(
        transport="http", host="127.0.0.1", port=int(port), show_banner=False, stateless_http=True
    )
