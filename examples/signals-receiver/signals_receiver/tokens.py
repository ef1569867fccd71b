"""Verifies and parses security event tokens (RFC 8417)."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import jwt

from .nodes import UnavailableError

CAEP = "https://schemas.openid.net/secevent/caep/event-type"
RISC = "https://schemas.openid.net/secevent/risc/event-type"
SSF = "https://schemas.openid.net/secevent/ssf/event-type"
SESSION_REVOKED = f"{CAEP}/session-revoked"
ACCOUNT_DISABLED = f"{RISC}/account-disabled"
ACCOUNT_ENABLED = f"{RISC}/account-enabled"
STREAM_UPDATED = f"{SSF}/stream-updated"


class InvalidError(Exception):
    """A token is permanently invalid. `code` is the error code from RFC 8935 §2.4."""

    def __init__(self, code: str, why: object) -> None:
        super().__init__(str(why))
        self.code = code


@dataclass(frozen=True)
class Subject:
    """The subject of an event. All fields must match, and an empty field matches any value."""

    user: str = ""
    session: str = ""
    application: str = ""
    device: str = ""
    token: str = ""


@dataclass(frozen=True)
class Event:
    """The event that a token carries."""

    jti: str
    """Its name: those of later events sort behind it."""
    kind: str
    subject: Subject | None
    """None: something else than sessions, users, clients, devices and tokens."""
    details: dict[str, Any]

    @property
    def at(self) -> int:
        """The time of the event, in Unix seconds."""
        return int(self.details["event_timestamp"])


class Reader:
    """Reads the tokens of one stream."""

    def __init__(self, issuer: str, audience: str | list[str], keys: Callable[[], Any]) -> None:
        self._issuer = issuer
        self._audience = audience
        self._fetch = keys
        self._keys: dict[str | None, jwt.PyJWK] = {}

    def read(self, token: str) -> Event:
        """Verifies a token and returns its event.

        Raises `InvalidError` if the token is invalid, and `UnavailableError` if its key can't be
        fetched.
        """
        try:
            return self._read(token)
        except InvalidError as error:
            if error.code != "invalid_key":
                raise
            # The transmitter may have replaced the key without changing its ID.
            self._keys = {}
            return self._read(token)

    def _read(self, token: str) -> Event:
        try:
            header = jwt.get_unverified_header(token)
            if str(header.get("typ")).lower().removeprefix("application/") != "secevent+jwt":
                raise InvalidError("invalid_request", "it is no security event token")
            claims = jwt.decode(
                token,
                self._key(header.get("kid")),
                algorithms=["RS256"],
                audience=self._audience,
                issuer=self._issuer,
                # The transmitter's clock may be ahead of this one.
                options={"require": ["iss", "aud", "jti", "iat", "events"], "verify_iat": False},
            )
            return event(claims)
        except jwt.InvalidIssuerError as error:
            raise InvalidError("invalid_issuer", error) from error
        except jwt.InvalidAudienceError as error:
            raise InvalidError("invalid_audience", error) from error
        except jwt.InvalidSignatureError as error:
            raise InvalidError("invalid_key", error) from error
        except (jwt.PyJWTError, AttributeError, LookupError, TypeError, ValueError) as error:
            raise InvalidError("invalid_request", error) from error

    def _key(self, name: str | None) -> jwt.PyJWK:
        """Returns the key with this ID. Refetches the key set if the ID is unknown."""
        if name not in self._keys:
            found = jwt.PyJWKSet.from_dict(self._fetch())
            self._keys = {key.key_id: key for key in found.keys}
        if name not in self._keys:
            raise UnavailableError(f"the transmitter does not publish the key {name} yet")
        return self._keys[name]


def event(claims: dict[str, Any]) -> Event:
    """Parses the event in the claims. A Shared Signals token carries exactly one event."""
    [(kind, details)] = claims["events"].items()
    details = {"event_timestamp": claims["iat"], **details}
    return Event(claims["jti"], kind, subject(claims["sub_id"]), details)


def subject(subject_id: dict[str, Any]) -> Subject | None:
    """Parses a subject identifier (RFC 9493, SSF §3)."""
    match subject_id:
        case {"format": "iss_sub", "sub": str(user)} | {"format": "email", "email": str(user)}:
            return Subject(user=user)
        case {"format": "jwt_id", "jti": str(token)} | {
            "format": "complex",
            "session": {"format": "jwt_id", "jti": str(token)},
        }:
            return Subject(token=token)
        case {"format": "complex", **members}:
            names = {name: identifier(member) for name, member in members.items()}
            names.pop("tenant", None)  # Everybody whom this transmitter knows.
            if "session" in names:
                names.pop("user", None)  # A session has one user, who need not be named.
            if None in names.values() or not names.keys() <= Subject.__annotations__.keys():
                return None
            return Subject(**{name: value for name, value in names.items() if value})
    return None


def identifier(member: dict[str, Any]) -> str | None:
    """Returns the identifier of a simple subject."""
    return next((member[it] for it in ("id", "sub", "email", "jti") if member.get(it)), None)
