"""Client-side encryption (sealing) of values that the cluster must not read.

```text
 key  = HKDF-SHA256(secret, salt = context, info) (32)
 seal = nonce (24) ‖ XChaCha20-Poly1305(key, nonce, aad, plain)
```

Each use has its own secret, context and info. See `docs/reference/seal.md`, `records.md` and
`locks.md` for layouts and test vectors. Strings are length-prefixed, so contexts are unambiguous.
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
"""Maximum number of secrets that can each decrypt a record's value.

The limit allows one secret for the record's lookup key, and one for each of its index keys.
"""

_CHACHA_CONSTANTS = struct.unpack("<4I", b"expand 32-byte k")
_UINT32_MASK = (1 << 32) - 1


def random_bytes(size: int) -> bytes:
    """Returns secure random bytes. All secrets, IDs and nonces come from this function."""
    return os.urandom(size)


def derive(secret: bytes, context: bytes, info: bytes) -> bytes:
    """Derives a 32-byte key with HKDF-SHA256 (RFC 5869)."""
    return hmac.digest(hmac.digest(context, secret, "sha256"), info + b"\x01", "sha256")


def hchacha20(key: bytes, nonce: bytes) -> bytes:
    """Derives the XChaCha20 subkey from a key and the first 16 bytes of a nonce.

    The subkey is the first and last row of the ChaCha20 state after its rounds. A keystream block
    is that state plus the initial state, so subtracting the known initial rows recovers the subkey.
    """
    block = Cipher(ChaCha20(key, nonce), mode=None).encryptor().update(bytes(64))
    message = struct.unpack("<16I", block)
    rows = zip(
        message[:4] + message[12:], _CHACHA_CONSTANTS + struct.unpack("<4I", nonce), strict=True
    )
    return struct.pack("<8I", *[(after - before) & _UINT32_MASK for after, before in rows])


def encrypt(key: bytes, nonce: bytes, plain: bytes, aad: bytes) -> bytes:
    """Returns the nonce and the XChaCha20-Poly1305 ciphertext (draft-irtf-cfrg-xchacha-03)."""
    cipher = ChaCha20Poly1305(hchacha20(key, nonce[:16]))
    return nonce + cipher.encrypt(b"\0\0\0\0" + nonce[16:], plain, aad)


def decrypt(key: bytes, sealed: bytes, aad: bytes) -> bytes:
    """Authenticates and decrypts a sealed value. Raises `SealError` on failure."""
    if len(sealed) < NONCE_BYTES + _TAG_BYTES:
        raise SealError("the sealed value is too short")
    nonce = sealed[:NONCE_BYTES]
    cipher = ChaCha20Poly1305(hchacha20(key, nonce[:16]))
    try:
        return cipher.decrypt(b"\0\0\0\0" + nonce[16:], sealed[NONCE_BYTES:], aad)
    except InvalidTag:
        raise SealError(
            "the seal can't be opened: it was altered, or made for another token or client"
        ) from None


def text(value: str) -> bytes:
    """Encodes a string as UTF-8 with a two-byte length prefix."""
    data = encoded(value)
    return len(data).to_bytes(2, "big") + data


def _strip_version(seal: bytes, version: int) -> bytes:
    if seal[:1] != bytes([version]):
        found = seal[0] if seal else "none"
        raise SealError(f"the seal has version {found}, this client knows {version} here")
    return seal[1:]


@dataclass(frozen=True, slots=True, repr=False)
class Seal:
    """Encrypts and decrypts a token's successor, or a result of `Tenant.single_flight`."""

    version: int
    key: bytes
    aad: bytes

    def close(self, plain: bytes) -> bytes:
        """Encrypts `plain` with a random nonce, and prepends the format version."""
        return bytes([self.version]) + encrypt(self.key, random_bytes(NONCE_BYTES), plain, self.aad)

    def open(self, sealed: bytes) -> bytes:
        """Authenticates and decrypts a sealed value. Raises `SealError` on failure."""
        return decrypt(self.key, _strip_version(sealed, self.version), self.aad)


def native(tenant: str, family: bytes, generation: int, client: str, secret: bytes) -> Seal:
    """Returns the cipher that encrypts a native token's successor.

    The encryption key is derived from `secret`, the secret part of the presented token.
    """
    context = text(tenant) + family + generation.to_bytes(8, "big")
    return Seal(1, derive(secret, context, b"jeton/seal/1"), context + text(client))


def opaque(tenant: str, digest: bytes, client: str, presented: bytes) -> Seal:
    """Returns the cipher that encrypts an opaque token's successor.

    The encryption key is derived from the presented token.
    """
    context = text(tenant) + digest
    return Seal(2, derive(presented, context, b"jeton/seal/2"), context + text(client))


def flight(tenant: str, lock: str, fence: int, secret: bytes) -> Seal:
    """Returns the cipher that encrypts a result of `Tenant.single_flight`.

    The encryption key is derived from `secret`, which all callers that share the result know.
    """
    context = text(tenant) + text(lock)
    return Seal(1, derive(secret, context, b"jeton/flight/1"), context + fence.to_bytes(8, "big"))


def seal_record(context: bytes, openers: list[bytes], plain: bytes, random: bytes) -> bytes:
    """Encrypts a record's value with a data key, and that key with each secret in `openers`.

    `random` contains the data key, one nonce per secret, and the value's nonce.
    """
    data_key = random[:KEY_BYTES]
    nonces = random[KEY_BYTES:]
    # The header is the format version and the number of encrypted copies of the data key.
    sealed = bytearray((1, len(openers)))
    for index, opener in enumerate(openers):
        nonce = nonces[index * NONCE_BYTES : (index + 1) * NONCE_BYTES]
        sealed += encrypt(derive(opener, context, b"jeton/record/1"), nonce, data_key, context)
    sealed += encrypt(data_key, nonces[-NONCE_BYTES:], plain, context)
    return bytes(sealed)


def open_record(context: bytes, opener: bytes, sealed: bytes) -> bytes:
    """Authenticates and decrypts a sealed value. Raises `SealError` on failure."""
    rest = _strip_version(sealed, 1)
    wrapped_keys_size = rest[0] * _WRAP_BYTES if rest else 0
    if len(rest) < 1 + wrapped_keys_size + NONCE_BYTES + _TAG_BYTES:
        raise SealError(f"the sealed value is too short: it has {len(sealed)} bytes")

    # The data key is stored once for each secret that may decrypt the record. The copies are not
    # labelled, so try this secret on each copy.
    key = derive(opener, context, b"jeton/record/1")
    for offset in range(1, 1 + wrapped_keys_size, _WRAP_BYTES):
        try:
            data_key = decrypt(key, rest[offset : offset + _WRAP_BYTES], context)
        except SealError:
            continue
        return decrypt(data_key, rest[1 + wrapped_keys_size :], context)

    raise SealError(
        "the value can't be opened with this secret: it was altered, or sealed with another one"
    )
