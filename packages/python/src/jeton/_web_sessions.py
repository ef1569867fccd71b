"""Web session storage in which a slow request cannot undo a logout.

A request writes back only the values it changed, and only if the session still exists. Changes and
removals by concurrent requests are preserved.

```text
 record  kind `web/session`, key = digest of the cookie, value = {name: its JSON text},
         sealed under the cookie
 root    the user: "log out everywhere" ends their sessions, too
```

The session gets a new cookie whenever its user ID changes, such as at a login, which prevents
session fixation. If a session was stored without an owner, the next read stores its user as the
owner.

A cookie is *reserved* while its session is suspended, and just after a login has replaced it. A
request with such a cookie is anonymous, but its response must not set a new cookie. That would
overwrite the cookie of the suspended session or of the new login. So the request's values, such as
a CSRF token, go into a *guest session*, whose ID is derived from the reserved cookie.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from jeton import _documents as documents
from jeton import _older_logins as older_logins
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
"""The assumed maximum duration of a web request, in seconds.

The cluster remembers a replaced session ID for this long, because requests with the old cookie may
still be running.
"""
_ID_PATTERN = re.compile(r"[\w-]{32,}")
"""Matches the session IDs that an adapter generates.

A generated ID belongs to one browser, so a login may end its session and reserve it. Any other
cookie value, such as "null", may come from several browsers, and must not be reserved.
"""
_SAFE_METHODS = ("GET", "HEAD", "OPTIONS")
"""The HTTP methods of page views. Such a request carries no password, so it is rarely a login."""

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
    lineage: tuple[bytes, ...]
    """The index key that all sessions of one login share, so that a logout can find them all.

    A "remember me" login, for example, can have several sessions. The tuple is empty for a login
    that can have only one.
    """
    created_at: float
    """The Unix time of the record's creation, or an earlier time if this request has created it."""

    @property
    def location(self) -> tuple[str, str]:
        """The kind and the key of the session's record."""
        return _KIND, self.id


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
        self.removed: set[str] = set()
        """The names that this request has removed or emptied, even if they were absent."""
        self._user_keys = user_keys

    def __setitem__(self, name: str, value: Any) -> None:
        self.assigned.add(name)
        if value is None or (isinstance(value, str) and not value):
            self.removed.add(name)
        super().__setitem__(name, value)

    def __delitem__(self, name: str) -> None:
        self.pop(name)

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
        self.removed.add(name)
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
        self.cookie: str | None = None
        """The request's session cookie."""
        self.guest: Session | None = None
        """The anonymous session that the request uses instead of its cookie's session, or None.

        A request uses it if the cookie's session is suspended, or a login has just replaced it.
        """
        self.lineage: tuple[bytes, ...] = ()
        """The `Session.lineage` for the sessions that this request creates."""
        self.made_from: tuple[str, str] | None = None
        """The kind and key of the login that this request's new session continues, or None."""
        self.made_from_owner = ""
        """The subject that owns the login in `made_from`, or "" if there is none."""
        self.origin = origin
        """A function that returns the request's IP address and device. Page views don't call it."""
        self.authentication = Authentication(self._tenant)
        self.current: Session | None = None
        """The session that `open` has read, or that `save` has created."""

    @property
    def owner(self) -> str:
        """The subject that owns the current session, or "" if there is none."""
        return "" if self.current is None else self.current.roots.subject

    async def open(self, cookie: str | None, method: str) -> dict[str, Any]:
        """Begins the request, and returns the values of the cookie's session."""
        self.cookie = cookie
        self.current = await self.read(cookie) if cookie else None
        # Read the log position, in case this request logs a user in. Skip the read for a page view
        # if the adapter's option `user` is a session key or False. Such an application keeps the
        # behaviour of release 0.3.0, where a page view without a session never calls the cluster.
        if self._owners.is_automatic or method not in _SAFE_METHODS:
            await self.begin(method)
        if self.current is not None:
            return self.decode(self.current.parts)
        return await self.open_guest(cookie) if cookie and await self.is_reserved(cookie) else {}

    async def is_reserved(self, cookie: str) -> bool:
        """Returns whether a cookie's session is suspended, or has just been replaced by a login.

        The response must not overwrite such a cookie. Call this method only after `read` has found
        no session.
        """
        return bool(await self._find(_KIND, cookie) or await self._find(_ROTATED_KIND, cookie))

    async def has_ended(self, id: str) -> bool:
        """Returns whether a session has ended. Suspension doesn't count as an end."""
        return await self._find(_KIND, id) is None

    def has_revoked(self, session: Session) -> bool:
        """Returns whether one of this request's own revocations matches its session.

        A revocation of the request's own address always counts. After a double click, the other
        request may have ended the session with the same revocation.
        """
        if self.authentication.has_revoked_address:
            return True
        roots = session.roots
        # Call the application's `origin` only if there is a revocation to compare it with.
        return self.may_have_revoked(roots.subject, session) and self.authentication.has_logged_out(
            roots.subject, roots.device, self.origin().ip, session.created_at
        )

    def may_have_revoked(self, subject: str, session: Session | None) -> bool:
        """Like `has_revoked`, but any address matches. Use it only after a fresh login."""
        device, created_at = (session.roots.device, session.created_at) if session else (None, 0)
        return self.authentication.has_logged_out(subject, device, None, created_at)

    async def open_guest(self, cookie: str) -> dict[str, Any]:
        """Returns the values of the anonymous session that stands in for a cookie's session.

        Use it if the cookie's own session is suspended, or a login has just replaced it.
        """
        self.guest = await self.read(_guest_id(cookie))
        return {} if self.guest is None else self.decode(self.guest.parts)

    async def save_guest(self, cookie: str, parts: Parts, lifetime: Seconds = LIFETIME_MAX) -> None:
        """Saves values in the anonymous session that stands in for a cookie's session.

        Use it if the cookie's own session is suspended, or a login has just replaced it.
        """
        if self.guest is None and parts:
            await self.create({}, _guest_id(cookie), lifetime)
            # A concurrent request may already have added values to the guest session. Pretend that
            # this request has read version 1, which is empty. `change` then merges the values of
            # both requests.
            if stored := await self.read(_guest_id(cookie)):
                self.guest = replace(stored, parts={}, version=1)
        if self.guest is not None and parts != self.guest.parts:
            self.guest = await self.change(self.guest, parts, lifetime)

    async def move_in(self, id: str, parts: Parts, lifetime: Seconds) -> bool:
        """Migrates a session from the application's previous session store into Jeton.

        Returns whether the previous store may now delete its copy.
        """
        value = documents.seal(self._tenant, _KIND, id, parts, Secret(id))
        return await older_logins.move(
            self._tenant, _KIND, id, value, clamp_lifetime(lifetime), is_signed=False
        )

    async def begin(self, method: str) -> None:
        """Reads the log position. If this request logs a user in, later logouts end that login."""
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
            session = Session(
                id,
                record.version,
                parts,
                record.roots,
                record.origin_position,
                record.index_keys,
                record.created_at.timestamp(),
            )
            if owner:
                self.authentication.session = session.location
            if not owner or owner == record.roots.subject:
                return session

            roots = replace(record.roots, subject=owner)
            try:
                written = await self._set_roots(record, roots)
            except InvalidRequest as error:
                # The cluster rejects the user's ID, so no logout could end this session. Treat the
                # session as missing, because an exception would fail every request that uses it.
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

    async def log_out(self, id: str) -> None:
        """Deletes a session.

        Concurrent requests may have moved the session to new IDs. This method deletes those
        sessions, too.
        """
        record = await self._find(_KIND, id)
        await self.end(id)
        record = await self._find(_ROTATED_KIND, id) or record
        for key in record.index_keys if record else ():
            unwrap(await self._tenant.delete_records(_ROTATED_KIND, key))
            await self.end_lineage(key)

    async def end_lineage(self, key: bytes) -> None:
        """Deletes all sessions that have the index key `key`, which identifies one login."""
        unwrap(await self._tenant.delete_records(_KIND, key))

    async def retire(self, cookie: str) -> None:
        """Ends the session and the guest session of a cookie, after a login has replaced it.

        Also records the replacement, so that a late request with the old cookie doesn't overwrite
        the new cookie.
        """
        if _ID_PATTERN.fullmatch(cookie):
            step = self._tenant.step
            done = await self._tenant.transact(
                step.delete_record(_KIND, cookie),
                step.delete_record(_KIND, _guest_id(cookie)),
                step.put_record(_ROTATED_KIND, cookie, lifetime=_REQUEST_DURATION_MAX),
            )
            unwrap(done)

    async def retire_login(self, session: Session) -> None:
        """Retires a session's cookie, and ends the sessions that were made from the same login."""
        await self.retire(session.id)
        # `retire` ignores an unusual ID, which a session from a previous store may have.
        await self.end(session.id)
        for key in session.lineage or (digest(session.id),):
            unwrap(await self._tenant.delete_records(_ROTATED_KIND, key))
            await self.end_lineage(key)
        self.lineage = ()

    async def replace(self, id: str, user: str) -> bool:
        """Deletes a session's old record when the session gets a new ID.

        Returns whether the caller may continue the session under the new ID. The result is False if
        the session had already ended. A concurrent request may have just replaced the same ID, and
        so deleted the record. In that case, the result is True as long as the login has not ended.
        """
        step = self._tenant.step
        done = await self._tenant.transact(
            step.delete_record(_KIND, id),
            step.put_record(
                _ROTATED_KIND,
                id,
                b"",
                lifetime=_REQUEST_DURATION_MAX,
                roots=Roots(subject=user),
                index_keys=self.lineage,
            ),
            when=[When.record_exists(_KIND, id)],
        )

        if unwrap(done).unmet is None:
            return True
        rotated = await self._find(_ROTATED_KIND, id)
        return rotated is not None and rotated.roots.subject == user

    async def save(self, values: Values, parts: Parts, *, renew: bool = False) -> str | None:
        """Saves the changes since `open`, and returns the cookie value to set.

        Returns an empty string if the cookie must be deleted, and None if no cookie needs to be
        sent. With `renew`, any change to the session's values returns the cookie, even though the
        session ID stays the same.
        """
        if (session := self.current) is None:
            return await self._save_without_session(values, parts)
        if not parts:
            if not (values.is_logged_out or self.owner or usual_users(self.decode(session.parts))):
                # The request has emptied an anonymous session, which is not a logout. So keep the
                # values that other requests have added.
                merged = await self.change(session, parts)
                if merged is None or merged.parts:
                    return None
            return "" if await self.end(session.id) else None
        is_new_login = values.is_logged_in and self.may_have_revoked(self.owner, session)
        if is_new_login or (values.is_cleared and self.has_revoked(session)):
            # The request has logged its user out everywhere, and has then begun a new session.
            await self.end(session.id)
            return await self._start(parts)
        if values.is_logged_out and self._is_logged_in_again(values):
            return await self._log_in_again(session, parts)
        if parts == session.parts:
            return None

        before = self.decode(session.parts)
        after = self.decode(parts)
        is_same_owner = self._owners.find(before) == self._owners.find(after)
        if not is_same_owner or usual_users(before) != usual_users(after):
            # The user has changed, so replace the session. If another request has logged out the
            # previous user meanwhile, do not copy that user's data into a new session.
            if self._user_of(before) == self._user_of(after):
                self.lineage = session.lineage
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

    def _is_logged_in_again(self, values: Values) -> bool:
        """Returns whether the request has removed the session's owner, and has set it again."""
        if not self.owner or self._owners.find(values) != self.owner:
            return False
        return values.is_cleared or any(
            key in values for key in values.removed & {*self._owners.keys}
        )

    async def _log_in_again(self, old: Session, parts: Parts) -> str | None:
        """Replaces the session of a user who has logged out and in again, and returns the new ID.

        Returns None if the login is refused, or another request has logged the browser out.
        """
        self.current = None
        new = documents.result_or_none(await self.create(parts))
        if new is None:
            await self.end(old.id)
            return None

        step = self._tenant.step
        done = await self._tenant.transact(
            step.delete_record(_KIND, old.id),
            step.put_record(_ROTATED_KIND, old.id, digest(new.id), lifetime=_REQUEST_DURATION_MAX),
            when=[When.record_exists(_KIND, old.id)],
        )
        if unwrap(done).unmet is not None:
            # After a double click, the other request has replaced the session. Its login must
            # still be active.
            rotated = await self._find(_ROTATED_KIND, old.id)
            if not (rotated and rotated.value and await self._find(_KIND, rotated.value)):
                await self.end(new.id)
                return None
        self.current = new
        return new.id

    async def _save_without_session(self, values: Values, parts: Parts) -> str | None:
        """Saves the values of a request whose session is missing or suspended."""
        cookie = self.cookie
        if not cookie:
            return await self._start(parts) if parts else None
        if values.is_logged_out or await self._removes_hidden_user(cookie, values.removed):
            await self.end(cookie)
        if self._is_login(parts):
            return await self._start(parts)
        if parts == (self.guest.parts if self.guest else {}):
            return None
        if await self.is_reserved(cookie):
            await self.save_guest(cookie, parts)
            return None
        # The session may still be suspended, because nodes of release 0.3.0 report a suspended
        # session as missing. The browser is about to lose this cookie, so delete its session.
        await self.end(cookie)
        return await self._start(parts) if parts else None

    async def _removes_hidden_user(self, id: str, removed: set[str]) -> bool:
        """Returns whether removing the keys `removed` logs out the user of a suspended session."""
        record = await self._find(_KIND, id) if removed else None
        if record is None:
            return False
        hidden = self.decode(documents.open_document(self._tenant, _KIND, id, record, Secret(id)))
        kept = {name: value for name, value in hidden.items() if name not in removed}
        return self._user_of(kept) != self._user_of(hidden)

    def _is_login(self, parts: Parts) -> bool:
        values = self.decode(parts)
        return bool(self._owners.find(values) or usual_users(values))

    async def _switch_user(
        self, ended: Mapping[str, Any], values: Values, parts: Parts
    ) -> str | None:
        """Starts a session for a new user, after another request has ended the previous session.

        The new session gets only the values that this request has assigned. Returns its ID, or None
        unless those values log in a different user.
        """
        own = {
            name: text
            for name, text in parts.items()
            if values.is_cleared or name in values.assigned
        }
        user = self._user_of(self.decode(own))
        return await self._start(own) if user and user != self._user_of(ended) else None

    def _user_of(self, values: Mapping[str, Any]) -> str:
        """Returns the user who is logged in, even if the option `user` is False."""
        if self._owners.are_named:
            return self._owners.find(values)
        return next(iter(usual_users(values).values()), "")

    async def _start(self, parts: Parts) -> str | None:
        """Creates the request's session, and returns its ID.

        Returns None if the cluster refuses the session, such as for a revoked or suspended user.
        """
        self.current = documents.result_or_none(await self.create(parts))
        if self.current is None:
            return None
        if self.cookie and self._is_login(parts):
            await self.retire(self.cookie)
        return self.current.id

    async def _find(self, kind: str, id: str | bytes) -> Record | None:
        """Returns a record even if it is suspended, so the result must never grant access."""
        found = await self._tenant.get_record(kind, id, include_suspended=True)
        return documents.result_or_none(found)

    async def _get(self, id: str) -> Record | None:
        # Send the request directly, because the authentication needs the read's log position.
        # `Tenant.get_record` doesn't return that position if it finds no record.
        request = m.GetRecordRequest(kind=_KIND, key=digest(id))
        response = await self._tenant._request(m.GET_RECORD, request)
        read = ReadMark.of(response.read)
        self.authentication.position = self.authentication.position or read.position
        found = outcome_or_refusal(
            response, response.record, lambda record: Record.of(record, read)
        )
        return documents.result_or_none(found)

    async def _set_roots(self, record: Record, roots: Roots) -> Updated | Refusal:
        """Stores a session's owner.

        Returns a `Refusal` if that user was logged out after the session began.
        """
        return await self._tenant.put_record(
            _KIND,
            record.key,
            record.value,
            version=record.version,
            created=record.created_position,
            lifetime=LIFETIME_MAX if record.idle else None,
            expires_at=None if record.idle else record.expires_at,
            idle=record.idle,
            index_keys=record.index_keys,
            roots=roots,
            authenticated_at=record.origin_position,
            login=RecordLogin(),
        )

    def _inherited_owner(self, stored: Session | None) -> str:
        """Returns the owner that a process with another option `user` has given this login, or "".

        Such processes run side by side during a deployment. A write that dropped the owner would
        hide the session from its user's logouts.
        """
        if stored is None:
            return self.made_from_owner
        is_user_removed = bool(self._owners.find(self.decode(stored.parts)))
        return "" if is_user_removed else stored.roots.subject

    async def _put(
        self, id: str, stored: Session | None, parts: Parts, lifetime: Seconds
    ) -> Session | Refusal:
        values = self.decode(parts)
        owner = self._owners.find(values) or self._inherited_owner(stored)
        if not owner:
            roots = Roots()
            position = None
            if stored is None and usual_users(values):
                # The login may get its owner later. All logouts since the user's authentication
                # must then apply, and a "remember me" login can be much older than its session.
                position = await self.authentication.position_for_unknown_user()
            is_anonymous = self._owners.check_ownerless(values, is_new=stored is None)
            login = RecordLogin(anonymous=is_anonymous)
        elif stored is not None and stored.roots.subject == owner:
            roots = stored.roots
            position = stored.position
            login = RecordLogin()
        else:
            origin = self.origin()
            roots = Roots(subject=owner, device=origin.device)
            position = await self.authentication.position_for(owner, client="", origin=origin)
            login = RecordLogin(ip=origin.ip)

        lineage = self.lineage if stored is None else stored.lineage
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
            made_from=self.made_from if owner and stored is None else None,
            login=login,
            index_keys=lineage,
        )
        if isinstance(written, Refusal):
            return written
        position = position or written.position
        created_at = self.authentication.began_at if stored is None else stored.created_at
        return Session(id, written.version, parts, roots, position, lineage, created_at)


def _guest_id(cookie: str) -> str:
    return f"{cookie}/guest"


def _merge(before: Parts, after: Parts, stored: Parts) -> Parts:
    """Applies a request's changes, from `before` to `after`, to the stored values."""
    removed = before.keys() - after.keys()
    merged = {name: text for name, text in stored.items() if name not in removed}
    for name, text in after.items():
        # Do not restore a value that a concurrent request has removed.
        if before.get(name) != text and (name in stored or name not in before):
            merged[name] = text
    return merged
