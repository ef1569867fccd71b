"""Routes a story's requests to the servers of a deployment, like a load balancer."""

import json
from contextlib import closing
from dataclasses import dataclass, field, replace
from http.client import HTTPConnection
from typing import Self
from urllib.parse import urlencode

from servers.deployment import Deployment

from .response import Response, Unexpected

REQUEST_TIMEOUT_S = 180


@dataclass
class Site:
    deployment: Deployment
    server: int = 0
    server_errors: list[str] = field(default_factory=list)
    # The loopback address from which the requests come.
    source: str = "127.0.0.1"

    def at(self, server: int) -> Self:
        return replace(self, server=server)

    def send(
        self,
        method: str,
        url: str,
        *,
        form: dict[str, str] | None = None,
        document: object = None,
        bearer: str = "",
        cookies: str | None = None,
    ) -> Response:
        path = url.removeprefix(self.deployment.url)
        if not path.startswith("/"):
            raise Unexpected(f"{url} is not an address of this Keycloak")
        headers, body = {"Accept": "application/json"}, None
        if cookies is not None:
            headers = {"Accept": "text/html,*/*", "Cookie": cookies}
        if bearer:
            headers["Authorization"] = f"Bearer {bearer}"
        if form is not None:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
            body = urlencode(form)
        elif document is not None:
            headers["Content-Type"] = "application/json"
            body = json.dumps(document)
        port = self.deployment.ports[self.server].http
        response = self._request(port, method, path, body, headers)
        if response.status >= 500:
            self.server_errors.append(f"{method} {path.partition('?')[0]}: {response}")
        return response

    def readiness(self) -> str:
        port = self.deployment.ports[self.server].management
        return self._request(port, "GET", "/health/ready", None, {})["status"]

    def _request(
        self, port: int, method: str, path: str, body: str | None, headers: dict
    ) -> Response:
        connection = HTTPConnection("127.0.0.1", port, REQUEST_TIMEOUT_S, (self.source, 0))
        with closing(connection):
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read().decode())
