"""Sends requests to the transmitter, with failover between its nodes."""

import json
import socket
import ssl
from collections import deque
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import Any
from urllib.parse import urlsplit

TIMEOUT_S = 45
"""For an answer: a poll is answered after 30 s if nothing happens."""
GONE_AFTER_S = 10
"""A node that is silent for so long, not even its system answering, is taken for gone."""


class UnavailableError(Exception):
    """A transient failure. A retry may succeed, later or on another node."""


class RefusedError(Exception):
    """A permanent failure. Every node would reject the same request."""


class Nodes:
    """The node addresses of one transmitter.

    The transmitter's metadata names a single host. Every request uses that host name, as if it
    resolved to all of these addresses.
    """

    def __init__(self, addresses: list[str], authorization: str | None) -> None:
        self._addresses = deque(addresses)
        self._authorization = authorization

    def call(self, method: str, url: str, body: object = None) -> Any:
        """Sends a request to one node. After a failure, the next call uses the next node."""
        address = self._addresses[0] if self._addresses else urlsplit(url).netloc
        headers = {"Accept": "application/json"}
        if self._authorization:
            headers["Authorization"] = self._authorization
        if body is not None:
            headers["Content-Type"] = "application/json"
        try:
            connection = connect(url, address)
            try:
                path = url.split(urlsplit(url).netloc, 1)[1]
                text = None if body is None else json.dumps(body)
                connection.request(method, path, text, headers)
                response = connection.getresponse()
                status, said = response.status, response.read()
            finally:
                connection.close()
        except (OSError, HTTPException) as error:
            self._addresses.rotate(-1)
            raise UnavailableError(f"{address}: {error!r}") from error
        if status >= 500 or status in (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS):
            self._addresses.rotate(-1)
            raise UnavailableError(f"{address} answers {status}: {said[:200]!r}")
        if status >= 300:
            raise RefusedError(f"{method} {url}: {status}, {said[:200]!r}")
        return json.loads(said) if said else None


def connect(url: str, address: str) -> HTTPConnection:
    """Returns a connection for `url` that goes to `address` instead of the URL's host."""
    wanted = urlsplit(url)
    host, port = wanted.hostname or "", wanted.port or (443 if wanted.scheme == "https" else 80)
    node = urlsplit(f"//{address}")
    at = socket.create_connection((node.hostname or host, node.port or port), GONE_AFTER_S)
    at.settimeout(TIMEOUT_S)
    at.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    at.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, GONE_AFTER_S // 2)
    at.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
    at.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, GONE_AFTER_S // 2)
    if wanted.scheme == "https":
        at = ssl.create_default_context().wrap_socket(at, server_hostname=host)
    connection = HTTPConnection(host, port)
    connection.sock = at
    return connection
