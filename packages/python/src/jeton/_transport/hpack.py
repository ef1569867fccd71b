"""Headers of HTTP/2 (RFC 7541): written without compression, read with all of it."""

from __future__ import annotations

from collections.abc import Iterable

from jeton._wire.codec import WireError, read_varint, varint

Headers = list[tuple[bytes, bytes]]

TABLE_BYTES = 4096
"""Size of the peer's table of headers, unless it sets another."""

# Lengths of the codes of the 256 bytes (appendix B): each digit of this alphabet is one. The codes
# follow from them, since among codes of one length those of larger bytes are larger.
_DIGITS = "0123456789abcdefghijklmnopqrstu"
_LENGTHS = (
    "dnsssssssoussussssssssusssssssss6aacd68baa8b8666555666666678f6ca"
    "d67777777777777777777777878djde6f56565666577666567655677777fbeds"
    "kmkkmmmnmnnnnnonoomnonnnnlmnmnnomlkmmnnlnmmolmnnllmlnmnnkmmmnmmn"
    "qqkjmnmpqqqrrqopjlqrrqrollqqsrrrkoklmllnmmppooqnqrqqrrrrrsrrrrrq"
)

_STATIC: Headers = [
    (name.encode(), value.encode())
    for name, _, value in (
        line.partition("=")
        for line in [
            ":authority",
            ":method=GET",
            ":method=POST",
            ":path=/",
            ":path=/index.html",
            ":scheme=http",
            ":scheme=https",
            ":status=200",
            ":status=204",
            ":status=206",
            ":status=304",
            ":status=400",
            ":status=404",
            ":status=500",
            "accept-charset",
            "accept-encoding=gzip, deflate",
            "accept-language",
            "accept-ranges",
            "accept",
            "access-control-allow-origin",
            "age",
            "allow",
            "authorization",
            "cache-control",
            "content-disposition",
            "content-encoding",
            "content-language",
            "content-length",
            "content-location",
            "content-range",
            "content-type",
            "cookie",
            "date",
            "etag",
            "expect",
            "expires",
            "from",
            "host",
            "if-match",
            "if-modified-since",
            "if-none-match",
            "if-range",
            "if-unmodified-since",
            "last-modified",
            "link",
            "location",
            "max-forwards",
            "proxy-authenticate",
            "proxy-authorization",
            "range",
            "referer",
            "refresh",
            "retry-after",
            "server",
            "set-cookie",
            "strict-transport-security",
            "transfer-encoding",
            "user-agent",
            "vary",
            "via",
            "www-authenticate",
        ]
    )
]


def encode(headers: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Headers as literals that no table remembers."""
    out = bytearray()
    for name, value in headers:
        out += b"\x00"
        for part in (name, value):
            out += varint(len(part)) if len(part) < 127 else b"\x7f" + varint(len(part) - 127)
            out += part
    return bytes(out)


def _codes() -> dict[tuple[int, int], int]:
    """Which byte a code stands for, by its length and bits."""
    lengths = [_DIGITS.index(digit) for digit in _LENGTHS]
    codes, code, before = {}, 0, 0
    for length, byte in sorted((length, byte) for byte, length in enumerate(lengths)):
        code <<= length - before
        codes[length, code] = byte
        code, before = code + 1, length
    return codes


_CODES = _codes()


def _unpack(data: bytes) -> bytes:
    """The text behind a Huffman code."""
    out, code, length = bytearray(), 0, 0
    for byte in data:
        for shift in range(7, -1, -1):
            code = code << 1 | byte >> shift & 1
            length += 1
            found = _CODES.get((length, code))
            if found is not None:
                out.append(found)
                code = length = 0
    # What is left fills the last byte: fewer than eight ones.
    if length > 7 or code != (1 << length) - 1:
        raise WireError("a text breaks off")
    return bytes(out)


class Decoder:
    """Reads the headers of one connection: later ones refer to those before."""

    def __init__(self) -> None:
        self._table: Headers = []
        self._bytes = 0
        self._bytes_max = TABLE_BYTES

    def decode(self, data: bytes) -> Headers:
        """All headers of one block."""
        headers: Headers = []
        at = 0
        try:
            while at < len(data):
                first = data[at]
                if first & 0x80:
                    place, at = self._number(data, at, 7)
                    headers.append(self._entry(place))
                elif first & 0xE0 == 0x20:
                    self._bytes_max, at = self._number(data, at, 5)
                    if self._bytes_max > TABLE_BYTES:
                        raise WireError("the table is larger than was agreed")
                    self._shrink()
                else:
                    keep = bool(first & 0x40)
                    place, at = self._number(data, at, 6 if keep else 4)
                    if place:
                        name = self._entry(place)[0]
                    else:
                        name, at = self._text(data, at)
                    value, at = self._text(data, at)
                    headers.append((name, value))
                    if keep:
                        self._table.insert(0, (name, value))
                        self._bytes += len(name) + len(value) + 32
                        self._shrink()
        except IndexError:
            raise WireError("headers are cut off") from None
        return headers

    def _entry(self, place: int) -> tuple[bytes, bytes]:
        if place == 0:
            raise WireError("there is no header 0")
        if place <= len(_STATIC):
            return _STATIC[place - 1]
        return self._table[place - len(_STATIC) - 1]

    def _shrink(self) -> None:
        while self._bytes > self._bytes_max:
            name, value = self._table.pop()
            self._bytes -= len(name) + len(value) + 32

    @staticmethod
    def _number(data: bytes, at: int, bits: int) -> tuple[int, int]:
        full = (1 << bits) - 1
        number = data[at] & full
        if number < full:
            return number, at + 1
        rest, at = read_varint(data, at + 1)
        return full + rest, at

    def _text(self, data: bytes, at: int) -> tuple[bytes, int]:
        packed = data[at] & 0x80
        length, at = self._number(data, at, 7)
        text = data[at : at + length]
        if len(text) < length:
            raise WireError("headers are cut off")
        return (_unpack(text) if packed else text), at + length
