"""FastMCP's OAuth proxy."""

import os

import httpx
import page
from fastmcp.server.auth.oauth_proxy import proxy
from harness import hold, serve
from mcp_harness import McpProvider


class WithUpstream(McpProvider):
    def authorize(self, user, query):
        upstream_url = httpx.URL(super().authorize(user, query).headers["location"])
        # The upstream provider checks the credentials, and redirects the browser to the proxy.
        callback = {"code": hold(user), "state": upstream_url.params["state"]}
        return self.send("GET", "/auth/callback", params=callback)


# FastMCP has no option for its own grace of a minute.
proxy._REFRESH_REUSE_GRACE_SECONDS = int(os.environ["GRACE_S"])
serve(WithUpstream(page.server.http_app()))
