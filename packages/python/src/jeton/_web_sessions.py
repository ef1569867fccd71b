"""Web session storage in which a slow request cannot undo a logout.

A request writes back only the values it changed, and only if the session still exists. Changes and
removals by concurrent requests are preserved.

```text
 record  kind `web/session`, key = digest of the cookie, value = {name: its JSON text},
         sealed under the cookie
 root    the user: "log out everywhere" ends their sessions, too
```

The session gets a new cookie whenever its user ID changes, such as at a login, which prevents
session fixation. An older session that lacks its owner gets the owner when it is next read.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from jeton import _documents as documents
from jeton._adapters import LIFETIME_MAX, clamp_lifetime
from jeton._authentication import Authentication
from jeton._operations.base import outcome_or_refusal
from jeton._owners import Owners, usual_users
from jeton._wire import messages as m
from jeton.errors import InvalidRequest
from jeton.model import (
    Origin,
    ReadMark,
    Record,
    RecordLogin,
    Refusal,
    RefusalCode,
    Roots,
    Seconds,
    Updated,
    unwrap,
)
from jeton.tenant import Tenant
from jeton.tokens import OpaqueToken, Secret, digest
from jeton.transactions import When

_KIND = "web/session"
_ROTATED_KIND = "web/replaced"
"""The kind of the short-lived records that remember which session IDs were just replaced."""
_REQUEST_DURATION_MAX = 60.0
"""The assumed maximum duration of a request, in seconds."""
_SAFE_METHODS = ("GET", "HEAD", "OPTIONS")
"""HTTP methods with which a browser submits no password."""

Parts = Mapping[str, str]
"""A session's serialized values, by name."""


@dataclass(frozen=True, slots=True)
class Session:
    """A session as a request has read it."""

    id: str = field(repr=False)
    """The cookie's value."""
    version: int
    parts: Parts = field(repr=False)
    roots: Roots
    position: int
    """Revocations after this log position end the session."""


class Values(dict[str, Any]):
    """The application's session dictionary.

    The flag `is_logged_out` records a logout. An empty dictionary does not prove a logout, because
    a suspended session is also loaded as an empty dictionary.
    """

    def __init__(self, values: Mapping[str, Any], user_keys: tuple[str, ...]) -> None:
        super().__init__(values)
        self.is_logged_out = False
        self.is_cleared = False
        self.is_logged_in = False
        """Whether the framework has reported a fresh login in this request."""
        self.assigned: set[str] = set()
        """The names that this request has assigned, even if their values stayed the same."""
        self._user_keys = user_keys

    def __setitem__(self, name: str, value: Any) -> None:
        self.assigned.add(name)
        super().__setitem__(name, value)

    def update(self, *others: Any, **values: Any) -> None:
        """Assigns several values."""
        for name, value in dict(*others, **values).items():
            self[name] = value

    def clear(self) -> None:
        """Removes all values, which logs the user out."""
        self.is_logged_out = True
        self.is_cleared = True
        super().clear()

    def pop(self, name: str, /, *default: Any) -> Any:
        """Removes a value from the session. Removing the user's ID logs the user out."""
        self.is_logged_out |= name in self._user_keys
        return super().pop(name, *default)


class Sessions:
    """Reads, changes and ends web sessions on behalf of one request, for all frameworks."""

    def __init__(
        self,
        tenant: Tenant,
        owners: Owners,
        loads: Callable[[str], Any],
        *,
        idle: Seconds | None = None,
        origin: Callable[[], Origin] = Origin,
    ) -> None:
        self._tenant = tenant.strict()
        self._owners = owners
        self._loads = loads
        self._idle = idle
        self._cookie: str | None = None
        self.origin = origin
        """Returns the request's origin. It is called only if a user logs in."""
        self.authentication = Authentication(self._tenant)
        self.current: Session | None = None
        """The session that `open` has read, or that `save` has created."""

    @property
    def owner(self) -> str:
        """The subject that owns the current session, or "" if there is none."""
        return "" if self.current is None else self.current.roots.subject

    async def open(self, cookie: str | None, method: str) -> dict[str, Any]:
        """Begins the request, and returns the values of the cookie's session."""
        self._cookie = cookie
        self.current = await self.read(cookie) if cookie else None
        # Set-ups of release 0.3.0 serve pages without a session without calling the cluster.
        if self._owners.is_automatic or method not in _SAFE_METHODS:
            await self.begin(method)
        return {} if self.current is None else self.decode(self.current.parts)

    async def begin(self, method: str) -> None:
        """Reads the log position from which logouts apply to a login by this request."""
        if method not in _SAFE_METHODS:
            await self.authentication.begin()
        else:
            await self.authentication.begin_page_view()

    def decode(self, parts: Parts) -> dict[str, Any]:
        """Deserializes a session's values."""
        return {name: self._loads(text) for name, text in parts.items()}

    async def read(self, id: str) -> Session | None:
        """Returns a session, or None if it does not exist or is not active."""
        while record := await self._get(id):
            parts = documents.open_document(self._tenant, _KIND, id, record, Secret(id))
            owner = self._owners.find(self.decode(parts))
            session = Session(id, record.version, parts, record.roots, record.origin_position)
            if not owner or owner == record.roots.subject:
                return session

            roots = replace(record.roots, subject=owner)
            try:
                written = await self._set_roots(record, roots)
            except InvalidRequest as error:
                # No logout could reach this session. An exception would fail all its requests.
                logging.getLogger("jeton").warning("a session's owner is invalid: %s", error)
                return None
            if not isinstance(written, Refusal):
                return replace(session, version=written.version, roots=roots)
            if written.code is RefusalCode.REVOKED:
                await self.end(id)
            if written.code is not RefusalCode.VERSION_MISMATCH:
                return documents.result_or_none(written)
        return None

    async def create(
        self, parts: Parts, id: str = "", lifetime: Seconds = LIFETIME_MAX
    ) -> Session | Refusal:
        """Creates a session, with a random ID unless `id` is given."""
        return await self._put(id or OpaqueToken().expose(), None, parts, lifetime)

    async def change(
        self, session: Session, parts: Parts, lifetime: Seconds = LIFETIME_MAX
    ) -> Session | None:
        """Merges a request's changes into the stored session.

        Returns the merged session, or None if the session has ended.
        """
        stored: Session | None = session
        while stored is not None:
            merged = _merge(session.parts, parts, stored.parts)
            written = await self._put(session.id, stored, merged, lifetime)
            if not isinstance(written, Refusal):
                return written
            if written.code is RefusalCode.REVOKED:
                await self.end(session.id)
            if written.code is not RefusalCode.VERSION_MISMATCH:
                return documents.result_or_none(written)
            stored = await self.read(session.id)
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

    async def save(self, values: Values, parts: Parts, *, renew: bool = False) -> str | None:
        """Saves the changes since `open`, and returns the cookie value to set.

        Returns an empty string if the cookie must be deleted, and None if no cookie needs to be
        sent. With `renew`, any change to the session's values returns the cookie, even though the
        session ID stays the same.
        """
        if (session := self.current) is None:
            if self._cookie and (parts or values.is_logged_out):
                # The cookie's session was not found, but a suspended session is not found either.
                # Delete the session, so that it does not come back when a suspension is lifted.
                await self.end(self._cookie)
            return await self._start(parts) if parts else None
        if not parts:
            if not (values.is_logged_out or self.owner or usual_users(self.decode(session.parts))):
                # Removing the last value is no logout, so keep what other requests have added.
                merged = await self.change(session, parts)
                if merged is None or merged.parts:
                    return None
            return "" if await self.end(session.id) else None
        is_restarted = values.is_cleared or values.is_logged_in
        if is_restarted and self.authentication.has_logged_out(session.roots.subject):
            # The request has logged its user out everywhere, and has then begun a new session.
            await self.end(session.id)
            return await self._start(parts)
        if parts == session.parts:
            return None

        before = self.decode(session.parts)
        after = self.decode(parts)
        is_same_owner = self._owners.find(before) == self._owners.find(after)
        if not is_same_owner or usual_users(before) != usual_users(after):
            # The user has changed, so replace the session. If another request has logged out the
            # previous user meanwhile, do not copy that user's data into a new session.
            had_user = session.roots.subject or usual_users(before)
            if not await self.end(session.id) and had_user:
                return await self._switch_user(before, values, parts)
            return await self._start(parts)

        if self._owners.may_hide_login(before, after):
            stored = await self.read(session.id)
            if stored is None or not await self.end(session.id):
                return None
            return await self._start(_merge(session.parts, parts, stored.parts))

        changed = await self.change(session, parts)
        return session.id if changed and renew else None

    async def _switch_user(
        self, ended: Mapping[str, Any], values: Values, parts: Parts
    ) -> str | None:
        """Starts a session with only the request's own values, if they log another user in."""
        own = {
            name: text
            for name, text in parts.items()
            if values.is_cleared or name in values.assigned
        }
        user = self._user_of(self.decode(own))
        return await self._start(own) if user and user != self._user_of(ended) else None

    def _user_of(self, values: Mapping[str, Any]) -> str:
        """Returns the user who is logged in, even if owners are turned off."""
        if self._owners.are_named:
            return self._owners.find(values)
        return next(iter(usual_users(values).values()), "")

    async def _start(self, parts: Parts) -> str | None:
        """Creates the request's session. Returns its ID, or None if its user may not log in."""
        self.current = documents.result_or_none(await self.create(parts))
        return None if self.current is None else self.current.id

    async def _get(self, id: str) -> Record | None:
        # `Tenant.get_record` would drop the log position of a read that finds nothing.
        request = m.GetRecordRequest(kind=_KIND, key=digest(id))
        response = await self._tenant._request(m.GET_RECORD, request)
        read = ReadMark.of(response.read)
        self.authentication.position = self.authentication.position or read.position
        found = outcome_or_refusal(
            response, response.record, lambda record: Record.of(record, read)
        )
        return documents.result_or_none(found)

    async def _set_roots(self, record: Record, roots: Roots) -> Updated | Refusal:
        """Gives a session an owner. The cluster refuses if that user was logged out since."""
        return await self._tenant.put_record(
            _KIND,
            record.key,
            record.value,
            version=record.version,
            created=record.created_position,
            lifetime=LIFETIME_MAX if record.idle else None,
            expires_at=None if record.idle else record.expires_at,
            idle=record.idle,
            roots=roots,
            authenticated_at=record.origin_position,
            login=RecordLogin(),
        )

    async def _put(
        self, id: str, stored: Session | None, parts: Parts, lifetime: Seconds
    ) -> Session | Refusal:
        values = self.decode(parts)
        owner = self._owners.find(values)
        if not owner:
            roots = Roots()
            position = None
            is_anonymous = self._owners.check_ownerless(values, is_new=stored is None)
            login = RecordLogin(anonymous=is_anonymous)
        elif stored is not None and stored.roots.subject == owner:
            roots = stored.roots
            position = stored.position
            login = RecordLogin()
        else:
            origin = self.origin()
            roots = Roots(subject=owner, device=origin.device)
            position = await self.authentication.position_for(owner)
            login = RecordLogin(ip=origin.ip)

        written = await self._tenant.put_record(
            _KIND,
            id,
            documents.seal(self._tenant, _KIND, id, parts, Secret(id)),
            absent=stored is None,
            version=None if stored is None else stored.version,
            lifetime=clamp_lifetime(lifetime),
            idle=None if self._idle is None else clamp_lifetime(self._idle),
            roots=roots,
            authenticated_at=position,
            login=login,
        )
        if isinstance(written, Refusal):
            return written
        return Session(id, written.version, parts, roots, position or written.position)


def _merge(before: Parts, after: Parts, stored: Parts) -> Parts:
    """Applies a request's changes, from `before` to `after`, to the stored values."""
    removed = before.keys() - after.keys()
    merged = {name: text for name, text in stored.items() if name not in removed}
    for name, text in after.items():
        # Do not restore a value that a concurrent request has removed.
        if before.get(name) != text and (name in stored or name not in before):
            merged[name] = text
    return merged
