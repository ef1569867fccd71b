"""Revocation, suspension, and whether access tokens may still be used."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

from jeton._operations.asker import Asker, consistency, given
from jeton._operations.families import NO_TOKEN, parsed
from jeton._wire import messages as m
from jeton.errors import InvalidRequest, ProtocolError, Violation
from jeton.model import (
    Access,
    Claims,
    Cutoff,
    Done,
    Matched,
    ReadMark,
    Refusal,
    Refused,
    Revocation,
    RevocationProgress,
    Seconds,
    Suspension,
    instant,
    maybe_instant,
    unix_ms,
)
from jeton.tokens import Token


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
        family: bytes,
        *,
        reason: str = "",
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Revocation | Refusal:
        """Revokes one family. Refused callers see the reason."""
        request = m.RevokeFamilyRequest(family_id=family, reason=reason)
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
        """Denies an access token by its `jti` until it has expired."""
        request = m.RevokeAccessTokenRequest(
            jti=jti,
            client=client,
            expires_at_unix_ms=None if expires_at is None else unix_ms(expires_at),
        )
        return _revocation(await self._ask(m.REVOKE_ACCESS_TOKEN, request, timeout, request_id))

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
        except_families: Iterable[bytes] = (),
        except_sessions: Iterable[str] = (),
        reason: str = "",
        dry_run: bool = False,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Cutoff | Refusal:
        """Revokes all that matches everything that is named, at once, however much that is.

        `grant` stands alone: it ends all that belongs to it, and what is made later from such
        records. With `dry_run` nothing is revoked, and only `matched` is answered.
        """
        criteria: dict[str, Any] = {
            "subject": subject,
            "client": client,
            "device": device,
            "session": session,
            "grant": grant,
            "region": region,
            "ip": ip,
        }
        named = {name: value for name, value in criteria.items() if value is not None}
        # Without an empty criterion, as from a variable that was never set, all users would match.
        wrong = [name for name, value in named.items() if not (value and isinstance(value, str))]
        if wrong:
            words = "must be text, and not empty: leave it out to revoke without it"
            raise InvalidRequest(Violation(name, words) for name in wrong)
        request = m.RevokeWhereRequest(
            **named,
            attributes=dict(attributes or {}),
            created_before_unix_ms=None if created_before is None else unix_ms(created_before),
            whole_tenant=whole_tenant,
            except_family_ids=list(except_families),
            except_sessions=list(except_sessions),
            reason=reason,
            dry_run=dry_run,
        )
        answer = await self._ask(m.REVOKE_WHERE, request, timeout, request_id)
        if answer.refusal is not None:
            return Refusal.of(answer.refusal)
        matched = answer.matched
        return Cutoff(
            position=answer.position,
            matched=None
            if matched is None
            else Matched(
                matched.families,
                matched.sessions,
                matched.exact,
                matched.records,
                matched.redis_keys,
                matched.others_exact,
            ),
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
        if answer.refusal is not None:
            return Refusal.of(answer.refusal)
        return Done(answer.position)

    async def suspend(
        self,
        *,
        subject: str | None = None,
        client: str | None = None,
        family: bytes | None = None,
        whole_tenant: bool = False,
        reason: str = "",
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Suspension | Refusal:
        """Blocks all that belongs to one of these until `resume`."""
        what = _suspendable(subject, client, family, whole_tenant)
        request = m.SuspendRequest(what=what, reason=reason)
        answer = await self._ask(m.SUSPEND, request, timeout, request_id)
        if answer.refusal is not None:
            return Refusal.of(answer.refusal)
        return Suspension(answer.position, answer.already)

    async def resume(
        self,
        *,
        subject: str | None = None,
        client: str | None = None,
        family: bytes | None = None,
        whole_tenant: bool = False,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Suspension | Refusal:
        """Ends a suspension. What was not revoked otherwise is active again."""
        request = m.ResumeRequest(what=_suspendable(subject, client, family, whole_tenant))
        answer = await self._ask(m.RESUME, request, timeout, request_id)
        if answer.refusal is not None:
            return Refusal.of(answer.refusal)
        return Suspension(answer.position, answer.already)

    async def check_access(
        self,
        tokens: Sequence[Claims],
        *,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> list[Access] | Refusal:
        """Whether access tokens may still be used: an answer for each of 1 to 256, in order."""
        answer = await self._check([it.message() for it in tokens], at_least, max_age, timeout)
        if answer.refusal is not None:
            return Refusal.of(answer.refusal)
        if len(answer.answers) != len(tokens):
            raise ProtocolError("there are not as many answers as access tokens")
        return [_access(it) for it in answer.answers]

    async def position(self, *, timeout: Seconds | None = None) -> int:
        """Where the order of everything is now: for `authenticated_at`.

        Read it when you check the user's credentials, and keep it until the family or
        session is made: what is revoked meanwhile then holds for it, too. Raises
        `Refused` if there is no such tenant.
        """
        answer = await self._check([m.AccessClaims()], None, None, timeout)
        if answer.refusal is not None:
            raise Refused(Refusal.of(answer.refusal))
        return given(answer.read, "position").position

    async def _check(
        self,
        tokens: list[m.AccessClaims],
        at_least: int | None,
        max_age: Seconds | None,
        timeout: Seconds | None,
    ) -> m.CheckAccessResponse:
        request = m.CheckAccessRequest(tokens=tokens, consistency=consistency(at_least, max_age))
        return await self._ask(m.CHECK_ACCESS, request, timeout)


def _revocation(
    answer: m.RevokeTokenResponse | m.RevokeFamilyResponse | m.RevokeAccessTokenResponse,
) -> Revocation | Refusal:
    if answer.refusal is not None:
        return Refusal.of(answer.refusal)
    return Revocation(answer.position, given(answer.result, "result"))


def _access(it: m.Access) -> Access:
    if it.active:
        return Access(active=True)
    denied = given(it.denied, "verdict")
    by = denied.revoked or m.Revoked()
    return Access(False, denied.basis, by.cause, by.position, instant(by.at_unix_ms))


def _suspendable(
    subject: str | None, client: str | None, family: bytes | None, whole_tenant: bool
) -> m.Suspendable:
    named = [subject, client, family, whole_tenant or None]
    if sum(it is not None for it in named) != 1:
        words = "has to be one of subject, client, family and whole_tenant"
        raise InvalidRequest([Violation("what", words)])
    return m.Suspendable(
        subject=subject, client=client, family_id=family, whole_tenant=whole_tenant or None
    )
