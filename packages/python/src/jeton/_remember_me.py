"""Applies logouts to the "remember me" cookie of Flask-Login.

That cookie holds only the user's ID, so it would log the user in again after any logout. A second,
signed cookie therefore holds the log position of the login that set the first cookie. It also
holds a random ID, under which a logout of only this browser is recorded.
"""

from __future__ import annotations

from dataclasses import dataclass
from secrets import token_urlsafe

from flask import Flask, Request, Response
from itsdangerous import BadData, URLSafeSerializer
from werkzeug.datastructures import ImmutableMultiDict

from jeton._adapters import LIFETIME_MAX
from jeton._authentication import BEFORE_ALL_LOGOUTS
from jeton._documents import result_or_none
from jeton._owners import Owners
from jeton._web_sessions import Session, Values
from jeton.errors import InvalidRequest
from jeton.model import Refusal, RefusalCode, Roots, unwrap
from jeton.sync import Tenant
from jeton.tokens import OpaqueToken

_PROBE_KIND = "web/remembered"
_ENDED_KIND = "web/forgotten"
"""The kind of the records that mark a remembered login whose browser has logged out."""


@dataclass(slots=True)
class RememberedLogin:
    """The login that set a "remember me" cookie."""

    subject: str
    position: int = BEFORE_ALL_LOGOUTS
    id: str = ""
    """The random ID in the second cookie, or "" without that cookie."""
    refusal: RefusalCode | None = None
    """Why Flask-Login may not restore the login, or None if it may."""


def check(
    app: Flask, request: Request, session: Values, tenant: Tenant, owners: Owners
) -> RememberedLogin | None:
    """Returns the login of the request's "remember me" cookie, if any.

    Hides the cookie from Flask-Login if its login is revoked or suspended.
    """
    name = _cookie_name(app)
    if name not in request.cookies or not hasattr(app, "login_manager"):
        return None
    from flask_login import decode_cookie  # type: ignore[import-untyped]

    user = decode_cookie(request.cookies[name], key=app.secret_key)
    if user is None:
        return None
    subject = owners.find({"_user_id": user})
    if not subject:
        return None

    login = _read_login(app, request, subject)
    if user == str(session.get("_user_id", "")):
        # The user is logged in anyway, so the cookie needs no check.
        return login
    login.refusal = RefusalCode.REVOKED if has_ended(tenant, login) else _probe(tenant, login)
    if login.refusal is not None:
        # Keep the cookie's name, so that `logout_user` still deletes the cookie.
        request.cookies = ImmutableMultiDict({**request.cookies.to_dict(flat=False), name: [""]})
    return login


def end(tenant: Tenant, login: RememberedLogin) -> None:
    """Ends a remembered login, so that a concurrent request with its cookies can't restore it."""
    if login.id and login.refusal is not RefusalCode.REVOKED:
        unwrap(tenant.put_record(_ENDED_KIND, login.id, lifetime=LIFETIME_MAX))
    login.refusal = RefusalCode.REVOKED


def has_ended(tenant: Tenant, login: RememberedLogin) -> bool:
    """Returns whether the login's browser has logged out."""
    return bool(login.id) and result_or_none(tenant.get_record(_ENDED_KIND, login.id)) is not None


def withhold_cookie(app: Flask, response: Response) -> None:
    """Removes Flask-Login's cookie from the response to a refused login."""
    prefix = f"{_cookie_name(app)}="
    headers = response.headers.getlist("Set-Cookie")
    kept = [header for header in headers if not header.startswith(prefix)]
    response.headers.setlist("Set-Cookie", kept)


def delete_cookie(app: Flask, response: Response) -> None:
    """Deletes Flask-Login's cookie, unless the response already sets or deletes it."""
    if not _cookie_headers(app, response):
        response.delete_cookie(
            _cookie_name(app),
            domain=app.config.get("REMEMBER_COOKIE_DOMAIN"),
            path=app.config.get("REMEMBER_COOKIE_PATH", "/"),
            secure=app.config.get("REMEMBER_COOKIE_SECURE", False),
        )


def set_position(
    app: Flask, response: Response, session: Session | None, continued: RememberedLogin | None
) -> None:
    """Sets or deletes the second cookie whenever the response sets or deletes the first one.

    `continued` is the remembered login whose cookie Flask-Login merely renews, if any.
    """
    id = continued.id if continued and continued.id else token_urlsafe(16)
    for header in _cookie_headers(app, response):
        signed = ""
        if session is not None and session.roots.subject:
            signed = _serializer(app).dumps([session.roots.subject, session.position, id])
        attributes = header.partition(";")[2]
        response.headers.add("Set-Cookie", f"{_cookie_name(app)}_position={signed};{attributes}")


def _cookie_headers(app: Flask, response: Response) -> list[str]:
    headers = response.headers.getlist("Set-Cookie")
    return [header for header in headers if header.startswith(f"{_cookie_name(app)}=")]


def _probe(tenant: Tenant, login: RememberedLogin) -> RefusalCode | None:
    """Writes a short-lived record for the login, and returns the code of the refusal, if any."""
    try:
        written = tenant.put_record(
            _PROBE_KIND,
            OpaqueToken().expose(),
            lifetime=0.001,
            roots=Roots(subject=login.subject),
            authenticated_at=login.position,
        )
    except InvalidRequest:
        # The position lies ahead of the log, so the cookie comes from another cluster.
        return RefusalCode.REVOKED
    return written.code if isinstance(written, Refusal) else None


def _read_login(app: Flask, request: Request, subject: str) -> RememberedLogin:
    signed = request.cookies.get(f"{_cookie_name(app)}_position", "")
    try:
        login = RememberedLogin(*_serializer(app).loads(signed))
    except BadData:
        return RememberedLogin(subject)
    return login if login.subject == subject else RememberedLogin(subject)


def _cookie_name(app: Flask) -> str:
    return str(app.config.get("REMEMBER_COOKIE_NAME", "remember_token"))


def _serializer(app: Flask) -> URLSafeSerializer:
    return URLSafeSerializer(app.config["SECRET_KEY"], salt="jeton/remember-me/1")
