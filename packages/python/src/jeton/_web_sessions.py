"""Web session storage in which a slow request cannot undo a logout.

A request writes back only the values it changed, and only if the session still exists. Changes and
removals by concurrent requests are preserved.

```text
 record  kind `web/session`, key = digest of the cookie, value = {name: its JSON text},
         sealed under the cookie
 root    the user: "log out everywhere" ends their sessions, too
```

The session gets a new cookie whenever its user ID changes, such as at a login, which prevents
session fixation.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from jeton import _documents as documents
from jeton._adapters import LIFETIME_MAX, clamp_lifetime
from jeton.model import Refusal, RefusalCode, Roots, Seconds, unwrap
from jeton.tenant import Tenant
from jeton.tokens import OpaqueToken, Secret
from jeton.transactions import When

_KIND = "web/session"
_ROTATED_KIND = "web/replaced"
"""The kind of the short-lived records that remember which session IDs were just replaced."""
_REQUEST_DURATION_MAX = 60.0
"""The assumed maximum duration of a request, in seconds."""

Parts = Mapping[str, str]
"""A session's serialized values, by name."""


@dataclass(frozen=True, slots=True)
class Session:
    """A session as a request has read it."""

    id: str = field(repr=False)
    """The cookie's value."""
    version: int
    parts: Parts = field(repr=False)
    user: str


class Values(dict[str, Any]):
    """The application's session dictionary.

    The flag `is_logged_out` records a logout. An empty dictionary does not prove a logout, because
    a suspended session is also loaded as an empty dictionary.
    """

    def __init__(
        self, cookie: str | None, read: Session | None, user: str, loads: Callable[[str], Any]
    ) -> None:
        parts = {} if read is None else read.parts
        super().__init__({name: loads(text) for name, text in parts.items()})
        self.cookie = cookie
        self.read = read
        """The session as it was when the request began."""
        self.is_logged_out = False
        self._user = user

    def clear(self) -> None:
        """Removes all values, which logs the user out."""
        self.is_logged_out = True
        super().clear()

    def pop(self, name: str, /, *default: Any) -> Any:
        """Removes a value from the session. Removing the user's ID logs the user out."""
        self.is_logged_out |= name == self._user
        return super().pop(name, *default)


class Sessions:
    """Reads, changes and ends the web sessions of a tenant, for all frameworks."""

    def __init__(
        self, tenant: Tenant, *, lifetime: Seconds = LIFETIME_MAX, idle: Seconds | None = None
    ) -> None:
        self._tenant = tenant.strict()
        self._lifetime = lifetime
        self._idle = idle

    async def read(self, id: str) -> Session | None:
        """Returns a session, or None if it does not exist or is not active."""
        record = documents.result_or_none(await self._tenant.get_record(_KIND, id))
        if record is None:
            return None
        parts = documents.open_document(self._tenant, _KIND, id, record, Secret(id))
        return Session(id, record.version, parts, record.roots.subject)

    async def create(
        self, parts: Parts, user: str, id: str = "", lifetime: Seconds | None = None
    ) -> Session:
        """Creates a session, with a random ID unless `id` is given."""
        name = id or OpaqueToken().expose()
        version = unwrap(await self._put(name, None, parts, user, lifetime))
        return Session(name, version, parts, user)

    async def change(
        self, session: Session, parts: Parts, user: str, lifetime: Seconds | None = None
    ) -> Session | None:
        """Merges a request's changes into the stored session.

        Returns the merged session, or None if the session has ended.
        """
        old = session.parts
        removed = old.keys() - parts.keys()
        changed = {name: text for name, text in parts.items() if old.get(name) != text}
        current: Session | None = session
        while current is not None:
            merged = {name: text for name, text in current.parts.items() if name not in removed}
            for name, text in changed.items():
                # Do not restore a value that a concurrent request has removed.
                if name in current.parts or name not in old:
                    merged[name] = text
            response = await self._put(session.id, current.version, merged, user, lifetime)
            if not isinstance(response, Refusal):
                return Session(session.id, response, merged, user)
            if response.code is not RefusalCode.VERSION_MISMATCH:
                return documents.result_or_none(response)
            current = await self.read(session.id)
        return None

    async def end(self, id: str) -> bool:
        """Deletes a session, and returns whether it existed."""
        return unwrap(await self._tenant.delete_record(_KIND, id)).existed

    async def replace(self, id: str, user: str) -> bool:
        """Deletes a session's old record when the session gets a new ID.

        Returns whether the caller may continue the session under the new ID. The result is False if
        the session had already ended. If the record is missing only because a concurrent request
        has just replaced the same ID, the result is True, unless `user` has been revoked since.
        """
        step = self._tenant.step
        done = await self._tenant.transact(
            step.delete_record(_KIND, id),
            step.put_record(
                _ROTATED_KIND, id, b"", lifetime=_REQUEST_DURATION_MAX, roots=Roots(subject=user)
            ),
            when=[When.record_exists(_KIND, id)],
        )

        if unwrap(done).unmet is None:
            return True
        return (
            documents.result_or_none(await self._tenant.get_record(_ROTATED_KIND, id)) is not None
        )

    async def save(
        self, values: Values, parts: Parts, user: str, *, renew: bool = False
    ) -> str | None:
        """Saves a request's changes, and returns the cookie value to set.

        Returns an empty string if the cookie must be deleted, and None if no cookie needs to be
        sent. With `renew`, any change to the session's values returns the cookie, even though the
        session ID stays the same.
        """
        if (session := values.read) is None:
            if values.cookie and (parts or values.is_logged_out):
                # The cookie's session was not found, but a suspended session is not found either.
                # Delete the session, so that it does not come back when a suspension is lifted.
                await self.end(values.cookie)
            return (await self.create(parts, user)).id if parts else None
        if not parts:
            return "" if await self.end(session.id) else None

        if session.user == user:
            changed = parts != session.parts and await self.change(session, parts, user)
            return session.id if changed and renew else None

        # The user has changed, so replace the session. If another request has logged out the
        # previous user meanwhile, do not copy that user's data into a new session.
        if not await self.end(session.id) and session.user:
            return None
        return (await self.create(parts, user)).id

    async def _put(
        self, id: str, version: int | None, parts: Parts, user: str, lifetime: Seconds | None
    ) -> int | Refusal:
        response = await self._tenant.put_record(
            _KIND,
            id,
            documents.seal(self._tenant, _KIND, id, parts, Secret(id)),
            absent=version is None,
            version=version,
            lifetime=clamp_lifetime(self._lifetime if lifetime is None else lifetime),
            idle=None if self._idle is None else clamp_lifetime(self._idle),
            roots=Roots(subject=user),
        )
        return response if isinstance(response, Refusal) else response.version


def subject_of(user: object) -> str:
    """Converts a user ID to a subject. None becomes "", but the number 0 is a valid ID."""
    return "" if user is None else str(user)
