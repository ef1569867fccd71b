"""HTTP/2 framing, including cases that real nodes rarely produce."""

from __future__ import annotations

import struct

import pytest

from jeton._transport import hpack
from jeton._transport.failure import Failure
from jeton._transport.http2 import Connection
from jeton._wire.codec import WireError

DATA = 0
HEADERS = 1
RESET = 3
SETTINGS = 4
PING = 6
GOAWAY = 7
WINDOW = 8
CONTINUATION = 9
OK = hpack.encode([(b":status", b"200"), (b"content-type", b"application/grpc")])


class RecordingSink:
    """A sink that records all events."""

    def __init__(self) -> None:
        self.all: list[object] = []

    def began(self) -> None:
        self.all.append("began")

    def received(self, message: bytes) -> None:
        self.all.append(message)

    def writable(self) -> None:
        self.all.append("writable")

    def ended(self, failure: Failure | None) -> None:
        self.all.append(failure)


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload


def message(data: bytes) -> bytes:
    return b"\0" + len(data).to_bytes(4, "big") + data


def connection_with_stream() -> tuple[Connection, RecordingSink]:
    connection = Connection("http", "a:1", [])
    sink = RecordingSink()
    connection.open("/x", sink)
    connection.out.clear()
    return connection, sink


@pytest.mark.parametrize("size", [1, 2, 3, 7, 11, 64, 10_000])
def test_fragmented_messages_are_reassembled(size: int) -> None:
    """Splits messages across reads and padded frames at arbitrary offsets."""
    sent = [b"", b"one", bytes(300), b"two" * 50]
    whole = b"".join(map(message, sent))
    connection, sink = connection_with_stream()
    # The flags are END_STREAM (1), END_HEADERS (4) and PADDED (8).
    data = frame(HEADERS, 4, 1, OK)
    for at in range(0, len(whole), 13):
        data += frame(DATA, 8, 1, b"\2" + whole[at : at + 13] + b"\0\0")
    trailers = hpack.encode([(b"grpc-status", b"0")])
    data += frame(HEADERS, 1, 1, trailers[:3]) + frame(CONTINUATION, 4, 1, trailers[3:])
    for at in range(0, len(data), size):
        connection.receive(data[at : at + size])
    assert sink.all == ["began", *sent, None]


def test_flow_control_delays_sending() -> None:
    connection, sink = connection_with_stream()
    stream = next(iter(connection._streams.values()))
    connection.send(stream, bytes(100_000))
    connection.send(stream, b"later")
    assert len(connection.out) < 66_000 and stream.pending

    connection.receive(frame(WINDOW, 0, 0, struct.pack(">I", 1 << 20)))
    assert stream.pending and sink.all == []
    connection.receive(frame(SETTINGS, 0, 0, struct.pack(">HI", 4, 1 << 20)))
    assert not stream.pending and sink.all == ["writable"]

    body = b""
    data = bytes(connection.out)
    while data:
        size = int.from_bytes(data[:3], "big")
        assert size <= 16_384
        body += data[9 : 9 + size] if data[3] == DATA else b""
        data = data[9 + size :]
    assert body == message(bytes(100_000)) + message(b"later")


def test_goaway_marks_streams_above_its_last_stream_id_as_not_executed() -> None:
    connection, first = connection_with_stream()
    second = RecordingSink()
    connection.open("/y", second)
    connection.receive(frame(GOAWAY, 0, 0, struct.pack(">II", 1, 0) + b"bye"))
    assert first.all == [] and connection.goaway_reason == "the node accepts no more calls: bye"
    (failure,) = second.all
    assert isinstance(failure, Failure) and failure.not_executed
    connection.receive(frame(RESET, 0, 1, struct.pack(">I", 8)))
    (failure,) = first.all
    assert isinstance(failure, Failure) and not failure.not_executed


def test_proxy_error_status_fails_the_call() -> None:
    connection, sink = connection_with_stream()
    connection.receive(frame(HEADERS, 4, 1, hpack.encode([(b":status", b"503")])))
    (failure,) = sink.all
    assert isinstance(failure, Failure) and "HTTP status 503" in failure.message


@pytest.mark.parametrize(
    "data",
    [
        b"HTTP/1.1 400 Bad Request\r\n\r\n",
        frame(DATA, 8, 1, b"\xff"),
        frame(DATA, 0, 1, b"\1\0\0\0\0"),
        frame(DATA, 0, 1, b"\0\xff\xff\xff\xff"),
        frame(HEADERS, 4, 1, b"\xff"),
        frame(HEADERS, 0, 1, OK) + frame(PING, 0, 0, bytes(8)),
        frame(CONTINUATION, 4, 1, OK),
        frame(SETTINGS, 0, 0, b"\0"),
        frame(WINDOW, 0, 0, b""),
        frame(5, 0, 1, b""),
    ],
)
def test_protocol_violation_raises_wire_error(data: bytes) -> None:
    connection, _ = connection_with_stream()
    with pytest.raises(WireError):
        connection.receive(data)


def test_rfc_7541_examples_are_decoded() -> None:
    """Decodes the examples of appendix C.6, which use Huffman coding and table eviction."""
    decoder = hpack.Decoder()
    first = decoder.decode(
        bytes.fromhex(
            "3fe101"  # Set the dynamic table's size to 256 bytes.
            "488264025885aec3771a4b6196d07abe941054d444a8200595040b8166e082a62d1bff"
            "6e919d29ad171863c78f0b97c8e9ae82ae43d3"
        )
    )

    date = b"Mon, 21 Oct 2013 20:13:21 GMT"
    assert first == [
        (b":status", b"302"),
        (b"cache-control", b"private"),
        (b"date", date),
        (b"location", b"https://www.example.com"),
    ]
    assert decoder.decode(bytes.fromhex("4883640effc1c0bf")) == [(b":status", b"307"), *first[1:]]


def test_request_headers_are_never_logged(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG")
    Connection("http", "a:1", [(b"authorization", b"Bearer key")]).open("/x", RecordingSink())
    assert not caplog.records
