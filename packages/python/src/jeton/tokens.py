"""Refresh tokens and encryption secrets.

These types cannot be printed, logged or pickled by accident. `expose()` returns a token's string.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
from typing import NoReturn, TypeVar

from jeton._sealing import random_bytes
from jeton._wire.messages import PresentedToken
from jeton.errors import Error, as_bytes, invalid

PREFIX = "jrt_"
"""The prefix of all native tokens, which secret scanners can match."""
_TEXT_CHARS = 110
_VERSION = 1
OPAQUE_BYTES_MIN = 22
OPAQUE_BYTES_MAX = 4096

S = TypeVar("S", bound="Secret")


class InvalidToken(Error, ValueError):
    """A string is not a well-formed token. The message never includes the string."""

    reason = "INVALID_TOKEN"

    def __init__(self, wrong: str, words: str) -> None:
        super().__init__(words)
        self.wrong = wrong
        """The cause: `prefix`, `length`, `encoding`, `version`, `short`, `long` or `native`."""


class Secret:
    """Secret bytes that are redacted when printed, and compared in constant time."""

    __slots__ = ("_bytes",)

    def __init__(self, secret: bytes | str) -> None:
        self._bytes = as_bytes(secret, "secret")

    def __repr__(self) -> str:
        return f"{type(self).__name__}(…)"

    __str__ = __repr__

    def __format__(self, spec: str) -> str:
        return format(repr(self), spec)

    def __eq__(self, other: object) -> bool:
        if type(self) is not type(other):
            return NotImplemented
        assert isinstance(other, Secret)
        return hmac.compare_digest(self._bytes, other._bytes)

    def __hash__(self) -> int:
        return hash(self._bytes)

    def __copy__(self: S) -> S:
        return self

    def __deepcopy__(self: S, memo: object) -> S:
        return self

    def __reduce_ex__(self, protocol: object) -> NoReturn:
        raise TypeError(f"a {type(self).__name__} can't be pickled: it would be stored in clear")


class RefreshToken(Secret):
    """A refresh token in Jeton's native format, `jrt_…`."""

    __slots__ = ()

    def __init__(self, text: str) -> None:
        """Parses a token without authenticating it. Raises `InvalidToken` if it is malformed."""
        if not text.startswith(PREFIX):
            raise InvalidToken("prefix", f"a native token begins with {PREFIX}")
        if len(text) != _TEXT_CHARS:
            message = f"a native token has {_TEXT_CHARS} characters, this text has {len(text)}"
            raise InvalidToken("length", message)

        body = text[len(PREFIX) :]
        try:
            raw = base64.b64decode(body.encode("ascii") + b"==", b"-_", validate=True)
        except (binascii.Error, UnicodeEncodeError):
            raw = b""

        # Accept only the canonical encoding.
        if base64.urlsafe_b64encode(raw).rstrip(b"=").decode() != body:
            raise InvalidToken("encoding", "the token is not in canonical base64url")
        if raw[0] != _VERSION:
            message = f"the token has version {raw[0]}, this client knows {_VERSION}: upgrade it"
            raise InvalidToken("version", message)
        super().__init__(raw)

    @classmethod
    def _from_parts(
        cls, tag: bytes, kid: int, family: bytes, generation: int, secret: bytes, mac: bytes
    ) -> RefreshToken:
        token = cls.__new__(cls)
        identity = family + generation.to_bytes(8, "big")
        token._bytes = b"\x01" + kid.to_bytes(2, "big") + tag + identity + secret + mac
        return token

    def expose(self) -> str:
        """Returns the token string. Send it to the OAuth client, and do not store or log it."""
        return PREFIX + base64.urlsafe_b64encode(self._bytes).rstrip(b"=").decode()

    @property
    def family(self) -> bytes:
        """The 16-byte ID of the token's family."""
        return self._bytes[7:23]

    @property
    def generation(self) -> int:
        """The token's sequence number in its family, starting at 0."""
        return int.from_bytes(self._bytes[23:31], "big")

    @property
    def _secret(self) -> bytes:
        return self._bytes[31:63]

    def _to_message(self) -> PresentedToken:
        return PresentedToken(
            kid=int.from_bytes(self._bytes[1:3], "big"),
            family_id=self.family,
            generation=self.generation,
            secret_digest=digest(self._secret),
            mac=self._bytes[63:],
        )


class OpaqueToken(Secret):
    """A refresh token that an authorization server minted.

    Any string of 22 to 4,096 bytes with at least 128 bits of randomness.
    The cluster sees its digest only.
    """

    __slots__ = ()

    def __init__(self, text: str | None = None) -> None:
        """Wraps a string, or generates a random token. Raises `InvalidToken` if malformed."""
        # Generate another random token if one happens to start with the native prefix.
        is_generated = text is None
        while text is None or (is_generated and text.startswith(PREFIX)):
            text = base64.urlsafe_b64encode(random_bytes(32)).rstrip(b"=").decode()

        try:
            size = len(text.encode())
        except UnicodeEncodeError:
            raise InvalidToken("encoding", "an opaque token is a text in UTF-8") from None

        if text.startswith(PREFIX):
            raise InvalidToken("native", f"it begins with {PREFIX}: it is a RefreshToken")
        if size < OPAQUE_BYTES_MIN:
            message = f"an opaque token has at least {OPAQUE_BYTES_MIN} bytes, this has {size}"
            raise InvalidToken("short", message)
        if size > OPAQUE_BYTES_MAX:
            message = f"an opaque token has at most {OPAQUE_BYTES_MAX} bytes, this has {size}"
            raise InvalidToken("long", message)
        super().__init__(text)

    def expose(self) -> str:
        """Returns the token string. Send it to the OAuth client, and do not store or log it."""
        return self._bytes.decode()

    @property
    def digest(self) -> bytes:
        """The 16-byte digest that identifies the token in the cluster."""
        return digest(self._bytes)

    def _to_message(self) -> PresentedToken:
        return PresentedToken(opaque_digest=self.digest)


Token = RefreshToken | OpaqueToken


def parse_token(text: str) -> Token:
    """Parses a native or opaque token. Raises `InvalidToken` if it is malformed."""
    return RefreshToken(text) if text.startswith(PREFIX) else OpaqueToken(text)


def digest(key: str | bytes) -> bytes:
    """Returns the first 16 bytes of a key's SHA-256 hash, which the cluster stores."""
    return hashlib.sha256(as_bytes(key, "key")).digest()[:16]


def long_enough(secret: str | bytes, field: str) -> bytes:
    """Returns a secret as bytes. Raises `InvalidRequest` if it is shorter than 16 bytes."""
    secret = as_bytes(secret, field)
    if len(secret) < 16:
        raise invalid(field, f"has {len(secret)} bytes: give at least 16 random ones")
    return secret


def tenant_tag(tenant: str) -> bytes:
    """Returns the tenant's four-byte tag in native tokens. It is neither secret nor unique."""
    return hashlib.sha256(b"jeton/tenant-tag/1" + tenant.encode()).digest()[:4]


class Pepper(Secret):
    """A secret for hashing guessable keys, such as a device's `user_code`.

    The cluster never receives the pepper, so such keys cannot be brute-forced from a data dump.
    """

    __slots__ = ()

    def __init__(self, secret: bytes) -> None:
        """Wraps `secret`: random bytes that all your servers share.

        Raises `InvalidRequest` if the secret is shorter than 16 bytes.
        """
        super().__init__(long_enough(secret, "pepper"))

    def digest(self, key: str | bytes) -> bytes:
        """Hashes a guessable key, such as a user code, with the pepper into a 16-byte digest."""
        return self._mac(as_bytes(key, "key"))[:16]

    def opener(self, key: str | bytes) -> Secret:
        """Derives a secret for `seal_value` and `open_value` from a record's guessable key."""
        return Secret(self._mac(b"open:" + as_bytes(key, "key")))

    def _mac(self, data: bytes) -> bytes:
        return hmac.digest(self._bytes, data, "sha256")
