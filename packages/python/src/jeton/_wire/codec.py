"""The subset of the protobuf wire format that the generated messages need.

Unknown fields are skipped. Malformed input raises `WireError`.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from jeton.errors import encoded, invalid, mistyped

Q = TypeVar("Q", bound="Message")
R = TypeVar("R", bound="Message")


class WireError(ValueError):
    """Received bytes are not valid protobuf or HTTP/2."""


class WireEnum(enum.IntEnum):
    """A protobuf enum. Unknown values decode as `UNSPECIFIED`."""

    @classmethod
    def _missing_(cls, value: object) -> WireEnum | None:
        return cls(0) if value != 0 else None

    def __str__(self) -> str:
        return self.name


class Message:
    """The base class of generated messages, with one slot per field."""

    __slots__: tuple[str, ...] = ()

    def encode(self) -> bytes:
        """Serializes the message. Only messages that the client sends implement this method."""
        raise NotImplementedError


class Operation(Generic[Q, R]):
    """Describes one API operation, such as `Rotate`: its protobuf field and response decoder."""

    __slots__ = ("decode", "key", "name", "named")

    def __init__(self, name: str, number: int, decode: Callable[[bytes], R], named: bool) -> None:
        self.name = name
        """The operation's name in the .proto file."""
        self.key = varint(number << 3 | 2)
        """The protobuf key (field number and wire type) that identifies the operation."""
        self.decode = decode
        """Decodes the operation's response."""
        self.named = named
        """Whether the operation is a write.

        A write carries a request ID, and the time that has passed since its first attempt.
        """


def varint(number: int) -> bytes:
    """Encodes an unsigned integer as a varint."""
    if number < 128:
        return _ONE_BYTE_VARINTS[number]
    out = bytearray()
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    out.append(number)
    return bytes(out)


_ONE_BYTE_VARINTS = [bytes([number]) for number in range(128)]
_UINT64_MAX = (1 << 64) - 1


def put_number(out: bytearray, tag: bytes, value: int, field: str) -> None:
    """Appends an unsigned integer field."""
    try:
        if not 0 <= value <= _UINT64_MAX:
            raise invalid(field, "is negative or too large: pass a whole number from 0")
        out += tag + varint(value)
    except TypeError:
        raise mistyped(field, value, "an int") from None


def put_signed(out: bytearray, tag: bytes, value: int, field: str) -> None:
    """Appends a signed integer field in two's complement."""
    put_number(out, tag, value & _UINT64_MAX, field)


def put_bytes(out: bytearray, tag: bytes, value: bytes, field: str = "value") -> None:
    """Appends a length-delimited field."""
    try:
        out += tag + varint(len(value))
        out += value
    except TypeError:
        raise mistyped(field, value, "bytes") from None


def put_text(out: bytearray, tag: bytes, value: str, field: str) -> None:
    """Appends a string field."""
    put_bytes(out, tag, encoded(value, field))


def put_entry(out: bytearray, tag: bytes, name: str, value: str, field: str) -> None:
    """Appends a map entry."""
    entry = bytearray()
    put_text(entry, b"\x0a", name, field)
    put_text(entry, b"\x12", value, field)
    put_bytes(out, tag, bytes(entry))


def put_packed(out: bytearray, tag: bytes, values: list[int]) -> None:
    """Appends a packed repeated integer field."""
    put_bytes(out, tag, b"".join(map(varint, values)))


def put_pair(pairs: dict[str, str], data: bytes) -> None:
    """Decodes a map entry into `pairs`."""
    name = value = ""
    for key, part in fields(data):
        if key == 10:
            name = text(part)
        elif key == 18:
            value = text(part)
    pairs[name] = value


def packed(data: bytes) -> list[int]:
    """Decodes a packed repeated integer field."""
    numbers = []
    offset = 0
    while offset < len(data):
        number, offset = read_varint(data, offset)
        numbers.append(number)
    return numbers


def text(data: bytes) -> str:
    """Decodes a UTF-8 string."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise WireError("a string is not valid UTF-8") from None


def read_varint(data: bytes, offset: int) -> tuple[int, int]:
    """Decodes a varint, and returns its value and the offset after it."""
    number = shift = 0
    while True:
        if offset >= len(data):
            raise WireError("the message is truncated")
        byte = data[offset]
        offset += 1
        number |= (byte & 127) << shift
        if byte < 128:
            return number & _UINT64_MAX, offset
        shift += 7
        if shift > 63:
            raise WireError("a number has more than ten bytes")


def fields(data: bytes) -> list[tuple[int, Any]]:
    """Returns a message's fields as (key, value) pairs, in wire order.

    The key combines the field number and wire type. Varints become `int`, and other values `bytes`.
    """
    decoded: list[tuple[int, Any]] = []
    add = decoded.append
    offset = 0
    end = len(data)

    # This loop uses most of a call's CPU time. So it decodes varints inline, and handles their
    # first two bytes without an inner loop.
    try:
        while offset < end:
            key = data[offset]
            value = data[offset + 1]
            offset += 2
            if key > 127:
                key, offset = read_varint(data, offset - 2)
                value = data[offset]
                offset += 1

            kind = key & 7
            if kind != 0 and kind != 2:
                offset = _read_fixed(key, data, offset - 1, decoded)
                continue
            if value > 127:
                byte = data[offset]
                offset += 1
                # Subtracting 128 removes the continuation bit of the previous byte.
                value += (byte << 7) - 128
                if byte > 127:
                    value -= 128 << 7
                    shift = 14
                    while (byte := data[offset]) > 127:
                        value += (byte - 128) << shift
                        offset += 1
                        shift += 7
                    value += byte << shift
                    offset += 1
                    if shift > 63:
                        raise WireError("a number has more than ten bytes")

            if kind:
                add((key, data[offset : offset + value]))
                offset += value
            else:
                add((key, value))
    except IndexError:
        raise WireError("the message is truncated") from None

    if offset > end:
        raise WireError("the message is truncated")
    return decoded


def _read_fixed(key: int, data: bytes, offset: int, decoded: list[tuple[int, Any]]) -> int:
    """Reads a fixed32 or fixed64 field, and returns the offset after it."""
    size = {1: 8, 5: 4}.get(key & 7)
    if size is None:
        raise WireError(f"there is no wire type {key & 7}")
    decoded.append((key, data[offset : offset + size]))
    return offset + size
