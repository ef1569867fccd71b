"""The log position at which a request began to authenticate its user.

An adapter creates each login with that position. The user may be logged out while the application
is still checking the password. That logout has a later position, so it also ends the new login.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from ipaddress import ip_address, ip_network
from time import time
from typing import TYPE_CHECKING
from weakref import ref

from jeton._wire import messages as m
from jeton.errors import Error
from jeton.model import Claims, Origin, unwrap
from jeton.tokens import digest

if TYPE_CHECKING:
    from jeton._operations.base import RequestSender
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


@dataclass(frozen=True, slots=True)
class Logout:
    """A revocation that a request has made. An empty name matches every login."""

    position: int
    subject: str
    client: str = ""
    device: str = ""
    network: str = ""
    """An IP address or a range in CIDR notation."""
    created_before: float | None = None
    """A Unix time, in seconds."""

    @property
    def is_partial(self) -> bool:
        """Whether the revocation has any criterion besides the subject."""
        return bool(self.client or self.device or self.network) or self.created_before is not None

    def matches(
        self, subject: str, client: str, device: str | None, ip: str | None, created_at: float
    ) -> bool:
        """Returns whether a login matches. None is an unknown value, which always matches."""
        return (
            self.subject in ("", subject)
            and self.client in ("", client)
            and (device is None or self.device in ("", device))
            and (ip is None or self._covers(ip))
            and (self.created_before is None or created_at < self.created_before)
        )

    def _covers(self, ip: str) -> bool:
        if not self.network or not ip:
            return not self.network
        # A range may be written with IPv4-mapped addresses.
        spellings = [ip] if ":" in ip else [ip, f"::ffff:{ip}"]
        return any(ip_address(each) in ip_network(self.network) for each in spellings)


class Authentication:
    """One request's check of a user's credentials. Never share it between requests."""

    def __init__(self, tenant: Tenant, position: int | None = None) -> None:
        self.position = position
        """A log position from before the credentials were checked, or None if not yet read."""
        self.began_at = time()
        """The earliest Unix time at which this request can have created a record."""
        self.session: tuple[str, str] | None = None
        """The kind and key of the logged-in web session that the request has read."""
        self.has_revoked_address = False
        """Whether that session has ended during this request's revocation of an address."""
        self._tenant = tenant
        self._failure: Error | None = None
        self._own_logouts: set[Logout] = set()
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

    async def _start(self) -> int:
        """Returns `position`, and reads it if necessary. Raises `Error` if a call failed."""
        if self._failure is not None:
            raise self._failure
        self.position = self.position or await self._tenant.position()
        return self.position

    async def position_for(self, subject: str, *, client: str, origin: Origin | None) -> int:
        """Returns `authenticated_at` for a login. Raises `Error` if a call failed.

        `client` is empty if the login has none. An unknown origin is None.

        A request may log its user out and in again, as after a password change. The position then
        moves up to that logout, so that the logout doesn't end the new login.
        """
        start = await self._start()
        device, ip = (None, None) if origin is None else (origin.device, origin.ip)
        login = (subject, client, device, ip, self.began_at)
        logouts = [own for own in self._own_logouts if own.matches(*login)]
        start = max([start, *(own.position for own in logouts if not own.is_partial)])
        partial = [own for own in logouts if own.position > start]
        if not partial:
            return start

        # Moving up would also skip the revocations of other requests, so look for them first. Omit
        # the names by which this request's own revocations would deny the check.
        claims = Claims(
            subject=subject,
            client="" if any(own.client for own in partial) else client,
            device="" if any(own.device for own in partial) else device or "",
            position=start,
        )
        [access] = unwrap(await self._tenant.check_access([claims]))
        return max(own.position for own in partial) if access else start

    async def position_for_unknown_user(self) -> int:
        """Returns `authenticated_at` for a login without an owner. Raises `Error` if a call failed.

        Each of the request's own logouts may name the user.
        """
        subjects = {own.subject for own in self._own_logouts} or {""}
        return max([await self.position_for(each, client="", origin=None) for each in subjects])

    def has_logged_out(
        self, subject: str, device: str | None, ip: str | None, created_at: float
    ) -> bool:
        """Returns whether one of this request's revocations matches such a web session."""
        return any(own.matches(subject, "", device, ip, created_at) for own in self._own_logouts)


def _current(tenant: str) -> list[Authentication]:
    alive = filter(None, (reference() for reference in _running.get([])))
    return [authentication for authentication in alive if authentication._tenant.name == tenant]


def note_logout(tenant: str, logout: Logout) -> None:
    """Records that the current request has made a revocation."""
    for authentication in _current(tenant):
        authentication._own_logouts.add(logout)


@asynccontextmanager
async def revoking_address(tenant: RequestSender) -> AsyncIterator[None]:
    """Wraps a revocation by address, and records whether it ends the request's web session.

    The cluster doesn't return a session's address, so this reads the session before and after.
    """
    request = next((each for each in _current(tenant.name) if each.session), None)
    session = request.session if request else None
    was_active = session and await _exists(tenant, *session)
    yield
    if request and session and was_active and await _exists(tenant, *session) is False:
        request.has_revoked_address = True


async def _exists(tenant: RequestSender, kind: str, key: str) -> bool | None:
    """Returns whether a record is active, or None after an error, which must not stop a logout."""
    request = m.GetRecordRequest(kind=kind, key=digest(key))
    try:
        response = await tenant._request(m.GET_RECORD, request, _PAGE_VIEW_TIMEOUT)
    except Error:
        return None
    return response.refusal is None
