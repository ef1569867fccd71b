"""Made by `generate` from the .proto files of the repository. Don't edit."""

# ruff: noqa: E501, D

from __future__ import annotations

from jeton._wire.codec import (
    Message, Operation, WireEnum, fields, packed, put_bytes, put_entry, put_number,
    put_packed, put_pair, put_signed, put_text, text,
)


class RefusalCode(WireEnum):
    """The reason of a refusal."""

    UNSPECIFIED = 0
    """Never sent."""
    NOT_FOUND = 1
    """It doesn't exist, its retention has passed, or the token is forged."""
    REVOKED = 2
    """It, or something that it belongs to, is revoked or suspended: see `revoked`."""
    EXPIRED = 3
    """Past its absolute or idle lifetime: see `expired`."""
    CLIENT_MISMATCH = 4
    """The token belongs to another client."""
    BINDING_MISMATCH = 5
    """The key that the token is bound to was not proved."""
    INTEGRITY = 6
    """The token is genuine, but this store has not issued it: the store was set back or forked. Raise an alarm."""
    REUSED = 7
    """A spent token was presented again: see `reused`."""
    STALE_REQUEST = 8
    """The request is older than ten minutes."""
    NAME_REUSED = 9
    """This request id was already used for another request."""
    ALREADY_EXISTS = 10
    """It exists already."""
    VERSION_MISMATCH = 11
    """It changed since it was read: see `current_version`."""
    TENANT_UNKNOWN = 12
    """There is no such tenant."""
    LIMIT_REACHED = 13
    """A limit is reached: see `limit` and `limit_max`."""
    SPENT = 14
    """The token was already exchanged: only the newest one is valid. This doesn't mean theft. See `head_generation`."""
    CAP_REACHED = 30
    """As many families are active as the cap allows: see `limit_max`."""
    SESSION_DEAD = 20
    """The session to bind to has ended: see `revoked`. If that is unset, there is no such session."""
    SUSPENDED = 21
    """Something that it belongs to is suspended: see `revoked`. Until Resume, nothing can be created there."""
    DIGEST_IN_USE = 31
    """The tenant already knows a token with this digest: generate another one."""
    HELD = 50
    """Another caller holds the lock: see `held`."""
    LOST = 51
    """The lease has ended, and another caller may hold the lock: the former holder must stop."""
    PRECONDITION_FAILED = 40
    """The presented values are not exactly the record's preconditions."""
    ALREADY = 41
    """The record was consumed before: see `already`."""
    ATTEMPTS_EXCEEDED = 42
    """Too many look-ups have found nothing: see `retry_after_ms`."""
    REPLAY = 43
    """The proof was presented before, or may be older than a restore of the cluster."""
    CODE_NOT_FOUND = 44
    """The code to make the family from doesn't exist."""
    CODE_PRECONDITION_FAILED = 45
    """The presented values are not exactly the preconditions of the code to make the family from."""
    CODE_ALREADY = 46
    """The code to make the family from was consumed before: see `already`."""
    CODE_EXPIRED = 47
    """The code to make the family from is past its lifetime: see `expired`."""


class RevokedCause(WireEnum):
    """The cause of a revocation or suspension."""

    UNSPECIFIED = 0
    """Never sent."""
    FAMILY = 1
    """The family itself, by RevokeFamily."""
    TOKEN = 2
    """The family itself, by RevokeToken."""
    REUSE = 3
    """The family itself: a spent token was presented again."""
    CUTOFF = 4
    """A cutoff, by RevokeWhere."""
    REAUTHENTICATION = 5
    """The user has to log in again, by RequireReauthentication."""
    EVICTED = 30
    """The family itself: a newer one replaced it under a cap."""
    SESSION = 6
    """The session, by EndSession; for what is bound to it, in any way that the session ended."""
    SUSPENSION = 7
    """Not permanent: it, or something that it belongs to, is suspended, by Suspend."""
    ACCESS_TOKEN = 60
    """The access token itself, by RevokeAccessToken."""
    CODE_REPLAY = 40
    """The code that the family was made from was presented again."""
    PREDICATE = 70
    """A predicate, by RevokeWhere with other criteria than exact keys."""


class ReusedClass(WireEnum):
    """How old the token is in its chain."""

    UNSPECIFIED = 0
    """Never sent."""
    PREDECESSOR = 1
    """The direct predecessor of the newest token, after its grace."""
    RECENT = 2
    """Another one of the last four predecessors."""
    ANCESTOR = 3
    """An older token."""


class FamilyCapScope(WireEnum):
    """Which families are counted, whether they were created with a cap or not."""

    UNSPECIFIED = 0
    """Refused: name a scope."""
    SUBJECT = 1
    """All families of the subject."""
    SUBJECT_CLIENT = 2
    """The subject's families at the new family's client."""


class FamilyCapPolicy(WireEnum):
    """What happens if the new family would exceed the cap."""

    UNSPECIFIED = 0
    """Refused: name a policy."""
    EVICT_OLDEST = 1
    """The oldest families are revoked, with the cause CAUSE_EVICTED."""
    DENY = 2
    """The new family is refused with CODE_CAP_REACHED."""


class Losers(WireEnum):
    """What a caller receives within grace if another caller has already rotated the token."""

    UNSPECIFIED = 0
    """The other caller's successor, sealed."""
    ADOPT = 1
    """Its own successor becomes as valid as the other caller's. Only for opaque tokens."""


class RevocationResult(WireEnum):
    """What a revocation did."""

    UNSPECIFIED = 0
    """Never sent."""
    REVOKED = 1
    """It is revoked from this position on."""
    ALREADY = 2
    """It had been revoked before, or was a session that had ended."""
    UNKNOWN = 3
    """There was nothing to revoke, as if it had never existed. That is a success, too (RFC 7009 section 2.2)."""


class AccessDeniedBasis(WireEnum):
    """The claim that decided."""

    UNSPECIFIED = 0
    """Never sent."""
    JTI = 1
    """`jti`: the token itself was revoked. Exact."""
    FAMILY = 2
    """Its family was revoked or is suspended. Exact."""
    POSITION = 3
    """Its position is before a cutoff or a RequireReauthentication. Exact."""
    IAT = 4
    """It was issued before a cutoff, or up to five seconds after it. Less exact, since this compares clocks."""
    SUSPENSION = 5
    """Its subject, client or tenant is suspended. Exact."""
    SESSION = 6
    """Its session was ended or revoked. Exact."""


class Any(Message):
    """google.protobuf.Any"""

    __slots__ = ('type_url', 'value', )

    def __init__(
        self,
        *,
        type_url: str = "",
        value: bytes = b"",
    ) -> None:
        self.type_url = type_url
        self.value = value

    @classmethod
    def decode(cls, data: bytes) -> Any:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.type_url = text(value)
            elif key == 18:
                self.value = value
        return self


class Duration(Message):
    """google.protobuf.Duration"""

    __slots__ = ('seconds', 'nanos', )

    def __init__(
        self,
        *,
        seconds: int = 0,
        nanos: int = 0,
    ) -> None:
        self.seconds = seconds
        self.nanos = nanos

    @classmethod
    def decode(cls, data: bytes) -> Duration:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.seconds = value
            elif key == 16:
                self.nanos = value
        return self


class RequestName(Message):
    """Messages that all services share. Times are in Unix milliseconds (`…_unix_ms`), durations in milliseconds (`…_ms`). Text identifiers have 1 to 256 bytes of UTF-8 without control characters. The id and age of a mutation. Every retry has the same id, whatever the answers were."""

    __slots__ = ('id', 'age_ms', )

    def __init__(
        self,
        *,
        id: bytes = b"",
        age_ms: int = 0,
    ) -> None:
        self.id = id
        self.age_ms = age_ms

    def encode(self) -> bytes:
        out = bytearray()
        if self.id:
            put_bytes(out, b"\x0a", self.id, 'id')
        if self.age_ms:
            put_number(out, b"\x10", self.age_ms, 'age_ms')
        return bytes(out)

    @classmethod
    def decode(cls, data: bytes) -> RequestName:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.id = value
            elif key == 16:
                self.age_ms = value
        return self


class PresentedToken(Message):
    """A presented token. A native one has all fields but `opaque_digest` and `text`. An opaque one has only `opaque_digest`. Callers that can't parse tokens send only `text`."""

    __slots__ = ('kid', 'family_id', 'generation', 'secret_digest', 'mac', 'opaque_digest', 'text', )

    def __init__(
        self,
        *,
        kid: int = 0,
        family_id: bytes = b"",
        generation: int = 0,
        secret_digest: bytes = b"",
        mac: bytes = b"",
        opaque_digest: bytes = b"",
        text: str = "",
    ) -> None:
        self.kid = kid
        self.family_id = family_id
        self.generation = generation
        self.secret_digest = secret_digest
        self.mac = mac
        self.opaque_digest = opaque_digest
        self.text = text

    def encode(self) -> bytes:
        out = bytearray()
        if self.kid:
            put_number(out, b"\x08", self.kid, 'kid')
        if self.family_id:
            put_bytes(out, b"\x12", self.family_id, 'family_id')
        if self.generation:
            put_number(out, b"\x18", self.generation, 'generation')
        if self.secret_digest:
            put_bytes(out, b"\x22", self.secret_digest, 'secret_digest')
        if self.mac:
            put_bytes(out, b"\x2a", self.mac, 'mac')
        if self.opaque_digest:
            put_bytes(out, b"\x32", self.opaque_digest, 'opaque_digest')
        if self.text not in ("", None):
            put_text(out, b"\x3a", self.text, 'text')
        return bytes(out)


class Binding(Message):
    """Keys that a token is bound to."""

    __slots__ = ('jkt', 'x5t_s256', )

    def __init__(
        self,
        *,
        jkt: str = "",
        x5t_s256: str = "",
    ) -> None:
        self.jkt = jkt
        self.x5t_s256 = x5t_s256

    def encode(self) -> bytes:
        out = bytearray()
        if self.jkt not in ("", None):
            put_text(out, b"\x0a", self.jkt, 'jkt')
        if self.x5t_s256 not in ("", None):
            put_text(out, b"\x12", self.x5t_s256, 'x5t_s256')
        return bytes(out)

    @classmethod
    def decode(cls, data: bytes) -> Binding:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.jkt = text(value)
            elif key == 18:
                self.x5t_s256 = text(value)
        return self


class Origin(Message):
    """Where a request came from, as the authorization server saw it. Only used in events, never for a decision."""

    __slots__ = ('device', 'ip', )

    def __init__(
        self,
        *,
        device: str = "",
        ip: str = "",
    ) -> None:
        self.device = device
        self.ip = ip

    def encode(self) -> bytes:
        out = bytearray()
        if self.device not in ("", None):
            put_text(out, b"\x0a", self.device, 'device')
        if self.ip not in ("", None):
            put_text(out, b"\x12", self.ip, 'ip')
        return bytes(out)


class Consistency(Message):
    """How fresh a read must be. Default: linearizable."""

    __slots__ = ('linearizable', 'at_least_position', 'bounded_max_age_ms', )

    def __init__(
        self,
        *,
        linearizable: bool | None = None,
        at_least_position: int | None = None,
        bounded_max_age_ms: int | None = None,
    ) -> None:
        self.linearizable = linearizable
        self.at_least_position = at_least_position
        self.bounded_max_age_ms = bounded_max_age_ms

    def encode(self) -> bytes:
        out = bytearray()
        if self.linearizable is not None:
            put_number(out, b"\x08", self.linearizable, 'linearizable')
        if self.at_least_position is not None:
            put_number(out, b"\x10", self.at_least_position, 'at_least_position')
        if self.bounded_max_age_ms is not None:
            put_number(out, b"\x18", self.bounded_max_age_ms, 'bounded_max_age_ms')
        return bytes(out)


class Successor(Message):
    """A successor that the caller has generated: its digest, and the token itself, sealed for replays."""

    __slots__ = ('secret_digest', 'seal', )

    def __init__(
        self,
        *,
        secret_digest: bytes = b"",
        seal: bytes = b"",
    ) -> None:
        self.secret_digest = secret_digest
        self.seal = seal

    def encode(self) -> bytes:
        out = bytearray()
        if self.secret_digest:
            put_bytes(out, b"\x0a", self.secret_digest, 'secret_digest')
        if self.seal:
            put_bytes(out, b"\x12", self.seal, 'seal')
        return bytes(out)


class Refusal(Message):
    """Why the store refused a request. This is a result, not a failure: middleware must not retry it."""

    __slots__ = ('code', 'message', 'revoked', 'expired', 'reused', 'current_version', 'head_generation', 'limit', 'limit_max', 'already', 'retry_after_ms', 'held', )

    def __init__(
        self,
        *,
        code: RefusalCode = RefusalCode(0),
        message: str = "",
        revoked: Revoked | None = None,
        expired: Expired | None = None,
        reused: Reused | None = None,
        current_version: int = 0,
        head_generation: int = 0,
        limit: str = "",
        limit_max: int = 0,
        already: Already | None = None,
        retry_after_ms: int = 0,
        held: Held | None = None,
    ) -> None:
        self.code = code
        self.message = message
        self.revoked = revoked
        self.expired = expired
        self.reused = reused
        self.current_version = current_version
        self.head_generation = head_generation
        self.limit = limit
        self.limit_max = limit_max
        self.already = already
        self.retry_after_ms = retry_after_ms
        self.held = held

    @classmethod
    def decode(cls, data: bytes) -> Refusal:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.code = RefusalCode(value)
            elif key == 18:
                self.message = text(value)
            elif key == 26:
                self.revoked = Revoked.decode(value)
            elif key == 34:
                self.expired = Expired.decode(value)
            elif key == 42:
                self.reused = Reused.decode(value)
            elif key == 48:
                self.current_version = value
            elif key == 56:
                self.head_generation = value
            elif key == 66:
                self.limit = text(value)
            elif key == 72:
                self.limit_max = value
            elif key == 322:
                self.already = Already.decode(value)
            elif key == 328:
                self.retry_after_ms = value
            elif key == 402:
                self.held = Held.decode(value)
        return self


class Held(Message):
    """The holder of a lock."""

    __slots__ = ('holder', 'remaining_ms', )

    def __init__(
        self,
        *,
        holder: str = "",
        remaining_ms: int = 0,
    ) -> None:
        self.holder = holder
        self.remaining_ms = remaining_ms

    @classmethod
    def decode(cls, data: bytes) -> Held:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.holder = text(value)
            elif key == 16:
                self.remaining_ms = value
        return self


class Already(Message):
    """A record that was consumed before."""

    __slots__ = ('at_unix_ms', 'family_id', )

    def __init__(
        self,
        *,
        at_unix_ms: int = 0,
        family_id: bytes = b"",
    ) -> None:
        self.at_unix_ms = at_unix_ms
        self.family_id = family_id

    @classmethod
    def decode(cls, data: bytes) -> Already:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.at_unix_ms = value
            elif key == 18:
                self.family_id = value
        return self


class Precondition(Message):
    """A value that is set when a record is created, and that a caller must present to consume it: the client, the redirect URI, the PKCE challenge."""

    __slots__ = ('name', 'digest', )

    def __init__(
        self,
        *,
        name: str = "",
        digest: bytes = b"",
    ) -> None:
        self.name = name
        self.digest = digest

    def encode(self) -> bytes:
        out = bytearray()
        if self.name not in ("", None):
            put_text(out, b"\x0a", self.name, 'name')
        if self.digest:
            put_bytes(out, b"\x12", self.digest, 'digest')
        return bytes(out)


class Consumption(Message):
    """A record to consume, and what the caller presents for it."""

    __slots__ = ('kind', 'key', 'preconditions', 'guesser', 'revoke_on_replay', 'keep_value', )

    def __init__(
        self,
        *,
        kind: str = "",
        key: bytes = b"",
        preconditions: list[Precondition] | None = None,
        guesser: bytes = b"",
        revoke_on_replay: bool = False,
        keep_value: bool = False,
    ) -> None:
        self.kind = kind
        self.key = key
        self.preconditions = preconditions if preconditions is not None else []
        self.guesser = guesser
        self.revoke_on_replay = revoke_on_replay
        self.keep_value = keep_value

    def encode(self) -> bytes:
        out = bytearray()
        if self.kind not in ("", None):
            put_text(out, b"\x0a", self.kind, 'kind')
        if self.key:
            put_bytes(out, b"\x12", self.key, 'key')
        for in_preconditions in self.preconditions:
            put_bytes(out, b"\x1a", in_preconditions.encode())
        if self.guesser:
            put_bytes(out, b"\x22", self.guesser, 'guesser')
        if self.revoke_on_replay:
            put_number(out, b"\x28", self.revoke_on_replay, 'revoke_on_replay')
        if self.keep_value:
            put_number(out, b"\x30", self.keep_value, 'keep_value')
        return bytes(out)


class RecordKey(Message):
    """A record by its key."""

    __slots__ = ('kind', 'key', )

    def __init__(
        self,
        *,
        kind: str = "",
        key: bytes = b"",
    ) -> None:
        self.kind = kind
        self.key = key

    def encode(self) -> bytes:
        out = bytearray()
        if self.kind not in ("", None):
            put_text(out, b"\x0a", self.kind, 'kind')
        if self.key:
            put_bytes(out, b"\x12", self.key, 'key')
        return bytes(out)


class Revoked(Message):
    """What revoked, ended or suspended something."""

    __slots__ = ('cause', 'position', 'at_unix_ms', 'reason', )

    def __init__(
        self,
        *,
        cause: RevokedCause = RevokedCause(0),
        position: int = 0,
        at_unix_ms: int = 0,
        reason: str = "",
    ) -> None:
        self.cause = cause
        self.position = position
        self.at_unix_ms = at_unix_ms
        self.reason = reason

    @classmethod
    def decode(cls, data: bytes) -> Revoked:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.cause = RevokedCause(value)
            elif key == 16:
                self.position = value
            elif key == 24:
                self.at_unix_ms = value
            elif key == 34:
                self.reason = text(value)
        return self


class Expired(Message):
    """When something expired."""

    __slots__ = ('absolute_unix_ms', 'idle_unix_ms', )

    def __init__(
        self,
        *,
        absolute_unix_ms: int = 0,
        idle_unix_ms: int = 0,
    ) -> None:
        self.absolute_unix_ms = absolute_unix_ms
        self.idle_unix_ms = idle_unix_ms

    @classmethod
    def decode(cls, data: bytes) -> Expired:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.absolute_unix_ms = value
            elif key == 16:
                self.idle_unix_ms = value
        return self


class Reused(Message):
    """How a spent token was reused."""

    __slots__ = ('class_', 'age_ms', 'generation_gap', 'same_device', 'same_ip', 'revoked', )

    def __init__(
        self,
        *,
        class_: ReusedClass = ReusedClass(0),
        age_ms: int | None = None,
        generation_gap: int = 0,
        same_device: bool | None = None,
        same_ip: bool | None = None,
        revoked: bool = False,
    ) -> None:
        self.class_ = class_
        self.age_ms = age_ms
        self.generation_gap = generation_gap
        self.same_device = same_device
        self.same_ip = same_ip
        self.revoked = revoked

    @classmethod
    def decode(cls, data: bytes) -> Reused:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.class_ = ReusedClass(value)
            elif key == 16:
                self.age_ms = value
            elif key == 24:
                self.generation_gap = value
            elif key == 32:
                self.same_device = value != 0
            elif key == 40:
                self.same_ip = value != 0
            elif key == 48:
                self.revoked = value != 0
        return self


class CreateFamilyRequest(Message):
    """See TokenService.CreateFamily."""

    __slots__ = ('tenant', 'request', 'family_id', 'secret_digest', 'subject', 'client', 'device', 'binding', 'ip', 'attributes', 'payload', 'lifetime_ms', 'idle_ms', 'grace_ms', 'grace_until_used', 'authenticated_at_position', 'cap', 'session', 'opaque', 'code', 'grant', 'parent_family_id', 'mint', 'issued_at_unix_ms', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        family_id: bytes = b"",
        secret_digest: bytes = b"",
        subject: str = "",
        client: str = "",
        device: str = "",
        binding: Binding | None = None,
        ip: str = "",
        attributes: dict[str, str] | None = None,
        payload: bytes = b"",
        lifetime_ms: int | None = None,
        idle_ms: int | None = None,
        grace_ms: int | None = None,
        grace_until_used: bool = False,
        authenticated_at_position: int | None = None,
        cap: FamilyCap | None = None,
        session: str = "",
        opaque: bool = False,
        code: Consumption | None = None,
        grant: str = "",
        parent_family_id: bytes = b"",
        mint: bool = False,
        issued_at_unix_ms: int | None = None,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.family_id = family_id
        self.secret_digest = secret_digest
        self.subject = subject
        self.client = client
        self.device = device
        self.binding = binding
        self.ip = ip
        self.attributes = attributes if attributes is not None else {}
        self.payload = payload
        self.lifetime_ms = lifetime_ms
        self.idle_ms = idle_ms
        self.grace_ms = grace_ms
        self.grace_until_used = grace_until_used
        self.authenticated_at_position = authenticated_at_position
        self.cap = cap
        self.session = session
        self.opaque = opaque
        self.code = code
        self.grant = grant
        self.parent_family_id = parent_family_id
        self.mint = mint
        self.issued_at_unix_ms = issued_at_unix_ms

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.family_id:
            put_bytes(out, b"\x1a", self.family_id, 'family_id')
        if self.secret_digest:
            put_bytes(out, b"\x22", self.secret_digest, 'secret_digest')
        if self.subject not in ("", None):
            put_text(out, b"\x2a", self.subject, 'subject')
        if self.client not in ("", None):
            put_text(out, b"\x32", self.client, 'client')
        if self.device not in ("", None):
            put_text(out, b"\x3a", self.device, 'device')
        if self.binding is not None:
            put_bytes(out, b"\x42", self.binding.encode())
        if self.ip not in ("", None):
            put_text(out, b"\x4a", self.ip, 'ip')
        for name, text in self.attributes.items():
            put_entry(out, b"\x52", name, text, 'attributes')
        if self.payload:
            put_bytes(out, b"\x5a", self.payload, 'payload')
        if self.lifetime_ms is not None:
            put_number(out, b"\x60", self.lifetime_ms, 'lifetime_ms')
        if self.idle_ms is not None:
            put_number(out, b"\x68", self.idle_ms, 'idle_ms')
        if self.grace_ms is not None:
            put_number(out, b"\x70", self.grace_ms, 'grace_ms')
        if self.authenticated_at_position is not None:
            put_number(out, b"\x78", self.authenticated_at_position, 'authenticated_at_position')
        if self.grace_until_used:
            put_number(out, b"\x80\x01", self.grace_until_used, 'grace_until_used')
        if self.session not in ("", None):
            put_text(out, b"\xa2\x01", self.session, 'session')
        if self.cap is not None:
            put_bytes(out, b"\xf2\x01", self.cap.encode())
        if self.opaque:
            put_number(out, b"\xf8\x01", self.opaque, 'opaque')
        if self.code is not None:
            put_bytes(out, b"\xc2\x02", self.code.encode())
        if self.grant not in ("", None):
            put_text(out, b"\xca\x02", self.grant, 'grant')
        if self.parent_family_id:
            put_bytes(out, b"\xd2\x02", self.parent_family_id, 'parent_family_id')
        if self.mint:
            put_number(out, b"\xd8\x02", self.mint, 'mint')
        if self.issued_at_unix_ms is not None:
            put_number(out, b"\xe0\x02", self.issued_at_unix_ms, 'issued_at_unix_ms')
        return bytes(out)


class FamilyCap(Message):
    """A limit for active families, checked by the command that creates one."""

    __slots__ = ('max', 'scope', 'policy', )

    def __init__(
        self,
        *,
        max: int = 0,
        scope: FamilyCapScope = FamilyCapScope(0),
        policy: FamilyCapPolicy = FamilyCapPolicy(0),
    ) -> None:
        self.max = max
        self.scope = scope
        self.policy = policy

    def encode(self) -> bytes:
        out = bytearray()
        if self.max:
            put_number(out, b"\x08", self.max, 'max')
        if self.scope:
            put_number(out, b"\x10", self.scope, 'scope')
        if self.policy:
            put_number(out, b"\x18", self.policy, 'policy')
        return bytes(out)


class CreateFamilyResponse(Message):
    """See TokenService.CreateFamily."""

    __slots__ = ('position', 'created', 'refusal', 'evicted_family_ids', 'over_soft_quota', 'token', )

    def __init__(
        self,
        *,
        position: int = 0,
        created: IssuedToken | None = None,
        refusal: Refusal | None = None,
        evicted_family_ids: list[bytes] | None = None,
        over_soft_quota: bool = False,
        token: str = "",
    ) -> None:
        self.position = position
        self.created = created
        self.refusal = refusal
        self.evicted_family_ids = evicted_family_ids if evicted_family_ids is not None else []
        self.over_soft_quota = over_soft_quota
        self.token = token

    @classmethod
    def decode(cls, data: bytes) -> CreateFamilyResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.created = IssuedToken.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
            elif key == 242:
                self.evicted_family_ids.append(value)
            elif key == 248:
                self.over_soft_quota = value != 0
            elif key == 258:
                self.token = text(value)
        return self


class IssuedToken(Message):
    """What the store adds to a secret to make a token."""

    __slots__ = ('generation', 'kid', 'mac', 'expires_at_unix_ms', 'idle_expires_at_unix_ms', 'family_id', )

    def __init__(
        self,
        *,
        generation: int = 0,
        kid: int = 0,
        mac: bytes = b"",
        expires_at_unix_ms: int = 0,
        idle_expires_at_unix_ms: int = 0,
        family_id: bytes = b"",
    ) -> None:
        self.generation = generation
        self.kid = kid
        self.mac = mac
        self.expires_at_unix_ms = expires_at_unix_ms
        self.idle_expires_at_unix_ms = idle_expires_at_unix_ms
        self.family_id = family_id

    @classmethod
    def decode(cls, data: bytes) -> IssuedToken:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.generation = value
            elif key == 16:
                self.kid = value
            elif key == 26:
                self.mac = value
            elif key == 32:
                self.expires_at_unix_ms = value
            elif key == 40:
                self.idle_expires_at_unix_ms = value
            elif key == 50:
                self.family_id = value
        return self


class RotateRequest(Message):
    """See TokenService.Rotate."""

    __slots__ = ('tenant', 'request', 'token', 'successor', 'client', 'binding', 'origin', 'losers', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        token: PresentedToken | None = None,
        successor: Successor | None = None,
        client: str = "",
        binding: Binding | None = None,
        origin: Origin | None = None,
        losers: Losers = Losers(0),
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.token = token
        self.successor = successor
        self.client = client
        self.binding = binding
        self.origin = origin
        self.losers = losers

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.token is not None:
            put_bytes(out, b"\x1a", self.token.encode())
        if self.successor is not None:
            put_bytes(out, b"\x22", self.successor.encode())
        if self.client not in ("", None):
            put_text(out, b"\x2a", self.client, 'client')
        if self.binding is not None:
            put_bytes(out, b"\x32", self.binding.encode())
        if self.origin is not None:
            put_bytes(out, b"\x3a", self.origin.encode())
        if self.losers:
            put_number(out, b"\xf0\x01", self.losers, 'losers')
        return bytes(out)


class RotateResponse(Message):
    """See TokenService.Rotate."""

    __slots__ = ('position', 'rotated', 'replayed', 'superseded', 'refusal', 'adopted', 'token', )

    def __init__(
        self,
        *,
        position: int = 0,
        rotated: IssuedToken | None = None,
        replayed: ReplayedToken | None = None,
        superseded: Superseded | None = None,
        refusal: Refusal | None = None,
        adopted: IssuedToken | None = None,
        token: str = "",
    ) -> None:
        self.position = position
        self.rotated = rotated
        self.replayed = replayed
        self.superseded = superseded
        self.refusal = refusal
        self.adopted = adopted
        self.token = token

    @classmethod
    def decode(cls, data: bytes) -> RotateResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.rotated = IssuedToken.decode(value)
            elif key == 26:
                self.replayed = ReplayedToken.decode(value)
            elif key == 34:
                self.superseded = Superseded.decode(value)
            elif key == 42:
                self.refusal = Refusal.decode(value)
            elif key == 242:
                self.adopted = IssuedToken.decode(value)
            elif key == 250:
                self.token = text(value)
        return self


class ReplayedToken(Message):
    """The identical successor of an earlier rotation."""

    __slots__ = ('token', 'seal', )

    def __init__(
        self,
        *,
        token: IssuedToken | None = None,
        seal: bytes = b"",
    ) -> None:
        self.token = token
        self.seal = seal

    @classmethod
    def decode(cls, data: bytes) -> ReplayedToken:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.token = IssuedToken.decode(value)
            elif key == 18:
                self.seal = value
        return self


class Superseded(Message):
    """The family has a newer token than the presented one."""

    __slots__ = ('head_generation', )

    def __init__(
        self,
        *,
        head_generation: int = 0,
    ) -> None:
        self.head_generation = head_generation

    @classmethod
    def decode(cls, data: bytes) -> Superseded:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.head_generation = value
        return self


class ValidateRequest(Message):
    """See TokenService.Validate."""

    __slots__ = ('tenant', 'token', 'client', 'binding', 'consistency', )

    def __init__(
        self,
        *,
        tenant: str = "",
        token: PresentedToken | None = None,
        client: str = "",
        binding: Binding | None = None,
        consistency: Consistency | None = None,
    ) -> None:
        self.tenant = tenant
        self.token = token
        self.client = client
        self.binding = binding
        self.consistency = consistency

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.token is not None:
            put_bytes(out, b"\x12", self.token.encode())
        if self.client not in ("", None):
            put_text(out, b"\x1a", self.client, 'client')
        if self.binding is not None:
            put_bytes(out, b"\x22", self.binding.encode())
        if self.consistency is not None:
            put_bytes(out, b"\x2a", self.consistency.encode())
        return bytes(out)


class ValidateResponse(Message):
    """See TokenService.Validate."""

    __slots__ = ('read', 'active', 'refusal', )

    def __init__(
        self,
        *,
        read: ReadMark | None = None,
        active: Family | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.read = read
        self.active = active
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> ValidateResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.read = ReadMark.decode(value)
            elif key == 18:
                self.active = Family.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class ReadMark(Message):
    """The position and age of the data that a read returned."""

    __slots__ = ('position', 'age_ms', )

    def __init__(
        self,
        *,
        position: int = 0,
        age_ms: int | None = None,
    ) -> None:
        self.position = position
        self.age_ms = age_ms

    @classmethod
    def decode(cls, data: bytes) -> ReadMark:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 16:
                self.age_ms = value
        return self


class TouchRequest(Message):
    """See TokenService.Touch."""

    __slots__ = ('tenant', 'request', 'token', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        token: PresentedToken | None = None,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.token = token

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.token is not None:
            put_bytes(out, b"\x1a", self.token.encode())
        return bytes(out)


class TouchResponse(Message):
    """See TokenService.Touch."""

    __slots__ = ('position', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> TouchResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.refusal = Refusal.decode(value)
        return self


class Attributes(Message):
    """Attributes. They are a message, so that "no attributes" differs from "unchanged"."""

    __slots__ = ('values', )

    def __init__(
        self,
        *,
        values: dict[str, str] | None = None,
    ) -> None:
        self.values = values if values is not None else {}

    def encode(self) -> bytes:
        out = bytearray()
        for name, text in self.values.items():
            put_entry(out, b"\x0a", name, text, 'values')
        return bytes(out)


class UpdateFamilyRequest(Message):
    """See TokenService.UpdateFamily. Unset fields stay as they are."""

    __slots__ = ('tenant', 'request', 'family_id', 'version', 'attributes', 'payload', 'grace_ms', 'grace_until_used', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        family_id: bytes = b"",
        version: int = 0,
        attributes: Attributes | None = None,
        payload: bytes | None = None,
        grace_ms: int | None = None,
        grace_until_used: bool = False,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.family_id = family_id
        self.version = version
        self.attributes = attributes
        self.payload = payload
        self.grace_ms = grace_ms
        self.grace_until_used = grace_until_used

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.family_id:
            put_bytes(out, b"\x1a", self.family_id, 'family_id')
        if self.version:
            put_number(out, b"\x20", self.version, 'version')
        if self.attributes is not None:
            put_bytes(out, b"\x2a", self.attributes.encode())
        if self.payload is not None:
            put_bytes(out, b"\x32", self.payload, 'payload')
        if self.grace_ms is not None:
            put_number(out, b"\x38", self.grace_ms, 'grace_ms')
        if self.grace_until_used:
            put_number(out, b"\x40", self.grace_until_used, 'grace_until_used')
        return bytes(out)


class UpdateFamilyResponse(Message):
    """See TokenService.UpdateFamily."""

    __slots__ = ('position', 'version', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        version: int = 0,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.version = version
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> UpdateFamilyResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 16:
                self.version = value
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class GetFamilyRequest(Message):
    """See TokenService.GetFamily."""

    __slots__ = ('tenant', 'family_id', 'consistency', 'token', )

    def __init__(
        self,
        *,
        tenant: str = "",
        family_id: bytes = b"",
        consistency: Consistency | None = None,
        token: PresentedToken | None = None,
    ) -> None:
        self.tenant = tenant
        self.family_id = family_id
        self.consistency = consistency
        self.token = token

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.family_id:
            put_bytes(out, b"\x12", self.family_id, 'family_id')
        if self.consistency is not None:
            put_bytes(out, b"\x1a", self.consistency.encode())
        if self.token is not None:
            put_bytes(out, b"\xf2\x01", self.token.encode())
        return bytes(out)


class GetFamilyResponse(Message):
    """See TokenService.GetFamily."""

    __slots__ = ('read', 'family', 'refusal', )

    def __init__(
        self,
        *,
        read: ReadMark | None = None,
        family: Family | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.read = read
        self.family = family
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> GetFamilyResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.read = ReadMark.decode(value)
            elif key == 18:
                self.family = Family.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class Family(Message):
    """A family as reads return it."""

    __slots__ = ('family_id', 'subject', 'client', 'device', 'binding', 'ip', 'attributes', 'payload', 'version', 'generation', 'created_position', 'created_at_unix_ms', 'origin_position', 'rotated_at_unix_ms', 'expires_at_unix_ms', 'idle_expires_at_unix_ms', 'grace_ms', 'grace_until_used', 'dead', 'session', 'authenticated_at_position', 'opaque', 'grant', 'parent_family_id', )

    def __init__(
        self,
        *,
        family_id: bytes = b"",
        subject: str = "",
        client: str = "",
        device: str = "",
        binding: Binding | None = None,
        ip: str = "",
        attributes: dict[str, str] | None = None,
        payload: bytes = b"",
        version: int = 0,
        generation: int = 0,
        created_position: int = 0,
        created_at_unix_ms: int = 0,
        origin_position: int = 0,
        rotated_at_unix_ms: int = 0,
        expires_at_unix_ms: int = 0,
        idle_expires_at_unix_ms: int = 0,
        grace_ms: int = 0,
        grace_until_used: bool = False,
        dead: Refusal | None = None,
        session: str = "",
        authenticated_at_position: int | None = None,
        opaque: bool = False,
        grant: str = "",
        parent_family_id: bytes = b"",
    ) -> None:
        self.family_id = family_id
        self.subject = subject
        self.client = client
        self.device = device
        self.binding = binding
        self.ip = ip
        self.attributes = attributes if attributes is not None else {}
        self.payload = payload
        self.version = version
        self.generation = generation
        self.created_position = created_position
        self.created_at_unix_ms = created_at_unix_ms
        self.origin_position = origin_position
        self.rotated_at_unix_ms = rotated_at_unix_ms
        self.expires_at_unix_ms = expires_at_unix_ms
        self.idle_expires_at_unix_ms = idle_expires_at_unix_ms
        self.grace_ms = grace_ms
        self.grace_until_used = grace_until_used
        self.dead = dead
        self.session = session
        self.authenticated_at_position = authenticated_at_position
        self.opaque = opaque
        self.grant = grant
        self.parent_family_id = parent_family_id

    @classmethod
    def decode(cls, data: bytes) -> Family:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.family_id = value
            elif key == 18:
                self.subject = text(value)
            elif key == 26:
                self.client = text(value)
            elif key == 34:
                self.device = text(value)
            elif key == 42:
                self.binding = Binding.decode(value)
            elif key == 50:
                self.ip = text(value)
            elif key == 58:
                put_pair(self.attributes, value)
            elif key == 66:
                self.payload = value
            elif key == 72:
                self.version = value
            elif key == 80:
                self.generation = value
            elif key == 88:
                self.created_position = value
            elif key == 96:
                self.created_at_unix_ms = value
            elif key == 104:
                self.origin_position = value
            elif key == 112:
                self.rotated_at_unix_ms = value
            elif key == 120:
                self.expires_at_unix_ms = value
            elif key == 128:
                self.idle_expires_at_unix_ms = value
            elif key == 136:
                self.grace_ms = value
            elif key == 152:
                self.grace_until_used = value != 0
            elif key == 146:
                self.dead = Refusal.decode(value)
            elif key == 162:
                self.session = text(value)
            elif key == 168:
                self.authenticated_at_position = value
            elif key == 240:
                self.opaque = value != 0
            elif key == 250:
                self.grant = text(value)
            elif key == 258:
                self.parent_family_id = value
        return self


class ListFamiliesRequest(Message):
    """See TokenService.ListFamilies."""

    __slots__ = ('tenant', 'filter', 'page_size', 'page_token', 'consistency', )

    def __init__(
        self,
        *,
        tenant: str = "",
        filter: FamilyFilter | None = None,
        page_size: int = 0,
        page_token: str = "",
        consistency: Consistency | None = None,
    ) -> None:
        self.tenant = tenant
        self.filter = filter
        self.page_size = page_size
        self.page_token = page_token
        self.consistency = consistency

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.filter is not None:
            put_bytes(out, b"\x12", self.filter.encode())
        if self.page_size:
            put_number(out, b"\x18", self.page_size, 'page_size')
        if self.page_token not in ("", None):
            put_text(out, b"\x22", self.page_token, 'page_token')
        if self.consistency is not None:
            put_bytes(out, b"\x2a", self.consistency.encode())
        return bytes(out)


class FamilyFilter(Message):
    """Selects families. All given criteria must match."""

    __slots__ = ('subject', 'client', 'device', 'session', 'attributes', 'include_dead', 'grant', )

    def __init__(
        self,
        *,
        subject: str = "",
        client: str = "",
        device: str = "",
        session: str = "",
        attributes: dict[str, str] | None = None,
        include_dead: bool = False,
        grant: str = "",
    ) -> None:
        self.subject = subject
        self.client = client
        self.device = device
        self.session = session
        self.attributes = attributes if attributes is not None else {}
        self.include_dead = include_dead
        self.grant = grant

    def encode(self) -> bytes:
        out = bytearray()
        if self.subject not in ("", None):
            put_text(out, b"\x0a", self.subject, 'subject')
        if self.client not in ("", None):
            put_text(out, b"\x12", self.client, 'client')
        if self.device not in ("", None):
            put_text(out, b"\x1a", self.device, 'device')
        if self.session not in ("", None):
            put_text(out, b"\x22", self.session, 'session')
        for name, text in self.attributes.items():
            put_entry(out, b"\x2a", name, text, 'attributes')
        if self.include_dead:
            put_number(out, b"\x30", self.include_dead, 'include_dead')
        if self.grant not in ("", None):
            put_text(out, b"\x3a", self.grant, 'grant')
        return bytes(out)


class ListFamiliesResponse(Message):
    """See TokenService.ListFamilies."""

    __slots__ = ('read', 'page', 'refusal', )

    def __init__(
        self,
        *,
        read: ReadMark | None = None,
        page: FamilyPage | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.read = read
        self.page = page
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> ListFamiliesResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.read = ReadMark.decode(value)
            elif key == 18:
                self.page = FamilyPage.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class FamilyPage(Message):
    """A page of families, in the order of their creation."""

    __slots__ = ('families', 'next_page_token', )

    def __init__(
        self,
        *,
        families: list[Family] | None = None,
        next_page_token: str = "",
    ) -> None:
        self.families = families if families is not None else []
        self.next_page_token = next_page_token

    @classmethod
    def decode(cls, data: bytes) -> FamilyPage:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.families.append(Family.decode(value))
            elif key == 18:
                self.next_page_token = text(value)
        return self


class CountFamiliesRequest(Message):
    """See TokenService.CountFamilies."""

    __slots__ = ('tenant', 'filter', 'consistency', )

    def __init__(
        self,
        *,
        tenant: str = "",
        filter: FamilyFilter | None = None,
        consistency: Consistency | None = None,
    ) -> None:
        self.tenant = tenant
        self.filter = filter
        self.consistency = consistency

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.filter is not None:
            put_bytes(out, b"\x12", self.filter.encode())
        if self.consistency is not None:
            put_bytes(out, b"\x1a", self.consistency.encode())
        return bytes(out)


class CountFamiliesResponse(Message):
    """See TokenService.CountFamilies."""

    __slots__ = ('read', 'count', 'refusal', )

    def __init__(
        self,
        *,
        read: ReadMark | None = None,
        count: FamilyCount | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.read = read
        self.count = count
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> CountFamiliesResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.read = ReadMark.decode(value)
            elif key == 18:
                self.count = FamilyCount.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class FamilyCount(Message):
    """A number of families."""

    __slots__ = ('families', 'at_least', )

    def __init__(
        self,
        *,
        families: int = 0,
        at_least: bool = False,
    ) -> None:
        self.families = families
        self.at_least = at_least

    @classmethod
    def decode(cls, data: bytes) -> FamilyCount:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.families = value
            elif key == 16:
                self.at_least = value != 0
        return self


class RevokeAccessTokenRequest(Message):
    """Access tokens. The store doesn't keep them, and decides from their claims. See RevocationService.RevokeAccessToken."""

    __slots__ = ('tenant', 'request', 'jti', 'client', 'expires_at_unix_ms', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        jti: str = "",
        client: str = "",
        expires_at_unix_ms: int | None = None,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.jti = jti
        self.client = client
        self.expires_at_unix_ms = expires_at_unix_ms

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.jti not in ("", None):
            put_text(out, b"\x1a", self.jti, 'jti')
        if self.client not in ("", None):
            put_text(out, b"\x22", self.client, 'client')
        if self.expires_at_unix_ms is not None:
            put_number(out, b"\x28", self.expires_at_unix_ms, 'expires_at_unix_ms')
        return bytes(out)


class RevokeAccessTokenResponse(Message):
    """See RevocationService.RevokeAccessToken."""

    __slots__ = ('position', 'result', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        result: RevocationResult | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.result = result
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> RevokeAccessTokenResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 16:
                self.result = RevocationResult(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class CheckAccessRequest(Message):
    """See RevocationService.CheckAccess."""

    __slots__ = ('tenant', 'tokens', 'consistency', )

    def __init__(
        self,
        *,
        tenant: str = "",
        tokens: list[AccessClaims] | None = None,
        consistency: Consistency | None = None,
    ) -> None:
        self.tenant = tenant
        self.tokens = tokens if tokens is not None else []
        self.consistency = consistency

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        for in_tokens in self.tokens:
            put_bytes(out, b"\x12", in_tokens.encode())
        if self.consistency is not None:
            put_bytes(out, b"\x1a", self.consistency.encode())
        return bytes(out)


class AccessClaims(Message):
    """The claims of an access token. A missing claim matches nothing: always give subject and client, and position or family for an exact answer."""

    __slots__ = ('jti', 'subject', 'client', 'device', 'family_id', 'position', 'issued_at_unix_ms', 'session', )

    def __init__(
        self,
        *,
        jti: str = "",
        subject: str = "",
        client: str = "",
        device: str = "",
        family_id: bytes = b"",
        position: int | None = None,
        issued_at_unix_ms: int | None = None,
        session: str = "",
    ) -> None:
        self.jti = jti
        self.subject = subject
        self.client = client
        self.device = device
        self.family_id = family_id
        self.position = position
        self.issued_at_unix_ms = issued_at_unix_ms
        self.session = session

    def encode(self) -> bytes:
        out = bytearray()
        if self.jti not in ("", None):
            put_text(out, b"\x0a", self.jti, 'jti')
        if self.subject not in ("", None):
            put_text(out, b"\x12", self.subject, 'subject')
        if self.client not in ("", None):
            put_text(out, b"\x1a", self.client, 'client')
        if self.device not in ("", None):
            put_text(out, b"\x22", self.device, 'device')
        if self.family_id:
            put_bytes(out, b"\x2a", self.family_id, 'family_id')
        if self.position is not None:
            put_number(out, b"\x30", self.position, 'position')
        if self.issued_at_unix_ms is not None:
            put_number(out, b"\x38", self.issued_at_unix_ms, 'issued_at_unix_ms')
        if self.session not in ("", None):
            put_text(out, b"\x42", self.session, 'session')
        return bytes(out)


class CheckAccessResponse(Message):
    """See RevocationService.CheckAccess."""

    __slots__ = ('read', 'answers', 'refusal', )

    def __init__(
        self,
        *,
        read: ReadMark | None = None,
        answers: list[Access] | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.read = read
        self.answers = answers if answers is not None else []
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> CheckAccessResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.read = ReadMark.decode(value)
            elif key == 18:
                self.answers.append(Access.decode(value))
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class Access(Message):
    """Whether an access token is accepted."""

    __slots__ = ('active', 'denied', )

    def __init__(
        self,
        *,
        active: bool | None = None,
        denied: AccessDenied | None = None,
    ) -> None:
        self.active = active
        self.denied = denied

    @classmethod
    def decode(cls, data: bytes) -> Access:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.active = value != 0
            elif key == 18:
                self.denied = AccessDenied.decode(value)
        return self


class AccessDenied(Message):
    """Why an access token must not be accepted."""

    __slots__ = ('basis', 'revoked', )

    def __init__(
        self,
        *,
        basis: AccessDeniedBasis = AccessDeniedBasis(0),
        revoked: Revoked | None = None,
    ) -> None:
        self.basis = basis
        self.revoked = revoked

    @classmethod
    def decode(cls, data: bytes) -> AccessDenied:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.basis = AccessDeniedBasis(value)
            elif key == 18:
                self.revoked = Revoked.decode(value)
        return self


class TrackAccessTokenRequest(Message):
    """See RevocationService.TrackAccessToken."""

    __slots__ = ('tenant', 'request', 'claims', 'expires_at_unix_ms', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        claims: AccessClaims | None = None,
        expires_at_unix_ms: int | None = None,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.claims = claims
        self.expires_at_unix_ms = expires_at_unix_ms

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.claims is not None:
            put_bytes(out, b"\x1a", self.claims.encode())
        if self.expires_at_unix_ms is not None:
            put_number(out, b"\x20", self.expires_at_unix_ms, 'expires_at_unix_ms')
        return bytes(out)


class TrackAccessTokenResponse(Message):
    """See RevocationService.TrackAccessToken."""

    __slots__ = ('position', 'place', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        place: StatusPlace | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.place = place
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> TrackAccessTokenResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.place = StatusPlace.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class StatusPlace(Message):
    """Content of the token's claim `status.status_list`."""

    __slots__ = ('uri', 'idx', )

    def __init__(
        self,
        *,
        uri: str = "",
        idx: int = 0,
    ) -> None:
        self.uri = uri
        self.idx = idx

    @classmethod
    def decode(cls, data: bytes) -> StatusPlace:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.uri = text(value)
            elif key == 16:
                self.idx = value
        return self


class RevokeTokenRequest(Message):
    """See RevocationService.RevokeToken."""

    __slots__ = ('tenant', 'request', 'token', 'client', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        token: PresentedToken | None = None,
        client: str = "",
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.token = token
        self.client = client

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.token is not None:
            put_bytes(out, b"\x1a", self.token.encode())
        if self.client not in ("", None):
            put_text(out, b"\x22", self.client, 'client')
        return bytes(out)


class RevokeTokenResponse(Message):
    """See RevocationService.RevokeToken."""

    __slots__ = ('position', 'result', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        result: RevocationResult | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.result = result
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> RevokeTokenResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 16:
                self.result = RevocationResult(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class RevokeFamilyRequest(Message):
    """See RevocationService.RevokeFamily."""

    __slots__ = ('tenant', 'request', 'family_id', 'reason', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        family_id: bytes = b"",
        reason: str = "",
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.family_id = family_id
        self.reason = reason

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.family_id:
            put_bytes(out, b"\x1a", self.family_id, 'family_id')
        if self.reason not in ("", None):
            put_text(out, b"\x22", self.reason, 'reason')
        return bytes(out)


class RevokeFamilyResponse(Message):
    """See RevocationService.RevokeFamily."""

    __slots__ = ('position', 'result', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        result: RevocationResult | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.result = result
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> RevokeFamilyResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 16:
                self.result = RevocationResult(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class RevokeWhereRequest(Message):
    """See RevocationService.RevokeWhere. All given criteria must match.  Subject, client, device and session are exact keys. If only these are given, the call revokes everything that was made before the answer's position, and what is made later from that. With any other criterion, it revokes the families and sessions that match at that position, and what is bound to those sessions."""

    __slots__ = ('tenant', 'request', 'subject', 'client', 'device', 'whole_tenant', 'reason', 'session', 'region', 'ip', 'attributes', 'created_before_unix_ms', 'except_family_ids', 'except_sessions', 'dry_run', 'grant', 'all_users', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        subject: str = "",
        client: str = "",
        device: str = "",
        whole_tenant: bool = False,
        reason: str = "",
        session: str = "",
        region: str = "",
        ip: str = "",
        attributes: dict[str, str] | None = None,
        created_before_unix_ms: int | None = None,
        except_family_ids: list[bytes] | None = None,
        except_sessions: list[str] | None = None,
        dry_run: bool = False,
        grant: str = "",
        all_users: bool = False,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.subject = subject
        self.client = client
        self.device = device
        self.whole_tenant = whole_tenant
        self.reason = reason
        self.session = session
        self.region = region
        self.ip = ip
        self.attributes = attributes if attributes is not None else {}
        self.created_before_unix_ms = created_before_unix_ms
        self.except_family_ids = except_family_ids if except_family_ids is not None else []
        self.except_sessions = except_sessions if except_sessions is not None else []
        self.dry_run = dry_run
        self.grant = grant
        self.all_users = all_users

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.subject not in ("", None):
            put_text(out, b"\x1a", self.subject, 'subject')
        if self.client not in ("", None):
            put_text(out, b"\x22", self.client, 'client')
        if self.device not in ("", None):
            put_text(out, b"\x2a", self.device, 'device')
        if self.whole_tenant:
            put_number(out, b"\x30", self.whole_tenant, 'whole_tenant')
        if self.reason not in ("", None):
            put_text(out, b"\x3a", self.reason, 'reason')
        if self.session not in ("", None):
            put_text(out, b"\xa2\x01", self.session, 'session')
        if self.region not in ("", None):
            put_text(out, b"\xb2\x04", self.region, 'region')
        if self.ip not in ("", None):
            put_text(out, b"\xba\x04", self.ip, 'ip')
        for name, text in self.attributes.items():
            put_entry(out, b"\xc2\x04", name, text, 'attributes')
        if self.created_before_unix_ms is not None:
            put_number(out, b"\xc8\x04", self.created_before_unix_ms, 'created_before_unix_ms')
        for in_except_family_ids in self.except_family_ids:
            put_bytes(out, b"\xd2\x04", in_except_family_ids, 'except_family_ids')
        for in_except_sessions in self.except_sessions:
            put_text(out, b"\xda\x04", in_except_sessions, 'except_sessions')
        if self.dry_run:
            put_number(out, b"\xe0\x04", self.dry_run, 'dry_run')
        if self.grant not in ("", None):
            put_text(out, b"\xea\x04", self.grant, 'grant')
        if self.all_users:
            put_number(out, b"\xf0\x04", self.all_users, 'all_users')
        return bytes(out)

    @classmethod
    def decode(cls, data: bytes) -> RevokeWhereRequest:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.tenant = text(value)
            elif key == 18:
                self.request = RequestName.decode(value)
            elif key == 26:
                self.subject = text(value)
            elif key == 34:
                self.client = text(value)
            elif key == 42:
                self.device = text(value)
            elif key == 48:
                self.whole_tenant = value != 0
            elif key == 58:
                self.reason = text(value)
            elif key == 162:
                self.session = text(value)
            elif key == 562:
                self.region = text(value)
            elif key == 570:
                self.ip = text(value)
            elif key == 578:
                put_pair(self.attributes, value)
            elif key == 584:
                self.created_before_unix_ms = value
            elif key == 594:
                self.except_family_ids.append(value)
            elif key == 602:
                self.except_sessions.append(text(value))
            elif key == 608:
                self.dry_run = value != 0
            elif key == 618:
                self.grant = text(value)
            elif key == 624:
                self.all_users = value != 0
        return self


class MatchCount(Message):
    """How much a revocation matches. What ends only because its session or family ends is not counted."""

    __slots__ = ('families', 'sessions', 'exact', 'records', 'redis_keys', 'others_exact', )

    def __init__(
        self,
        *,
        families: int = 0,
        sessions: int = 0,
        exact: bool = False,
        records: int = 0,
        redis_keys: int = 0,
        others_exact: bool = False,
    ) -> None:
        self.families = families
        self.sessions = sessions
        self.exact = exact
        self.records = records
        self.redis_keys = redis_keys
        self.others_exact = others_exact

    @classmethod
    def decode(cls, data: bytes) -> MatchCount:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.families = value
            elif key == 16:
                self.sessions = value
            elif key == 24:
                self.exact = value != 0
            elif key == 32:
                self.records = value
            elif key == 40:
                self.redis_keys = value
            elif key == 48:
                self.others_exact = value != 0
        return self


class RevokeWhereResponse(Message):
    """See RevocationService.RevokeWhere."""

    __slots__ = ('position', 'refusal', 'matched', 'predicate', 'kept_family_ids', 'kept_sessions', )

    def __init__(
        self,
        *,
        position: int = 0,
        refusal: Refusal | None = None,
        matched: MatchCount | None = None,
        predicate: bool = False,
        kept_family_ids: list[bytes] | None = None,
        kept_sessions: list[str] | None = None,
    ) -> None:
        self.position = position
        self.refusal = refusal
        self.matched = matched
        self.predicate = predicate
        self.kept_family_ids = kept_family_ids if kept_family_ids is not None else []
        self.kept_sessions = kept_sessions if kept_sessions is not None else []

    @classmethod
    def decode(cls, data: bytes) -> RevokeWhereResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.refusal = Refusal.decode(value)
            elif key == 562:
                self.matched = MatchCount.decode(value)
            elif key == 568:
                self.predicate = value != 0
            elif key == 578:
                self.kept_family_ids.append(value)
            elif key == 586:
                self.kept_sessions.append(text(value))
        return self


class GetRevocationRequest(Message):
    """See RevocationService.GetRevocation."""

    __slots__ = ('tenant', 'revocation', 'consistency', )

    def __init__(
        self,
        *,
        tenant: str = "",
        revocation: int = 0,
        consistency: Consistency | None = None,
    ) -> None:
        self.tenant = tenant
        self.revocation = revocation
        self.consistency = consistency

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.revocation:
            put_number(out, b"\x10", self.revocation, 'revocation')
        if self.consistency is not None:
            put_bytes(out, b"\x1a", self.consistency.encode())
        return bytes(out)


class GetRevocationResponse(Message):
    """See RevocationService.GetRevocation."""

    __slots__ = ('read', 'revocation', 'refusal', )

    def __init__(
        self,
        *,
        read: ReadMark | None = None,
        revocation: Revocation | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.read = read
        self.revocation = revocation
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> GetRevocationResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.read = ReadMark.decode(value)
            elif key == 18:
                self.revocation = Revocation.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class Revocation(Message):
    """A RevokeWhere, in force since its position."""

    __slots__ = ('revocation', 'at_unix_ms', 'reason', 'criteria', 'kept_family_ids', 'kept_sessions', 'sweep', )

    def __init__(
        self,
        *,
        revocation: int = 0,
        at_unix_ms: int = 0,
        reason: str = "",
        criteria: RevokeWhereRequest | None = None,
        kept_family_ids: list[bytes] | None = None,
        kept_sessions: list[str] | None = None,
        sweep: RevocationSweep | None = None,
    ) -> None:
        self.revocation = revocation
        self.at_unix_ms = at_unix_ms
        self.reason = reason
        self.criteria = criteria
        self.kept_family_ids = kept_family_ids if kept_family_ids is not None else []
        self.kept_sessions = kept_sessions if kept_sessions is not None else []
        self.sweep = sweep

    @classmethod
    def decode(cls, data: bytes) -> Revocation:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.revocation = value
            elif key == 16:
                self.at_unix_ms = value
            elif key == 26:
                self.reason = text(value)
            elif key == 34:
                self.criteria = RevokeWhereRequest.decode(value)
            elif key == 42:
                self.kept_family_ids.append(value)
            elif key == 50:
                self.kept_sessions.append(text(value))
            elif key == 58:
                self.sweep = RevocationSweep.decode(value)
        return self


class RevocationSweep(Message):
    """The progress of a revocation's sweep. No answer depends on it."""

    __slots__ = ('rows_looked_at', 'rows_estimate', 'families_marked', 'sessions_marked', 'done_at_unix_ms', )

    def __init__(
        self,
        *,
        rows_looked_at: int = 0,
        rows_estimate: int = 0,
        families_marked: int = 0,
        sessions_marked: int = 0,
        done_at_unix_ms: int | None = None,
    ) -> None:
        self.rows_looked_at = rows_looked_at
        self.rows_estimate = rows_estimate
        self.families_marked = families_marked
        self.sessions_marked = sessions_marked
        self.done_at_unix_ms = done_at_unix_ms

    @classmethod
    def decode(cls, data: bytes) -> RevocationSweep:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.rows_looked_at = value
            elif key == 16:
                self.rows_estimate = value
            elif key == 24:
                self.families_marked = value
            elif key == 32:
                self.sessions_marked = value
            elif key == 40:
                self.done_at_unix_ms = value
        return self


class WaitForAllRequest(Message):
    """See RevocationService.WaitForAll."""

    __slots__ = ('position', 'wait_ms', )

    def __init__(
        self,
        *,
        position: int = 0,
        wait_ms: int = 0,
    ) -> None:
        self.position = position
        self.wait_ms = wait_ms

    def encode(self) -> bytes:
        out = bytearray()
        if self.position:
            put_number(out, b"\x08", self.position, 'position')
        if self.wait_ms:
            put_number(out, b"\x10", self.wait_ms, 'wait_ms')
        return bytes(out)


class WaitForAllResponse(Message):
    """See RevocationService.WaitForAll."""

    __slots__ = ('pending', 'bounded_reads_safe_after_ms', )

    def __init__(
        self,
        *,
        pending: list[PendingNode] | None = None,
        bounded_reads_safe_after_ms: int = 0,
    ) -> None:
        self.pending = pending if pending is not None else []
        self.bounded_reads_safe_after_ms = bounded_reads_safe_after_ms

    @classmethod
    def decode(cls, data: bytes) -> WaitForAllResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.pending.append(PendingNode.decode(value))
            elif key == 16:
                self.bounded_reads_safe_after_ms = value
        return self


class PendingNode(Message):
    """A member that has not confirmed in time that it has applied a position."""

    __slots__ = ('node', 'client_addr', )

    def __init__(
        self,
        *,
        node: int = 0,
        client_addr: str = "",
    ) -> None:
        self.node = node
        self.client_addr = client_addr

    @classmethod
    def decode(cls, data: bytes) -> PendingNode:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.node = value
            elif key == 18:
                self.client_addr = text(value)
        return self


class Suspendable(Message):
    """What can be suspended."""

    __slots__ = ('subject', 'client', 'family_id', 'whole_tenant', )

    def __init__(
        self,
        *,
        subject: str | None = None,
        client: str | None = None,
        family_id: bytes | None = None,
        whole_tenant: bool | None = None,
    ) -> None:
        self.subject = subject
        self.client = client
        self.family_id = family_id
        self.whole_tenant = whole_tenant

    def encode(self) -> bytes:
        out = bytearray()
        if self.subject is not None:
            put_text(out, b"\x0a", self.subject, 'subject')
        if self.client is not None:
            put_text(out, b"\x12", self.client, 'client')
        if self.family_id is not None:
            put_bytes(out, b"\x1a", self.family_id, 'family_id')
        if self.whole_tenant is not None:
            put_number(out, b"\x20", self.whole_tenant, 'whole_tenant')
        return bytes(out)


class SuspendRequest(Message):
    """See RevocationService.Suspend."""

    __slots__ = ('tenant', 'request', 'what', 'reason', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        what: Suspendable | None = None,
        reason: str = "",
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.what = what
        self.reason = reason

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.what is not None:
            put_bytes(out, b"\x1a", self.what.encode())
        if self.reason not in ("", None):
            put_text(out, b"\x22", self.reason, 'reason')
        return bytes(out)


class SuspendResponse(Message):
    """See RevocationService.Suspend."""

    __slots__ = ('position', 'already', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        already: bool = False,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.already = already
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> SuspendResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 16:
                self.already = value != 0
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class ResumeRequest(Message):
    """See RevocationService.Resume."""

    __slots__ = ('tenant', 'request', 'what', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        what: Suspendable | None = None,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.what = what

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.what is not None:
            put_bytes(out, b"\x1a", self.what.encode())
        return bytes(out)


class ResumeResponse(Message):
    """See RevocationService.Resume."""

    __slots__ = ('position', 'already', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        already: bool = False,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.already = already
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> ResumeResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 16:
                self.already = value != 0
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class RequireReauthenticationRequest(Message):
    """See RevocationService.RequireReauthentication."""

    __slots__ = ('tenant', 'request', 'subject', 'reason', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        subject: str = "",
        reason: str = "",
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.subject = subject
        self.reason = reason

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.subject not in ("", None):
            put_text(out, b"\x1a", self.subject, 'subject')
        if self.reason not in ("", None):
            put_text(out, b"\x22", self.reason, 'reason')
        return bytes(out)


class RequireReauthenticationResponse(Message):
    """See RevocationService.RequireReauthentication."""

    __slots__ = ('position', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> RequireReauthenticationResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.refusal = Refusal.decode(value)
        return self


class SendSignalRequest(Message):
    """See RevocationService.SendSignal."""

    __slots__ = ('tenant', 'request', 'subject', 'event', 'details', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        subject: str = "",
        event: str = "",
        details: str = "",
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.subject = subject
        self.event = event
        self.details = details

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.subject not in ("", None):
            put_text(out, b"\x1a", self.subject, 'subject')
        if self.event not in ("", None):
            put_text(out, b"\x22", self.event, 'event')
        if self.details not in ("", None):
            put_text(out, b"\x2a", self.details, 'details')
        return bytes(out)


class SendSignalResponse(Message):
    """See RevocationService.SendSignal."""

    __slots__ = ('position', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> SendSignalResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.refusal = Refusal.decode(value)
        return self


class CreateSessionRequest(Message):
    """See SessionService.CreateSession."""

    __slots__ = ('tenant', 'request', 'session', 'subject', 'device', 'attributes', 'payload', 'lifetime_ms', 'idle_ms', 'authenticated_at_position', 'proof', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        session: str = "",
        subject: str = "",
        device: str = "",
        attributes: dict[str, str] | None = None,
        payload: bytes = b"",
        lifetime_ms: int | None = None,
        idle_ms: int | None = None,
        authenticated_at_position: int | None = None,
        proof: Proof | None = None,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.session = session
        self.subject = subject
        self.device = device
        self.attributes = attributes if attributes is not None else {}
        self.payload = payload
        self.lifetime_ms = lifetime_ms
        self.idle_ms = idle_ms
        self.authenticated_at_position = authenticated_at_position
        self.proof = proof

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.session not in ("", None):
            put_text(out, b"\x1a", self.session, 'session')
        if self.subject not in ("", None):
            put_text(out, b"\x22", self.subject, 'subject')
        if self.device not in ("", None):
            put_text(out, b"\x2a", self.device, 'device')
        for name, text in self.attributes.items():
            put_entry(out, b"\x32", name, text, 'attributes')
        if self.payload:
            put_bytes(out, b"\x3a", self.payload, 'payload')
        if self.lifetime_ms is not None:
            put_number(out, b"\x40", self.lifetime_ms, 'lifetime_ms')
        if self.idle_ms is not None:
            put_number(out, b"\x48", self.idle_ms, 'idle_ms')
        if self.authenticated_at_position is not None:
            put_number(out, b"\x50", self.authenticated_at_position, 'authenticated_at_position')
        if self.proof is not None:
            put_bytes(out, b"\x5a", self.proof.encode())
        return bytes(out)


class Proof(Message):
    """How a user has authenticated, for services that ask for more."""

    __slots__ = ('methods', 'context', 'at_unix_ms', )

    def __init__(
        self,
        *,
        methods: list[str] | None = None,
        context: str = "",
        at_unix_ms: int | None = None,
    ) -> None:
        self.methods = methods if methods is not None else []
        self.context = context
        self.at_unix_ms = at_unix_ms

    def encode(self) -> bytes:
        out = bytearray()
        for in_methods in self.methods:
            put_text(out, b"\x0a", in_methods, 'methods')
        if self.context not in ("", None):
            put_text(out, b"\x12", self.context, 'context')
        if self.at_unix_ms is not None:
            put_number(out, b"\x18", self.at_unix_ms, 'at_unix_ms')
        return bytes(out)

    @classmethod
    def decode(cls, data: bytes) -> Proof:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.methods.append(text(value))
            elif key == 18:
                self.context = text(value)
            elif key == 24:
                self.at_unix_ms = value
        return self


class CreateSessionResponse(Message):
    """See SessionService.CreateSession."""

    __slots__ = ('position', 'created', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        created: CreatedSession | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.created = created
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> CreateSessionResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.created = CreatedSession.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class CreatedSession(Message):
    """A new session."""

    __slots__ = ('expires_at_unix_ms', 'idle_expires_at_unix_ms', )

    def __init__(
        self,
        *,
        expires_at_unix_ms: int = 0,
        idle_expires_at_unix_ms: int = 0,
    ) -> None:
        self.expires_at_unix_ms = expires_at_unix_ms
        self.idle_expires_at_unix_ms = idle_expires_at_unix_ms

    @classmethod
    def decode(cls, data: bytes) -> CreatedSession:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.expires_at_unix_ms = value
            elif key == 16:
                self.idle_expires_at_unix_ms = value
        return self


class TouchSessionRequest(Message):
    """See SessionService.TouchSession."""

    __slots__ = ('tenant', 'request', 'session', 'version', 'attributes', 'payload', 'client', 'proof', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        session: str = "",
        version: int | None = None,
        attributes: Attributes | None = None,
        payload: bytes | None = None,
        client: str = "",
        proof: Proof | None = None,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.session = session
        self.version = version
        self.attributes = attributes
        self.payload = payload
        self.client = client
        self.proof = proof

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.session not in ("", None):
            put_text(out, b"\x1a", self.session, 'session')
        if self.version is not None:
            put_number(out, b"\x20", self.version, 'version')
        if self.attributes is not None:
            put_bytes(out, b"\x2a", self.attributes.encode())
        if self.payload is not None:
            put_bytes(out, b"\x32", self.payload, 'payload')
        if self.client not in ("", None):
            put_text(out, b"\x3a", self.client, 'client')
        if self.proof is not None:
            put_bytes(out, b"\x42", self.proof.encode())
        return bytes(out)


class TouchSessionResponse(Message):
    """See SessionService.TouchSession."""

    __slots__ = ('position', 'touched', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        touched: TouchedSession | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.touched = touched
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> TouchSessionResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.touched = TouchedSession.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class TouchedSession(Message):
    """A touched session."""

    __slots__ = ('version', 'idle_expires_at_unix_ms', )

    def __init__(
        self,
        *,
        version: int = 0,
        idle_expires_at_unix_ms: int = 0,
    ) -> None:
        self.version = version
        self.idle_expires_at_unix_ms = idle_expires_at_unix_ms

    @classmethod
    def decode(cls, data: bytes) -> TouchedSession:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.version = value
            elif key == 16:
                self.idle_expires_at_unix_ms = value
        return self


class EndSessionRequest(Message):
    """See SessionService.EndSession."""

    __slots__ = ('tenant', 'request', 'session', 'reason', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        session: str = "",
        reason: str = "",
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.session = session
        self.reason = reason

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.session not in ("", None):
            put_text(out, b"\x1a", self.session, 'session')
        if self.reason not in ("", None):
            put_text(out, b"\x22", self.reason, 'reason')
        return bytes(out)


class EndSessionResponse(Message):
    """See SessionService.EndSession."""

    __slots__ = ('position', 'ended', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        ended: EndedSession | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.ended = ended
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> EndSessionResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.ended = EndedSession.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class EndedSession(Message):
    """What the end of a session did, and which clients to notify."""

    __slots__ = ('result', 'clients', 'next_page_token', )

    def __init__(
        self,
        *,
        result: RevocationResult = RevocationResult(0),
        clients: list[str] | None = None,
        next_page_token: str = "",
    ) -> None:
        self.result = result
        self.clients = clients if clients is not None else []
        self.next_page_token = next_page_token

    @classmethod
    def decode(cls, data: bytes) -> EndedSession:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.result = RevocationResult(value)
            elif key == 18:
                self.clients.append(text(value))
            elif key == 26:
                self.next_page_token = text(value)
        return self


class GetSessionRequest(Message):
    """See SessionService.GetSession."""

    __slots__ = ('tenant', 'session', 'consistency', )

    def __init__(
        self,
        *,
        tenant: str = "",
        session: str = "",
        consistency: Consistency | None = None,
    ) -> None:
        self.tenant = tenant
        self.session = session
        self.consistency = consistency

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.session not in ("", None):
            put_text(out, b"\x12", self.session, 'session')
        if self.consistency is not None:
            put_bytes(out, b"\x1a", self.consistency.encode())
        return bytes(out)


class GetSessionResponse(Message):
    """See SessionService.GetSession."""

    __slots__ = ('read', 'session', 'refusal', )

    def __init__(
        self,
        *,
        read: ReadMark | None = None,
        session: Session | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.read = read
        self.session = session
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> GetSessionResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.read = ReadMark.decode(value)
            elif key == 18:
                self.session = Session.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class Session(Message):
    """A session."""

    __slots__ = ('session', 'subject', 'device', 'attributes', 'payload', 'version', 'clients', 'created_position', 'created_at_unix_ms', 'authenticated_at_position', 'touched_at_unix_ms', 'expires_at_unix_ms', 'idle_expires_at_unix_ms', 'dead', 'proof', )

    def __init__(
        self,
        *,
        session: str = "",
        subject: str = "",
        device: str = "",
        attributes: dict[str, str] | None = None,
        payload: bytes = b"",
        version: int = 0,
        clients: int = 0,
        created_position: int = 0,
        created_at_unix_ms: int = 0,
        authenticated_at_position: int = 0,
        touched_at_unix_ms: int = 0,
        expires_at_unix_ms: int = 0,
        idle_expires_at_unix_ms: int = 0,
        dead: Refusal | None = None,
        proof: Proof | None = None,
    ) -> None:
        self.session = session
        self.subject = subject
        self.device = device
        self.attributes = attributes if attributes is not None else {}
        self.payload = payload
        self.version = version
        self.clients = clients
        self.created_position = created_position
        self.created_at_unix_ms = created_at_unix_ms
        self.authenticated_at_position = authenticated_at_position
        self.touched_at_unix_ms = touched_at_unix_ms
        self.expires_at_unix_ms = expires_at_unix_ms
        self.idle_expires_at_unix_ms = idle_expires_at_unix_ms
        self.dead = dead
        self.proof = proof

    @classmethod
    def decode(cls, data: bytes) -> Session:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.session = text(value)
            elif key == 18:
                self.subject = text(value)
            elif key == 26:
                self.device = text(value)
            elif key == 34:
                put_pair(self.attributes, value)
            elif key == 42:
                self.payload = value
            elif key == 48:
                self.version = value
            elif key == 56:
                self.clients = value
            elif key == 64:
                self.created_position = value
            elif key == 72:
                self.created_at_unix_ms = value
            elif key == 80:
                self.authenticated_at_position = value
            elif key == 88:
                self.touched_at_unix_ms = value
            elif key == 96:
                self.expires_at_unix_ms = value
            elif key == 104:
                self.idle_expires_at_unix_ms = value
            elif key == 114:
                self.dead = Refusal.decode(value)
            elif key == 122:
                self.proof = Proof.decode(value)
        return self


class ListSessionsRequest(Message):
    """See SessionService.ListSessions."""

    __slots__ = ('tenant', 'subject', 'include_ended', 'page_size', 'page_token', 'consistency', )

    def __init__(
        self,
        *,
        tenant: str = "",
        subject: str = "",
        include_ended: bool = False,
        page_size: int = 0,
        page_token: str = "",
        consistency: Consistency | None = None,
    ) -> None:
        self.tenant = tenant
        self.subject = subject
        self.include_ended = include_ended
        self.page_size = page_size
        self.page_token = page_token
        self.consistency = consistency

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.subject not in ("", None):
            put_text(out, b"\x12", self.subject, 'subject')
        if self.include_ended:
            put_number(out, b"\x18", self.include_ended, 'include_ended')
        if self.page_size:
            put_number(out, b"\x20", self.page_size, 'page_size')
        if self.page_token not in ("", None):
            put_text(out, b"\x2a", self.page_token, 'page_token')
        if self.consistency is not None:
            put_bytes(out, b"\x32", self.consistency.encode())
        return bytes(out)


class ListSessionsResponse(Message):
    """See SessionService.ListSessions."""

    __slots__ = ('read', 'page', 'refusal', )

    def __init__(
        self,
        *,
        read: ReadMark | None = None,
        page: SessionPage | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.read = read
        self.page = page
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> ListSessionsResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.read = ReadMark.decode(value)
            elif key == 18:
                self.page = SessionPage.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class SessionPage(Message):
    """A page of a subject's sessions."""

    __slots__ = ('sessions', 'next_page_token', )

    def __init__(
        self,
        *,
        sessions: list[Session] | None = None,
        next_page_token: str = "",
    ) -> None:
        self.sessions = sessions if sessions is not None else []
        self.next_page_token = next_page_token

    @classmethod
    def decode(cls, data: bytes) -> SessionPage:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.sessions.append(Session.decode(value))
            elif key == 18:
                self.next_page_token = text(value)
        return self


class ListSessionClientsRequest(Message):
    """See SessionService.ListSessionClients."""

    __slots__ = ('tenant', 'session', 'page_size', 'page_token', 'consistency', )

    def __init__(
        self,
        *,
        tenant: str = "",
        session: str = "",
        page_size: int = 0,
        page_token: str = "",
        consistency: Consistency | None = None,
    ) -> None:
        self.tenant = tenant
        self.session = session
        self.page_size = page_size
        self.page_token = page_token
        self.consistency = consistency

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.session not in ("", None):
            put_text(out, b"\x12", self.session, 'session')
        if self.page_size:
            put_number(out, b"\x18", self.page_size, 'page_size')
        if self.page_token not in ("", None):
            put_text(out, b"\x22", self.page_token, 'page_token')
        if self.consistency is not None:
            put_bytes(out, b"\x2a", self.consistency.encode())
        return bytes(out)


class ListSessionClientsResponse(Message):
    """See SessionService.ListSessionClients."""

    __slots__ = ('read', 'page', 'refusal', )

    def __init__(
        self,
        *,
        read: ReadMark | None = None,
        page: ClientPage | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.read = read
        self.page = page
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> ListSessionClientsResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.read = ReadMark.decode(value)
            elif key == 18:
                self.page = ClientPage.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class ClientPage(Message):
    """A page of a session's clients."""

    __slots__ = ('clients', 'next_page_token', )

    def __init__(
        self,
        *,
        clients: list[str] | None = None,
        next_page_token: str = "",
    ) -> None:
        self.clients = clients if clients is not None else []
        self.next_page_token = next_page_token

    @classmethod
    def decode(cls, data: bytes) -> ClientPage:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.clients.append(text(value))
            elif key == 18:
                self.next_page_token = text(value)
        return self


class RecordRoots(Message):
    """What a record belongs to. Once one of these is revoked or has ended, the record reads as gone."""

    __slots__ = ('subject', 'client', 'session', 'device', 'family_id', 'grant', )

    def __init__(
        self,
        *,
        subject: str = "",
        client: str = "",
        session: str = "",
        device: str = "",
        family_id: bytes = b"",
        grant: str = "",
    ) -> None:
        self.subject = subject
        self.client = client
        self.session = session
        self.device = device
        self.family_id = family_id
        self.grant = grant

    def encode(self) -> bytes:
        out = bytearray()
        if self.subject not in ("", None):
            put_text(out, b"\x0a", self.subject, 'subject')
        if self.client not in ("", None):
            put_text(out, b"\x12", self.client, 'client')
        if self.session not in ("", None):
            put_text(out, b"\x1a", self.session, 'session')
        if self.device not in ("", None):
            put_text(out, b"\x22", self.device, 'device')
        if self.family_id:
            put_bytes(out, b"\x2a", self.family_id, 'family_id')
        if self.grant not in ("", None):
            put_text(out, b"\x32", self.grant, 'grant')
        return bytes(out)

    @classmethod
    def decode(cls, data: bytes) -> RecordRoots:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.subject = text(value)
            elif key == 18:
                self.client = text(value)
            elif key == 26:
                self.session = text(value)
            elif key == 34:
                self.device = text(value)
            elif key == 42:
                self.family_id = value
            elif key == 50:
                self.grant = text(value)
        return self


class PutRecordRequest(Message):
    """See RecordService.PutRecord."""

    __slots__ = ('tenant', 'request', 'kind', 'key', 'absent', 'version', 'value', 'lifetime_ms', 'index_keys', 'roots', 'family_id', 'preconditions', 'authenticated_at_position', 'expires_at_unix_ms', 'idle_ms', 'made_from', 'created_position', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        kind: str = "",
        key: bytes = b"",
        absent: bool | None = None,
        version: int | None = None,
        value: bytes = b"",
        lifetime_ms: int | None = None,
        index_keys: list[bytes] | None = None,
        roots: RecordRoots | None = None,
        family_id: bytes = b"",
        preconditions: list[Precondition] | None = None,
        authenticated_at_position: int | None = None,
        expires_at_unix_ms: int | None = None,
        idle_ms: int | None = None,
        made_from: RecordKey | None = None,
        created_position: int | None = None,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.kind = kind
        self.key = key
        self.absent = absent
        self.version = version
        self.value = value
        self.lifetime_ms = lifetime_ms
        self.index_keys = index_keys if index_keys is not None else []
        self.roots = roots
        self.family_id = family_id
        self.preconditions = preconditions if preconditions is not None else []
        self.authenticated_at_position = authenticated_at_position
        self.expires_at_unix_ms = expires_at_unix_ms
        self.idle_ms = idle_ms
        self.made_from = made_from
        self.created_position = created_position

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.kind not in ("", None):
            put_text(out, b"\x1a", self.kind, 'kind')
        if self.key:
            put_bytes(out, b"\x22", self.key, 'key')
        if self.absent is not None:
            put_number(out, b"\x28", self.absent, 'absent')
        if self.version is not None:
            put_number(out, b"\x30", self.version, 'version')
        if self.value:
            put_bytes(out, b"\x3a", self.value, 'value')
        if self.lifetime_ms is not None:
            put_number(out, b"\x40", self.lifetime_ms, 'lifetime_ms')
        for in_index_keys in self.index_keys:
            put_bytes(out, b"\x4a", in_index_keys, 'index_keys')
        if self.roots is not None:
            put_bytes(out, b"\x52", self.roots.encode())
        if self.family_id:
            put_bytes(out, b"\x5a", self.family_id, 'family_id')
        for in_preconditions in self.preconditions:
            put_bytes(out, b"\x62", in_preconditions.encode())
        if self.authenticated_at_position is not None:
            put_number(out, b"\x68", self.authenticated_at_position, 'authenticated_at_position')
        if self.expires_at_unix_ms is not None:
            put_number(out, b"\x70", self.expires_at_unix_ms, 'expires_at_unix_ms')
        if self.idle_ms is not None:
            put_number(out, b"\x78", self.idle_ms, 'idle_ms')
        if self.made_from is not None:
            put_bytes(out, b"\x82\x01", self.made_from.encode())
        if self.created_position is not None:
            put_number(out, b"\x88\x01", self.created_position, 'created_position')
        return bytes(out)


class PutRecordResponse(Message):
    """See RecordService.PutRecord."""

    __slots__ = ('position', 'version', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        version: int = 0,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.version = version
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> PutRecordResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 16:
                self.version = value
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class IndexKeys(Message):
    """Index keys. They are a message, so that "no index keys" differs from "unchanged"."""

    __slots__ = ('keys', )

    def __init__(
        self,
        *,
        keys: list[bytes] | None = None,
    ) -> None:
        self.keys = keys if keys is not None else []

    def encode(self) -> bytes:
        out = bytearray()
        for in_keys in self.keys:
            put_bytes(out, b"\x0a", in_keys, 'keys')
        return bytes(out)


class UpdateRecordRequest(Message):
    """See RecordService.UpdateRecord. Unset fields stay as they are."""

    __slots__ = ('tenant', 'request', 'kind', 'key', 'version', 'value', 'lifetime_ms', 'expires_at_unix_ms', 'index_keys', 'created_position', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        kind: str = "",
        key: bytes = b"",
        version: int | None = None,
        value: bytes | None = None,
        lifetime_ms: int | None = None,
        expires_at_unix_ms: int | None = None,
        index_keys: IndexKeys | None = None,
        created_position: int | None = None,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.kind = kind
        self.key = key
        self.version = version
        self.value = value
        self.lifetime_ms = lifetime_ms
        self.expires_at_unix_ms = expires_at_unix_ms
        self.index_keys = index_keys
        self.created_position = created_position

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.kind not in ("", None):
            put_text(out, b"\x1a", self.kind, 'kind')
        if self.key:
            put_bytes(out, b"\x22", self.key, 'key')
        if self.version is not None:
            put_number(out, b"\x28", self.version, 'version')
        if self.value is not None:
            put_bytes(out, b"\x32", self.value, 'value')
        if self.lifetime_ms is not None:
            put_number(out, b"\x38", self.lifetime_ms, 'lifetime_ms')
        if self.expires_at_unix_ms is not None:
            put_number(out, b"\x40", self.expires_at_unix_ms, 'expires_at_unix_ms')
        if self.index_keys is not None:
            put_bytes(out, b"\x4a", self.index_keys.encode())
        if self.created_position is not None:
            put_number(out, b"\x50", self.created_position, 'created_position')
        return bytes(out)


class UpdateRecordResponse(Message):
    """See RecordService.UpdateRecord."""

    __slots__ = ('position', 'version', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        version: int = 0,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.version = version
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> UpdateRecordResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 16:
                self.version = value
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class Record(Message):
    """A record as reads return it."""

    __slots__ = ('kind', 'key', 'value', 'version', 'created_position', 'created_at_unix_ms', 'origin_position', 'expires_at_unix_ms', 'expired', 'consumed_at_unix_ms', 'index_keys', 'roots', 'family_id', 'idle_ms', )

    def __init__(
        self,
        *,
        kind: str = "",
        key: bytes = b"",
        value: bytes = b"",
        version: int = 0,
        created_position: int = 0,
        created_at_unix_ms: int = 0,
        origin_position: int = 0,
        expires_at_unix_ms: int | None = None,
        expired: bool = False,
        consumed_at_unix_ms: int | None = None,
        index_keys: list[bytes] | None = None,
        roots: RecordRoots | None = None,
        family_id: bytes = b"",
        idle_ms: int | None = None,
    ) -> None:
        self.kind = kind
        self.key = key
        self.value = value
        self.version = version
        self.created_position = created_position
        self.created_at_unix_ms = created_at_unix_ms
        self.origin_position = origin_position
        self.expires_at_unix_ms = expires_at_unix_ms
        self.expired = expired
        self.consumed_at_unix_ms = consumed_at_unix_ms
        self.index_keys = index_keys if index_keys is not None else []
        self.roots = roots
        self.family_id = family_id
        self.idle_ms = idle_ms

    @classmethod
    def decode(cls, data: bytes) -> Record:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.kind = text(value)
            elif key == 18:
                self.key = value
            elif key == 26:
                self.value = value
            elif key == 32:
                self.version = value
            elif key == 40:
                self.created_position = value
            elif key == 48:
                self.created_at_unix_ms = value
            elif key == 56:
                self.origin_position = value
            elif key == 64:
                self.expires_at_unix_ms = value
            elif key == 72:
                self.expired = value != 0
            elif key == 80:
                self.consumed_at_unix_ms = value
            elif key == 90:
                self.index_keys.append(value)
            elif key == 98:
                self.roots = RecordRoots.decode(value)
            elif key == 106:
                self.family_id = value
            elif key == 112:
                self.idle_ms = value
        return self


class GetRecordRequest(Message):
    """See RecordService.GetRecord."""

    __slots__ = ('tenant', 'kind', 'key', 'consistency', 'index_key', 'include_suspended', )

    def __init__(
        self,
        *,
        tenant: str = "",
        kind: str = "",
        key: bytes = b"",
        consistency: Consistency | None = None,
        index_key: bytes = b"",
        include_suspended: bool = False,
    ) -> None:
        self.tenant = tenant
        self.kind = kind
        self.key = key
        self.consistency = consistency
        self.index_key = index_key
        self.include_suspended = include_suspended

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.kind not in ("", None):
            put_text(out, b"\x12", self.kind, 'kind')
        if self.key:
            put_bytes(out, b"\x1a", self.key, 'key')
        if self.consistency is not None:
            put_bytes(out, b"\x22", self.consistency.encode())
        if self.index_key:
            put_bytes(out, b"\x2a", self.index_key, 'index_key')
        if self.include_suspended:
            put_number(out, b"\x30", self.include_suspended, 'include_suspended')
        return bytes(out)


class GetRecordResponse(Message):
    """See RecordService.GetRecord."""

    __slots__ = ('read', 'record', 'refusal', )

    def __init__(
        self,
        *,
        read: ReadMark | None = None,
        record: Record | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.read = read
        self.record = record
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> GetRecordResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.read = ReadMark.decode(value)
            elif key == 18:
                self.record = Record.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class FindRecordsRequest(Message):
    """See RecordService.FindRecords."""

    __slots__ = ('tenant', 'kind', 'index_key', 'page_size', 'page_token', 'consistency', 'include_suspended', )

    def __init__(
        self,
        *,
        tenant: str = "",
        kind: str = "",
        index_key: bytes = b"",
        page_size: int = 0,
        page_token: str = "",
        consistency: Consistency | None = None,
        include_suspended: bool = False,
    ) -> None:
        self.tenant = tenant
        self.kind = kind
        self.index_key = index_key
        self.page_size = page_size
        self.page_token = page_token
        self.consistency = consistency
        self.include_suspended = include_suspended

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.kind not in ("", None):
            put_text(out, b"\x12", self.kind, 'kind')
        if self.index_key:
            put_bytes(out, b"\x1a", self.index_key, 'index_key')
        if self.page_size:
            put_number(out, b"\x20", self.page_size, 'page_size')
        if self.page_token not in ("", None):
            put_text(out, b"\x2a", self.page_token, 'page_token')
        if self.consistency is not None:
            put_bytes(out, b"\x32", self.consistency.encode())
        if self.include_suspended:
            put_number(out, b"\x38", self.include_suspended, 'include_suspended')
        return bytes(out)


class RecordPage(Message):
    """A page of the records with an index key, in the order of their keys."""

    __slots__ = ('records', 'next_page_token', )

    def __init__(
        self,
        *,
        records: list[Record] | None = None,
        next_page_token: str = "",
    ) -> None:
        self.records = records if records is not None else []
        self.next_page_token = next_page_token

    @classmethod
    def decode(cls, data: bytes) -> RecordPage:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.records.append(Record.decode(value))
            elif key == 18:
                self.next_page_token = text(value)
        return self


class FindRecordsResponse(Message):
    """See RecordService.FindRecords."""

    __slots__ = ('read', 'page', 'refusal', )

    def __init__(
        self,
        *,
        read: ReadMark | None = None,
        page: RecordPage | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.read = read
        self.page = page
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> FindRecordsResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.read = ReadMark.decode(value)
            elif key == 18:
                self.page = RecordPage.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class LookUpRecordRequest(Message):
    """See RecordService.LookUpRecord."""

    __slots__ = ('tenant', 'request', 'kind', 'key', 'index_key', 'guesser', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        kind: str = "",
        key: bytes | None = None,
        index_key: bytes | None = None,
        guesser: bytes = b"",
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.kind = kind
        self.key = key
        self.index_key = index_key
        self.guesser = guesser

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.kind not in ("", None):
            put_text(out, b"\x1a", self.kind, 'kind')
        if self.key is not None:
            put_bytes(out, b"\x22", self.key, 'key')
        if self.index_key is not None:
            put_bytes(out, b"\x2a", self.index_key, 'index_key')
        if self.guesser:
            put_bytes(out, b"\x32", self.guesser, 'guesser')
        return bytes(out)


class LookUpRecordResponse(Message):
    """See RecordService.LookUpRecord."""

    __slots__ = ('position', 'record', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        record: Record | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.record = record
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> LookUpRecordResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.record = Record.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class DeleteRecordRequest(Message):
    """See RecordService.DeleteRecord."""

    __slots__ = ('tenant', 'request', 'kind', 'key', 'version', 'created_position', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        kind: str = "",
        key: bytes = b"",
        version: int | None = None,
        created_position: int | None = None,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.kind = kind
        self.key = key
        self.version = version
        self.created_position = created_position

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.kind not in ("", None):
            put_text(out, b"\x1a", self.kind, 'kind')
        if self.key:
            put_bytes(out, b"\x22", self.key, 'key')
        if self.version is not None:
            put_number(out, b"\x28", self.version, 'version')
        if self.created_position is not None:
            put_number(out, b"\x30", self.created_position, 'created_position')
        return bytes(out)


class DeleteRecordResponse(Message):
    """See RecordService.DeleteRecord."""

    __slots__ = ('position', 'existed', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        existed: bool = False,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.existed = existed
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> DeleteRecordResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 16:
                self.existed = value != 0
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class DeleteRecordsRequest(Message):
    """See RecordService.DeleteRecords."""

    __slots__ = ('tenant', 'request', 'kind', 'index_key', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        kind: str = "",
        index_key: bytes = b"",
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.kind = kind
        self.index_key = index_key

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.kind not in ("", None):
            put_text(out, b"\x1a", self.kind, 'kind')
        if self.index_key:
            put_bytes(out, b"\x22", self.index_key, 'index_key')
        return bytes(out)


class DeleteRecordsResponse(Message):
    """See RecordService.DeleteRecords."""

    __slots__ = ('position', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> DeleteRecordsResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.refusal = Refusal.decode(value)
        return self


class CollectExpiredRequest(Message):
    """See RecordService.CollectExpired."""

    __slots__ = ('tenant', 'request', 'kind', 'before_unix_ms', 'records_max', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        kind: str = "",
        before_unix_ms: int = 0,
        records_max: int = 0,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.kind = kind
        self.before_unix_ms = before_unix_ms
        self.records_max = records_max

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.kind not in ("", None):
            put_text(out, b"\x1a", self.kind, 'kind')
        if self.before_unix_ms:
            put_number(out, b"\x20", self.before_unix_ms, 'before_unix_ms')
        if self.records_max:
            put_number(out, b"\x28", self.records_max, 'records_max')
        return bytes(out)


class CollectExpiredResponse(Message):
    """See RecordService.CollectExpired."""

    __slots__ = ('position', 'count', 'more', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        count: int = 0,
        more: bool = False,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.count = count
        self.more = more
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> CollectExpiredResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 16:
                self.count = value
            elif key == 24:
                self.more = value != 0
            elif key == 34:
                self.refusal = Refusal.decode(value)
        return self


class ConsumeRequest(Message):
    """See RecordService.Consume."""

    __slots__ = ('tenant', 'request', 'record', 'family_id', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        record: Consumption | None = None,
        family_id: bytes = b"",
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.record = record
        self.family_id = family_id

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.record is not None:
            put_bytes(out, b"\x1a", self.record.encode())
        if self.family_id:
            put_bytes(out, b"\x22", self.family_id, 'family_id')
        return bytes(out)


class ConsumedRecord(Message):
    """A consumed record, as only the caller that consumed it gets it."""

    __slots__ = ('value', 'created_at_unix_ms', 'origin_position', 'authenticated_at_position', 'expires_at_unix_ms', )

    def __init__(
        self,
        *,
        value: bytes = b"",
        created_at_unix_ms: int = 0,
        origin_position: int = 0,
        authenticated_at_position: int | None = None,
        expires_at_unix_ms: int | None = None,
    ) -> None:
        self.value = value
        self.created_at_unix_ms = created_at_unix_ms
        self.origin_position = origin_position
        self.authenticated_at_position = authenticated_at_position
        self.expires_at_unix_ms = expires_at_unix_ms

    @classmethod
    def decode(cls, data: bytes) -> ConsumedRecord:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.value = value
            elif key == 16:
                self.created_at_unix_ms = value
            elif key == 24:
                self.origin_position = value
            elif key == 32:
                self.authenticated_at_position = value
            elif key == 40:
                self.expires_at_unix_ms = value
        return self


class ConsumeResponse(Message):
    """See RecordService.Consume."""

    __slots__ = ('position', 'first', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        first: ConsumedRecord | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.first = first
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> ConsumeResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.first = ConsumedRecord.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class SeenOnceRequest(Message):
    """See RecordService.SeenOnce."""

    __slots__ = ('tenant', 'request', 'kind', 'issuer', 'key', 'expires_at_unix_ms', 'issued_at_unix_ms', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        kind: str = "",
        issuer: str = "",
        key: bytes = b"",
        expires_at_unix_ms: int = 0,
        issued_at_unix_ms: int | None = None,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.kind = kind
        self.issuer = issuer
        self.key = key
        self.expires_at_unix_ms = expires_at_unix_ms
        self.issued_at_unix_ms = issued_at_unix_ms

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.kind not in ("", None):
            put_text(out, b"\x1a", self.kind, 'kind')
        if self.issuer not in ("", None):
            put_text(out, b"\x22", self.issuer, 'issuer')
        if self.key:
            put_bytes(out, b"\x2a", self.key, 'key')
        if self.expires_at_unix_ms:
            put_number(out, b"\x30", self.expires_at_unix_ms, 'expires_at_unix_ms')
        if self.issued_at_unix_ms is not None:
            put_number(out, b"\x38", self.issued_at_unix_ms, 'issued_at_unix_ms')
        return bytes(out)


class SeenOnceResponse(Message):
    """See RecordService.SeenOnce."""

    __slots__ = ('position', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> SeenOnceResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.refusal = Refusal.decode(value)
        return self


class LeaseName(Message):
    """Identifies a lease."""

    __slots__ = ('lock', 'holder', 'fence', )

    def __init__(
        self,
        *,
        lock: str = "",
        holder: str = "",
        fence: int = 0,
    ) -> None:
        self.lock = lock
        self.holder = holder
        self.fence = fence

    def encode(self) -> bytes:
        out = bytearray()
        if self.lock not in ("", None):
            put_text(out, b"\x0a", self.lock, 'lock')
        if self.holder not in ("", None):
            put_text(out, b"\x12", self.holder, 'holder')
        if self.fence:
            put_number(out, b"\x18", self.fence, 'fence')
        return bytes(out)


class LockHold(Message):
    """The lease of a lock that is held."""

    __slots__ = ('holder', 'fence', 'ttl_ms', 'remaining_ms', )

    def __init__(
        self,
        *,
        holder: str = "",
        fence: int = 0,
        ttl_ms: int = 0,
        remaining_ms: int = 0,
    ) -> None:
        self.holder = holder
        self.fence = fence
        self.ttl_ms = ttl_ms
        self.remaining_ms = remaining_ms

    @classmethod
    def decode(cls, data: bytes) -> LockHold:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.holder = text(value)
            elif key == 16:
                self.fence = value
            elif key == 24:
                self.ttl_ms = value
            elif key == 32:
                self.remaining_ms = value
        return self


class AcquireRequest(Message):
    """See LockService.Acquire."""

    __slots__ = ('tenant', 'request', 'lock', 'holder', 'ttl_ms', 'wait_ms', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        lock: str = "",
        holder: str = "",
        ttl_ms: int = 0,
        wait_ms: int = 0,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.lock = lock
        self.holder = holder
        self.ttl_ms = ttl_ms
        self.wait_ms = wait_ms

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.lock not in ("", None):
            put_text(out, b"\x1a", self.lock, 'lock')
        if self.holder not in ("", None):
            put_text(out, b"\x22", self.holder, 'holder')
        if self.ttl_ms:
            put_number(out, b"\x28", self.ttl_ms, 'ttl_ms')
        if self.wait_ms:
            put_number(out, b"\x30", self.wait_ms, 'wait_ms')
        return bytes(out)


class LockGrant(Message):
    """A granted lock."""

    __slots__ = ('fence', 'ttl_ms', 'waited', )

    def __init__(
        self,
        *,
        fence: int = 0,
        ttl_ms: int = 0,
        waited: bool = False,
    ) -> None:
        self.fence = fence
        self.ttl_ms = ttl_ms
        self.waited = waited

    @classmethod
    def decode(cls, data: bytes) -> LockGrant:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.fence = value
            elif key == 16:
                self.ttl_ms = value
            elif key == 24:
                self.waited = value != 0
        return self


class AcquireResponse(Message):
    """See LockService.Acquire."""

    __slots__ = ('position', 'granted', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        granted: LockGrant | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.granted = granted
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> AcquireResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.granted = LockGrant.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class RenewRequest(Message):
    """See LockService.Renew."""

    __slots__ = ('tenant', 'request', 'leases', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        leases: list[LeaseName] | None = None,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.leases = leases if leases is not None else []

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        for in_leases in self.leases:
            put_bytes(out, b"\x1a", in_leases.encode())
        return bytes(out)


class RenewResponse(Message):
    """See LockService.Renew."""

    __slots__ = ('position', 'lost', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        lost: list[int] | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.lost = lost if lost is not None else []
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> RenewResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.lost += packed(value)
            elif key == 16:
                self.lost.append(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class ReleaseRequest(Message):
    """See LockService.Release."""

    __slots__ = ('tenant', 'request', 'lease', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        lease: LeaseName | None = None,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.lease = lease

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.lease is not None:
            put_bytes(out, b"\x1a", self.lease.encode())
        return bytes(out)


class ReleaseResponse(Message):
    """See LockService.Release."""

    __slots__ = ('position', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> ReleaseResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.refusal = Refusal.decode(value)
        return self


class WithdrawRequest(Message):
    """See LockService.Withdraw."""

    __slots__ = ('tenant', 'request', 'lock', 'acquire_id', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        lock: str = "",
        acquire_id: bytes = b"",
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.lock = lock
        self.acquire_id = acquire_id

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.lock not in ("", None):
            put_text(out, b"\x1a", self.lock, 'lock')
        if self.acquire_id:
            put_bytes(out, b"\x22", self.acquire_id, 'acquire_id')
        return bytes(out)


class WithdrawResponse(Message):
    """See LockService.Withdraw."""

    __slots__ = ('position', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> WithdrawResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.refusal = Refusal.decode(value)
        return self


class PublishRequest(Message):
    """See LockService.Publish."""

    __slots__ = ('tenant', 'request', 'lease', 'sealed_result', 'ttl_ms', 'release', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        lease: LeaseName | None = None,
        sealed_result: bytes = b"",
        ttl_ms: int = 0,
        release: bool = False,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.lease = lease
        self.sealed_result = sealed_result
        self.ttl_ms = ttl_ms
        self.release = release

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        if self.lease is not None:
            put_bytes(out, b"\x1a", self.lease.encode())
        if self.sealed_result:
            put_bytes(out, b"\x22", self.sealed_result, 'sealed_result')
        if self.ttl_ms:
            put_number(out, b"\x28", self.ttl_ms, 'ttl_ms')
        if self.release:
            put_number(out, b"\x30", self.release, 'release')
        return bytes(out)


class PublishResponse(Message):
    """See LockService.Publish."""

    __slots__ = ('position', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> PublishResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 18:
                self.refusal = Refusal.decode(value)
        return self


class AwaitRequest(Message):
    """See LockService.Await."""

    __slots__ = ('tenant', 'lock', 'after_fence', 'wait_ms', 'consistency', )

    def __init__(
        self,
        *,
        tenant: str = "",
        lock: str = "",
        after_fence: int = 0,
        wait_ms: int = 0,
        consistency: Consistency | None = None,
    ) -> None:
        self.tenant = tenant
        self.lock = lock
        self.after_fence = after_fence
        self.wait_ms = wait_ms
        self.consistency = consistency

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.lock not in ("", None):
            put_text(out, b"\x12", self.lock, 'lock')
        if self.after_fence:
            put_number(out, b"\x18", self.after_fence, 'after_fence')
        if self.wait_ms:
            put_number(out, b"\x20", self.wait_ms, 'wait_ms')
        if self.consistency is not None:
            put_bytes(out, b"\x2a", self.consistency.encode())
        return bytes(out)


class FlightResult(Message):
    """A published result."""

    __slots__ = ('fence', 'sealed_result', )

    def __init__(
        self,
        *,
        fence: int = 0,
        sealed_result: bytes = b"",
    ) -> None:
        self.fence = fence
        self.sealed_result = sealed_result

    @classmethod
    def decode(cls, data: bytes) -> FlightResult:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.fence = value
            elif key == 18:
                self.sealed_result = value
        return self


class AwaitResponse(Message):
    """See LockService.Await."""

    __slots__ = ('read', 'landed', 'flying', 'grounded', 'refusal', )

    def __init__(
        self,
        *,
        read: ReadMark | None = None,
        landed: FlightResult | None = None,
        flying: LockHold | None = None,
        grounded: bool | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.read = read
        self.landed = landed
        self.flying = flying
        self.grounded = grounded
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> AwaitResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.read = ReadMark.decode(value)
            elif key == 18:
                self.landed = FlightResult.decode(value)
            elif key == 26:
                self.flying = LockHold.decode(value)
            elif key == 32:
                self.grounded = value != 0
            elif key == 42:
                self.refusal = Refusal.decode(value)
        return self


class GetLockRequest(Message):
    """See LockService.GetLock."""

    __slots__ = ('tenant', 'lock', 'consistency', )

    def __init__(
        self,
        *,
        tenant: str = "",
        lock: str = "",
        consistency: Consistency | None = None,
    ) -> None:
        self.tenant = tenant
        self.lock = lock
        self.consistency = consistency

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.lock not in ("", None):
            put_text(out, b"\x12", self.lock, 'lock')
        if self.consistency is not None:
            put_bytes(out, b"\x1a", self.consistency.encode())
        return bytes(out)


class Lock(Message):
    """The state of a lock."""

    __slots__ = ('held', 'waiters', )

    def __init__(
        self,
        *,
        held: LockHold | None = None,
        waiters: int = 0,
    ) -> None:
        self.held = held
        self.waiters = waiters

    @classmethod
    def decode(cls, data: bytes) -> Lock:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.held = LockHold.decode(value)
            elif key == 16:
                self.waiters = value
        return self


class GetLockResponse(Message):
    """See LockService.GetLock."""

    __slots__ = ('read', 'lock', 'refusal', )

    def __init__(
        self,
        *,
        read: ReadMark | None = None,
        lock: Lock | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.read = read
        self.lock = lock
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> GetLockResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.read = ReadMark.decode(value)
            elif key == 18:
                self.lock = Lock.decode(value)
            elif key == 26:
                self.refusal = Refusal.decode(value)
        return self


class TransactRequest(Message):
    """See TransactionService.Transact."""

    __slots__ = ('tenant', 'request', 'compare', 'then', 'otherwise', )

    def __init__(
        self,
        *,
        tenant: str = "",
        request: RequestName | None = None,
        compare: list[Comparison] | None = None,
        then: list[TransactOperation] | None = None,
        otherwise: list[TransactOperation] | None = None,
    ) -> None:
        self.tenant = tenant
        self.request = request
        self.compare = compare if compare is not None else []
        self.then = then if then is not None else []
        self.otherwise = otherwise if otherwise is not None else []

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.request is not None:
            put_bytes(out, b"\x12", self.request.encode())
        for in_compare in self.compare:
            put_bytes(out, b"\x1a", in_compare.encode())
        for in_then in self.then:
            put_bytes(out, b"\x22", in_then.encode())
        for in_otherwise in self.otherwise:
            put_bytes(out, b"\x2a", in_otherwise.encode())
        return bytes(out)


class Comparison(Message):
    """A condition. It can't be about records of kinds that count misses, since that would be a guess."""

    __slots__ = ('record_version', 'record_exists', 'record_absent', 'family_alive', 'lock_held', )

    def __init__(
        self,
        *,
        record_version: RecordAtVersion | None = None,
        record_exists: RecordKey | None = None,
        record_absent: RecordKey | None = None,
        family_alive: bytes | None = None,
        lock_held: HeldLock | None = None,
    ) -> None:
        self.record_version = record_version
        self.record_exists = record_exists
        self.record_absent = record_absent
        self.family_alive = family_alive
        self.lock_held = lock_held

    def encode(self) -> bytes:
        out = bytearray()
        if self.record_version is not None:
            put_bytes(out, b"\x0a", self.record_version.encode())
        if self.record_exists is not None:
            put_bytes(out, b"\x12", self.record_exists.encode())
        if self.record_absent is not None:
            put_bytes(out, b"\x1a", self.record_absent.encode())
        if self.family_alive is not None:
            put_bytes(out, b"\x22", self.family_alive, 'family_alive')
        if self.lock_held is not None:
            put_bytes(out, b"\x2a", self.lock_held.encode())
        return bytes(out)


class RecordAtVersion(Message):
    """A record at a version."""

    __slots__ = ('kind', 'key', 'version', 'created_position', )

    def __init__(
        self,
        *,
        kind: str = "",
        key: bytes = b"",
        version: int = 0,
        created_position: int | None = None,
    ) -> None:
        self.kind = kind
        self.key = key
        self.version = version
        self.created_position = created_position

    def encode(self) -> bytes:
        out = bytearray()
        if self.kind not in ("", None):
            put_text(out, b"\x0a", self.kind, 'kind')
        if self.key:
            put_bytes(out, b"\x12", self.key, 'key')
        if self.version:
            put_number(out, b"\x18", self.version, 'version')
        if self.created_position is not None:
            put_number(out, b"\x20", self.created_position, 'created_position')
        return bytes(out)


class HeldLock(Message):
    """A lock that is held, with its fence."""

    __slots__ = ('lock', 'fence', )

    def __init__(
        self,
        *,
        lock: str = "",
        fence: int = 0,
    ) -> None:
        self.lock = lock
        self.fence = fence

    def encode(self) -> bytes:
        out = bytearray()
        if self.lock not in ("", None):
            put_text(out, b"\x0a", self.lock, 'lock')
        if self.fence:
            put_number(out, b"\x10", self.fence, 'fence')
        return bytes(out)


class TransactOperation(Message):
    """An operation of a transaction. Leave its `tenant` and `request` unset: those of the transaction apply."""

    __slots__ = ('put_record', 'delete_record', 'delete_records', 'consume', 'seen_once', 'create_family', 'rotate', 'touch', 'update_family', 'revoke_family', 'create_session', 'touch_session', 'end_session', 'update_record', )

    def __init__(
        self,
        *,
        put_record: PutRecordRequest | None = None,
        delete_record: DeleteRecordRequest | None = None,
        delete_records: DeleteRecordsRequest | None = None,
        consume: ConsumeRequest | None = None,
        seen_once: SeenOnceRequest | None = None,
        create_family: CreateFamilyRequest | None = None,
        rotate: RotateRequest | None = None,
        touch: TouchRequest | None = None,
        update_family: UpdateFamilyRequest | None = None,
        revoke_family: RevokeFamilyRequest | None = None,
        create_session: CreateSessionRequest | None = None,
        touch_session: TouchSessionRequest | None = None,
        end_session: EndSessionRequest | None = None,
        update_record: UpdateRecordRequest | None = None,
    ) -> None:
        self.put_record = put_record
        self.delete_record = delete_record
        self.delete_records = delete_records
        self.consume = consume
        self.seen_once = seen_once
        self.create_family = create_family
        self.rotate = rotate
        self.touch = touch
        self.update_family = update_family
        self.revoke_family = revoke_family
        self.create_session = create_session
        self.touch_session = touch_session
        self.end_session = end_session
        self.update_record = update_record

    def encode(self) -> bytes:
        out = bytearray()
        if self.put_record is not None:
            put_bytes(out, b"\x0a", self.put_record.encode())
        if self.delete_record is not None:
            put_bytes(out, b"\x12", self.delete_record.encode())
        if self.delete_records is not None:
            put_bytes(out, b"\x1a", self.delete_records.encode())
        if self.consume is not None:
            put_bytes(out, b"\x22", self.consume.encode())
        if self.seen_once is not None:
            put_bytes(out, b"\x2a", self.seen_once.encode())
        if self.create_family is not None:
            put_bytes(out, b"\x32", self.create_family.encode())
        if self.rotate is not None:
            put_bytes(out, b"\x3a", self.rotate.encode())
        if self.touch is not None:
            put_bytes(out, b"\x42", self.touch.encode())
        if self.update_family is not None:
            put_bytes(out, b"\x4a", self.update_family.encode())
        if self.revoke_family is not None:
            put_bytes(out, b"\x52", self.revoke_family.encode())
        if self.create_session is not None:
            put_bytes(out, b"\x5a", self.create_session.encode())
        if self.touch_session is not None:
            put_bytes(out, b"\x62", self.touch_session.encode())
        if self.end_session is not None:
            put_bytes(out, b"\x6a", self.end_session.encode())
        if self.update_record is not None:
            put_bytes(out, b"\x72", self.update_record.encode())
        return bytes(out)


class TransactAnswer(Message):
    """The answer to an operation of a transaction."""

    __slots__ = ('put_record', 'delete_record', 'delete_records', 'consume', 'seen_once', 'create_family', 'rotate', 'touch', 'update_family', 'revoke_family', 'create_session', 'touch_session', 'end_session', 'update_record', )

    def __init__(
        self,
        *,
        put_record: PutRecordResponse | None = None,
        delete_record: DeleteRecordResponse | None = None,
        delete_records: DeleteRecordsResponse | None = None,
        consume: ConsumeResponse | None = None,
        seen_once: SeenOnceResponse | None = None,
        create_family: CreateFamilyResponse | None = None,
        rotate: RotateResponse | None = None,
        touch: TouchResponse | None = None,
        update_family: UpdateFamilyResponse | None = None,
        revoke_family: RevokeFamilyResponse | None = None,
        create_session: CreateSessionResponse | None = None,
        touch_session: TouchSessionResponse | None = None,
        end_session: EndSessionResponse | None = None,
        update_record: UpdateRecordResponse | None = None,
    ) -> None:
        self.put_record = put_record
        self.delete_record = delete_record
        self.delete_records = delete_records
        self.consume = consume
        self.seen_once = seen_once
        self.create_family = create_family
        self.rotate = rotate
        self.touch = touch
        self.update_family = update_family
        self.revoke_family = revoke_family
        self.create_session = create_session
        self.touch_session = touch_session
        self.end_session = end_session
        self.update_record = update_record

    @classmethod
    def decode(cls, data: bytes) -> TransactAnswer:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.put_record = PutRecordResponse.decode(value)
            elif key == 18:
                self.delete_record = DeleteRecordResponse.decode(value)
            elif key == 26:
                self.delete_records = DeleteRecordsResponse.decode(value)
            elif key == 34:
                self.consume = ConsumeResponse.decode(value)
            elif key == 42:
                self.seen_once = SeenOnceResponse.decode(value)
            elif key == 50:
                self.create_family = CreateFamilyResponse.decode(value)
            elif key == 58:
                self.rotate = RotateResponse.decode(value)
            elif key == 66:
                self.touch = TouchResponse.decode(value)
            elif key == 74:
                self.update_family = UpdateFamilyResponse.decode(value)
            elif key == 82:
                self.revoke_family = RevokeFamilyResponse.decode(value)
            elif key == 90:
                self.create_session = CreateSessionResponse.decode(value)
            elif key == 98:
                self.touch_session = TouchSessionResponse.decode(value)
            elif key == 106:
                self.end_session = EndSessionResponse.decode(value)
            elif key == 114:
                self.update_record = UpdateRecordResponse.decode(value)
        return self


class Transacted(Message):
    """All operations of a branch took effect."""

    __slots__ = ('answers', )

    def __init__(
        self,
        *,
        answers: list[TransactAnswer] | None = None,
    ) -> None:
        self.answers = answers if answers is not None else []

    @classmethod
    def decode(cls, data: bytes) -> Transacted:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.answers.append(TransactAnswer.decode(value))
        return self


class TransactionStopped(Message):
    """An operation was refused, or its rotation was superseded, so none took effect. Only the refusal's own effects remain, such as the revocation of a family whose spent token was presented again."""

    __slots__ = ('operation', 'answer', )

    def __init__(
        self,
        *,
        operation: int = 0,
        answer: TransactAnswer | None = None,
    ) -> None:
        self.operation = operation
        self.answer = answer

    @classmethod
    def decode(cls, data: bytes) -> TransactionStopped:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.operation = value
            elif key == 18:
                self.answer = TransactAnswer.decode(value)
        return self


class TransactResponse(Message):
    """See TransactionService.Transact."""

    __slots__ = ('position', 'unmet', 'done', 'stopped', 'refusal', )

    def __init__(
        self,
        *,
        position: int = 0,
        unmet: int | None = None,
        done: Transacted | None = None,
        stopped: TransactionStopped | None = None,
        refusal: Refusal | None = None,
    ) -> None:
        self.position = position
        self.unmet = unmet
        self.done = done
        self.stopped = stopped
        self.refusal = refusal

    @classmethod
    def decode(cls, data: bytes) -> TransactResponse:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.position = value
            elif key == 16:
                self.unmet = value
            elif key == 26:
                self.done = Transacted.decode(value)
            elif key == 34:
                self.stopped = TransactionStopped.decode(value)
            elif key == 42:
                self.refusal = Refusal.decode(value)
        return self


class FeedPosition(Message):
    """A position in a cluster's feed of revocations."""

    __slots__ = ('cluster_id', 'position', 'at_unix_ms', )

    def __init__(
        self,
        *,
        cluster_id: bytes = b"",
        position: int = 0,
        at_unix_ms: int = 0,
    ) -> None:
        self.cluster_id = cluster_id
        self.position = position
        self.at_unix_ms = at_unix_ms

    def encode(self) -> bytes:
        out = bytearray()
        if self.cluster_id:
            put_bytes(out, b"\x0a", self.cluster_id, 'cluster_id')
        if self.position:
            put_number(out, b"\x10", self.position, 'position')
        if self.at_unix_ms:
            put_number(out, b"\x18", self.at_unix_ms, 'at_unix_ms')
        return bytes(out)

    @classmethod
    def decode(cls, data: bytes) -> FeedPosition:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.cluster_id = value
            elif key == 16:
                self.position = value
            elif key == 24:
                self.at_unix_ms = value
        return self


class WatchRequest(Message):
    """A message from the watcher."""

    __slots__ = ('start', 'probe', )

    def __init__(
        self,
        *,
        start: WatchStart | None = None,
        probe: WatchProbe | None = None,
    ) -> None:
        self.start = start
        self.probe = probe

    def encode(self) -> bytes:
        out = bytearray()
        if self.start is not None:
            put_bytes(out, b"\x0a", self.start.encode())
        if self.probe is not None:
            put_bytes(out, b"\x12", self.probe.encode())
        return bytes(out)


class WatchStart(Message):
    """What to watch."""

    __slots__ = ('tenant', 'from_', )

    def __init__(
        self,
        *,
        tenant: str = "",
        from_: FeedPosition | None = None,
    ) -> None:
        self.tenant = tenant
        self.from_ = from_

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        if self.from_ is not None:
            put_bytes(out, b"\x12", self.from_.encode())
        return bytes(out)


class WatchProbe(Message):
    """Asks how fresh the stream is. At most 64 probes may be unanswered."""

    __slots__ = ('nonce', )

    def __init__(
        self,
        *,
        nonce: int = 0,
    ) -> None:
        self.nonce = nonce

    def encode(self) -> bytes:
        out = bytearray()
        if self.nonce:
            put_number(out, b"\x08", self.nonce, 'nonce')
        return bytes(out)


class WatchResponse(Message):
    """A message to the watcher."""

    __slots__ = ('started', 'event', 'echo', )

    def __init__(
        self,
        *,
        started: FeedPosition | None = None,
        event: RevocationEvent | None = None,
        echo: WatchEcho | None = None,
    ) -> None:
        self.started = started
        self.event = event
        self.echo = echo

    @classmethod
    def decode(cls, data: bytes) -> WatchResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.started = FeedPosition.decode(value)
            elif key == 18:
                self.event = RevocationEvent.decode(value)
            elif key == 26:
                self.echo = WatchEcho.decode(value)
        return self


class WatchEcho(Message):
    """The answer to a probe. The watcher has received every event up to `at`, which includes everything that was acknowledged before it sent the probe."""

    __slots__ = ('nonce', 'at', 'horizon_unix_ms', 'horizon_position', 'incomplete', 'formed_unix_ms', )

    def __init__(
        self,
        *,
        nonce: int = 0,
        at: FeedPosition | None = None,
        horizon_unix_ms: int = 0,
        horizon_position: int = 0,
        incomplete: bool = False,
        formed_unix_ms: int = 0,
    ) -> None:
        self.nonce = nonce
        self.at = at
        self.horizon_unix_ms = horizon_unix_ms
        self.horizon_position = horizon_position
        self.incomplete = incomplete
        self.formed_unix_ms = formed_unix_ms

    @classmethod
    def decode(cls, data: bytes) -> WatchEcho:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.nonce = value
            elif key == 18:
                self.at = FeedPosition.decode(value)
            elif key == 24:
                self.horizon_unix_ms = value
            elif key == 32:
                self.horizon_position = value
            elif key == 40:
                self.incomplete = value != 0
            elif key == 48:
                self.formed_unix_ms = value
        return self


class RevocationEvent(Message):
    """What one command revoked, suspended or resumed."""

    __slots__ = ('at', 'until_unix_ms', 'changes', )

    def __init__(
        self,
        *,
        at: FeedPosition | None = None,
        until_unix_ms: int | None = None,
        changes: list[RevocationChange] | None = None,
    ) -> None:
        self.at = at
        self.until_unix_ms = until_unix_ms
        self.changes = changes if changes is not None else []

    @classmethod
    def decode(cls, data: bytes) -> RevocationEvent:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.at = FeedPosition.decode(value)
            elif key == 16:
                self.until_unix_ms = value
            elif key == 26:
                self.changes.append(RevocationChange.decode(value))
        return self


class RevocationChange(Message):
    """A revocation, a suspension, or the end of a suspension."""

    __slots__ = ('family_revoked', 'session_ended', 'cutoff', 'reauthentication_of', 'access_token_revoked', 'suspended', 'resumed', )

    def __init__(
        self,
        *,
        family_revoked: FamilyRevoked | None = None,
        session_ended: str | None = None,
        cutoff: CutoffMade | None = None,
        reauthentication_of: str | None = None,
        access_token_revoked: AccessTokenRevoked | None = None,
        suspended: SuspendedRoot | None = None,
        resumed: SuspendedRoot | None = None,
    ) -> None:
        self.family_revoked = family_revoked
        self.session_ended = session_ended
        self.cutoff = cutoff
        self.reauthentication_of = reauthentication_of
        self.access_token_revoked = access_token_revoked
        self.suspended = suspended
        self.resumed = resumed

    @classmethod
    def decode(cls, data: bytes) -> RevocationChange:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.family_revoked = FamilyRevoked.decode(value)
            elif key == 18:
                self.session_ended = text(value)
            elif key == 26:
                self.cutoff = CutoffMade.decode(value)
            elif key == 34:
                self.reauthentication_of = text(value)
            elif key == 42:
                self.access_token_revoked = AccessTokenRevoked.decode(value)
            elif key == 50:
                self.suspended = SuspendedRoot.decode(value)
            elif key == 58:
                self.resumed = SuspendedRoot.decode(value)
        return self


class FamilyRevoked(Message):
    """A family was revoked."""

    __slots__ = ('family_id', 'cause', )

    def __init__(
        self,
        *,
        family_id: bytes = b"",
        cause: RevokedCause = RevokedCause(0),
    ) -> None:
        self.family_id = family_id
        self.cause = cause

    @classmethod
    def decode(cls, data: bytes) -> FamilyRevoked:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.family_id = value
            elif key == 16:
                self.cause = RevokedCause(value)
        return self


class CutoffMade(Message):
    """Revokes everything that matches all given fields and is older than the event. Without any, everything older is revoked."""

    __slots__ = ('subject', 'client', 'device', 'session', 'except_family_ids', 'except_sessions', )

    def __init__(
        self,
        *,
        subject: str = "",
        client: str = "",
        device: str = "",
        session: str = "",
        except_family_ids: list[bytes] | None = None,
        except_sessions: list[str] | None = None,
    ) -> None:
        self.subject = subject
        self.client = client
        self.device = device
        self.session = session
        self.except_family_ids = except_family_ids if except_family_ids is not None else []
        self.except_sessions = except_sessions if except_sessions is not None else []

    @classmethod
    def decode(cls, data: bytes) -> CutoffMade:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.subject = text(value)
            elif key == 18:
                self.client = text(value)
            elif key == 26:
                self.device = text(value)
            elif key == 34:
                self.session = text(value)
            elif key == 42:
                self.except_family_ids.append(value)
            elif key == 50:
                self.except_sessions.append(text(value))
        return self


class AccessTokenRevoked(Message):
    """An access token was revoked."""

    __slots__ = ('jti', 'client', )

    def __init__(
        self,
        *,
        jti: str = "",
        client: str = "",
    ) -> None:
        self.jti = jti
        self.client = client

    @classmethod
    def decode(cls, data: bytes) -> AccessTokenRevoked:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.jti = text(value)
            elif key == 18:
                self.client = text(value)
        return self


class SuspendedRoot(Message):
    """What was suspended or resumed."""

    __slots__ = ('subject', 'client', 'family_id', 'whole_tenant', )

    def __init__(
        self,
        *,
        subject: str | None = None,
        client: str | None = None,
        family_id: bytes | None = None,
        whole_tenant: bool | None = None,
    ) -> None:
        self.subject = subject
        self.client = client
        self.family_id = family_id
        self.whole_tenant = whole_tenant

    @classmethod
    def decode(cls, data: bytes) -> SuspendedRoot:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.subject = text(value)
            elif key == 18:
                self.client = text(value)
            elif key == 26:
                self.family_id = value
            elif key == 32:
                self.whole_tenant = value != 0
        return self


class SnapshotRevocationsRequest(Message):
    """See WatchService.SnapshotRevocations."""

    __slots__ = ('tenant', )

    def __init__(
        self,
        *,
        tenant: str = "",
    ) -> None:
        self.tenant = tenant

    def encode(self) -> bytes:
        out = bytearray()
        if self.tenant not in ("", None):
            put_text(out, b"\x0a", self.tenant, 'tenant')
        return bytes(out)


class SnapshotRevocationsResponse(Message):
    """A part of the snapshot."""

    __slots__ = ('events', 'complete_at', )

    def __init__(
        self,
        *,
        events: list[RevocationEvent] | None = None,
        complete_at: FeedPosition | None = None,
    ) -> None:
        self.events = events if events is not None else []
        self.complete_at = complete_at

    @classmethod
    def decode(cls, data: bytes) -> SnapshotRevocationsResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.events.append(RevocationEvent.decode(value))
            elif key == 18:
                self.complete_at = FeedPosition.decode(value)
        return self


class Failure(Message):
    """Why an operation failed: what a unary call returns as its gRPC status."""

    __slots__ = ('code', 'message', 'reason', 'retry_after_ms', 'not_executed', 'violations', 'metadata', )

    def __init__(
        self,
        *,
        code: int = 0,
        message: str = "",
        reason: str = "",
        retry_after_ms: int | None = None,
        not_executed: bool = False,
        violations: list[FieldViolation] | None = None,
        metadata: dict[str, str] | None = None,
    ) -> None:
        self.code = code
        self.message = message
        self.reason = reason
        self.retry_after_ms = retry_after_ms
        self.not_executed = not_executed
        self.violations = violations if violations is not None else []
        self.metadata = metadata if metadata is not None else {}

    @classmethod
    def decode(cls, data: bytes) -> Failure:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.code = value
            elif key == 18:
                self.message = text(value)
            elif key == 26:
                self.reason = text(value)
            elif key == 32:
                self.retry_after_ms = value
            elif key == 40:
                self.not_executed = value != 0
            elif key == 50:
                self.violations.append(FieldViolation.decode(value))
            elif key == 58:
                put_pair(self.metadata, value)
        return self


class FieldViolation(Message):
    """An invalid field."""

    __slots__ = ('field', 'description', )

    def __init__(
        self,
        *,
        field: str = "",
        description: str = "",
    ) -> None:
        self.field = field
        self.description = description

    @classmethod
    def decode(cls, data: bytes) -> FieldViolation:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.field = text(value)
            elif key == 18:
                self.description = text(value)
        return self


class Status(Message):
    """What the trailer `grpc-status-details-bin` holds."""

    __slots__ = ('code', 'message', 'details', )

    def __init__(
        self,
        *,
        code: int = 0,
        message: str = "",
        details: list[Any] | None = None,
    ) -> None:
        self.code = code
        self.message = message
        self.details = details if details is not None else []

    @classmethod
    def decode(cls, data: bytes) -> Status:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.code = value
            elif key == 18:
                self.message = text(value)
            elif key == 26:
                self.details.append(Any.decode(value))
        return self


class ErrorInfo(Message):
    """The cause of an error, for programs."""

    __slots__ = ('reason', 'domain', 'metadata', )

    def __init__(
        self,
        *,
        reason: str = "",
        domain: str = "",
        metadata: dict[str, str] | None = None,
    ) -> None:
        self.reason = reason
        self.domain = domain
        self.metadata = metadata if metadata is not None else {}

    @classmethod
    def decode(cls, data: bytes) -> ErrorInfo:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.reason = text(value)
            elif key == 18:
                self.domain = text(value)
            elif key == 26:
                put_pair(self.metadata, value)
        return self


class RetryInfo(Message):
    """When a retry makes sense."""

    __slots__ = ('retry_delay', )

    def __init__(
        self,
        *,
        retry_delay: Duration | None = None,
    ) -> None:
        self.retry_delay = retry_delay

    @classmethod
    def decode(cls, data: bytes) -> RetryInfo:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.retry_delay = Duration.decode(value)
        return self


class BadRequestFieldViolation(Message):
    """One field."""

    __slots__ = ('field', 'description', )

    def __init__(
        self,
        *,
        field: str = "",
        description: str = "",
    ) -> None:
        self.field = field
        self.description = description

    @classmethod
    def decode(cls, data: bytes) -> BadRequestFieldViolation:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.field = text(value)
            elif key == 18:
                self.description = text(value)
        return self


class BadRequest(Message):
    """What was wrong with the request."""

    __slots__ = ('field_violations', )

    def __init__(
        self,
        *,
        field_violations: list[BadRequestFieldViolation] | None = None,
    ) -> None:
        self.field_violations = field_violations if field_violations is not None else []

    @classmethod
    def decode(cls, data: bytes) -> BadRequest:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.field_violations.append(BadRequestFieldViolation.decode(value))
        return self


class GetStatusResponse(Message):
    """See ClusterService.GetStatus."""

    __slots__ = ('cluster_id', 'leader_id', 'members', 'ready', )

    def __init__(
        self,
        *,
        cluster_id: bytes = b"",
        leader_id: int = 0,
        members: list[Member] | None = None,
        ready: bool = False,
    ) -> None:
        self.cluster_id = cluster_id
        self.leader_id = leader_id
        self.members = members if members is not None else []
        self.ready = ready

    @classmethod
    def decode(cls, data: bytes) -> GetStatusResponse:
        self = cls()
        for key, value in fields(data):
            if key == 10:
                self.cluster_id = value
            elif key == 24:
                self.leader_id = value
            elif key == 66:
                self.members.append(Member.decode(value))
            elif key == 120:
                self.ready = value != 0
        return self


class Member(Message):
    """A member of the cluster."""

    __slots__ = ('node_id', 'client_address', )

    def __init__(
        self,
        *,
        node_id: int = 0,
        client_address: str = "",
    ) -> None:
        self.node_id = node_id
        self.client_address = client_address

    @classmethod
    def decode(cls, data: bytes) -> Member:
        self = cls()
        for key, value in fields(data):
            if key == 8:
                self.node_id = value
            elif key == 26:
                self.client_address = text(value)
        return self


# The operations of the pipeline: number, answer, and whether they have a name.
ROTATE: Operation[RotateRequest, RotateResponse] = Operation('rotate', 3, RotateResponse.decode, True)
CREATE_FAMILY: Operation[CreateFamilyRequest, CreateFamilyResponse] = Operation('create_family', 4, CreateFamilyResponse.decode, True)
VALIDATE: Operation[ValidateRequest, ValidateResponse] = Operation('validate', 5, ValidateResponse.decode, False)
TOUCH: Operation[TouchRequest, TouchResponse] = Operation('touch', 6, TouchResponse.decode, True)
UPDATE_FAMILY: Operation[UpdateFamilyRequest, UpdateFamilyResponse] = Operation('update_family', 7, UpdateFamilyResponse.decode, True)
GET_FAMILY: Operation[GetFamilyRequest, GetFamilyResponse] = Operation('get_family', 8, GetFamilyResponse.decode, False)
REVOKE_TOKEN: Operation[RevokeTokenRequest, RevokeTokenResponse] = Operation('revoke_token', 9, RevokeTokenResponse.decode, True)
REVOKE_FAMILY: Operation[RevokeFamilyRequest, RevokeFamilyResponse] = Operation('revoke_family', 10, RevokeFamilyResponse.decode, True)
REVOKE_WHERE: Operation[RevokeWhereRequest, RevokeWhereResponse] = Operation('revoke_where', 11, RevokeWhereResponse.decode, True)
CREATE_SESSION: Operation[CreateSessionRequest, CreateSessionResponse] = Operation('create_session', 20, CreateSessionResponse.decode, True)
TOUCH_SESSION: Operation[TouchSessionRequest, TouchSessionResponse] = Operation('touch_session', 21, TouchSessionResponse.decode, True)
END_SESSION: Operation[EndSessionRequest, EndSessionResponse] = Operation('end_session', 22, EndSessionResponse.decode, True)
GET_SESSION: Operation[GetSessionRequest, GetSessionResponse] = Operation('get_session', 23, GetSessionResponse.decode, False)
LIST_SESSIONS: Operation[ListSessionsRequest, ListSessionsResponse] = Operation('list_sessions', 24, ListSessionsResponse.decode, False)
LIST_SESSION_CLIENTS: Operation[ListSessionClientsRequest, ListSessionClientsResponse] = Operation('list_session_clients', 25, ListSessionClientsResponse.decode, False)
SUSPEND: Operation[SuspendRequest, SuspendResponse] = Operation('suspend', 26, SuspendResponse.decode, True)
RESUME: Operation[ResumeRequest, ResumeResponse] = Operation('resume', 27, ResumeResponse.decode, True)
REQUIRE_REAUTHENTICATION: Operation[RequireReauthenticationRequest, RequireReauthenticationResponse] = Operation('require_reauthentication', 28, RequireReauthenticationResponse.decode, True)
LIST_FAMILIES: Operation[ListFamiliesRequest, ListFamiliesResponse] = Operation('list_families', 30, ListFamiliesResponse.decode, False)
COUNT_FAMILIES: Operation[CountFamiliesRequest, CountFamiliesResponse] = Operation('count_families', 31, CountFamiliesResponse.decode, False)
REVOKE_ACCESS_TOKEN: Operation[RevokeAccessTokenRequest, RevokeAccessTokenResponse] = Operation('revoke_access_token', 60, RevokeAccessTokenResponse.decode, True)
TRACK_ACCESS_TOKEN: Operation[TrackAccessTokenRequest, TrackAccessTokenResponse] = Operation('track_access_token', 62, TrackAccessTokenResponse.decode, True)
SEND_SIGNAL: Operation[SendSignalRequest, SendSignalResponse] = Operation('send_signal', 63, SendSignalResponse.decode, True)
CHECK_ACCESS: Operation[CheckAccessRequest, CheckAccessResponse] = Operation('check_access', 61, CheckAccessResponse.decode, False)
ACQUIRE: Operation[AcquireRequest, AcquireResponse] = Operation('acquire', 50, AcquireResponse.decode, True)
RENEW: Operation[RenewRequest, RenewResponse] = Operation('renew', 51, RenewResponse.decode, True)
RELEASE: Operation[ReleaseRequest, ReleaseResponse] = Operation('release', 52, ReleaseResponse.decode, True)
WITHDRAW: Operation[WithdrawRequest, WithdrawResponse] = Operation('withdraw', 53, WithdrawResponse.decode, True)
PUBLISH: Operation[PublishRequest, PublishResponse] = Operation('publish', 54, PublishResponse.decode, True)
AWAIT: Operation[AwaitRequest, AwaitResponse] = Operation('await', 55, AwaitResponse.decode, False)
GET_LOCK: Operation[GetLockRequest, GetLockResponse] = Operation('get_lock', 56, GetLockResponse.decode, False)
PUT_RECORD: Operation[PutRecordRequest, PutRecordResponse] = Operation('put_record', 40, PutRecordResponse.decode, True)
GET_RECORD: Operation[GetRecordRequest, GetRecordResponse] = Operation('get_record', 41, GetRecordResponse.decode, False)
FIND_RECORDS: Operation[FindRecordsRequest, FindRecordsResponse] = Operation('find_records', 42, FindRecordsResponse.decode, False)
LOOK_UP_RECORD: Operation[LookUpRecordRequest, LookUpRecordResponse] = Operation('look_up_record', 43, LookUpRecordResponse.decode, True)
DELETE_RECORD: Operation[DeleteRecordRequest, DeleteRecordResponse] = Operation('delete_record', 44, DeleteRecordResponse.decode, True)
DELETE_RECORDS: Operation[DeleteRecordsRequest, DeleteRecordsResponse] = Operation('delete_records', 45, DeleteRecordsResponse.decode, True)
COLLECT_EXPIRED: Operation[CollectExpiredRequest, CollectExpiredResponse] = Operation('collect_expired', 46, CollectExpiredResponse.decode, True)
CONSUME: Operation[ConsumeRequest, ConsumeResponse] = Operation('consume', 47, ConsumeResponse.decode, True)
GET_REVOCATION: Operation[GetRevocationRequest, GetRevocationResponse] = Operation('get_revocation', 70, GetRevocationResponse.decode, False)
UPDATE_RECORD: Operation[UpdateRecordRequest, UpdateRecordResponse] = Operation('update_record', 80, UpdateRecordResponse.decode, True)
SEEN_ONCE: Operation[SeenOnceRequest, SeenOnceResponse] = Operation('seen_once', 48, SeenOnceResponse.decode, True)
TRANSACT: Operation[TransactRequest, TransactResponse] = Operation('transact', 49, TransactResponse.decode, True)
