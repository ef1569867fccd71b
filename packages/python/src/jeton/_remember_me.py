"""Applies logouts to the "remember me" cookie of Flask-Login.

That cookie holds only the user's ID, so it would log the user in again after any logout. A second,
signed cookie therefore holds the log position of the login that set the first cookie.
"""

from __future__ import annotations

from dataclasses import dataclass

from flask import Flask, Request, Response
from itsdangerous import BadData, URLSafeSerializer
from werkzeug.datastructures import ImmutableMultiDict

from jeton._owners import Owners
from jeton._web_sessions import Session, Values
from jeton.errors import InvalidRequest
from jeton.model import Refusal, RefusalCode, Roots
from jeton.sync import Tenant
from jeton.tokens import OpaqueToken

_PROBE_KIND = "web/remembered"
_BEFORE_ALL_LOGOUTS = 1
"""The position of a remembered login whose second cookie is missing or invalid."""


@dataclass(frozen=True, slots=True)
class RememberedLogin:
    """The login that set a "remember me" cookie."""

    subject: str
    position: int


def check(
    app: Flask, request: Request, session: Values, tenant: Tenant, owners: Owners
) -> RememberedLogin | None:
    """Returns the login that Flask-Login may restore in this request, if any.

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

    login = RememberedLogin(subject, _read_position(app, request, subject))
    if user == str(session.get("_user_id", "")):
        # The user is logged in anyway, so the cookie needs no check.
        return login
    refusal = _probe(tenant, login)
    if refusal is None:
        return login
    # Keep the cookie's name, so that `logout_user` still deletes the cookie during a suspension.
    request.cookies = ImmutableMultiDict({**request.cookies.to_dict(flat=False), name: [""]})
    if refusal is RefusalCode.REVOKED:
        session["_remember"] = "clear"
    return None


def set_position(app: Flask, response: Response, session: Session | None) -> None:
    """Sets or deletes the second cookie whenever Flask-Login sets or deletes its cookie."""
    if not hasattr(app, "login_manager"):
        return
    name = _cookie_name(app)
    for header in response.headers.getlist("Set-Cookie"):
        if not header.startswith(f"{name}="):
            continue
        signed = ""
        if session is not None and session.roots.subject:
            signed = _serializer(app).dumps([session.roots.subject, session.position])
        attributes = header.partition(";")[2]
        response.headers.add("Set-Cookie", f"{name}_position={signed};{attributes}")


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


def _read_position(app: Flask, request: Request, subject: str) -> int:
    signed = request.cookies.get(f"{_cookie_name(app)}_position", "")
    try:
        signed_subject, position = _serializer(app).loads(signed)
    except BadData:
        return _BEFORE_ALL_LOGOUTS
    return int(position) if signed_subject == subject else _BEFORE_ALL_LOGOUTS


def _cookie_name(app: Flask) -> str:
    return str(app.config.get("REMEMBER_COOKIE_NAME", "remember_token"))


def _serializer(app: Flask) -> URLSafeSerializer:
    return URLSafeSerializer(app.config["SECRET_KEY"], salt="jeton/remember-me/1")
