"""Single sign-on sessions (`sid`). A family of refresh tokens can be bound to a session."""

from __future__ import annotations

from collections.abc import Mapping

from jeton._operations.base import (
    Listing,
    RequestSender,
    consistency,
    outcome_or_refusal,
    pairs,
    required,
    to_message,
)
from jeton._wire import messages as m
from jeton.model import (
    CreatedSession,
    EndedSession,
    Proof,
    ReadMark,
    Refusal,
    Seconds,
    Session,
    TouchedSession,
    instant,
    maybe_ms,
)


class Sessions(RequestSender):
    """Session operations. See `docs/reference/sessions.md`."""

    async def create_session(
        self,
        session: str,
        subject: str,
        *,
        device: str = "",
        attributes: Mapping[str, str] | None = None,
        payload: bytes = b"",
        lifetime: Seconds | None = None,
        idle: Seconds | None = None,
        authenticated_at: int | None = None,
        proof: Proof | None = None,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> CreatedSession | Refusal:
        """Creates a session, and returns `CreatedSession` or a `Refusal`.

        `session` is a random ID that you generate. `proof` records how the user signed in, for
        step-up authentication.

        * `subject`: the user's ID.
        * `device`: the device's ID.
        * `attributes`: application-defined names and values.
        * `payload`: application data.
        * `lifetime`: the time from now until the expiry.
        * `idle`: the idle timeout.
        * `authenticated_at`: the result of `position()` from before the credentials were checked.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `ALREADY_EXISTS`, `REVOKED`, `SUSPENDED`, `TENANT_UNKNOWN`, `NAME_REUSED` or
        `STALE_REQUEST`.
        """
        request = m.CreateSessionRequest(
            session=session,
            subject=subject,
            device=device,
            attributes=pairs(attributes),
            payload=payload,
            lifetime_ms=maybe_ms(lifetime),
            idle_ms=maybe_ms(idle),
            authenticated_at_position=authenticated_at,
            proof=to_message(proof, Proof),
        )

        response = await self._request(m.CREATE_SESSION, request, timeout, request_id)
        if response.refusal is not None:
            return Refusal.of(response.refusal)

        message = required(response.created, "session")
        ends = instant(message.expires_at_unix_ms)
        idle_ends = instant(message.idle_expires_at_unix_ms)
        return CreatedSession(session, response.position, ends, idle_ends)

    async def touch_session(
        self,
        session: str,
        *,
        version: int | None = None,
        attributes: Mapping[str, str] | None = None,
        payload: bytes | None = None,
        client: str = "",
        proof: Proof | None = None,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> TouchedSession | Refusal:
        """Restarts a session's idle timeout, and returns `TouchedSession` or a `Refusal`.

        Changing `attributes` or `payload` requires the current `version`. Pass `client` for an
        OAuth client that uses the session without a refresh token, so that `end_session` lists it
        among the clients to notify. `proof` records a new authentication. Neither `client` nor
        `proof` requires `version`.

        * `session`: the session's ID.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `NOT_FOUND`, `REVOKED` (also during a suspension), `EXPIRED`,
        `VERSION_MISMATCH`, `LIMIT_REACHED`, `TENANT_UNKNOWN`, `NAME_REUSED` or `STALE_REQUEST`.
        """
        request = m.TouchSessionRequest(
            session=session,
            version=version,
            attributes=None if attributes is None else m.Attributes(values=pairs(attributes)),
            payload=payload,
            client=client,
            proof=to_message(proof, Proof),
        )

        response = await self._request(m.TOUCH_SESSION, request, timeout, request_id)
        if response.refusal is not None:
            return Refusal.of(response.refusal)

        message = required(response.touched, "session")
        return TouchedSession(
            response.position, message.version, instant(message.idle_expires_at_unix_ms)
        )

    async def end_session(
        self,
        session: str,
        *,
        reason: str = "",
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> EndedSession | Refusal:
        """Ends a session and everything bound to it. Returns the clients to notify, or a `Refusal`.

        * `session`: the session's ID.
        * `reason`: a description that later refusals include.
        * `timeout`: the time limit, including retries. Default: the client's.
        * `request_id`: 16 random bytes that make your own retries take effect only once.

        Raises `Error` if the call fails.

        Refusal codes: `TENANT_UNKNOWN`, `NAME_REUSED` or `STALE_REQUEST`.
        """
        request = m.EndSessionRequest(session=session, reason=reason)
        response = await self._request(m.END_SESSION, request, timeout, request_id)
        if response.refusal is not None:
            return Refusal.of(response.refusal)
        message = required(response.ended, "result")
        return EndedSession(
            response.position,
            message.result,
            tuple(message.clients),
            message.next_page_token or None,
        )

    async def get_session(
        self,
        session: str,
        *,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> Session | Refusal:
        """Returns a session, active or ended, or else a `Refusal`.

        * `session`: the session's ID.
        * `at_least`: allows a stale read that reflects at least this log position.
        * `max_age`: allows a read that is stale by at most this duration.
        * `timeout`: the time limit, including retries. Default: the client's.

        Raises `Error` if the call fails.

        Refusal codes: `NOT_FOUND` or `TENANT_UNKNOWN`.
        """
        request = m.GetSessionRequest(session=session, consistency=consistency(at_least, max_age))
        response = await self._request(m.GET_SESSION, request, timeout)
        return outcome_or_refusal(
            response,
            response.session,
            lambda message: Session.of(message, ReadMark.of(response.read)),
        )

    def list_sessions(
        self,
        subject: str,
        *,
        include_ended: bool = False,
        page_size: int = 0,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> Listing[Session]:
        """Returns an iterator over a subject's sessions.

        * `subject`: the user's ID.
        * `include_ended`: also lists sessions that have ended.
        * `page_size`: the maximum number of items to fetch per request.
        * `at_least`: allows a stale read that reflects at least this log position.
        * `max_age`: allows a read that is stale by at most this duration.

        `timeout` applies to each page. Iteration can raise `Refused` or `Error`.

        Refusal codes: `TENANT_UNKNOWN`.
        """
        request = m.ListSessionsRequest(
            subject=subject,
            include_ended=include_ended,
            page_size=page_size,
            consistency=consistency(at_least, max_age),
        )
        return self._list(m.LIST_SESSIONS, request, timeout, "sessions", Session.of)

    def list_session_clients(
        self,
        session: str,
        *,
        page_token: str = "",
        page_size: int = 0,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> Listing[str]:
        """Returns an iterator over the distinct clients of a session.

        Pass `EndedSession.next_page_token` to list only the clients that `end_session` omitted.

        * `session`: the session's ID.
        * `page_token`: the cursor at which the listing starts.
        * `page_size`: the maximum number of items to fetch per request.
        * `at_least`: allows a stale read that reflects at least this log position.
        * `max_age`: allows a read that is stale by at most this duration.

        `timeout` applies to each page. Iteration can raise `Refused` or `Error`.

        Refusal codes: `NOT_FOUND` or `TENANT_UNKNOWN`.
        """
        request = m.ListSessionClientsRequest(
            session=session,
            page_size=page_size,
            page_token=page_token,
            consistency=consistency(at_least, max_age),
        )
        return self._list(
            m.LIST_SESSION_CLIENTS, request, timeout, "clients", lambda message, _: message
        )
