"""Everything that clients seal, and only clients can open.

```text
 key  = HKDF-SHA256(secret, salt = context, info) (32)
 seal = nonce (24) ‖ XChaCha20-Poly1305(key, nonce, aad, plain)
```

What is sealed differs by its secret, context and info: `docs/reference/seal.md`, `records.md` and
`locks.md` of the repository have layouts and vectors. Lengths stand before texts, so that no two
places share their bytes.
"""

from __future__ import annotations

import hmac
import os
import struct
from dataclasses import dataclass

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.ciphers.algorithms import ChaCha20

from jeton.errors import SealError, encoded

NONCE_BYTES = 24
KEY_BYTES = 32
_TAG_BYTES = 16
_WRAP_BYTES = NONCE_BYTES + KEY_BYTES + _TAG_BYTES
OPENERS_MAX = 9
"""A record's own key and its index keys."""

_CONSTANTS = struct.unpack("<4I", b"expand 32-byte k")
_WORD = (1 << 32) - 1


def draw(size: int) -> bytes:
    """Random bytes: all secrets, names and nonces are from here."""
    return os.urandom(size)


def derive(secret: bytes, context: bytes, info: bytes) -> bytes:
    """HKDF-SHA256 (RFC 5869) of 32 bytes."""
    return hmac.digest(hmac.digest(context, secret, "sha256"), info + b"\x01", "sha256")


def hchacha20(key: bytes, nonce: bytes) -> bytes:
    """The key that XChaCha20 makes of a key and the first 16 bytes of a nonce.

    It is the state of ChaCha20 after its rounds. A block of ChaCha20 is that state
    plus the one it began with, whose first and last rows are known here: what is
    left after taking them away is it.
    """
    block = Cipher(ChaCha20(key, nonce), mode=None).encryptor().update(bytes(64))
    words = struct.unpack("<16I", block)
    rows = zip(words[:4] + words[12:], _CONSTANTS + struct.unpack("<4I", nonce), strict=True)
    return struct.pack("<8I", *[(after - before) & _WORD for after, before in rows])


def encrypt(key: bytes, nonce: bytes, plain: bytes, aad: bytes) -> bytes:
    """XChaCha20-Poly1305 (draft-irtf-cfrg-xchacha-03): the nonce, and what it encrypts."""
    cipher = ChaCha20Poly1305(hchacha20(key, nonce[:16]))
    return nonce + cipher.encrypt(b"\0\0\0\0" + nonce[16:], plain, aad)


def decrypt(key: bytes, sealed: bytes, aad: bytes) -> bytes:
    """Opens what `encrypt` made.

    Raises `SealError`.
    """
    if len(sealed) < NONCE_BYTES + _TAG_BYTES:
        raise SealError("this is no seal: it is too short")
    nonce = sealed[:NONCE_BYTES]
    cipher = ChaCha20Poly1305(hchacha20(key, nonce[:16]))
    try:
        return cipher.decrypt(b"\0\0\0\0" + nonce[16:], sealed[NONCE_BYTES:], aad)
    except InvalidTag:
        raise SealError(
            "the seal can't be opened: it was altered, or made for another token or client"
        ) from None


def text(value: str) -> bytes:
    """A text with its length before it."""
    data = encoded(value)
    return len(data).to_bytes(2, "big") + data


def _versioned(seal: bytes, version: int) -> bytes:
    if seal[:1] != bytes([version]):
        found = seal[0] if seal else "none"
        raise SealError(f"the seal has version {found}, this client knows {version} here")
    return seal[1:]


@dataclass(frozen=True, slots=True, repr=False)
class Seal:
    """How one token's successor, or one flight's result, is sealed."""

    version: int
    key: bytes
    aad: bytes

    def close(self, plain: bytes) -> bytes:
        """Seals it."""
        return bytes([self.version]) + encrypt(self.key, draw(NONCE_BYTES), plain, self.aad)

    def open(self, sealed: bytes) -> bytes:
        """Opens what `close` made. Raises `SealError`."""
        return decrypt(self.key, _versioned(sealed, self.version), self.aad)


def native(tenant: str, family: bytes, generation: int, client: str, secret: bytes) -> Seal:
    """For a successor's secret, under that of the presented token."""
    context = text(tenant) + family + generation.to_bytes(8, "big")
    return Seal(1, derive(secret, context, b"jeton/seal/1"), context + text(client))


def opaque(tenant: str, digest: bytes, client: str, presented: bytes) -> Seal:
    """For a successor's text, under the presented one."""
    context = text(tenant) + digest
    return Seal(2, derive(presented, context, b"jeton/seal/2"), context + text(client))


def flight(tenant: str, lock: str, fence: int, secret: bytes) -> Seal:
    """For the result of a single flight, under its secret."""
    context = text(tenant) + text(lock)
    return Seal(1, derive(secret, context, b"jeton/flight/1"), context + fence.to_bytes(8, "big"))


def seal_record(context: bytes, openers: list[bytes], plain: bytes, random: bytes) -> bytes:
    """Seals a record's value for the holders of its openers.

    `random` has a data key, and a nonce for each opener and the value.
    """
    data_key, nonces = random[:KEY_BYTES], random[KEY_BYTES:]
    sealed = bytearray((1, len(openers)))
    for place, opener in enumerate(openers):
        nonce = nonces[place * NONCE_BYTES : (place + 1) * NONCE_BYTES]
        sealed += encrypt(derive(opener, context, b"jeton/record/1"), nonce, data_key, context)
    sealed += encrypt(data_key, nonces[-NONCE_BYTES:], plain, context)
    return bytes(sealed)


def open_record(context: bytes, opener: bytes, sealed: bytes) -> bytes:
    """Opens what `seal_record` made."""
    rest = _versioned(sealed, 1)
    wraps = rest[0] * _WRAP_BYTES if rest else 0
    if len(rest) < 1 + wraps + NONCE_BYTES + _TAG_BYTES:
        raise SealError(f"this is no sealed value: it has {len(sealed)} bytes")
    key = derive(opener, context, b"jeton/record/1")
    for at in range(1, 1 + wraps, _WRAP_BYTES):
        try:
            data_key = decrypt(key, rest[at : at + _WRAP_BYTES], context)
        except SealError:
            continue
        return decrypt(data_key, rest[1 + wraps :], context)
    raise SealError(
        "the value can't be opened with this secret: it was altered, or sealed with another one"
    )
