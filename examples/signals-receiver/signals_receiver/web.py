"""The HTTP endpoints for token status queries and pushed events (RFC 8935)."""

import json
from hmac import compare_digest
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

from .nodes import UnavailableError
from .store import Store
from .stream import Stream
from .tokens import InvalidError, Subject

BODY_BYTES_MAX = 64 * 1024
CLAIMS = {
    "sub": "user",
    "sid": "session",
    "client_id": "application",
    "device": "device",
    "jti": "token",
}
"""What an access token says, and what events call that."""


class Server(ThreadingHTTPServer):
    """The HTTP server, which runs until the process exits."""

    daemon_threads = True

    def __init__(
        self, address: tuple[str, int], store: Store, stream: Stream, authorization: str | None
    ) -> None:
        super().__init__(address, Handler)
        self.store = store
        self.stream = stream
        self.authorization = authorization
        """What the transmitter shows. None: nobody pushes."""


class Handler(BaseHTTPRequestHandler):
    """Handles the requests of one connection."""

    server: Server
    protocol_version = "HTTP/1.1"
    timeout = 60
    wbufsize = -1  # An answer goes in one piece.

    def do_GET(self) -> None:
        """Serves `/active?sub=…&sid=…&iat=…`, which reports whether a token is still active."""
        asked = urlsplit(self.path)
        claims = dict(parse_qsl(asked.query))
        if asked.path != "/active":
            return self._answer(HTTPStatus.NOT_FOUND)
        issued_at = claims.pop("iat", "0")
        if not claims or not claims.keys() <= CLAIMS.keys() or not issued_at.isdecimal():
            what = f"ask with some of {', '.join(CLAIMS)}, and with iat in seconds"
            return self._answer(HTTPStatus.BAD_REQUEST, {"error": what})
        if not self.server.stream.is_current:
            return self._answer(HTTPStatus.SERVICE_UNAVAILABLE, {"error": "it is catching up"})
        subject = Subject(**{CLAIMS[name]: value for name, value in claims.items()})
        active = self.server.store.is_active(subject, int(issued_at))
        return self._answer(HTTPStatus.OK, {"active": active})

    def do_POST(self) -> None:
        """Serves `/events`, which receives a token pushed by the transmitter."""
        length = self.headers.get("Content-Length", "")
        if not length.isdecimal() or int(length) > BODY_BYTES_MAX:
            self.close_connection = True
            return self._answer(HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
        token = self.rfile.read(int(length)).decode("ascii", "replace")
        wanted, shown = self.server.authorization, self.headers.get("Authorization", "")
        if self.path != "/events" or wanted is None:
            return self._answer(HTTPStatus.NOT_FOUND)
        if not compare_digest(wanted.encode(), shown.encode()):
            return self._answer(HTTPStatus.UNAUTHORIZED)
        try:
            self.server.stream.keep([self.server.stream.read(token)])
        except InvalidError as error:
            content = {"err": error.code, "description": str(error)}
            return self._answer(HTTPStatus.BAD_REQUEST, content)
        except UnavailableError:
            return self._answer(HTTPStatus.SERVICE_UNAVAILABLE)
        return self._answer(HTTPStatus.ACCEPTED)

    def _answer(self, status: HTTPStatus, content: object = None) -> None:
        body = b"" if content is None else json.dumps(content).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Suppresses the access log."""
