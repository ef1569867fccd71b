"""A connection of the Redis protocol that returns answers with their types, as they were sent."""

import socket
from collections.abc import Sequence
from typing import Any

Command = Sequence[object]
# The first byte of an answer, and its content.
Answer = tuple[str, Any]


def encode(command: Command) -> bytes:
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(it), it) for it in words)


class Connection:
    def __init__(self, address: str) -> None:
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout=120)
        self._file = self.socket.makefile("rb")

    def __call__(self, *command: object) -> Answer:
        return self.pipeline([command])[0]

    def pipeline(self, commands: Sequence[Command]) -> list[Answer]:
        self.socket.sendall(b"".join(map(encode, commands)))
        return [self.read() for _ in commands]

    def read(self) -> Answer:
        line = self._file.readline()
        if not line:
            raise ConnectionError("the server has closed the connection")
        kind, rest = chr(line[0]), line[1:-2]
        if kind not in "$*~>%":
            return kind, rest
        if rest == b"-1":
            return kind, None
        if kind == "$":
            return kind, self._file.read(int(rest) + 2)[:-2]
        return kind, [self.read() for _ in range(int(rest) * (2 if kind == "%" else 1))]
