"""Refresh tokens and their families."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from time import monotonic

from jeton import _sealing as sealing
from jeton._clock import uptime
from jeton._operations.asker import (
    Asker,
    Key,
    Listing,
    consistency,
    decided,
    given,
    key_digest,
    message_of,
    pairs,
    preconditions,
    unless_refused,
    with_criteria,
)
from jeton._wire import messages as m
from jeton.errors import Error, ProtocolError, SealError, encoded, invalid, mistyped
from jeton.model import (
    Binding,
    Cap,
    Count,
    Done,
    Family,
    Issued,
    ReadMark,
    Refusal,
    RefusalCode,
    Seconds,
    Superseded,
    Updated,
    family_id,
    instant,
    maybe_ms,
)
from jeton.tokens import (
    InvalidToken,
    OpaqueToken,
    RefreshToken,
    Secret,
    Token,
    digest,
    parse_token,
    tenant_tag,
)

Refreshed = Issued | Superseded | Refusal
"""What became of a presented token."""
NO_TOKEN = Refusal(RefusalCode.NOT_FOUND, "there is no such token")
_REQUEST_ID_TTL = 600.0
"""Seconds for which the cluster remembers a request ID."""


class _Unbound(str):
    """The empty text of a session that is left out. A plain empty text is a caller's mistake."""


_UNBOUND = _Unbound()


def parsed(token: Token | str) -> Token | None:
    """A token; `None`: this text can't be one, so there is none."""
    if isinstance(token, Token | None):
        return token
    if not isinstance(token, str):
        raise mistyped("token", token, "a token or its text")
    try:
        return parse_token(token)
    except InvalidToken:
        return None


@dataclass(frozen=True, slots=True)
class Code:
    """A one-time record, and what is shown for it."""

    kind: str
    key: Key = field(repr=False)
    shown: Mapping[str, Key] | None = field(default=None, repr=False)
    """All that the record asks for, and nothing else."""
    guesser: Key = field(default=b"", repr=False)
    """The guesser, in kinds that count misses: a session, an address."""
    revoke_on_replay: bool = False
    """If it was consumed before, what was made from it is revoked: its family, and its grant."""
    keep_value: bool = False
    """Later reads still show its value, and when it was consumed."""

    def message(self) -> m.Consumption:
        """As the cluster takes it."""
        return m.Consumption(
            kind=self.kind,
            key=key_digest(self.key),
            preconditions=preconditions(self.shown),
            guesser=key_digest(self.guesser),
            revoke_on_replay=self.revoke_on_replay,
            keep_value=self.keep_value,
        )


class IdempotencyKey(Secret):
    """A random key that makes retries of one `create_family` call take effect only once.

    Create a new key for each login. It is valid for 10 minutes. It contains the secret of the
    first token, so it cannot be printed or pickled.
    """

    __slots__ = ("_expires_at", "_family_id", "_request_id")

    def __init__(self) -> None:
        super().__init__(sealing.draw(32))
        self._family_id = sealing.draw(16)
        self._request_id = sealing.draw(16)
        self._expires_at = uptime() + _REQUEST_ID_TTL


def _check_idempotency_key(key: IdempotencyKey) -> None:
    if not isinstance(key, IdempotencyKey):
        raise mistyped("idempotency_key", key, "a jeton.IdempotencyKey")
    if uptime() > key._expires_at:
        error = Error("the idempotency key is older than 10 minutes: start a new login")
        error.reason = "STALE_REQUEST"
        error.outcome_known = False
        raise error


class Families(Asker):
    """See `docs/reference/tokens.md` and `families.md`."""

    async def create_family(
        self,
        subject: str,
        client: str,
        *,
        device: str = "",
        session: str = _UNBOUND,
        binding: Binding | None = None,
        ip: str = "",
        attributes: Mapping[str, str] | None = None,
        payload: bytes = b"",
        lifetime: Seconds | None = None,
        idle: Seconds | None = None,
        grace: Seconds | None = None,
        grace_until_used: bool = False,
        authenticated_at: int | None = None,
        cap: Cap | None = None,
        code: Code | None = None,
        grant: str = "",
        parent: bytes | str = b"",
        token: OpaqueToken | None = None,
        idempotency_key: IdempotencyKey | None = None,
        timeout: Seconds | None = None,
    ) -> Issued | Refusal:
        """Starts a family of refresh tokens, and gives its first one.

        Its tokens are native, minted here, unless `token` is given: then they are opaque,
        and that is the first one. With `code` a one-time record is consumed in the same
        command, or no family is made.

        `grant` is a name of yours: `revoke_where` ends all that belongs to it. `parent` is the
        family whose token was exchanged for this one, which ends with it at the latest.
        """
        if not session and session is not _UNBOUND:
            error = invalid("session", "is None or empty: leave it out if you don't mean it")
            self._raise_if_strict(error, "the family outlasts all sessions")
        if idempotency_key is None:
            own = _opaque(token, "token") or sealing.draw(32)
            family = sealing.draw(16)
            request_id = None
        else:
            _check_idempotency_key(idempotency_key)
            own = _opaque(token, "token") or idempotency_key._bytes
            family = idempotency_key._family_id
            request_id = idempotency_key._request_id
        request = m.CreateFamilyRequest(
            family_id=family,
            secret_digest=_digest(own),
            subject=subject,
            client=client,
            device=device,
            binding=message_of(binding, Binding),
            ip=ip,
            attributes=pairs(attributes),
            payload=payload,
            lifetime_ms=maybe_ms(lifetime),
            idle_ms=maybe_ms(idle),
            grace_ms=maybe_ms(grace),
            grace_until_used=grace_until_used,
            authenticated_at_position=authenticated_at,
            cap=message_of(cap, Cap),
            session=session,
            opaque=token is not None,
            code=message_of(code, Code),
            grant=grant,
            parent_family_id=family_id(parent),
        )
        answer = await self._ask(m.CREATE_FAMILY, request, timeout, request_id)
        if answer.refusal is not None:
            return Refusal.of(answer.refusal)
        created = given(answer.created, "token")
        if created.family_id != family or created.generation:
            raise ProtocolError("the first token is of another family or generation")
        issued = self._issued(created, answer.position, own)
        issued.evicted = tuple(answer.evicted_family_ids)
        issued.over_soft_quota = answer.over_soft_quota
        return issued

    async def refresh(
        self,
        token: Token | str,
        client: str,
        *,
        binding: Binding | None = None,
        device: str = "",
        ip: str = "",
        successor: OpaqueToken | None = None,
        adopt: bool = False,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Refreshed:
        """Exchanges a refresh token for its successor.

        However many callers present the same token at once, in any number of processes, one of
        them rotates, and all get the identical successor.

        The successor of an opaque token is minted here, unless one is given. With `adopt`, callers
        that lose the race keep the successor that they sent, which is as valid as the winner's.
        """
        shown = parsed(token)
        if shown is None:
            return NO_TOKEN
        if isinstance(shown, RefreshToken) and (successor is not None or adopt):
            field = "adopt" if adopt else "successor"
            raise invalid(field, "is for opaque tokens: this one is native")
        request = m.RotateRequest(
            token=shown._presented(),
            client=client,
            binding=message_of(binding, Binding),
            origin=m.Origin(device=device, ip=ip) if device or ip else None,
            losers=m.Losers.ADOPT if adopt else m.Losers.UNSPECIFIED,
        )
        successor = _opaque(successor, "successor")
        rotate = partial(self._rotate, shown, request, successor, timeout, request_id, monotonic())
        if successor is not None or adopt or request_id is not None:
            return await rotate()
        return await self._shared((shown, encoded(client, "client"), binding), rotate, timeout)

    async def _shared(
        self,
        key: tuple[object, ...],
        work: Callable[[], Awaitable[Refreshed]],
        timeout: Seconds | None,
    ) -> Refreshed:
        """One call serves all equal concurrent ones of this process."""
        return await work()

    async def _rotate(
        self,
        token: Token,
        request: m.RotateRequest,
        successor: OpaqueToken | None,
        timeout: Seconds | None,
        request_id: bytes | None,
        began: float,
    ) -> Refreshed:
        own: bytes | OpaqueToken
        client = request.client
        if isinstance(token, RefreshToken):
            own = sealing.draw(32)
            seal = sealing.native(self.name, token.family, token.generation, client, token._secret)
        else:
            own = successor or OpaqueToken()
            seal = sealing.opaque(self.name, token.digest, client, token._bytes)
        sealed = seal.close(own._bytes if isinstance(own, OpaqueToken) else own)
        request.successor = m.Successor(secret_digest=_digest(own), seal=sealed)
        answer = await self._ask(m.ROTATE, request, timeout, request_id, began)
        if answer.superseded is not None:
            return Superseded(answer.superseded.head_generation, answer.position)
        if answer.refusal is not None:
            return Refusal.of(answer.refusal)
        if answer.adopted is not None and request.losers is not m.Losers.ADOPT:
            raise ProtocolError("a successor was adopted without a request for that")
        it, secret = answer.rotated or answer.adopted, own
        if answer.replayed is not None:
            it = answer.replayed.token
            secret = _successor(token, seal.open(answer.replayed.seal))
        issued = self._issued(given(it, "token"), answer.position, secret)
        place = issued.family, issued.generation - 1
        if isinstance(token, RefreshToken) and place != (token.family, token.generation):
            raise ProtocolError("the successor is not of the next generation")
        # What an earlier attempt of this very call did is this call's own rotation.
        issued.replayed, issued.adopted = secret != own, answer.adopted is not None
        return issued

    def _issued(self, it: m.IssuedToken, position: int, own: bytes | OpaqueToken) -> Issued:
        """A token, made of its secret and of what the cluster adds to it."""
        is_opaque = isinstance(own, OpaqueToken)
        if is_opaque == bool(it.mac) or (it.mac and (len(it.mac) != 16 or len(it.family_id) != 16)):
            raise ProtocolError("a native token has no mac, or an opaque one has one")
        token: Token
        if isinstance(own, OpaqueToken):
            token = own
        else:
            tag = tenant_tag(self.name)
            token = RefreshToken._made(tag, it.kid, it.family_id, it.generation, own, it.mac)
        return Issued(
            token=token,
            family=it.family_id,
            generation=it.generation,
            position=position,
            expires_at=instant(it.expires_at_unix_ms),
            idle_expires_at=instant(it.idle_expires_at_unix_ms),
        )

    async def validate(
        self,
        token: Token | str,
        client: str = "",
        *,
        binding: Binding | None = None,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> Family | Refusal:
        """Checks whether a token is the newest of an active family. Detects no reuse.

        Unlike `refresh`, it checks `client` and `binding` only if they are given and not empty.
        """
        shown = parsed(token)
        if shown is None:
            return NO_TOKEN
        request = m.ValidateRequest(
            token=shown._presented(),
            client=client,
            binding=message_of(binding, Binding),
            consistency=consistency(at_least, max_age),
        )
        answer = await self._ask(m.VALIDATE, request, timeout)
        return decided(answer, answer.active, lambda it: Family.of(it, ReadMark.of(answer.read)))

    async def touch(
        self,
        token: Token | str,
        *,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Done | Refusal:
        """Confirms that a token arrived at its client.

        From 5 s later on its predecessor is no more answered with it.
        Only the newest can be confirmed.
        """
        shown = parsed(token)
        if shown is None:
            return NO_TOKEN
        request = m.TouchRequest(token=shown._presented())
        answer = await self._ask(m.TOUCH, request, timeout, request_id)
        return unless_refused(answer, lambda: Done(answer.position))

    async def update_family(
        self,
        family: bytes | str,
        version: int,
        *,
        attributes: Mapping[str, str] | None = None,
        payload: bytes | None = None,
        grace: Seconds | None = None,
        grace_until_used: bool = False,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Updated | Refusal:
        """Changes a family, if it is still at the version that was read. What is None stays."""
        request = m.UpdateFamilyRequest(
            family_id=family_id(family),
            version=version,
            attributes=None if attributes is None else m.Attributes(values=pairs(attributes)),
            payload=payload,
            grace_ms=maybe_ms(grace),
            grace_until_used=grace_until_used,
        )
        answer = await self._ask(m.UPDATE_FAMILY, request, timeout, request_id)
        return unless_refused(answer, lambda: Updated(answer.position, answer.version))

    async def get_family(
        self,
        family: bytes | Token | str,
        *,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> Family | Refusal:
        """Returns a family, active or not: by its id, or by any of its tokens, newest or old.

        Only here a text is never an id: opaque tokens may look alike, and ids are not secret.
        """
        request = m.GetFamilyRequest(consistency=consistency(at_least, max_age))
        if isinstance(family, bytes):
            request.family_id = family
        elif shown := parsed(family):
            request.token = shown._presented()
        else:
            return NO_TOKEN
        answer = await self._ask(m.GET_FAMILY, request, timeout)
        return decided(answer, answer.family, lambda it: Family.of(it, ReadMark.of(answer.read)))

    @with_criteria
    def list_families(
        self,
        *,
        subject: str = "",
        client: str = "",
        device: str = "",
        session: str = "",
        grant: str = "",
        attributes: Mapping[str, str] | None = None,
        include_dead: bool = False,
        page_size: int = 0,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> Listing[Family]:
        """The families that have all that is named.

        A subject, client, device, session or grant has to be. Whichever matches all the while
        appears exactly once. `timeout` is for each page.
        """
        request = m.ListFamiliesRequest(
            filter=_filter(subject, client, device, session, grant, attributes, include_dead),
            page_size=page_size,
            consistency=consistency(at_least, max_age),
        )
        return self._list(m.LIST_FAMILIES, request, timeout, "families", Family.of)

    @with_criteria
    async def count_families(
        self,
        *,
        subject: str = "",
        client: str = "",
        device: str = "",
        session: str = "",
        grant: str = "",
        attributes: Mapping[str, str] | None = None,
        include_dead: bool = False,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> Count | Refusal:
        """How many `list_families` would list: exact up to 10,000."""
        request = m.CountFamiliesRequest(
            filter=_filter(subject, client, device, session, grant, attributes, include_dead),
            consistency=consistency(at_least, max_age),
        )
        answer = await self._ask(m.COUNT_FAMILIES, request, timeout)
        return decided(answer, answer.count, lambda it: Count(it.families, it.at_least))


def _successor(token: Token, plain: bytes) -> bytes | OpaqueToken:
    """The successor that the winner has sealed."""
    if isinstance(token, OpaqueToken):
        with suppress(ValueError):
            return OpaqueToken(plain.decode())
    elif len(plain) == 32:
        return plain
    raise SealError("what was sealed is no token")


def _opaque(token: OpaqueToken | None, field: str) -> OpaqueToken | None:
    if not isinstance(token, OpaqueToken | None):
        raise mistyped(field, token, "a jeton.OpaqueToken")
    return token


def _digest(own: bytes | OpaqueToken) -> bytes:
    return own.digest if isinstance(own, OpaqueToken) else digest(own)


def _filter(
    subject: str,
    client: str,
    device: str,
    session: str,
    grant: str,
    attributes: Mapping[str, str] | None,
    include_dead: bool,
) -> m.FamilyFilter:
    return m.FamilyFilter(
        subject=subject,
        client=client,
        device=device,
        session=session,
        grant=grant,
        attributes=pairs(attributes),
        include_dead=include_dead,
    )
