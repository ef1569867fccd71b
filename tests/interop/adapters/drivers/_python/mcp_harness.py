"""What the drivers of the MCP SDK and of FastMCP share."""

import logging
from typing import ClassVar

from harness import REDIRECT_URI, AsgiTransport, Provider
from starlette.responses import JSONResponse, Response

# The frameworks would log every request.
logging.disable(logging.INFO)


async def me(request):
    """Returns the user whom the SDK's middleware has authenticated."""
    if not request.user.is_authenticated:
        return Response(status_code=401)
    return JSONResponse({"user": request.user.access_token.subject})


class McpProvider(Provider):
    """An MCP server, at which the driver registers as a public OAuth client."""

    url = "https://mcp.example.com"
    protected_path = "/me"
    credentials = None
    parameters: ClassVar = {"resource": f"{url}/mcp"}

    def __init__(self, app):
        app.add_route("/me", me)
        super().__init__(AsgiTransport(app))
        client = {"redirect_uris": [REDIRECT_URI], "token_endpoint_auth_method": "none"}
        self.client_id = self.send("POST", "/register", json=client).json()["client_id"]
