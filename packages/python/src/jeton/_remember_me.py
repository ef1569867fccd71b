"""Stores the "remember me" logins of Flask-Login in Jeton, so that a logout can end them.

Flask-Login's cookie is only the user's signed ID, which stays valid after any logout. So this
module keeps that cookie on the server, in a login record. The browser gets a token instead, which
is the record's key.
"""

from __future__ import annotations

import hmac
from dataclasses import replace
from time import time

from flask import Flask, Request, Response
from flask_login import decode_cookie, encode_cookie  # type: ignore[import-untyped]
from werkzeug.datastructures import ImmutableMultiDict
from werkzeug.http import parse_cookie, parse_date

from jeton import _older_logins as older_logins
from jeton._adapters import LIFETIME_MAX, clamp_lifetime
from jeton._authentication import Authentication
from jeton._documents import result_or_none
from jeton._owners import Owners
from jeton._web_sessions import Session, Sessions
from jeton.errors import InvalidRequest
from jeton.model import Record, RecordLogin, Refusal, RefusalCode, unwrap
from jeton.tenant import Tenant
from jeton.tokens import Secret, digest

_KIND = "web/remembered"


class RememberMe:
    """Translates between the browser's token and Flask-Login's cookie, for one request.

    In the request, Flask-Login's cookie replaces the token. In the response, the token replaces
    Flask-Login's cookie.
    """

    def __init__(self, app: Flask, request: Request, tenant: Tenant, sessions: Sessions) -> None:
        self._app = app
        self._request = request
        self._tenant = tenant
        self._sessions = sessions
        self._name: str = app.config.get("REMEMBER_COOKIE_NAME", "remember_token")
        self._token = request.cookies.get(self._name, "")
        # The browser may still hold Flask-Login's own cookie instead of a token. That cookie has
        # the same value in all browsers of a user, so it doesn't identify one login.
        self._is_shared = self._decode(self._token) is not None
        self._position: int | None = None
        self._owner = ""
        self.user: str | None = None
        """The user who is logged in or remembered when the request begins."""

    async def open(self, user: str | None, owners: Owners) -> None:
        """Replaces the token in the request with Flask-Login's cookie, if the login is active.

        `user` is the user who is logged in to the session, or None.
        """
        self.user = user
        if not self._token:
            return
        if user is None:
            cookie = await self._use(owners)
            self.user = self._decode(cookie)
        else:
            # The session already has a user, so build Flask-Login's cookie for that user without
            # checking the "remember me" token.
            cookie = encode_cookie(user, key=self._app.secret_key) if self._app.secret_key else ""
        cookies = self._request.cookies.to_dict(flat=False)
        self._request.cookies = ImmutableMultiDict({**cookies, self._name: [cookie]})

    def continue_login(self) -> None:
        """Links the request's new session to the "remember me" login that has restored it."""
        self._sessions.authentication = Authentication(self._tenant, self._position)
        self._sessions.made_from = (_KIND, self._token)
        self._sessions.made_from_owner = self._owner
        if not self._is_shared:
            self._sessions.lineage = (digest(self._token),)

    async def has_ended(self) -> bool:
        """Returns whether the "remember me" login has ended. Suspension doesn't count as an end."""
        return await self._find() is None

    async def end(self, response: Response, *, with_sessions: bool) -> None:
        """Ends the browser's "remember me" login.

        If `with_sessions` is true, also ends the sessions that were restored from that login.
        """
        if self._is_shared:
            await self._find()
        # Delete the request's "remember me" token, and also the token that is derived from its
        # session cookie. The request may lack the "remember me" cookie, because that cookie has a
        # narrower path, or hasn't reached the browser yet.
        cookie = self._sessions.cookie
        for token in filter(None, {self._token, cookie and _token_for(cookie)}):
            deleted = unwrap(await self._tenant.delete_record(_KIND, token))
            if with_sessions:
                await self._sessions.end_lineage(digest(token))
            if deleted.existed and not self._header(response):
                response.delete_cookie(
                    self._name,
                    domain=self._app.config.get("REMEMBER_COOKIE_DOMAIN"),
                    path=self._app.config.get("REMEMBER_COOKIE_PATH", "/"),
                    secure=self._app.config.get("REMEMBER_COOKIE_SECURE", False),
                )

    def is_deleted_by(self, response: Response) -> bool:
        """Returns whether `response` deletes the "remember me" cookie."""
        return self._header(response).startswith(f"{self._name}=;")

    def take_header(self, response: Response) -> str:
        """Removes the header that sets Flask-Login's cookie from `response`, and returns it.

        Returns "" if the response doesn't set that cookie, or deletes it.
        """
        if self.is_deleted_by(response):
            return ""
        header = self._header(response)
        self._remove_headers(response)
        return header

    async def save(self, response: Response, header: str, session: Session) -> None:
        """Stores or renews a remembered login, and sends its token to the browser as a cookie.

        `header` is Flask-Login's `Set-Cookie` header. If `session` has ended meanwhile, no new
        login is kept.
        """
        fields = parse_cookie(header)
        cookie = fields[self._name]
        expires = parse_date(fields.get("Expires"))
        lifetime = clamp_lifetime(max(1, expires.timestamp() - time())) if expires else LIFETIME_MAX

        record = await self._find() if self._token else None
        if record is not None and await self._can_renew(record, cookie, session.roots.subject):
            token = self._token
            written = await self._tenant.update_record(_KIND, token, lifetime=lifetime)
        else:
            token = _token_for(session.id)
            written = await self._tenant.put_record(
                _KIND,
                token,
                self._seal(token, cookie),
                lifetime=lifetime,
                roots=session.roots,
                authenticated_at=session.position,
                made_from=session.location if session.roots.subject else None,
                login=RecordLogin(ip=self._sessions.origin().ip if session.roots.subject else ""),
            )
            # Check for a concurrent logout only after the write. A logout deletes the session
            # before the remembered login, so either this check sees the logout, or the logout
            # deletes the new record.
            if await self._sessions.has_ended(session.id):
                unwrap(await self._tenant.delete_record(_KIND, token))
                return
        if result_or_none(written) is not None:
            if token != cookie:
                header = f"{self._name}={token};{header.partition(';')[2]}"
            self._remove_headers(response)
            response.headers.add("Set-Cookie", header)

    async def _can_renew(self, record: Record, cookie: str, owner: str) -> bool:
        """Returns whether `record` is an unrevoked login of the user of Flask-Login's `cookie`."""
        if self._open(record) != cookie:
            return False
        if owner and not record.roots.subject:
            # The user's logouts reach the record only once it has its owner.
            return await self._store_owner(record, owner)
        return True

    async def _use(self, owners: Owners) -> str:
        """Returns Flask-Login's cookie from the login's record, or "" if the login is refused.

        Also stores the login's user in the record, with this request's IP address and device.
        """
        record = await self._find()
        if record is None:
            return ""
        cookie = self._open(record)
        user = self._decode(cookie)
        if user is None:
            return ""
        self._position = record.origin_position
        self._owner = record.roots.subject or owners.find({"_user_id": user})
        return cookie if await self._store_owner(record, self._owner) else ""

    async def _store_owner(self, record: Record, subject: str) -> bool:
        """Stores a login's owner, address and device. Returns whether the login is active."""
        roots = record.roots
        login = RecordLogin()
        if subject:
            origin = self._sessions.origin()
            roots = replace(roots, subject=subject, device=origin.device or roots.device)
            login = RecordLogin(ip=origin.ip)
        try:
            written = await self._tenant.put_record(
                _KIND,
                self._token,
                record.value,
                created=record.created_position,
                expires_at=record.expires_at,
                roots=roots,
                authenticated_at=record.origin_position,
                login=login,
            )
        except InvalidRequest:
            # The cluster rejects the user's ID as a subject. Refuse the login, because no logout
            # could end it.
            return False
        if isinstance(written, Refusal) and written.code is RefusalCode.REVOKED:
            unwrap(await self._tenant.delete_record(_KIND, self._token))
        return result_or_none(written) is not None

    async def _find(self) -> Record | None:
        """Returns the record of the "remember me" login, even if it is suspended, or None."""
        token = self._token
        found = await self._tenant.get_record(_KIND, token, include_suspended=True)
        if isinstance(found, Refusal) and self._is_shared:
            value = self._seal(token, token)
            await older_logins.move(self._tenant, _KIND, token, value, LIFETIME_MAX, is_signed=True)
            found = await self._tenant.get_record(_KIND, token, include_suspended=True)
        return result_or_none(found)

    def _seal(self, token: str, cookie: str) -> bytes:
        return self._tenant.seal_value(_KIND, token, cookie.encode(), [Secret(token)])

    def _open(self, record: Record) -> str:
        token = self._token
        return self._tenant.open_value(_KIND, token, record.value, Secret(token)).decode()

    def _decode(self, cookie: str) -> str | None:
        # Check the cookie's signature first, because Flask-Login raises an error if the signature
        # is not ASCII.
        if not self._app.secret_key or not cookie.rpartition("|")[2].isascii():
            return None
        user: str | None = decode_cookie(cookie, key=self._app.secret_key)
        return user

    def _remove_headers(self, response: Response) -> None:
        headers = response.headers.getlist("Set-Cookie")
        others = [header for header in headers if not header.startswith(f"{self._name}=")]
        response.headers.setlist("Set-Cookie", others)

    def _header(self, response: Response) -> str:
        headers = response.headers.getlist("Set-Cookie")
        return next((header for header in headers if header.startswith(f"{self._name}=")), "")


def _token_for(session_id: str) -> str:
    """Derives a "remember me" token from a session ID.

    Concurrent requests of one session then get the same token, and so store only one login.
    """
    return hmac.digest(session_id.encode(), b"jeton/remember-me/1", "sha256").hex()
