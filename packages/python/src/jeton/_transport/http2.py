"""HTTP/2 (RFC 9113) as a gRPC client speaks it: bytes in, bytes out, no I/O and no clock.

```text
 open, send ─▶ frames ─▶ out ─▶ (the I/O) ──────────────▶ node
 sink.received ◀─ messages ◀─ receive ◀──────────────────
```

Each call is a stream, and passes what it receives to its `Sink`. What a busy peer doesn't accept
yet waits in the stream. A peer that breaks the protocol ends the connection, since nothing that
follows could be trusted.
"""

from __future__ import annotations

import struct
from collections import deque
from dataclasses import dataclass, field

from jeton._transport import hpack
from jeton._transport.failure import Code, Failure
from jeton._wire.codec import WireError

_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _PUSH, _PING, _GOAWAY, _WINDOW, _CONTINUATION = (
    0, 1, 3, 4, 5, 6, 7, 8, 9,
)  # fmt: skip
_END_STREAM = _ACK = 1
_END_HEADERS = 4
_PADDED = 8
_PRIORITY = 32

_FRAME_MAX = 16_384
_WINDOW_FIRST = 65_535
_WINDOW_MAX = (1 << 31) - 1
_OWN_WINDOW = 16 * 1024 * 1024
"""How much a node may send before the client confirms it."""
MESSAGE_BYTES_MAX = 8 * 1024 * 1024
"""Largest message that is accepted. Nodes send about one megabyte at most."""

_HEADERS_OF_BOTH = struct.Struct(">HBHIBI").pack
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_REFUSED = 7
_CANCEL = 8


class Sink:
    """Receives what a call returns."""

    def began(self) -> None:
        """The node has accepted the call."""

    def received(self, message: bytes) -> None:
        """A message."""

    def ended(self, failure: Failure | None) -> None:
        """Nothing more will come; `None`: all went well."""

    def writable(self) -> None:
        """Everything that was sent has left."""


@dataclass(slots=True, eq=False, repr=False)
class Stream:
    """One call."""

    id: int
    window: int
    sink: Sink
    began: bool = False
    buffer: bytearray = field(default_factory=bytearray)
    """What came of a message that isn't whole yet."""
    wanted: int = 0
    """How many bytes that has to have."""
    pending: deque[tuple[bytes, bool]] = field(default_factory=deque)
    """What the peer has no room for yet, and whether it is the end."""
    taken: int = 0
    """Bytes received since the last confirmation."""


class Connection:
    """One connection. The I/O sends `out`, and empties it."""

    def __init__(self, scheme: str, authority: str, headers: hpack.Headers) -> None:
        settings = struct.pack(">HIHI", 2, 0, 4, _OWN_WINDOW)
        self.out = bytearray(_PREFACE)
        self._frame(_SETTINGS, 0, 0, settings)
        self._frame(_WINDOW, 0, 0, struct.pack(">I", _OWN_WINDOW - _WINDOW_FIRST))
        self.leaving = ""
        """Why the node takes no new calls, if it doesn't."""
        self.pinged = False
        """Whether a ping is unanswered."""
        self._scheme = scheme.encode()
        self._authority = authority.encode()
        self._own_headers = headers
        self._streams: dict[int, Stream] = {}
        self._next = 1
        self._window = _WINDOW_FIRST
        self._first_window = _WINDOW_FIRST
        self._taken = 0
        self._rest = b""
        self._decoder = hpack.Decoder()
        self._block: tuple[int, int, bytearray] | None = None

    def open(self, path: str, sink: Sink, timeout: float | None = None) -> Stream:
        """Begins a call."""
        stream = Stream(self._next, self._first_window, sink)
        self._next += 2
        self._streams[stream.id] = stream
        headers = [
            (b":method", b"POST"),
            (b":scheme", self._scheme),
            (b":path", path.encode()),
            (b":authority", self._authority),
            (b"te", b"trailers"),
            (b"content-type", b"application/grpc"),
            *self._own_headers,
        ]
        if timeout is not None:
            headers.append((b"grpc-timeout", b"%dm" % max(1, min(int(timeout * 1000), 99_999_999))))
        self._frame(_HEADERS, _END_HEADERS, stream.id, hpack.encode(headers))
        return stream

    def send(self, stream: Stream, message: bytes) -> None:
        """Sends a message, at once or when the peer has room."""
        size = len(message) + 5
        if not stream.pending and size <= min(stream.window, self._window, _FRAME_MAX):
            stream.window -= size
            self._window -= size
            # A frame's header: length, kind, flags, stream. A message's: not compressed, length.
            self.out += _HEADERS_OF_BOTH(size >> 8, size & 255, 0, stream.id, 0, size - 5)
            self.out += message
            return
        stream.pending.append((b"\x00" + len(message).to_bytes(4, "big") + message, False))
        self._pump(stream)

    def finish(self, stream: Stream) -> None:
        """Ends the requests: no message will follow."""
        stream.pending.append((b"", True))
        self._pump(stream)

    def cancel(self, stream: Stream) -> None:
        """Cancels a call. Its sink receives nothing more."""
        if self._streams.pop(stream.id, None) is not None:
            self._frame(_RST_STREAM, 0, stream.id, struct.pack(">I", _CANCEL))

    def ping(self) -> None:
        """Asks for a sign of life."""
        self.pinged = True
        self._frame(_PING, 0, 0, b"jeton/py")

    def receive(self, data: bytes) -> None:
        """Takes in what came.

        Raises `WireError` if it makes no sense.
        """
        if self._rest:
            data = self._rest + data
        at, end = 0, len(data)
        while end - at >= 9:
            size = data[at] << 16 | data[at + 1] << 8 | data[at + 2]
            stop = at + 9 + size
            if size > _FRAME_MAX:
                raise WireError("this is no HTTP/2, or it breaks the protocol")
            if stop > end:
                break
            stream = int.from_bytes(data[at + 5 : at + 9], "big") & _WINDOW_MAX
            if data[at + 3] == _DATA and self._block is None:
                self._data(data[at + 4], stream, data[at + 9 : stop])
            else:
                self._take(data[at + 3], data[at + 4], stream, data[at + 9 : stop])
            at = stop
        self._rest = data[at:]

    def close(self, why: Failure) -> None:
        """Ends all calls, since the connection is over."""
        streams, self._streams = self._streams, {}
        for stream in streams.values():
            stream.sink.ended(why)

    def _frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        self.out += len(payload).to_bytes(3, "big")
        self.out += bytes((kind, flags))
        self.out += stream.to_bytes(4, "big")
        self.out += payload

    def _take(self, kind: int, flags: int, id: int, payload: bytes) -> None:
        if self._block is not None and kind != _CONTINUATION:
            raise WireError("headers are interrupted")
        if kind == _HEADERS:
            self._block = (id, flags, bytearray(_unpadded(flags, payload)))
            self._headers(flags)
        elif kind == _CONTINUATION:
            if self._block is None or self._block[0] != id:
                raise WireError("a continuation of headers has no beginning")
            self._block[2].extend(payload)
            self._headers(flags)
        elif kind == _SETTINGS and not flags & _ACK:
            self._settings(payload)
        elif kind == _PING:
            self.pinged &= not flags & _ACK
            if not flags & _ACK:
                self._frame(_PING, _ACK, 0, payload)
        elif kind == _WINDOW:
            self._grow(id, _number(payload) & _WINDOW_MAX)
        elif kind == _RST_STREAM:
            code = _number(payload)
            words = f"the node has cut the call off (HTTP/2 error {code})"
            self._end(id, Failure(Code.UNAVAILABLE, words, not_executed=code == _REFUSED))
        elif kind == _GOAWAY:
            self._go_away(payload)
        elif kind == _PUSH:
            raise WireError("the node sent an unrequested push")

    def _data(self, flags: int, id: int, payload: bytes) -> None:
        size = len(payload)
        self._taken += size
        if self._taken > _OWN_WINDOW // 2:
            self._frame(_WINDOW, 0, 0, struct.pack(">I", self._taken))
            self._taken = 0
        stream = self._streams.get(id)
        if stream is None:
            return
        stream.taken += size
        if stream.taken > _OWN_WINDOW // 2:
            self._frame(_WINDOW, 0, id, struct.pack(">I", stream.taken))
            stream.taken = 0
        if flags & _PADDED:
            payload = _unpadded(_PADDED, payload)
        if stream.buffer:
            stream.buffer += payload
            payload = b"" if len(stream.buffer) < stream.wanted else bytes(stream.buffer)
        if payload:
            self._messages(stream, payload)
        if flags & _END_STREAM:
            self._end(id, Failure(Code.UNAVAILABLE, "the call ended without a status"))

    @staticmethod
    def _messages(stream: Stream, data: bytes) -> None:
        """Passes on all whole messages, and keeps the rest."""
        at, end, wanted = 0, len(data), 5
        while end - at >= 5:
            length = int.from_bytes(data[at + 1 : at + 5], "big")
            if data[at] or length > MESSAGE_BYTES_MAX:
                raise WireError("a message is compressed, or too large")
            stop = at + 5 + length
            if stop > end:
                wanted = 5 + length
                break
            stream.sink.received(data[at + 5 : stop])
            at = stop
        if at < end or stream.buffer:
            stream.buffer, stream.wanted = bytearray(data[at:]), wanted

    def _headers(self, flags: int) -> None:
        assert self._block is not None
        id, first_flags, block = self._block
        if len(block) > hpack.HEADER_BYTES_MAX:
            raise WireError("headers are too large")
        if not flags & _END_HEADERS:
            return
        self._block = None
        headers = self._decoder.decode(bytes(block))
        stream = self._streams.get(id)
        if stream is None:
            return
        if first_flags & _END_STREAM:
            self._end(id, Failure.of_headers(headers))
        elif not stream.began:
            status = dict(headers).get(b":status", b"")
            if status.startswith(b"1"):
                return
            if status != b"200":
                self.cancel(stream)
                stream.sink.ended(Failure.of_headers(headers))
                return
            stream.began = True
            stream.sink.began()

    def _end(self, id: int, failure: Failure | None) -> None:
        stream = self._streams.pop(id, None)
        if stream is not None:
            stream.sink.ended(failure)

    def _settings(self, payload: bytes) -> None:
        if len(payload) % 6:
            raise WireError("settings are cut off")
        for key, value in struct.iter_unpack(">HI", payload):
            if key == 4:
                if value > _WINDOW_MAX:
                    raise WireError("a window is too large")
                for stream in self._streams.values():
                    stream.window += value - self._first_window
                self._first_window = value
        self._frame(_SETTINGS, _ACK, 0, b"")
        self._go_on()

    def _grow(self, id: int, more: int) -> None:
        if id == 0:
            self._window += more
        elif id in self._streams:
            self._streams[id].window += more
        self._go_on()

    def _go_on(self) -> None:
        """The peer may have room for what waits."""
        for stream in [stream for stream in self._streams.values() if stream.pending]:
            self._pump(stream)
            if not stream.pending:
                stream.sink.writable()

    def _pump(self, stream: Stream) -> None:
        """Sends what waits, as far as the peer has room."""
        while stream.pending:
            data, is_end = stream.pending[0]
            room = min(stream.window, self._window, _FRAME_MAX)
            if data and room <= 0:
                return
            part, rest = data[:room] if data else b"", data[room:] if data else b""
            stream.window -= len(part)
            self._window -= len(part)
            self._frame(_DATA, _END_STREAM if is_end else 0, stream.id, part)
            if rest:
                stream.pending[0] = (rest, is_end)
            else:
                stream.pending.popleft()

    def _go_away(self, payload: bytes) -> None:
        last = _number(payload[:4]) & _WINDOW_MAX
        words = payload[8:].decode("utf-8", "replace")
        self.leaving = f"the node takes no more calls{': ' if words else ''}{words}"
        for id in [id for id in self._streams if id > last]:
            self._end(id, Failure(Code.UNAVAILABLE, self.leaving, not_executed=True))


def _number(payload: bytes) -> int:
    if len(payload) < 4:
        raise WireError("a frame is cut off")
    return int.from_bytes(payload[:4], "big")


def _unpadded(flags: int, payload: bytes) -> bytes:
    begin = end = 0
    if flags & _PADDED:
        begin, end = 1, payload[0] if payload else 0
    if flags & _PRIORITY:
        begin += 5
    if begin + end > len(payload):
        raise WireError("a frame has more padding than bytes")
    return payload[begin : len(payload) - end]
