"""The token endpoint of another server, whose tokens a vault keeps."""

import asyncio
import contextlib
import json
import re

from .stories import Json


class Upstream:
    """Responds to its first refresh with `a2` and `r2`, to the next with `a3` and `r3`, and so on."""

    def __init__(self) -> None:
        self.url = ""
        # The refresh token of each request, or "none".
        self.presented: list[str] = []
        self._issued = 1
        self._status = 200
        self._members: Json = {}
        self._may_respond = asyncio.Event()
        self._may_respond.set()

    async def start(self) -> "Upstream":
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.url = f"http://127.0.0.1:{self._server.sockets[0].getsockname()[1]}/token"
        return self

    def behave(self, step: Json) -> None:
        self._status, self._members = step.get("status", 200), step.get("members", {})
        (self._may_respond.clear if step.get("hold") else self._may_respond.set)()

    def stop(self) -> None:
        self._may_respond.set()
        self._server.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, EOFError, asyncio.CancelledError):
            head = await reader.readuntil(b"\r\n\r\n")
            length = re.search(rb"(?i)content-length: *(\d+)", head)
            token = json.loads(await reader.readexactly(int(length[1]) if length else 0))
            self.presented.append("none" if (it := token.get("refresh_token")) is None else it)
            self._issued += self._status == 200
            tokens = {"access_token": f"a{self._issued}", "refresh_token": f"r{self._issued}"}
            await self._may_respond.wait()
            members = {**tokens, "expires_in": 3600, **self._members}
            body = json.dumps({name: it for name, it in members.items() if it != "absent"})
            fields = f"content-type: application/json\r\ncontent-length: {len(body)}"
            head = f"HTTP/1.1 {self._status} -\r\n{fields}\r\nconnection: close\r\n\r\n".encode()
            writer.write(head + body.encode())
        writer.close()
