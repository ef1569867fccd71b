"""Revocation, suspension and access token checks."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

from jeton._authentication import Logout, note_logout, revoking_address
from jeton._operations.base import (
    RequestSender,
    consistency,
    outcome_or_refusal,
    pairs,
    required,
    result_or_refusal,
    to_message,
    with_criteria,
)
from jeton._operations.families import NO_TOKEN, parse_or_none
from jeton._wire import messages as m
from jeton.errors import ProtocolError, invalid
from jeton.model import (
    Access,
    Claims,
    Cutoff,
    Done,
    Matched,
    Origin,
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
"""The start of 2001 in Unix milliseconds. An earlier timestamp probably has the wrong unit."""


class Revocations(RequestSender):
    """Revocation operations. See `docs/reference/revocation.md` and `access.md`."""

    async def revoke_token(
        self,
        token: Token | str,
        client: str,
        *,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Revocation | Refusal:
        """Revokes a refresh token's family (RFC 7009), and returns a `Revocation` or a `Refusal`.

        A spent token also revokes its family. An unknown token succeeds with the result `UNKNOWN`.
        A malformed token is refused with `NOT_FOUND`, because the token that the caller meant to
        revoke may still be active.

        * `token`: the refresh token that the client presented.
        * `client`: the OAuth client's ID.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `CLIENT_MISMATCH`, `NOT_FOUND`, `TENANT_UNKNOWN`, `NAME_REUSED` or
        `STALE_REQUEST`.
        """
        presented = parse_or_none(token)
        if presented is None:
            return NO_TOKEN
        request = m.RevokeTokenRequest(token=presented._to_message(), client=client)
        return _parse_revocation(await self._request(m.REVOKE_TOKEN, request, timeout, request_id))

    async def revoke_family(
        self,
        family: bytes | str,
        *,
        reason: str = "",
        reused_from: Origin | None = None,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Revocation | Refusal:
        """Revokes a family by its ID, and returns a `Revocation` or a `Refusal`.

        Later refusals of the family's tokens include `reason`.

        * `family`: the family's ID.
        * `reused_from`: reports a theft. Pass the IP address and device from which a spent refresh
          token was presented.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `TENANT_UNKNOWN`, `NAME_REUSED` or `STALE_REQUEST`.
        """
        request = m.RevokeFamilyRequest(
            family_id=family_id(family), reason=reason, reused_from=to_message(reused_from, Origin)
        )
        return _parse_revocation(await self._request(m.REVOKE_FAMILY, request, timeout, request_id))

    async def revoke_access_token(
        self,
        jti: str,
        client: str,
        *,
        expires_at: datetime | float | None = None,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Revocation | Refusal:
        """Revokes an access token by its `jti`, and returns a `Revocation` or a `Refusal`.

        The revocation lasts until `expires_at`. If `expires_at` is missing or before 2001, the
        revocation lasts for the tenant's maximum access token lifetime.

        * `client`: the OAuth client's ID.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `TENANT_UNKNOWN`, `NAME_REUSED` or `STALE_REQUEST`.
        """
        expiry = self._zoned_unix_ms(expires_at, "expires_at")
        expiry = expiry if expiry and expiry >= _UNIX_MS_MIN else None
        request = m.RevokeAccessTokenRequest(jti=jti, client=client, expires_at_unix_ms=expiry)
        return _parse_revocation(
            await self._request(m.REVOKE_ACCESS_TOKEN, request, timeout, request_id)
        )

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
        """Atomically revokes everything that matches all criteria. Returns `Cutoff` or `Refusal`.

        `grant` cannot be combined with other criteria. Revoking a grant also revokes anything that
        is later derived from the grant's records. `except_families` and `except_sessions` are
        exempt. `dry_run` only counts the matches.

        `whole_tenant` also destroys registered clients. To end only the logins, call
        `log_out_all_users` instead.

        * `subject`: the user's ID.
        * `client`: the OAuth client's ID.
        * `device`: the device's ID.
        * `session`: the session's ID.
        * `region`: the value of the attribute `region`.
        * `ip`: an IP address, or a range such as `10.0.0.0/8`.
        * `attributes`: application-defined names and values.
        * `created_before`: matches only items that were created before this time.
        * `reason`: a description that later refusals include.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `TENANT_UNKNOWN`, `NAME_REUSED` or `STALE_REQUEST`.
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
            except_family_ids=[
                family_id(family_ref) for family_ref in listed(except_families, "except_families")
            ],
            except_sessions=listed(except_sessions, "except_sessions"),
            reason=reason,
            dry_run=dry_run,
        )
        if ip and not dry_run:
            async with revoking_address(self):
                return await self._revoke(request, timeout, request_id)
        return await self._revoke(request, timeout, request_id)

    async def _revoke(
        self, request: m.RevokeWhereRequest, timeout: Seconds | None, request_id: bytes | None
    ) -> Cutoff | Refusal:
        response = await self._request(m.REVOKE_WHERE, request, timeout, request_id)
        if response.refusal is not None:
            return Refusal.of(response.refusal)
        if not request.dry_run and _may_match_adapter_login(request):
            note_logout(self.name, _to_logout(request, response.position))
        return Cutoff(
            position=response.position,
            matched=None if response.matched is None else _parse_match_count(response.matched),
            predicate=response.predicate,
            kept_families=tuple(response.kept_family_ids),
            kept_sessions=tuple(response.kept_sessions),
        )

    async def get_revocation(
        self,
        position: int,
        *,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> RevocationProgress | Refusal:
        """Returns the progress of the `revoke_where` at `position`, or a `Refusal`.

        * `at_least`: allows a stale read that reflects at least this log position.
        * `max_age`: allows a read that is stale by at most this duration.
        * `timeout`: the time limit, including retries. Default: the client's.

        Raises `Error` if the call fails.

        Refusal codes: `NOT_FOUND` or `TENANT_UNKNOWN`.
        """
        request = m.GetRevocationRequest(
            revocation=position, consistency=consistency(at_least, max_age)
        )
        response = await self._request(m.GET_REVOCATION, request, timeout)
        if response.refusal is not None:
            return Refusal.of(response.refusal)

        message = required(response.revocation, "revocation")
        sweep = message.sweep or m.RevocationSweep()
        return RevocationProgress(
            position=message.revocation,
            at=instant(message.at_unix_ms),
            reason=message.reason,
            kept_families=tuple(message.kept_family_ids),
            kept_sessions=tuple(message.kept_sessions),
            rows_looked_at=sweep.rows_looked_at,
            rows_estimate=sweep.rows_estimate,
            families_marked=sweep.families_marked,
            sessions_marked=sweep.sessions_marked,
            done_at=maybe_instant(sweep.done_at_unix_ms),
            has_sweep=message.sweep is not None,
            read=ReadMark.of(response.read),
        )

    async def require_reauthentication(
        self,
        subject: str,
        *,
        reason: str = "",
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Done | Refusal:
        """Forces a subject to authenticate again, and returns `Done` or a `Refusal`.

        Revokes everything that was issued for an authentication that happened before this call.

        * `subject`: the user's ID.
        * `reason`: a description that later refusals include.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `TENANT_UNKNOWN`, `NAME_REUSED` or `STALE_REQUEST`.
        """
        request = m.RequireReauthenticationRequest(subject=subject, reason=reason)
        response = await self._request(m.REQUIRE_REAUTHENTICATION, request, timeout, request_id)
        if response.refusal is None:
            note_logout(self.name, Logout(response.position, subject))
        return result_or_refusal(response, lambda: Done(response.position))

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
        """Blocks one subject, client, family or the whole tenant until `resume` is called.

        * `subject`: the user's ID.
        * `client`: the OAuth client's ID.
        * `family`: the family's ID.
        * `whole_tenant`: selects the whole tenant.
        * `reason`: a description that later refusals include.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Returns a `Suspension` or a `Refusal`. Raises `Error` if the call fails.

        Refusal codes: `NOT_FOUND`, `REVOKED`, `EXPIRED`, `TENANT_UNKNOWN`, `NAME_REUSED` or
        `STALE_REQUEST`.
        """
        target = _suspendable(subject, client, family, whole_tenant)
        request = m.SuspendRequest(what=target, reason=reason)
        response = await self._request(m.SUSPEND, request, timeout, request_id)
        return result_or_refusal(response, lambda: Suspension(response.position, response.already))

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
        """Lifts a suspension. Anything that was revoked in the meantime stays revoked.

        * `subject`: the user's ID.
        * `client`: the OAuth client's ID.
        * `family`: the family's ID.
        * `whole_tenant`: selects the whole tenant.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Returns a `Suspension` or a `Refusal`. Raises `Error` if the call fails.

        Refusal codes: `NOT_FOUND`, `REVOKED`, `EXPIRED`, `TENANT_UNKNOWN`, `NAME_REUSED` or
        `STALE_REQUEST`.
        """
        request = m.ResumeRequest(what=_suspendable(subject, client, family, whole_tenant))
        response = await self._request(m.RESUME, request, timeout, request_id)
        return result_or_refusal(response, lambda: Suspension(response.position, response.already))

    async def check_access(
        self,
        tokens: Sequence[Claims],
        *,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> list[Access] | Refusal:
        """Checks 1 to 256 access tokens for revocation.

        * `tokens`: the claims of each access token.
        * `at_least`: allows a stale read that reflects at least this log position.
        * `max_age`: allows a read that is stale by at most this duration.
        * `timeout`: the time limit, including retries. Default: the client's.

        Returns one `Access` per token, in order, or a `Refusal`. Raises `Error` if the call fails.

        Refusal codes: `TENANT_UNKNOWN`.
        """
        claims = [to_message(token, Claims) for token in listed(tokens, "tokens")]
        request = m.CheckAccessRequest(tokens=claims, consistency=consistency(at_least, max_age))
        response = await self._request(m.CHECK_ACCESS, request, timeout)
        if response.refusal is not None:
            return Refusal.of(response.refusal)
        if len(response.answers) != len(claims):
            raise ProtocolError("the number of responses differs from that of access tokens")
        return [_parse_access(result) for result in response.answers]

    async def position(self, *, timeout: Seconds | None = None) -> int:
        """Returns the cluster's current log position, for use as `authenticated_at`.

        * `timeout`: the time limit, including retries. Default: the client's.

        Read the position before you check the user's credentials. A revocation between that check
        and the creation of the family or session then also applies to the new family or session.
        Raises `Error` if the call fails or the tenant does not exist.
        """
        # Every `CheckAccess` response includes the current log position. Send a check with empty
        # claims to get that position, and ignore the check's result.
        request = m.CheckAccessRequest(tokens=[m.AccessClaims()])
        response = await self._request(m.CHECK_ACCESS, request, timeout)
        return unwrap(
            result_or_refusal(response, lambda: required(response.read, "position").position)
        )

    async def track_access_token(
        self,
        claims: Claims,
        *,
        expires_at: datetime | float | None = None,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Tracked | Refusal:
        """Allocates a status list entry for a new access token. Returns `Tracked` or `Refusal`.

        * `claims`: the access token's claims.
        * `expires_at`: the expiry time, as a `datetime` or Unix seconds.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `TENANT_UNKNOWN`, `NAME_REUSED` or `STALE_REQUEST`.
        """
        request = m.TrackAccessTokenRequest(
            claims=to_message(claims, Claims), expires_at_unix_ms=maybe_unix_ms(expires_at)
        )
        response = await self._request(m.TRACK_ACCESS_TOKEN, request, timeout, request_id)
        return outcome_or_refusal(
            response,
            response.place,
            lambda message: Tracked(response.position, message.uri, message.idx),
        )

    async def send_signal(
        self,
        subject: str,
        event: str,
        details: Mapping[str, Any],
        *,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Done | Refusal:
        """Sends an OpenID CAEP event, such as `credential-change`, to the tenant's receivers.

        * `subject`: the user's ID.
        * `event`: the event type.
        * `details`: the event's fields.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Returns `Done` or a `Refusal`. Raises `Error` if the call fails.

        Refusal codes: `TENANT_UNKNOWN`, `NAME_REUSED` or `STALE_REQUEST`.
        """
        try:
            text = json.dumps(dict(details))
        except (TypeError, ValueError):
            raise invalid("details", "must be a dict that JSON can represent") from None
        request = m.SendSignalRequest(subject=subject, event=event, details=text)
        response = await self._request(m.SEND_SIGNAL, request, timeout, request_id)
        return result_or_refusal(response, lambda: Done(response.position))

    def _zoned_unix_ms(self, at: datetime | float | None, field: str) -> int | None:
        """Converts a time to Unix milliseconds, and warns or raises if it has no time zone.

        A `datetime` without a time zone is read as local time. If the caller meant UTC, the
        revocation would use the wrong time, and could miss tokens.
        """
        if isinstance(at, datetime) and at.utcoffset() is None:
            error = invalid(field, "has no time zone: give one, such as timezone.utc")
            self._raise_if_strict(error, "it counts as local time")
        return maybe_unix_ms(at)


def _parse_revocation(
    response: m.RevokeTokenResponse | m.RevokeFamilyResponse | m.RevokeAccessTokenResponse,
) -> Revocation | Refusal:
    return outcome_or_refusal(
        response, response.result, lambda result: Revocation(response.position, result)
    )


def _parse_match_count(message: m.MatchCount) -> Matched:
    return Matched(
        message.families,
        message.sessions,
        message.exact,
        message.records,
        message.redis_keys,
        message.others_exact,
    )


def _may_match_adapter_login(request: m.RevokeWhereRequest) -> bool:
    # A session or a grant names an earlier login, and adapters set no region and no attributes.
    return not (request.session or request.grant or request.region or request.attributes)


def _to_logout(request: m.RevokeWhereRequest, position: int) -> Logout:
    before_ms = request.created_before_unix_ms
    before = None if before_ms is None else before_ms / 1000
    return Logout(position, request.subject, request.client, request.device, request.ip, before)


def _parse_access(message: m.Access) -> Access:
    if message.active:
        return Access(active=True)
    denied = required(message.denied, "verdict")
    revocation = denied.revoked or m.Revoked()
    return Access(
        False, denied.basis, revocation.cause, revocation.position, instant(revocation.at_unix_ms)
    )


def _suspendable(
    subject: str | None, client: str | None, family: bytes | str | None, whole_tenant: bool
) -> m.Suspendable:
    named = [subject, client, family, whole_tenant or None]
    if sum(criterion is not None for criterion in named) != 1:
        raise invalid("what", "has to be one of subject, client, family and whole_tenant")
    family = None if family is None else family_id(family)
    return m.Suspendable(
        subject=subject, client=client, family_id=family, whole_tenant=whole_tenant or None
    )
