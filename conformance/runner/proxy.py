"""A TCP proxy in front of a node. It forwards raw bytes, so it works with every protocol."""

import asyncio
import contextlib
import itertools
from asyncio import StreamReader, StreamWriter
from collections.abc import Iterator

BAD_GATEWAY = (
    b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 11\r\nconnection: close\r\n\r\nBad Gateway"
)
MODES = ("pass", "hold", "drop", "cut", "502")


class Proxy:
    """See the step `proxy` in README.md for the modes."""

    def __init__(self, node: str) -> None:
        self.address = ""
        self.mode = "pass"
        self._delays_s: Iterator[float] = iter(())
        self.node = node
        self._writers: set[StreamWriter] = set()

    async def start(self) -> "Proxy":
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.address = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    def switch(self, mode: str) -> None:
        assert mode in MODES, mode
        # A connection that has lost bytes can't continue.
        if mode in ("cut", "502") or self.mode != "pass":
            for writer in self._writers:
                writer.transport.abort()
        self.mode = mode

    def delay(self, seconds: float, nth: int | None) -> None:
        """Delays all responses from now on, or only the nth."""
        self._delays_s = iter([0.0] * (nth - 1) + [seconds]) if nth else itertools.repeat(seconds)

    def stop(self) -> None:
        self.switch("cut")
        self._server.close()

    async def _serve(self, reader: StreamReader, writer: StreamWriter) -> None:
        writers = {writer}
        self._writers |= writers
        with contextlib.suppress(OSError, asyncio.CancelledError):
            if self.mode == "502":
                await reader.read(1 << 16)
                writer.write(BAD_GATEWAY)
            elif self.mode != "cut":
                from_node, to_node = await asyncio.open_connection(*self.node.split(":"))
                writers.add(to_node)
                await asyncio.gather(
                    self._copy(reader, to_node, ("pass", "hold")),
                    self._copy(from_node, writer, ("pass",), is_delayed=True),
                )
        self._writers -= writers
        for it in writers:
            it.close()

    async def _copy(
        self,
        reader: StreamReader,
        writer: StreamWriter,
        modes: tuple[str, ...],
        is_delayed: bool = False,
    ) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                if is_delayed and (seconds := next(self._delays_s, 0)):
                    await asyncio.sleep(seconds)
                if self.mode in modes:
                    writer.write(data)
                    await writer.drain()
        writer.close()
