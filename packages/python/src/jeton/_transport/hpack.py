"""HTTP/2 header compression (RFC 7541).

Headers are exchanged once per stream, and many operations share a stream. So this module does not
run for each operation.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import cast

import hpack

from jeton._wire.codec import WireError, varint

Headers = list[tuple[bytes, bytes]]

HEADER_BYTES_MAX = 256 * 1024
"""Maximum size of a header block, both before and after decompression."""


def encode(headers: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Encodes headers as uncompressed literals.

    `hpack.Encoder` is not used because its debug log would reveal the API key.
    """
    out = bytearray()
    for name, value in headers:
        out += b"\x00"
        for part in (name, value):
            # The length has a 7-bit prefix (RFC 7541 section 5.1).
            out += varint(len(part)) if len(part) < 127 else b"\x7f" + varint(len(part) - 127)
            out += part
    return bytes(out)


class Decoder:
    """Decodes the header blocks of one connection, which share a dynamic table."""

    def __init__(self) -> None:
        self._decoder = hpack.Decoder(max_header_list_size=HEADER_BYTES_MAX)

    def decode(self, data: bytes) -> Headers:
        """Returns the headers of a block. Raises `WireError` if it is malformed or too large."""
        try:
            return cast(Headers, self._decoder.decode(data, raw=True))
        except (hpack.HPACKError, ValueError) as error:
            raise WireError(f"invalid header block: {error}") from None
