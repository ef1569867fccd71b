"""The log position at which a request began to authenticate its user.

An adapter creates each login with that position. A logout that happens while the application checks
the old password then also ends the new login.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING
from weakref import ref

from jeton.errors import Error

if TYPE_CHECKING:
    from jeton.tenant import Tenant

BEFORE_ALL_LOGOUTS = 1
"""The log position for a login whose start is unknown.

Every logout has a later position, and so ends such a login.
"""
REQUEST_KEY = "jeton.authentication"
"""Where a session adapter leaves its `Authentication` in a request's environment or scope."""
_PAGE_VIEW_TIMEOUT = 2.0
"""Timeout in seconds for reading the log position during a page view.

The page may not need the cluster at all, so an outage must not delay it for long.
"""

_running: ContextVar[list[ref[Authentication]]] = ContextVar("jeton.authentications")
"""The authentications of the current request. A request has one for each adapter that it uses."""
_RUNNING_MAX = 64
"""Maximum length of the list in `_running`. The oldest entries are dropped first.

Nothing removes an entry when its request ends. Without a limit, the list would grow forever in a
thread that serves one request after another.
"""


class Authentication:
    """One request's check of a user's credentials. Never share it between requests."""

    def __init__(self, tenant: Tenant, position: int | None = None) -> None:
        self.position = position
        """A log position from before the check, or None if none has been read."""
        self._tenant = tenant
        self._failure: Error | None = None
        self._own_logouts: dict[str, int] = {}
        _running.set([ref(self), *_running.get([])][:_RUNNING_MAX])

    async def begin(self) -> None:
        """Reads the cluster's log position, unless it is already known.

        If the read fails, `position_for` raises the error later. So only a request that logs a user
        in fails.
        """
        try:
            self.position = self.position or await self._tenant.position()
        except Error as error:
            self._failure = error

    async def begin_page_view(self) -> None:
        """Reads the position for a request that is rarely a login, with a short timeout.

        If the read fails, all earlier logouts of the user apply to a login by this request.
        """
        try:
            self.position = self.position or await self._tenant.position(timeout=_PAGE_VIEW_TIMEOUT)
        except Error:
            self.position = BEFORE_ALL_LOGOUTS

    def include_session(self, request: object) -> None:
        """Lowers `position` to the log position at which the request read its web session.

        The application may take the user from that session, so the authentication began with that
        read.
        """
        for name in ("META", "environ", "scope"):
            values = getattr(request, name, None)
            earlier = values.get(REQUEST_KEY) if isinstance(values, dict) else None
            # Another client may use another cluster, whose positions mean nothing here.
            if earlier is None or earlier._tenant._core is not self._tenant._core:
                continue
            is_known = earlier.position not in (None, BEFORE_ALL_LOGOUTS)
            if is_known and earlier._tenant.name == self._tenant.name:
                self.position = min(self.position or earlier.position, earlier.position)
                self._own_logouts = earlier._own_logouts | self._own_logouts

    async def position_for(self, subject: str) -> int:
        """Returns `authenticated_at` for a login of `subject`. Raises `Error` if a call failed."""
        if self._failure is not None:
            raise self._failure
        self.position = self.position or await self._tenant.position()
        # A request may log its user out everywhere and then in again, as after a password change.
        # Date the new login no earlier than that logout, so that the logout doesn't end it.
        return max(self.position, self._own_logouts.get(subject, 0), self._own_logouts.get("", 0))

    def has_logged_out(self, subject: str) -> bool:
        """Returns whether this request has itself revoked logins of `subject`."""
        return subject in self._own_logouts


def note_logout(tenant: str, subject: str, position: int) -> None:
    """Records a revocation by the current request. `subject` is empty if it names no user."""
    for reference in _running.get([]):
        authentication = reference()
        if authentication is not None and authentication._tenant.name == tenant:
            authentication._own_logouts[subject] = position
