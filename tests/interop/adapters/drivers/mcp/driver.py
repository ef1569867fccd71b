"""The MCP SDK for Python, with JetonProvider."""

import asyncio

import page
from harness import hold, serve
from mcp_harness import McpProvider


class WithLoginPage(McpProvider):
    def authorize(self, user, query):
        login_url = super().authorize(user, query).headers["location"]
        return self.send("POST", login_url, headers={"x-user": user})


page.sign_in = lambda request: asyncio.to_thread(hold, request.headers["x-user"])
serve(WithLoginPage(page.server.streamable_http_app()))
