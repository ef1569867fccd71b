"""What calls are given, and what they answer.

Instants are `datetime`s, durations seconds or `timedelta`s, positions and fences `int`s, ids of
families 16 `bytes`. Answers have instants in UTC. A given one without a time zone is local time, as
everywhere in Python: `datetime.utcnow()` is wrong. An answer that is a "no" is false, everything
else is true:

```python
if issued := await acme.refresh(token, "web"):
    respond(issued.token.expose())
```
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta, timezone
from typing import TYPE_CHECKING, Any, Literal, NoReturn, TypeVar

from jeton._wire import messages as m
from jeton.errors import Error, invalid, mistyped
from jeton.tokens import OpaqueToken, RefreshToken

RefusalCode = m.RefusalCode
Cause = m.RevokedCause
ReuseClass = m.ReusedClass
Basis = m.AccessDeniedBasis
RevocationResult = m.RevocationResult

Seconds = float | timedelta
"""A duration."""

T = TypeVar("T")
_NO_ID = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
_ID_BYTES_MAX = 256


def instant(unix_ms: int) -> datetime:
    """An instant of the cluster."""
    try:
        return datetime.fromtimestamp(unix_ms / 1000, timezone.utc)
    except (OverflowError, ValueError, OSError):
        return datetime.max.replace(tzinfo=timezone.utc)


def maybe_instant(unix_ms: int | None) -> datetime | None:
    """The same of what may be unset."""
    return None if unix_ms is None else instant(unix_ms)


def unix_ms(at: datetime | float, field: str = "time") -> int:
    """An instant as the cluster takes it: of a `datetime`, or of seconds since 1970.

    A `datetime` without a time zone is local time.
    """
    return _milliseconds(at.timestamp() if isinstance(at, datetime) else at, field)


def maybe_unix_ms(at: datetime | float | None) -> int | None:
    """The same of what may be unset."""
    return None if at is None else unix_ms(at)


def ms(duration: Seconds, field: str = "time") -> int:
    """A duration as the cluster takes it."""
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    return _milliseconds(seconds, field)


def _milliseconds(seconds: float, field: str) -> int:
    with suppress(ArithmeticError, TypeError):
        if seconds >= 0:
            return round(seconds * 1000)
    raise invalid(field, f"is {seconds!r}: give a number of seconds that is not negative")


def maybe_ms(duration: Seconds | None) -> int | None:
    """The same of what may be unset."""
    return None if duration is None else ms(duration)


def family_id(family: bytes | str | None) -> bytes:
    """The id of a family, also from hexadecimal digits, as access tokens have it. Empty: none."""
    with suppress(TypeError, ValueError):
        made = bytes.fromhex(family) if isinstance(family, str) else family
        if made is None or len(made) in (0, 16):
            return bytes(made or b"")
    raise invalid("family", "must have 16 bytes, or 32 hexadecimal digits")


def is_list(values: object) -> bool:
    """Whether these are several values. A text is one value, and no list of its letters."""
    is_one = isinstance(values, (str, bytes, bytearray, memoryview))
    return isinstance(values, Iterable) and not is_one


def listed(values: Iterable[T], field: str) -> list[T]:
    """Several values. Raises `InvalidRequest` for a single one."""
    if not is_list(values):
        raise mistyped(field, values, "a list")
    return list(values)


@dataclass(slots=True)
class Revoked:
    """What revoked or ended something."""

    cause: Cause
    position: int
    """Of the revocation; 0 if a session or family ended by the clock."""
    at: datetime
    reason: str
    """As given with the revocation; may be empty."""


@dataclass(frozen=True, slots=True)
class Reused:
    """A spent token came back."""

    kind: ReuseClass
    """How old it is in its chain."""
    age: float | None
    """Seconds since it was rotated away, if that is known."""
    generation_gap: int
    same_device: bool | None
    same_ip: bool | None
    revoked: bool
    """Whether the family was revoked for it."""


@dataclass(slots=True)
class Refusal:
    """The cluster refused the call, and would refuse it again.

    It is false, so that `if answer:` distinguishes it from all others.
    """

    code: RefusalCode
    message: str
    """For developers: what was wrong and what to do."""
    revoked: Revoked | None = None
    """With `REVOKED`, `SUSPENDED` and `SESSION_DEAD`."""
    reused: Reused | None = None
    """With `REUSED`."""
    expired_at: datetime | None = None
    """With `EXPIRED` and `CODE_EXPIRED`: when the first of its lifetimes was over."""
    current_version: int = 0
    """With `VERSION_MISMATCH`."""
    head_generation: int = 0
    """With `SPENT` and `INTEGRITY`."""
    limit: str = ""
    """With `LIMIT_REACHED`: which one."""
    limit_max: int = 0
    """With `LIMIT_REACHED` and `CAP_REACHED`."""
    made_family: bytes = b""
    """With `ALREADY` and `CODE_ALREADY`: what was made from it, if that is known."""
    consumed_at: datetime | None = None
    """With `ALREADY` and `CODE_ALREADY`."""
    retry_after: float = 0.0
    """With `ATTEMPTS_EXCEEDED`: seconds until it may be tried again."""
    holder: str = ""
    """With `HELD`: the lock's holder."""
    remaining: float = 0.0
    """With `HELD`: seconds until that ends, if it isn't renewed."""
    _is_dead: bool = field(default=False, compare=False, repr=False)

    def __bool__(self) -> Literal[False]:
        # It stays false, since a program may return `dead` as its own refusal.
        if self._is_dead:
            warnings.warn("`dead` is false like every refusal: use `is_active`", stacklevel=2)
        return False

    # Type checkers already know that an answer may be a refusal.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            if name == "message" or name.startswith("__"):
                raise AttributeError(name)  # It is being copied.
            raise AttributeError(f"there is no {name}, since the call was refused: {self.message}")

    @classmethod
    def of(cls, it: m.Refusal) -> Refusal:
        """Reads the cluster's message."""
        expired = it.expired
        return cls(
            it.code,
            it.message,
            revoked=None if it.revoked is None else revoked_by(it.revoked),
            reused=None if it.reused is None else _reused(it.reused),
            expired_at=None
            if expired is None
            else instant(min(expired.absolute_unix_ms, expired.idle_unix_ms)),
            current_version=it.current_version,
            head_generation=it.head_generation,
            limit=it.limit,
            limit_max=it.limit_max,
            made_family=b"" if it.already is None else it.already.family_id,
            consumed_at=None if it.already is None else instant(it.already.at_unix_ms),
            retry_after=it.retry_after_ms / 1000,
            holder="" if it.held is None else it.held.holder,
            remaining=0.0 if it.held is None else it.held.remaining_ms / 1000,
        )


def revoked_by(it: m.Revoked) -> Revoked:
    """Reads the cluster's message."""
    return Revoked(it.cause, it.position, instant(it.at_unix_ms), it.reason)


def _reused(it: m.Reused) -> Reused:
    age = None if it.age_ms is None else it.age_ms / 1000
    return Reused(it.class_, age, it.generation_gap, it.same_device, it.same_ip, it.revoked)


@dataclass(frozen=True, slots=True)
class Stopped:
    """An operation was refused, and none took effect. It is false."""

    position: int
    step: int
    """Its place among those that were to be done."""
    answer: Refusal | Superseded
    unmet: int | None

    def __bool__(self) -> bool:
        return False


class Refused(Error):
    """The exception that `unwrap` makes of a refusal."""

    reason = "REFUSED"

    def __init__(self, refusal: Refusal | Superseded) -> None:
        self.refusal = refusal
        message = refusal.message if isinstance(refusal, Refusal) else "a sibling has a newer token"
        super().__init__(message)


def unwrap(answer: T | Refusal | Superseded | Stopped) -> T:
    """An answer that is no "no".

    Raises `Refused` if it is one, or a transaction that has stopped.
    """
    if isinstance(answer, (Refusal, Superseded, Stopped)):
        raise Refused(answer.answer if isinstance(answer, Stopped) else answer)
    return answer


@dataclass(slots=True)
class ReadMark:
    """What a read saw."""

    position: int
    """Everything up to here is in the answer."""
    age: float | None
    """How many seconds old it may be, by monotonic clocks. None: that is not known."""

    @classmethod
    def of(cls, it: m.ReadMark | None) -> ReadMark:
        """Reads the cluster's message."""
        if it is None:
            return cls(0, None)
        return cls(it.position, None if it.age_ms is None else it.age_ms / 1000)


@dataclass(slots=True)
class Issued:
    """A token that was issued, and what is known of it."""

    token: RefreshToken | OpaqueToken
    """It is nowhere else: lose it, and it is lost."""
    family: bytes
    generation: int
    """Its place in the chain: 0 for the first."""
    position: int
    """Where in the order of everything it was issued: the claim `jpos` of access tokens."""
    expires_at: datetime
    """When the family ends at the latest."""
    idle_expires_at: datetime
    """When it ends if it isn't rotated before."""
    replayed: bool = False
    """Another caller has rotated, and this is the identical successor."""
    adopted: bool = False
    """Another caller has rotated, and the own successor is as good as theirs."""
    evicted: tuple[bytes, ...] = ()
    """With a new family: those that its cap revoked to make room, oldest first."""
    over_soft_quota: bool = False
    """With a new family: the tenant keeps more rows of families than its soft quota."""


@dataclass(frozen=True, slots=True)
class Superseded:
    """Another process holds a newer token already: use that one. Nothing is lost or revoked.

    It is false, since there is no token in it.
    """

    head_generation: int
    position: int

    def __bool__(self) -> Literal[False]:
        return False


@dataclass(frozen=True, slots=True)
class Binding:
    """Keys that tokens are bound to, or that a client has proved."""

    jkt: str = ""
    """Thumbprint of a DPoP key (RFC 9449)."""
    x5t_s256: str = ""
    """Thumbprint of a certificate (RFC 8705)."""

    def message(self) -> m.Binding:
        """As the cluster takes it."""
        return m.Binding(jkt=self.jkt, x5t_s256=self.x5t_s256)


@dataclass(frozen=True, slots=True)
class Cap:
    """The most families that may be active at once, checked by the command that makes one."""

    max: int
    """The new one included: 1 to 256."""
    per_client: bool = False
    """Count those of the subject at this client, not all of the subject."""
    evict: bool = True
    """Revoke the oldest to make room. Else the new one is refused."""

    def message(self) -> m.FamilyCap:
        """As the cluster takes it."""
        scope, policy = m.FamilyCapScope, m.FamilyCapPolicy
        return m.FamilyCap(
            max=self.max,
            scope=scope.SUBJECT_CLIENT if self.per_client else scope.SUBJECT,
            policy=policy.EVICT_OLDEST if self.evict else policy.DENY,
        )


@dataclass(slots=True)
class Family:
    """A family of refresh tokens."""

    id: bytes
    subject: str
    client: str
    device: str
    """Empty: none."""
    session: str
    """The session that it is bound to. Empty: none."""
    binding: Binding
    ip: str
    """Address last seen. Empty: unknown."""
    attributes: Mapping[str, str]
    payload: bytes = field(repr=False)
    """Left out of listings."""
    version: int
    """For `update_family`."""
    generation: int
    """Of its newest token."""
    opaque: bool
    created_position: int
    created_at: datetime
    origin_position: int
    """What cutoffs are compared with."""
    authenticated_at: int | None
    """Position at which the user's credentials were checked, if that is known."""
    rotated_at: datetime
    expires_at: datetime
    idle_expires_at: datetime
    grace: float
    """Seconds for which a spent token is answered with its successor."""
    grace_until_used: bool
    grant: str
    """The grant that it belongs to. Empty: none."""
    parent: bytes
    """The family that its token was exchanged for. Empty: none."""
    dead: Refusal | None
    """Why it was revoked or has ended, or None. Both are false, so test `is_active`."""
    read: ReadMark

    @classmethod
    def of(cls, it: m.Family, read: ReadMark) -> Family:
        """Reads the cluster's message."""
        binding = it.binding or m.Binding()
        return cls(
            id=it.family_id,
            subject=it.subject,
            client=it.client,
            device=it.device,
            session=it.session,
            binding=Binding(binding.jkt, binding.x5t_s256),
            ip=it.ip,
            attributes=it.attributes,
            payload=it.payload,
            version=it.version,
            generation=it.generation,
            opaque=it.opaque,
            created_position=it.created_position,
            created_at=instant(it.created_at_unix_ms),
            origin_position=it.origin_position,
            authenticated_at=it.authenticated_at_position,
            rotated_at=instant(it.rotated_at_unix_ms),
            expires_at=instant(it.expires_at_unix_ms),
            idle_expires_at=instant(it.idle_expires_at_unix_ms),
            grace=it.grace_ms / 1000,
            grace_until_used=it.grace_until_used,
            grant=it.grant,
            parent=it.parent_family_id,
            dead=None if it.dead is None else replace(Refusal.of(it.dead), _is_dead=True),
            read=read,
        )

    @property
    def is_active(self) -> bool:
        """Whether it has neither ended nor been suspended."""
        return self.dead is None


@dataclass(frozen=True, slots=True)
class Count:
    """How many there are."""

    count: int
    at_least: bool
    """There are at least so many: counting stopped."""


@dataclass(slots=True)
class Done:
    """A command took effect."""

    position: int
    """From here on."""


@dataclass(slots=True)
class Updated:
    """Something was changed."""

    position: int
    version: int
    """For the next change."""


@dataclass(slots=True)
class Revocation:
    """What a revocation did. All of it is success."""

    position: int
    """In force from here on."""
    result: RevocationResult
    """`REVOKED`, `ALREADY` (it had been before), or `UNKNOWN`."""


@dataclass(frozen=True, slots=True)
class Matched:
    """How much a revocation hits by itself."""

    families: int
    sessions: int
    exact: bool
    """Else families are an estimate, and sessions at least so many."""
    records: int = 0
    redis_keys: int = 0
    others_exact: bool = True
    """Else records and keys of the Redis protocol are at least so many."""


@dataclass(frozen=True, slots=True)
class Cutoff:
    """A revocation of all that matches."""

    position: int
    """All that matches and was made before is revoked. Also its name, for `get_revocation`."""
    matched: Matched | None
    """None: it is in force, but could not be counted in time."""
    predicate: bool
    """It goes by more than exact keys."""
    kept_families: tuple[bytes, ...]
    kept_sessions: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class RevocationProgress:
    """What became of a revocation of all that matches."""

    position: int
    at: datetime
    reason: str
    kept_families: tuple[bytes, ...]
    kept_sessions: tuple[str, ...]
    rows_looked_at: int
    rows_estimate: int
    families_marked: int
    sessions_marked: int
    done_at: datetime | None
    """When its sweep was through. No answer depends on it."""
    has_sweep: bool
    """Whether it goes by more than exact keys."""
    read: ReadMark


@dataclass(frozen=True, slots=True)
class Everywhere:
    """Which members have applied a position."""

    pending: tuple[str, ...]
    """Client addresses of members that did not confirm in time. Empty: all have."""
    safe_after: float
    """From so many seconds on, no read is from before the position, however old it may be."""


@dataclass(frozen=True, slots=True)
class Suspension:
    """What was suspended or resumed."""

    position: int
    already: bool
    """It was so before: nothing changed."""


@dataclass(frozen=True, slots=True)
class Claims:
    """The claims of an access token. A missing one matches nothing.

    Give all that the token has: a view needs each, and is exact only with the position. Family and
    position may be text, as in the token. Raises `InvalidRequest` for what could match nothing.
    """

    subject: str = ""
    """`sub`."""
    client: str = ""
    """`client_id`."""
    jti: str = ""
    """It is compared together with the client."""
    device: str = ""
    session: str = ""
    """`sid`."""
    family: bytes = b""
    position: int | None = None
    """`jpos`: position of the answer that it was made from."""
    issued_at: datetime | float | None = None
    """`iat`."""

    def __post_init__(self) -> None:
        for name in ("subject", "client", "jti", "device", "session"):
            text = getattr(self, name)
            if text is not None and (not isinstance(text, str) or _NO_ID.search(text)):
                raise invalid(name, "must be text, without control characters")
            if text and len(text.encode()) > _ID_BYTES_MAX:
                raise invalid(name, f"has more than {_ID_BYTES_MAX} bytes")
        position: Any = self.position
        with suppress(ValueError):
            position = int(position) if isinstance(position, str) else position
        if position is not None and not (isinstance(position, int) and 0 <= position < 1 << 64):
            raise invalid("position", "must be a whole number that is not negative")
        if self.issued_at is not None:
            unix_ms(self.issued_at, "issued_at")
        object.__setattr__(self, "family", family_id(self.family))
        object.__setattr__(self, "position", position)

    def message(self) -> m.AccessClaims:
        """As the cluster takes it."""
        return m.AccessClaims(
            jti=self.jti,
            subject=self.subject,
            client=self.client,
            device=self.device,
            family_id=self.family,
            position=self.position,
            issued_at_unix_ms=maybe_unix_ms(self.issued_at),
            session=self.session,
        )


@dataclass(slots=True)
class Access:
    """Whether an access token may be used. It is false if not."""

    active: bool
    """Nothing that is in force stands in its way. Its signature and expiry are yours."""
    basis: Basis = Basis.UNSPECIFIED
    """Which claim it was denied by."""
    cause: Cause = Cause.UNSPECIFIED
    position: int = 0
    """Of the revocation."""
    at: datetime | None = None
    stale: bool = False
    """A local view can't decide, because the view or the token is too old: ask the cluster."""

    def __bool__(self) -> bool:
        return self.active


@dataclass(frozen=True, slots=True)
class Tracked:
    """An access token's place in a status list: `uri` and `idx` of its claim `status_list`."""

    position: int
    """The token's `jpos`, unless it has another one."""
    uri: str
    idx: int


@dataclass(frozen=True, slots=True)
class CreatedSession:
    """A new session."""

    session: str
    position: int
    expires_at: datetime
    idle_expires_at: datetime


@dataclass(slots=True)
class TouchedSession:
    """A session that was used."""

    position: int
    version: int
    """For the next change."""
    idle_expires_at: datetime


@dataclass(frozen=True, slots=True)
class EndedSession:
    """What the end of a session did, and which clients to notify."""

    position: int
    result: RevocationResult
    clients: tuple[str, ...]
    """To notify (OpenID Connect Back-Channel Logout): at most 128."""
    next_page_token: str | None
    """With it `list_session_clients` returns the rest. None: that was all."""


@dataclass(frozen=True, slots=True)
class Proof:
    """How a user has signed in."""

    methods: Sequence[str] = ()
    """`amr` (RFC 8176), as `pwd` or `otp`."""
    context: str = ""
    """`acr`. Empty: none."""
    at: datetime | float | None = None
    """`auth_time`. None: now."""

    def message(self) -> m.Proof:
        """As the cluster takes it."""
        methods = listed(self.methods, "methods")
        return m.Proof(methods=methods, context=self.context, at_unix_ms=maybe_unix_ms(self.at))

    @classmethod
    def of(cls, it: m.Proof) -> Proof:
        """Reads the cluster's message."""
        return cls(tuple(it.methods), it.context, maybe_instant(it.at_unix_ms))


@dataclass(slots=True)
class Session:
    """A session, active or ended."""

    id: str
    subject: str
    device: str
    attributes: Mapping[str, str]
    payload: bytes = field(repr=False)
    """Left out of listings."""
    version: int
    """For `touch_session`."""
    clients: int
    """Distinct clients that families were bound for."""
    created_position: int
    created_at: datetime
    authenticated_at: int
    touched_at: datetime
    expires_at: datetime
    idle_expires_at: datetime
    proof: Proof | None
    """How the user has signed in. None: nothing is known."""
    dead: Refusal | None
    """Why it was revoked or has ended, or None. Both are false, so test `is_active`."""
    read: ReadMark

    @classmethod
    def of(cls, it: m.Session, read: ReadMark) -> Session:
        """Reads the cluster's message."""
        return cls(
            id=it.session,
            subject=it.subject,
            device=it.device,
            attributes=it.attributes,
            payload=it.payload,
            version=it.version,
            clients=it.clients,
            created_position=it.created_position,
            created_at=instant(it.created_at_unix_ms),
            authenticated_at=it.authenticated_at_position,
            touched_at=instant(it.touched_at_unix_ms),
            expires_at=instant(it.expires_at_unix_ms),
            idle_expires_at=instant(it.idle_expires_at_unix_ms),
            proof=None if it.proof is None else Proof.of(it.proof),
            dead=None if it.dead is None else replace(Refusal.of(it.dead), _is_dead=True),
            read=read,
        )

    @property
    def is_active(self) -> bool:
        """Whether it has neither ended nor been suspended."""
        return self.dead is None


@dataclass(frozen=True, slots=True)
class Roots:
    """What a record belongs to: once one of them has ended, the record reads as gone."""

    subject: str = ""
    client: str = ""
    session: str = ""
    device: str = ""
    family: bytes = b""
    grant: str = ""
    """A name of yours: `revoke_where` ends all that belongs to it."""

    def message(self) -> m.RecordRoots:
        """As the cluster takes it."""
        return m.RecordRoots(
            subject=self.subject,
            client=self.client,
            session=self.session,
            device=self.device,
            family_id=family_id(self.family),
            grant=self.grant,
        )

    @classmethod
    def of(cls, it: m.RecordRoots) -> Roots:
        """Reads the cluster's message."""
        return cls(it.subject, it.client, it.session, it.device, it.family_id, it.grant)


@dataclass(slots=True)
class Record:
    """A record."""

    kind: str
    key: bytes
    value: bytes = field(repr=False)
    """As it was put. Empty once it was consumed, unless that kept it."""
    version: int
    """For the next change."""
    created_position: int
    created_at: datetime
    origin_position: int
    expires_at: datetime | None
    """None: never."""
    idle: float | None
    """It ends earlier if it is neither read nor updated for so many seconds. None: it doesn't."""
    expired: bool
    """Only of kinds that keep what has expired."""
    consumed_at: datetime | None
    index_keys: tuple[bytes, ...]
    roots: Roots
    family: bytes
    """The family that it is about, or that was made from it."""
    read: ReadMark

    @classmethod
    def of(cls, it: m.Record, read: ReadMark) -> Record:
        """Reads the cluster's message."""
        return cls(
            kind=it.kind,
            key=it.key,
            value=it.value,
            version=it.version,
            created_position=it.created_position,
            created_at=instant(it.created_at_unix_ms),
            origin_position=it.origin_position,
            expires_at=maybe_instant(it.expires_at_unix_ms),
            idle=None if it.idle_ms is None else it.idle_ms / 1000,
            expired=it.expired,
            consumed_at=maybe_instant(it.consumed_at_unix_ms),
            index_keys=tuple(it.index_keys),
            roots=Roots.of(it.roots or m.RecordRoots()),
            family=it.family_id,
            read=read,
        )


@dataclass(frozen=True, slots=True)
class Deleted:
    """A record is gone."""

    position: int
    existed: bool
    """Whether there was one."""


@dataclass(frozen=True, slots=True)
class Collected:
    """Expired records were deleted."""

    position: int
    count: int
    more: bool
    """Whether there are more: call again."""


@dataclass(slots=True)
class Consumed:
    """A record's value, which only this caller gets."""

    value: bytes = field(repr=False)
    position: int
    created_at: datetime
    origin_position: int
    authenticated_at: int | None
    expires_at: datetime | None


@dataclass(frozen=True, slots=True)
class LockState:
    """A lock as it is."""

    holder: str
    """Empty: it is free."""
    fence: int
    remaining: float
    """Seconds until it ends unless it is renewed."""
    waiters: int
    read: ReadMark

    @classmethod
    def of(cls, it: m.Lock, read: m.ReadMark | None) -> LockState:
        """Reads the cluster's message."""
        held = it.held or m.LockHold()
        return cls(held.holder, held.fence, held.remaining_ms / 1000, it.waiters, ReadMark.of(read))
