"""The wire format of protobuf, as far as Jeton's messages use it.

The messages themselves are made by `generate`; here is what they are written and read with. What a
newer server adds is skipped. What is no message at all is a `WireError`.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from jeton.errors import encoded, invalid, mistyped

Q = TypeVar("Q", bound="Message")
R = TypeVar("R", bound="Message")


class WireError(ValueError):
    """These bytes break the protocol: they are no message, or no HTTP/2."""


class WireEnum(enum.IntEnum):
    """An enumeration; what this release doesn't know is its first value, UNSPECIFIED."""

    @classmethod
    def _missing_(cls, value: object) -> WireEnum | None:
        return cls(0) if value != 0 else None

    def __str__(self) -> str:
        return self.name


class Message:
    """A message: its fields are its slots."""

    __slots__: tuple[str, ...] = ()

    def encode(self) -> bytes:
        """Its bytes."""
        raise NotImplementedError


class Operation(Generic[Q, R]):
    """An operation of the pipeline."""

    __slots__ = ("decode", "key", "name", "named")

    def __init__(self, name: str, number: int, decode: Callable[[bytes], R], named: bool) -> None:
        self.name = name
        """As in the .proto file."""
        self.key = varint(number << 3 | 2)
        """What its field begins with in the messages of the pipeline."""
        self.decode = decode
        """Reads its answer."""
        self.named = named
        """Whether it has a name and an age: whether it may change anything."""


def varint(number: int) -> bytes:
    """A number, seven bits a byte, the lowest first."""
    if number < 128:
        return _SMALL[number]
    out = bytearray()
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    out.append(number)
    return bytes(out)


_SMALL = [bytes([number]) for number in range(128)]
_WORD = (1 << 64) - 1


def put_number(out: bytearray, tag: bytes, value: int, field: str) -> None:
    """Adds a number that has no sign."""
    try:
        if not 0 <= value <= _WORD:
            raise invalid(field, "is negative or too large: pass a whole number from 0")
        out += tag + varint(value)
    except TypeError:
        raise mistyped(field, value, "an int") from None


def put_signed(out: bytearray, tag: bytes, value: int, field: str) -> None:
    """Adds a number as two's complement."""
    put_number(out, tag, value & _WORD, field)


def put_bytes(out: bytearray, tag: bytes, value: bytes, field: str = "value") -> None:
    """Adds bytes, or a message's."""
    try:
        out += tag + varint(len(value))
        out += value
    except TypeError:
        raise mistyped(field, value, "bytes") from None


def put_text(out: bytearray, tag: bytes, value: str, field: str) -> None:
    """Adds a text."""
    put_bytes(out, tag, encoded(value, field))


def put_entry(out: bytearray, tag: bytes, name: str, value: str, field: str) -> None:
    """Adds an entry of a map."""
    entry = bytearray()
    put_text(entry, b"\x0a", name, field)
    put_text(entry, b"\x12", value, field)
    put_bytes(out, tag, bytes(entry))


def put_packed(out: bytearray, tag: bytes, values: list[int]) -> None:
    """Adds a list of numbers."""
    put_bytes(out, tag, b"".join(map(varint, values)))


def put_pair(pairs: dict[str, str], data: bytes) -> None:
    """Reads an entry of a map into it."""
    name = value = ""
    for key, part in fields(data):
        if key == 10:
            name = text(part)
        elif key == 18:
            value = text(part)
    pairs[name] = value


def packed(data: bytes) -> list[int]:
    """Reads a list of numbers."""
    numbers, at = [], 0
    while at < len(data):
        number, at = read_varint(data, at)
        numbers.append(number)
    return numbers


def text(data: bytes) -> str:
    """Reads a text."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise WireError("a text is no UTF-8") from None


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    """The number that begins at a place, and the place behind it."""
    number = shift = 0
    while True:
        if at >= len(data):
            raise WireError("the message is cut off")
        byte = data[at]
        at += 1
        number |= (byte & 127) << shift
        if byte < 128:
            return number & _WORD, at
        shift += 7
        if shift > 63:
            raise WireError("a number has more than ten bytes")


def fields(data: bytes) -> list[tuple[int, Any]]:
    """All fields of a message in their order: number and wire type in one, and the value.

    The value is an `int`, or `bytes` where the field has a length.
    """
    found: list[tuple[int, Any]] = []
    add = found.append
    at, end = 0, len(data)
    # Here is where most of a call's time goes: so numbers are read in line, the first two bytes
    # of each without a loop.
    try:
        while at < end:
            key, value = data[at], data[at + 1]
            at += 2
            if key > 127:
                key, at = read_varint(data, at - 2)
                value = data[at]
                at += 1
            kind = key & 7
            if kind != 0 and kind != 2:
                at = _fixed(key, data, at - 1, found)
                continue
            if value > 127:
                byte = data[at]
                at += 1
                value += (byte << 7) - 128
                if byte > 127:
                    value -= 128 << 7
                    shift = 14
                    while (byte := data[at]) > 127:
                        value += (byte - 128) << shift
                        at += 1
                        shift += 7
                    value += byte << shift
                    at += 1
                    if shift > 63:
                        raise WireError("a number has more than ten bytes")
            if kind:
                add((key, data[at : at + value]))
                at += value
            else:
                add((key, value))
    except IndexError:
        raise WireError("the message is cut off") from None
    if at > end:
        raise WireError("the message is cut off")
    return found


def _fixed(key: int, data: bytes, at: int, found: list[tuple[int, Any]]) -> int:
    """Reads a field of eight or four bytes; gives the place behind it. Ours have none yet."""
    size = {1: 8, 5: 4}.get(key & 7)
    if size is None:
        raise WireError(f"there is no wire type {key & 7}")
    found.append((key, data[at : at + size]))
    return at + size
