"""A sans-I/O implementation of HTTP/2 (RFC 9113) for a gRPC client.

```text
 open, send ─▶ frames ─▶ out ─▶ (the I/O) ──────────────▶ node
 sink.received ◀─ messages ◀─ receive ◀──────────────────
```

Each call is a stream that delivers events to its `Sink`. Data blocked by flow control is queued in
the stream. Any protocol violation closes the connection, because later frames cannot be trusted.
"""

from __future__ import annotations

import struct
from collections import deque
from dataclasses import dataclass, field

from jeton._transport import hpack
from jeton._transport.failure import Code, Failure
from jeton._wire.codec import WireError

_DATA = 0
_HEADERS = 1
_RST_STREAM = 3
_SETTINGS = 4
_PUSH = 5
_PING = 6
_GOAWAY = 7
_WINDOW_UPDATE = 8
_CONTINUATION = 9
_END_STREAM = _ACK = 1
_END_HEADERS = 4
_PADDED = 8
_PRIORITY = 32

_FRAME_MAX = 16_384
_INITIAL_WINDOW = 65_535
_WINDOW_MAX = (1 << 31) - 1
_RECEIVE_WINDOW = 16 * 1024 * 1024
"""Size of the client's flow control window, in bytes."""
MESSAGE_BYTES_MAX = 8 * 1024 * 1024
"""Largest message that is accepted. Nodes send about one megabyte at most."""

_pack_data_prefix = struct.Struct(">HBHIBI").pack
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_REFUSED = 7
_CANCEL = 8


class Sink:
    """Receives the events of a stream."""

    def began(self) -> None:
        """Called when the node accepts the call."""

    def received(self, message: bytes) -> None:
        """Called for each complete message."""

    def ended(self, failure: Failure | None) -> None:
        """Called when the stream ends. `failure` is None on success."""

    def writable(self) -> None:
        """Called when flow control no longer blocks any queued data."""


@dataclass(slots=True, eq=False, repr=False)
class Stream:
    """The state of one HTTP/2 stream."""

    id: int
    window: int
    sink: Sink
    began: bool = False
    buffer: bytearray = field(default_factory=bytearray)
    """The received part of an incomplete message."""
    bytes_needed: int = 0
    """The number of bytes that `buffer` must hold before the next message can be parsed."""
    pending: deque[tuple[bytes, bool]] = field(default_factory=deque)
    """Chunks blocked by flow control, each with its END_STREAM flag."""
    unacknowledged_bytes: int = 0
    """Bytes received since the last WINDOW_UPDATE."""


class Connection:
    """The state of an HTTP/2 connection. The I/O layer sends and clears `out`."""

    def __init__(self, scheme: str, authority: str, headers: hpack.Headers) -> None:
        # Set ENABLE_PUSH (2) to 0, and INITIAL_WINDOW_SIZE (4) to the receive window.
        settings = struct.pack(">HIHI", 2, 0, 4, _RECEIVE_WINDOW)
        self.out = bytearray(_PREFACE)
        self._write_frame(_SETTINGS, 0, 0, settings)
        self._write_frame(
            _WINDOW_UPDATE, 0, 0, struct.pack(">I", _RECEIVE_WINDOW - _INITIAL_WINDOW)
        )
        self.goaway_reason = ""
        """The reason from the node's GOAWAY frame, or empty if none was received."""
        self.pinged = False
        """Whether a ping is unanswered."""
        self._scheme = scheme.encode()
        self._authority = authority.encode()
        self._own_headers = headers
        self._streams: dict[int, Stream] = {}
        self._next_stream_id = 1
        self._window = _INITIAL_WINDOW
        self._initial_window = _INITIAL_WINDOW
        self._unacknowledged_bytes = 0
        self._partial_frame = b""
        self._decoder = hpack.Decoder()
        self._block: tuple[int, int, bytearray] | None = None

    def open(self, path: str, sink: Sink, timeout: float | None = None) -> Stream:
        """Opens a stream, and queues its request headers."""
        stream = Stream(self._next_stream_id, self._initial_window, sink)
        self._next_stream_id += 2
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
        self._write_frame(_HEADERS, _END_HEADERS, stream.id, hpack.encode(headers))
        return stream

    def send(self, stream: Stream, message: bytes) -> None:
        """Queues a message, subject to flow control."""
        size = len(message) + 5
        if not stream.pending and size <= min(stream.window, self._window, _FRAME_MAX):
            stream.window -= size
            self._window -= size
            # Write the HTTP/2 frame header (length, type, flags, stream ID), and then the gRPC
            # message prefix (compression flag, length).
            self.out += _pack_data_prefix(size >> 8, size & 255, 0, stream.id, 0, size - 5)
            self.out += message
            return
        stream.pending.append((b"\x00" + len(message).to_bytes(4, "big") + message, False))
        self._send_pending(stream)

    def finish(self, stream: Stream) -> None:
        """Half-closes the stream."""
        stream.pending.append((b"", True))
        self._send_pending(stream)

    def cancel(self, stream: Stream) -> None:
        """Cancels a call. Its sink receives nothing more."""
        if self._streams.pop(stream.id, None) is not None:
            self._write_frame(_RST_STREAM, 0, stream.id, struct.pack(">I", _CANCEL))

    def ping(self) -> None:
        """Queues a PING frame."""
        self.pinged = True
        self._write_frame(_PING, 0, 0, b"jeton/py")

    def receive(self, data: bytes) -> None:
        """Processes received bytes. Raises `WireError` on a protocol violation."""
        if self._partial_frame:
            data = self._partial_frame + data
        offset = 0
        end = len(data)

        # A frame header has 9 bytes: length (3), type (1), flags (1) and stream ID (4).
        while end - offset >= 9:
            size = data[offset] << 16 | data[offset + 1] << 8 | data[offset + 2]
            stop = offset + 9 + size
            if size > _FRAME_MAX:
                raise WireError("oversized frame: the peer may not speak HTTP/2")
            if stop > end:
                break

            stream = int.from_bytes(data[offset + 5 : offset + 9], "big") & _WINDOW_MAX
            if data[offset + 3] == _DATA and self._block is None:
                self._handle_data(data[offset + 4], stream, data[offset + 9 : stop])
            else:
                self._handle_frame(
                    data[offset + 3], data[offset + 4], stream, data[offset + 9 : stop]
                )
            offset = stop
        self._partial_frame = data[offset:]

    def close(self, reason: Failure) -> None:
        """Fails all streams after the connection has closed."""
        streams = self._streams
        self._streams = {}
        for stream in streams.values():
            stream.sink.ended(reason)

    def _write_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        self.out += len(payload).to_bytes(3, "big")
        self.out += bytes((kind, flags))
        self.out += stream.to_bytes(4, "big")
        self.out += payload

    def _handle_frame(self, kind: int, flags: int, id: int, payload: bytes) -> None:
        if self._block is not None and kind != _CONTINUATION:
            raise WireError("headers are interrupted")
        if kind == _HEADERS:
            self._block = (id, flags, bytearray(_unpadded(flags, payload)))
            self._handle_headers(flags)
        elif kind == _CONTINUATION:
            if self._block is None or self._block[0] != id:
                raise WireError("a continuation of headers has no beginning")
            self._block[2].extend(payload)
            self._handle_headers(flags)
        elif kind == _SETTINGS and not flags & _ACK:
            self._handle_settings(payload)
        elif kind == _PING:
            self.pinged &= not flags & _ACK
            if not flags & _ACK:
                self._write_frame(_PING, _ACK, 0, payload)
        elif kind == _WINDOW_UPDATE:
            self._handle_window_update(id, _read_uint32(payload) & _WINDOW_MAX)
        elif kind == _RST_STREAM:
            code = _read_uint32(payload)
            message = f"the node reset the stream (HTTP/2 error {code})"
            self._end(id, Failure(Code.UNAVAILABLE, message, not_executed=code == _REFUSED))
        elif kind == _GOAWAY:
            self._handle_goaway(payload)
        elif kind == _PUSH:
            raise WireError("the node sent an unrequested push")

    def _handle_data(self, flags: int, id: int, payload: bytes) -> None:
        size = len(payload)
        self._unacknowledged_bytes += size
        if self._unacknowledged_bytes > _RECEIVE_WINDOW // 2:
            self._write_frame(_WINDOW_UPDATE, 0, 0, struct.pack(">I", self._unacknowledged_bytes))
            self._unacknowledged_bytes = 0

        stream = self._streams.get(id)
        if stream is None:
            return

        stream.unacknowledged_bytes += size
        if stream.unacknowledged_bytes > _RECEIVE_WINDOW // 2:
            self._write_frame(_WINDOW_UPDATE, 0, id, struct.pack(">I", stream.unacknowledged_bytes))
            stream.unacknowledged_bytes = 0
        if flags & _PADDED:
            payload = _unpadded(_PADDED, payload)
        if stream.buffer:
            stream.buffer += payload
            payload = b"" if len(stream.buffer) < stream.bytes_needed else bytes(stream.buffer)

        if payload:
            self._deliver_messages(stream, payload)
        if flags & _END_STREAM:
            self._end(id, Failure(Code.UNAVAILABLE, "the call ended without a status"))

    @staticmethod
    def _deliver_messages(stream: Stream, data: bytes) -> None:
        """Delivers complete messages to the sink, and buffers the remainder."""
        offset = 0
        end = len(data)

        # A gRPC message has a 5-byte prefix: compression flag (1) and length (4).
        bytes_needed = 5
        while end - offset >= 5:
            length = int.from_bytes(data[offset + 1 : offset + 5], "big")
            if data[offset] or length > MESSAGE_BYTES_MAX:
                raise WireError("a message is compressed, or too large")
            stop = offset + 5 + length
            if stop > end:
                bytes_needed = 5 + length
                break
            stream.sink.received(data[offset + 5 : stop])
            offset = stop

        if offset < end or stream.buffer:
            stream.buffer = bytearray(data[offset:])
            stream.bytes_needed = bytes_needed

    def _handle_headers(self, flags: int) -> None:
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
            self._end(id, Failure.from_headers(headers))
        elif not stream.began:
            status = dict(headers).get(b":status", b"")
            if status.startswith(b"1"):
                return
            if status != b"200":
                self.cancel(stream)
                stream.sink.ended(Failure.from_headers(headers))
                return
            stream.began = True
            stream.sink.began()

    def _end(self, id: int, failure: Failure | None) -> None:
        stream = self._streams.pop(id, None)
        if stream is not None:
            stream.sink.ended(failure)

    def _handle_settings(self, payload: bytes) -> None:
        if len(payload) % 6:
            raise WireError("settings are truncated")
        for key, value in struct.iter_unpack(">HI", payload):
            # The client uses only the setting INITIAL_WINDOW_SIZE (4). A new value also changes the
            # flow control windows of the streams that are already open.
            if key == 4:
                if value > _WINDOW_MAX:
                    raise WireError("a window is too large")
                for stream in self._streams.values():
                    stream.window += value - self._initial_window
                self._initial_window = value
        self._write_frame(_SETTINGS, _ACK, 0, b"")
        self._resume_streams()

    def _handle_window_update(self, id: int, more: int) -> None:
        if id == 0:
            self._window += more
        elif id in self._streams:
            self._streams[id].window += more
        self._resume_streams()

    def _resume_streams(self) -> None:
        """Resumes blocked streams after a window update."""
        for stream in [stream for stream in self._streams.values() if stream.pending]:
            self._send_pending(stream)
            if not stream.pending:
                stream.sink.writable()

    def _send_pending(self, stream: Stream) -> None:
        """Sends as much queued data as the flow control windows allow."""
        while stream.pending:
            data, is_end = stream.pending[0]
            capacity = min(stream.window, self._window, _FRAME_MAX)
            if data and capacity <= 0:
                return

            part = data[:capacity] if data else b""
            rest = data[capacity:] if data else b""
            stream.window -= len(part)
            self._window -= len(part)
            self._write_frame(_DATA, _END_STREAM if is_end else 0, stream.id, part)
            if rest:
                stream.pending[0] = (rest, is_end)
            else:
                stream.pending.popleft()

    def _handle_goaway(self, payload: bytes) -> None:
        last_accepted_stream_id = _read_uint32(payload[:4]) & _WINDOW_MAX
        message = payload[8:].decode("utf-8", "replace")
        self.goaway_reason = f"the node accepts no more calls{': ' if message else ''}{message}"
        for id in [id for id in self._streams if id > last_accepted_stream_id]:
            self._end(id, Failure(Code.UNAVAILABLE, self.goaway_reason, not_executed=True))


def _read_uint32(payload: bytes) -> int:
    if len(payload) < 4:
        raise WireError("a frame is truncated")
    return int.from_bytes(payload[:4], "big")


def _unpadded(flags: int, payload: bytes) -> bytes:
    begin = end = 0
    if flags & _PADDED:
        begin = 1
        end = payload[0] if payload else 0
    if flags & _PRIORITY:
        begin += 5
    if begin + end > len(payload):
        raise WireError("a frame has more padding than bytes")
    return payload[begin : len(payload) - end]
