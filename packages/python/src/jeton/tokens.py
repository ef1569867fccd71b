"""Secrets as their holders have them: refresh tokens, and what opens records.

None of them can be printed, logged or pickled by accident. `expose()` returns the text, for the
client that it is meant for.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
from typing import NoReturn, TypeVar

from jeton._sealing import draw
from jeton._wire.messages import PresentedToken
from jeton.errors import Error, as_bytes, invalid

PREFIX = "jrt_"
"""What every native token begins with: secret scanners can know it."""
_TEXT_CHARS = 110
_VERSION = 1
OPAQUE_BYTES_MIN = 22
OPAQUE_BYTES_MAX = 4096

S = TypeVar("S", bound="Secret")


class InvalidToken(Error, ValueError):
    """This text is no token. Never repeats any of it."""

    reason = "INVALID_TOKEN"

    def __init__(self, wrong: str, words: str) -> None:
        super().__init__(words)
        self.wrong = wrong
        """For programs: `prefix`, `length`, `encoding`, `version`, `short`, `long`, `native`."""


class Secret:
    """Bytes that don't print themselves. Comparing takes the same time for all differences."""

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
    """A native refresh token, `jrt_…`.

    Its holder can continue the authorization that it stands for.
    """

    __slots__ = ()

    def __init__(self, text: str) -> None:
        """Takes a token's text. Only its form is checked: the cluster checks the rest.

        Raises `InvalidToken`.
        """
        if not text.startswith(PREFIX):
            raise InvalidToken("prefix", f"a native token begins with {PREFIX}")
        if len(text) != _TEXT_CHARS:
            words = f"a native token has {_TEXT_CHARS} characters, this text has {len(text)}"
            raise InvalidToken("length", words)
        body = text[len(PREFIX) :]
        try:
            raw = base64.b64decode(body.encode("ascii") + b"==", b"-_", validate=True)
        except (binascii.Error, UnicodeEncodeError):
            raw = b""
        # One token has one text.
        if base64.urlsafe_b64encode(raw).rstrip(b"=").decode() != body:
            raise InvalidToken("encoding", "this is not the one base64url text of a token")
        if raw[0] != _VERSION:
            words = f"the token has version {raw[0]}, this client knows {_VERSION}: upgrade it"
            raise InvalidToken("version", words)
        super().__init__(raw)

    @classmethod
    def _made(
        cls, tag: bytes, kid: int, family: bytes, generation: int, secret: bytes, mac: bytes
    ) -> RefreshToken:
        token = cls.__new__(cls)
        place = family + generation.to_bytes(8, "big")
        token._bytes = b"\x01" + kid.to_bytes(2, "big") + tag + place + secret + mac
        return token

    def expose(self) -> str:
        """Its text. Hand it to the client that it is for, and keep it nowhere else."""
        return PREFIX + base64.urlsafe_b64encode(self._bytes).rstrip(b"=").decode()

    @property
    def family(self) -> bytes:
        """The family that it belongs to: 16 bytes."""
        return self._bytes[7:23]

    @property
    def generation(self) -> int:
        """Its place in the chain of its family, 0 for the first."""
        return int.from_bytes(self._bytes[23:31], "big")

    @property
    def _secret(self) -> bytes:
        return self._bytes[31:63]

    def _presented(self) -> PresentedToken:
        return PresentedToken(
            kid=int.from_bytes(self._bytes[1:3], "big"),
            family_id=self.family,
            generation=self.generation,
            secret_digest=digest(self._secret),
            mac=self._bytes[63:],
        )


class OpaqueToken(Secret):
    """A refresh token that an authorization server minted.

    Any text of 22 to 4,096 bytes with at least 128 bits of randomness.
    The cluster sees its digest only.
    """

    __slots__ = ()

    def __init__(self, text: str | None = None) -> None:
        """Wraps a text, or mints a new token.

        Raises `InvalidToken`.
        """
        # A random text may happen to begin like a native token.
        is_drawn = text is None
        while text is None or (is_drawn and text.startswith(PREFIX)):
            text = base64.urlsafe_b64encode(draw(32)).rstrip(b"=").decode()
        try:
            size = len(text.encode())
        except UnicodeEncodeError:
            raise InvalidToken("encoding", "an opaque token is a text in UTF-8") from None
        if text.startswith(PREFIX):
            raise InvalidToken("native", f"it begins with {PREFIX}: it is a RefreshToken")
        if size < OPAQUE_BYTES_MIN:
            words = f"an opaque token has at least {OPAQUE_BYTES_MIN} bytes, this has {size}"
            raise InvalidToken("short", words)
        if size > OPAQUE_BYTES_MAX:
            words = f"an opaque token has at most {OPAQUE_BYTES_MAX} bytes, this has {size}"
            raise InvalidToken("long", words)
        super().__init__(text)

    def expose(self) -> str:
        """Its text. Hand it to the client that it is for, and keep it nowhere else."""
        return self._bytes.decode()

    @property
    def digest(self) -> bytes:
        """What the cluster knows it by: 16 bytes."""
        return digest(self._bytes)

    def _presented(self) -> PresentedToken:
        return PresentedToken(opaque_digest=self.digest)


Token = RefreshToken | OpaqueToken


def parse_token(text: str) -> Token:
    """A token of either kind.

    Raises `InvalidToken`.
    """
    return RefreshToken(text) if text.startswith(PREFIX) else OpaqueToken(text)


def digest(key: str | bytes) -> bytes:
    """What the cluster receives of a random key: the first half of its SHA-256."""
    return hashlib.sha256(as_bytes(key, "key")).digest()[:16]


def long_enough(secret: str | bytes, field: str) -> bytes:
    """The bytes of a secret. Raises `InvalidRequest` if the cluster could guess so few."""
    secret = as_bytes(secret, field)
    if len(secret) < 16:
        raise invalid(field, f"has {len(secret)} bytes: give at least 16 random ones")
    return secret


def tenant_tag(tenant: str) -> bytes:
    """Four bytes that name a tenant inside its tokens. Not secret, not unique."""
    return hashlib.sha256(b"jeton/tenant-tag/1" + tenant.encode()).digest()[:4]


class Pepper(Secret):
    """A secret of the authorization servers that the cluster never sees.

    Digests of what could be guessed, the `user_code` of a device for instance, are made with it,
    so that a dump of the store can't be searched for them.
    """

    __slots__ = ()

    def __init__(self, secret: bytes) -> None:
        """At least 16 random bytes, the same at all servers of a tenant."""
        super().__init__(long_enough(secret, "pepper"))

    def digest(self, key: str | bytes) -> bytes:
        """What the cluster knows a key by that could be guessed."""
        return self._mac(as_bytes(key, "key"))[:16]

    def opener(self, key: str | bytes) -> Secret:
        """What opens a value that is sealed under that key."""
        return Secret(self._mac(b"open:" + as_bytes(key, "key")))

    def _mac(self, data: bytes) -> bytes:
        return hmac.digest(self._bytes, data, "sha256")
