"""Sessions of web applications, which a slow request can't bring back after a logout.

A request reads a session, works for a while, and writes back what it has changed: nothing else, and
only as long as there is that session. So it undoes neither a logout nor what other requests have
changed meanwhile. What one of them has removed stays removed.

```text
 record  kind `web/session`, key = digest of the cookie, value = {name: its JSON text},
         sealed under the cookie
 root    the user: "log out everywhere" ends their sessions, too
```

When another user logs in, the cookie changes: one that an attacker has planted is worth nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from jeton import _documents as documents
from jeton._adapters import LIFETIME_MAX, shortened
from jeton.model import Refusal, RefusalCode, Roots, Seconds, unwrap
from jeton.tenant import Tenant
from jeton.tokens import OpaqueToken, Secret
from jeton.transactions import When

_KIND = "web/session"
_REPLACED = "web/replaced"
"""Ids of sessions that continue under another one."""
_IN_PROGRESS = 60.0
"""The longest that a request takes."""

Parts = Mapping[str, str]
"""What a session holds: each value as a text."""


@dataclass(frozen=True, slots=True)
class Session:
    """A session as a request has read it."""

    id: str = field(repr=False)
    """What the cookie has."""
    version: int
    parts: Parts = field(repr=False)
    user: str


class Values(dict[str, Any]):
    """What an application sees of a session. A suspension hides it, so this notes a logout."""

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
        """Removes a value. Removing the user logs them out."""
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
        """A session. None: it has ended, or never was."""
        record = documents.found(await self._tenant.get_record(_KIND, id))
        if record is None:
            return None
        parts = documents.opened(self._tenant, _KIND, id, record, Secret(id))
        return Session(id, record.version, parts, record.roots.subject)

    async def create(
        self, parts: Parts, user: str, id: str = "", lifetime: Seconds | None = None
    ) -> Session:
        """A new session."""
        name = id or OpaqueToken().expose()
        version = unwrap(await self._put(name, None, parts, user, lifetime))
        return Session(name, version, parts, user)

    async def change(
        self, session: Session, parts: Parts, user: str, lifetime: Seconds | None = None
    ) -> Session | None:
        """Keeps what a request has changed since it has read a session.

        None: the session has ended meanwhile, and stays so.
        """
        old = session.parts
        removed = old.keys() - parts.keys()
        changed = {name: text for name, text in parts.items() if old.get(name) != text}
        now: Session | None = session
        while now is not None:
            new = {name: text for name, text in now.parts.items() if name not in removed}
            for name, text in changed.items():
                if name in now.parts or name not in old:
                    new[name] = text
            answer = await self._put(session.id, now.version, new, user, lifetime)
            if not isinstance(answer, Refusal):
                return Session(session.id, answer, new, user)
            if answer.code is not RefusalCode.VERSION_MISMATCH:
                return documents.found(answer)
            now = await self.read(session.id)
        return None

    async def end(self, id: str) -> bool:
        """Ends a session. False: it had ended before."""
        return unwrap(await self._tenant.delete_record(_KIND, id)).existed

    async def replace(self, id: str, user: str) -> bool:
        """Ends a session that continues under another id. False: it was ended before.

        Requests may do this at the same time: that another one has replaced it is no end, unless
        its `user` was revoked since.
        """
        step = self._tenant.step
        done = await self._tenant.transact(
            step.delete_record(_KIND, id),
            step.put_record(_REPLACED, id, b"", lifetime=_IN_PROGRESS, roots=Roots(subject=user)),
            when=[When.record_exists(_KIND, id)],
        )
        if unwrap(done).unmet is None:
            return True
        return documents.found(await self._tenant.get_record(_REPLACED, id)) is not None

    async def keep(
        self, values: Values, parts: Parts, user: str, *, renew: bool = False
    ) -> str | None:
        """Stores what a request changed, and returns its cookie.

        A text is the new one, an empty text deletes it, and None keeps it. With `renew` a changed
        session's cookie is returned, too.
        """
        if (session := values.read) is None:
            if values.cookie and (parts or values.is_logged_out):
                # A suspension may hide the session that this browser leaves.
                await self.end(values.cookie)
            return (await self.create(parts, user)).id if parts else None
        if not parts:
            return "" if await self.end(session.id) else None
        if session.user == user:
            changed = parts != session.parts and await self.change(session, parts, user)
            return session.id if changed and renew else None
        # A session that was logged out meanwhile isn't continued as another user's.
        if not await self.end(session.id) and session.user:
            return None
        return (await self.create(parts, user)).id

    async def _put(
        self, id: str, version: int | None, parts: Parts, user: str, lifetime: Seconds | None
    ) -> int | Refusal:
        answer = await self._tenant.put_record(
            _KIND,
            id,
            documents.seal(self._tenant, _KIND, id, parts, Secret(id)),
            absent=version is None,
            version=version,
            lifetime=shortened(self._lifetime if lifetime is None else lifetime),
            idle=None if self._idle is None else shortened(self._idle),
            roots=Roots(subject=user),
        )
        return answer if isinstance(answer, Refusal) else answer.version


def named(user: object) -> str:
    """The subject of a user's id, which may be the number 0. Empty: nobody has logged in."""
    return "" if user is None else str(user)
