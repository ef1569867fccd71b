"""Single sign-on sessions (`sid`), which families of refresh tokens may be bound to."""

from __future__ import annotations

from collections.abc import Mapping

from jeton._operations.asker import Asker, Listing, consistency, decided, given, message_of, pairs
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


class Sessions(Asker):
    """See `docs/reference/sessions.md`."""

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
        """Starts a session under a name of yours, which must be random.

        `proof` is how the user has signed in, for services that ask for more.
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
            proof=message_of(proof, Proof),
        )
        answer = await self._ask(m.CREATE_SESSION, request, timeout, request_id)
        if answer.refusal is not None:
            return Refusal.of(answer.refusal)
        it = given(answer.created, "session")
        ends, idle_ends = instant(it.expires_at_unix_ms), instant(it.idle_expires_at_unix_ms)
        return CreatedSession(session, answer.position, ends, idle_ends)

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
        """Keeps a session from ending idle. Changes need the version that was read.

        `client` is one that the user has signed in to, and that got no refresh token: `end_session`
        names it, too. `proof` is how they have signed in now. Neither needs the version.
        """
        request = m.TouchSessionRequest(
            session=session,
            version=version,
            attributes=None if attributes is None else m.Attributes(values=pairs(attributes)),
            payload=payload,
            client=client,
            proof=message_of(proof, Proof),
        )
        answer = await self._ask(m.TOUCH_SESSION, request, timeout, request_id)
        if answer.refusal is not None:
            return Refusal.of(answer.refusal)
        it = given(answer.touched, "session")
        return TouchedSession(answer.position, it.version, instant(it.idle_expires_at_unix_ms))

    async def end_session(
        self,
        session: str,
        *,
        reason: str = "",
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> EndedSession | Refusal:
        """Ends a session and all that is bound to it, and returns the clients to notify."""
        request = m.EndSessionRequest(session=session, reason=reason)
        answer = await self._ask(m.END_SESSION, request, timeout, request_id)
        if answer.refusal is not None:
            return Refusal.of(answer.refusal)
        it = given(answer.ended, "result")
        return EndedSession(
            answer.position, it.result, tuple(it.clients), it.next_page_token or None
        )

    async def get_session(
        self,
        session: str,
        *,
        at_least: int | None = None,
        max_age: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> Session | Refusal:
        """Returns a session, active or ended."""
        request = m.GetSessionRequest(session=session, consistency=consistency(at_least, max_age))
        answer = await self._ask(m.GET_SESSION, request, timeout)
        return decided(answer, answer.session, lambda it: Session.of(it, ReadMark.of(answer.read)))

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
        """A subject's sessions. `timeout` is for each page."""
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
        """The clients that families of a session were bound for, each once.

        With the page token of an `EndedSession` it lists those that are not in that.
        """
        request = m.ListSessionClientsRequest(
            session=session,
            page_size=page_size,
            page_token=page_token,
            consistency=consistency(at_least, max_age),
        )
        return self._list(m.LIST_SESSION_CLIENTS, request, timeout, "clients", lambda it, _: it)
