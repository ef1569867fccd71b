"""The servers that Keycloak calls: the applications' back channels and a mail server."""

import email
import email.policy
import threading
from collections import defaultdict
from http.server import BaseHTTPRequestHandler
from socketserver import StreamRequestHandler, ThreadingTCPServer
from typing import NamedTuple


class Call(NamedTuple):
    authorization: str
    body: str


class BackChannel(BaseHTTPRequestHandler):
    """Records each call under its path."""

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        self.server.received[self.path].append(Call(self.headers.get("Authorization", ""), body))
        self.send_response(201 if self.path == "/ciba" else 200)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Suppresses the access log."""


class Smtp(StreamRequestHandler):
    """Records the text of each mail under its recipient."""

    def handle(self) -> None:
        self._reply(220)
        while (verb := self.rfile.readline()[:4]) not in (b"QUIT", b""):
            if verb == b"DATA":
                self._reply(354)
                self._receive()
            self._reply(250)
        self._reply(221)

    def _receive(self) -> None:
        content = b""
        while (line := self.rfile.readline()) not in (b".\r\n", b""):
            content += line.removeprefix(b".")
        mail = email.message_from_bytes(content, policy=email.policy.default)
        self.server.received[str(mail["To"])].append(mail.get_body(["plain"]).get_content())

    def _reply(self, code: int) -> None:
        self.wfile.write(b"%d mock\r\n" % code)


class Mock(ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128

    def __init__(self, handler: type[StreamRequestHandler]) -> None:
        super().__init__(("127.0.0.1", 0), handler)
        self.port = self.server_address[1]
        self.received: dict[str, list] = defaultdict(list)
        threading.Thread(target=self.serve_forever, daemon=True).start()
