"""The log position at which a request began to authenticate its user.

An adapter creates each login with that position. The user may be logged out while the application
is still checking the password. That logout has a later position, so it also ends the new login.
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
"""The key under which a session adapter stores a request's `Authentication`.

The key is in the request's WSGI environment or ASGI scope.
"""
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
        """A log position from before the credentials were checked, or None if not yet read."""
        self._tenant = tenant
        self._failure: Error | None = None
        self._own_logouts: dict[str, int] = {}
        _running.set([ref(self), *_running.get([])][:_RUNNING_MAX])

    async def begin(self) -> None:
        """Reads the cluster's log position, unless it is already known.

        If the read fails, this method stores the error, and `position_for` raises it later. The
        error therefore fails a request only if that request logs a user in.
        """
        try:
            self.position = self.position or await self._tenant.position()
        except Error as error:
            self._failure = error

    async def begin_page_view(self) -> None:
        """Reads the log position with a short timeout, for a request that is rarely a login.

        If the read fails, the position becomes `BEFORE_ALL_LOGOUTS`. If the request then logs a
        user in, every earlier logout of that user also ends the new login.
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
            # Skip an authentication that used another Jeton client. That client may be connected to
            # another cluster, whose log positions can't be compared with this cluster's.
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
        # A request may log its user out everywhere and then log the user in again, as after a
        # password change. Return at least the position of that logout, so that the logout doesn't
        # end the new login.
        return max(self.position, self._own_logouts.get(subject, 0), self._own_logouts.get("", 0))

    async def position_for_unknown_user(self) -> int:
        """Returns `authenticated_at` for a login without an owner. Raises `Error` if a call failed.

        The position is not before any of the request's own logouts, because each may name the user.
        """
        return max([await self.position_for(""), *self._own_logouts.values()])

    def has_logged_out(self, subject: str) -> bool:
        """Returns whether this request has itself revoked logins of `subject`."""
        return subject in self._own_logouts


def note_logout(tenant: str, subject: str, position: int) -> None:
    """Records that the current request has made a revocation at the log position `position`.

    `subject` is empty if the revocation names no user.
    """
    for reference in _running.get([]):
        authentication = reference()
        if authentication is not None and authentication._tenant.name == tenant:
            authentication._own_logouts[subject] = position
