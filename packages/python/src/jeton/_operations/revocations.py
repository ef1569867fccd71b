"""Revocation, suspension, and whether access tokens may still be used."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

from jeton._operations.asker import (
    Asker,
    consistency,
    decided,
    given,
    message_of,
    pairs,
    unless_refused,
    with_criteria,
)
from jeton._operations.families import NO_TOKEN, parsed
from jeton._wire import messages as m
from jeton.errors import ProtocolError, invalid
from jeton.model import (
    Access,
    Claims,
    Cutoff,
    Done,
    Matched,
    ReadMark,
    Refusal,
    Revocation,
    RevocationProgress,
    Seconds,
    Suspension,
    Tracked,
    family_id,
    instant,
    listed,
    maybe_instant,
    maybe_unix_ms,
    unwrap,
)
from jeton.tokens import Token

_UNIX_MS_MIN = 978_307_200_000
"""The start of 2001. An earlier time was made from the wrong unit."""


class Revocations(Asker):
    """See `docs/reference/revocation.md` and `access.md`."""

    async def revoke_token(
        self,
        token: Token | str,
        client: str,
        *,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Revocation | Refusal:
        """Revokes the family of a refresh token (RFC 7009): any genuine token of it does.

        An unknown token is success, with a result of its own. A text that can't be a token is
        refused with `NOT_FOUND`: the intended token may be active.
        """
        shown = parsed(token)
        if shown is None:
            return NO_TOKEN
        request = m.RevokeTokenRequest(token=shown._presented(), client=client)
        return _revocation(await self._ask(m.REVOKE_TOKEN, request, timeout, request_id))

    async def revoke_family(
        self,
        family: bytes | str,
        *,
        reason: str = "",
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Revocation | Refusal:
        """Revokes one family. Refused callers see the reason."""
        request = m.RevokeFamilyRequest(family_id=family_id(family), reason=reason)
        return _revocation(await self._ask(m.REVOKE_FAMILY, request, timeout, request_id))

    async def revoke_access_token(
        self,
        jti: str,
        client: str,
        *,
        expires_at: datetime | float | None = None,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Revocation | Refusal:
        """Denies an access token by its `jti` until it has expired.

        An expiry before 2001 counts as none: the token is denied as long as the tenant allows.
        """
        expiry = self._zoned_unix_ms(expires_at, "expires_at")
        expiry = expiry if expiry and expiry >= _UNIX_MS_MIN else None
        request = m.RevokeAccessTokenRequest(jti=jti, client=client, expires_at_unix_ms=expiry)
        return _revocation(await self._ask(m.REVOKE_ACCESS_TOKEN, request, timeout, request_id))

    @with_criteria
    async def revoke_where(
        self,
        *,
        subject: str | None = None,
        client: str | None = None,
        device: str | None = None,
        session: str | None = None,
        grant: str | None = None,
        region: str | None = None,
        ip: str | None = None,
        attributes: Mapping[str, str] | None = None,
        created_before: datetime | float | None = None,
        whole_tenant: bool = False,
        except_families: Iterable[bytes | str] = (),
        except_sessions: Iterable[str] = (),
        reason: str = "",
        dry_run: bool = False,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Cutoff | Refusal:
        """Revokes all that matches everything that is named, at once, however much that is.

        `grant` stands alone: it ends all that belongs to it, and what is made later from such
        records. With `dry_run` nothing is revoked, and only `matched` is answered.

        `whole_tenant` also destroys registered clients. `log_out_all_users` ends only the logins.
        """
        before = self._zoned_unix_ms(created_before, "created_before")
        if before is not None and before < _UNIX_MS_MIN:
            error = invalid("created_before", "is before 2001: give seconds since 1970")
            self._raise_if_strict(error, "it matches nothing")
        request = m.RevokeWhereRequest(
            subject=subject or "",
            client=client or "",
            device=device or "",
            session=session or "",
            grant=grant or "",
            region=region or "",
            ip=ip or "",
            attributes=pairs(attributes),
            created_before_unix_ms=before,
            whole_tenant=whole_tenant,
            except_family_ids=[family_id(it) for it in listed(except_families, "except_families")],
            except_sessions=listed(except_sessions, "except_sessions"),
            reason=reason,
            dry_run=dry_run,
        )
        return await self._revoke(request, timeout, request_id)

    async def _revoke(
        self, request: m.RevokeWhereRequest, timeout: Seconds | None, request_id: bytes | None
    ) -> Cutoff | Refusal:
        answer = await self._ask(m.REVOKE_WHERE, request, timeout, request_id)
        if answer.refusal is not None:
            return Refusal.of(answer.refusal)
        return Cutoff(
            position=answer.position,
            matched=None if answer.matched is None else _matched(answer.matched),
            predicate=answer.predicate,
            kept_families=tuple(answer.kept_family_ids),
            kept_sessions=tuple(answer.kept_sessions),
        )

    async def get_revocation(
        self,
        position: int,
        *,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> RevocationProgress | Refusal:
        """What became of a `revoke_where`, by the position that it answered."""
        request = m.GetRevocationRequest(
            revocation=position, consistency=consistency(at_least, max_age)
        )
        answer = await self._ask(m.GET_REVOCATION, request, timeout)
        if answer.refusal is not None:
            return Refusal.of(answer.refusal)
        it = given(answer.revocation, "revocation")
        sweep = it.sweep or m.RevocationSweep()
        return RevocationProgress(
            position=it.revocation,
            at=instant(it.at_unix_ms),
            reason=it.reason,
            kept_families=tuple(it.kept_family_ids),
            kept_sessions=tuple(it.kept_sessions),
            rows_looked_at=sweep.rows_looked_at,
            rows_estimate=sweep.rows_estimate,
            families_marked=sweep.families_marked,
            sessions_marked=sweep.sessions_marked,
            done_at=maybe_instant(sweep.done_at_unix_ms),
            has_sweep=it.sweep is not None,
            read=ReadMark.of(answer.read),
        )

    async def require_reauthentication(
        self,
        subject: str,
        *,
        reason: str = "",
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Done | Refusal:
        """Revokes what was made from an earlier authentication of a subject."""
        request = m.RequireReauthenticationRequest(subject=subject, reason=reason)
        answer = await self._ask(m.REQUIRE_REAUTHENTICATION, request, timeout, request_id)
        return unless_refused(answer, lambda: Done(answer.position))

    @with_criteria
    async def suspend(
        self,
        *,
        subject: str | None = None,
        client: str | None = None,
        family: bytes | str | None = None,
        whole_tenant: bool = False,
        reason: str = "",
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Suspension | Refusal:
        """Blocks all that belongs to one of these until `resume`."""
        what = _suspendable(subject, client, family, whole_tenant)
        request = m.SuspendRequest(what=what, reason=reason)
        answer = await self._ask(m.SUSPEND, request, timeout, request_id)
        return unless_refused(answer, lambda: Suspension(answer.position, answer.already))

    @with_criteria
    async def resume(
        self,
        *,
        subject: str | None = None,
        client: str | None = None,
        family: bytes | str | None = None,
        whole_tenant: bool = False,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Suspension | Refusal:
        """Ends a suspension. What was not revoked otherwise is active again."""
        request = m.ResumeRequest(what=_suspendable(subject, client, family, whole_tenant))
        answer = await self._ask(m.RESUME, request, timeout, request_id)
        return unless_refused(answer, lambda: Suspension(answer.position, answer.already))

    async def check_access(
        self,
        tokens: Sequence[Claims],
        *,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> list[Access] | Refusal:
        """Whether access tokens may still be used: an answer for each of 1 to 256, in order."""
        claims = [message_of(it, Claims) for it in listed(tokens, "tokens")]
        request = m.CheckAccessRequest(tokens=claims, consistency=consistency(at_least, max_age))
        answer = await self._ask(m.CHECK_ACCESS, request, timeout)
        if answer.refusal is not None:
            return Refusal.of(answer.refusal)
        if len(answer.answers) != len(claims):
            raise ProtocolError("there are not as many answers as access tokens")
        return [_access(it) for it in answer.answers]

    async def position(self, *, timeout: Seconds | None = None) -> int:
        """Where the order of everything is now: for `authenticated_at`.

        Read it when you check the user's credentials, and keep it until the family or
        session is made: what is revoked meanwhile then holds for it, too. Raises an
        `Error` if there is no such tenant.
        """
        request = m.CheckAccessRequest(tokens=[m.AccessClaims()])
        answer = await self._ask(m.CHECK_ACCESS, request, timeout)
        return unwrap(unless_refused(answer, lambda: given(answer.read, "position").position))

    async def track_access_token(
        self,
        claims: Claims,
        *,
        expires_at: datetime | float | None = None,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Tracked | Refusal:
        """Gives an access token that you are about to issue its place in a status list."""
        request = m.TrackAccessTokenRequest(
            claims=message_of(claims, Claims), expires_at_unix_ms=maybe_unix_ms(expires_at)
        )
        answer = await self._ask(m.TRACK_ACCESS_TOKEN, request, timeout, request_id)
        return decided(answer, answer.place, lambda it: Tracked(answer.position, it.uri, it.idx))

    async def send_signal(
        self,
        subject: str,
        event: str,
        details: Mapping[str, Any],
        *,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Done | Refusal:
        """Sends an event of OpenID CAEP, such as `credential-change`, to the tenant's receivers."""
        try:
            text = json.dumps(dict(details))
        except (TypeError, ValueError):
            raise invalid("details", "must be a dict that JSON can represent") from None
        request = m.SendSignalRequest(subject=subject, event=event, details=text)
        answer = await self._ask(m.SEND_SIGNAL, request, timeout, request_id)
        return unless_refused(answer, lambda: Done(answer.position))

    def _zoned_unix_ms(self, at: datetime | float | None, field: str) -> int | None:
        """Checks for a naive time: that of `utcnow()` may be hours early, and revoke too little."""
        if isinstance(at, datetime) and at.utcoffset() is None:
            error = invalid(field, "has no time zone: give one, such as timezone.utc")
            self._raise_if_strict(error, "it counts as local time")
        return maybe_unix_ms(at)


def _revocation(
    answer: m.RevokeTokenResponse | m.RevokeFamilyResponse | m.RevokeAccessTokenResponse,
) -> Revocation | Refusal:
    return decided(answer, answer.result, lambda result: Revocation(answer.position, result))


def _matched(it: m.MatchCount) -> Matched:
    return Matched(it.families, it.sessions, it.exact, it.records, it.redis_keys, it.others_exact)


def _access(it: m.Access) -> Access:
    if it.active:
        return Access(active=True)
    denied = given(it.denied, "verdict")
    by = denied.revoked or m.Revoked()
    return Access(False, denied.basis, by.cause, by.position, instant(by.at_unix_ms))


def _suspendable(
    subject: str | None, client: str | None, family: bytes | str | None, whole_tenant: bool
) -> m.Suspendable:
    named = [subject, client, family, whole_tenant or None]
    if sum(it is not None for it in named) != 1:
        raise invalid("what", "has to be one of subject, client, family and whole_tenant")
    family = None if family is None else family_id(family)
    return m.Suspendable(
        subject=subject, client=client, family_id=family, whole_tenant=whole_tenant or None
    )
