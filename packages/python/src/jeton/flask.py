"""Sessions for Flask, shared by all processes."""

from __future__ import annotations

from datetime import datetime, timedelta, timezone
from functools import cache, partial

import flask
from flask import Flask, Request, Response
from flask.json.tag import TaggedJSONSerializer
from flask.sessions import SessionInterface, SessionMixin

from jeton import _remember_me as remember_me
from jeton._adapters import LIFETIME_MAX, OriginOption, origin_of
from jeton._authentication import Authentication
from jeton._owners import Owners, UserOption
from jeton._transport.blocking import run
from jeton._web_sessions import Sessions, Values
from jeton.model import RefusalCode
from jeton.sync import Tenant

_json = TaggedJSONSerializer()


class _FlaskSession(Values, SessionMixin):
    """The object behind `flask.session`."""

    sessions: Sessions
    remembered: remember_me.RememberedLogin | None


class JetonSessions(SessionInterface):
    """Stores `flask.session` in Jeton.

    ```python
    app.session_interface = JetonSessions(tenant, user=True)
    ```

    Call `session.clear()` to log the user out. A request that is still running at the logout can't
    write the session back. Cookies follow the settings `SESSION_COOKIE_…`. A session ends when it
    was not used for `PERMANENT_SESSION_LIFETIME`. Unless the session is `permanent`, its cookie
    also expires when the browser closes.
    """

    def __init__(
        self, tenant: Tenant, *, user: UserOption = "user_id", origin: OriginOption | None = None
    ) -> None:
        """Stores sessions in `tenant`.

        * `user`: where a session holds its user's ID. True means the keys `user_id`, `_user_id` and
          `user`. You can also pass one key, a function of the session, or False to store no IDs.
          The cookie is rotated when the ID changes, and `tenant.log_out` with it ends the session.
        * `origin`: whether a login stores the client's address, or a function from the request to a
          `jeton.Origin`. Default: only if `user` is True or a function.
        """
        self._tenant = tenant.strict()
        self._owners = Owners(user)
        self._origin = self._owners.is_automatic if origin is None else origin

    def open_session(self, app: Flask, request: Request) -> _FlaskSession:
        """Loads the request's session, or returns an empty one.

        Raises `Error` if the call fails.
        """
        if hasattr(app, "login_manager"):
            _connect_to_flask_login()
        cookie = request.cookies.get(self.get_cookie_name(app))
        sessions = Sessions(
            self._tenant._inner,
            self._owners,
            _json.loads,
            idle=app.permanent_session_lifetime,
            origin=partial(origin_of, self._origin, request),
        )
        session = _FlaskSession(run(sessions.open(cookie, request.method)), self._owners.keys)
        session.sessions = sessions
        session.remembered = remember_me.check(app, request, session, self._tenant, self._owners)
        return session

    def save_session(self, app: Flask, session: SessionMixin, response: Response) -> None:
        """Saves the changed values, and updates the cookie. Raises `Error` if the call fails."""
        assert isinstance(session, _FlaskSession)
        parts = {name: _json.dumps(value) for name, value in session.items()}
        sessions = session.sessions
        remembered = session.remembered
        is_fresh = session.get("_fresh", True)
        owner = self._owners.find(session)
        continued = None
        if remembered and remembered.subject != owner:
            if session.is_logged_out:
                remember_me.end(self._tenant, remembered)
        elif remembered and remembered.refusal is None and not session.is_logged_in:
            continued = remembered

        if continued and not is_fresh:
            # Flask-Login has restored a login from its cookie, and has checked no credentials.
            if sessions.owner != owner and remember_me.has_ended(self._tenant, continued):
                remember_me.withhold_cookie(app, response)
                return
            sessions.authentication = Authentication(self._tenant._inner, continued.position)

        # Resend the cookie when `permanent` changes, because its expiry changes, too.
        name = "_permanent"
        before = {} if sessions.current is None else sessions.current.parts
        renew = parts.get(name) != before.get(name)
        new = run(sessions.save(session, parts, renew=renew))
        if hasattr(app, "login_manager"):
            if owner and sessions.owner != owner:
                remember_me.withhold_cookie(app, response)
            # Other requests leave a revoked cookie alone: the browser may have a newer one by now.
            changes_login = session.is_logged_out or session.is_logged_in
            if changes_login and remembered and remembered.refusal is RefusalCode.REVOKED:
                remember_me.delete_cookie(app, response)
            remember_me.set_position(app, response, sessions.current, continued)
        if before or parts:
            response.vary.add("Cookie")

        if new is None:
            return
        ends = datetime.now(timezone.utc) + timedelta(seconds=LIFETIME_MAX)

        # Flask has this setting from 3.1 on.
        partitioned = app.config.get("SESSION_COOKIE_PARTITIONED")
        response.set_cookie(
            self.get_cookie_name(app),
            new,
            max_age=None if new else 0,
            expires=ends if new and session.permanent else None,
            domain=self.get_cookie_domain(app),
            path=self.get_cookie_path(app),
            secure=self.get_cookie_secure(app),
            httponly=self.get_cookie_httponly(app),
            samesite=self.get_cookie_samesite(app),
            **({"partitioned": True} if partitioned else {}),
        )


@cache
def _connect_to_flask_login() -> None:
    """Subscribes to logins and logouts, because neither always changes the session's values."""
    from flask_login import user_logged_in, user_logged_out  # type: ignore[import-untyped]

    user_logged_in.connect(_note_login)
    user_logged_out.connect(_note_logout)


def _note_login(app: Flask, **_: object) -> None:
    if isinstance(flask.session, _FlaskSession) and flask.session.get("_fresh"):
        flask.session.is_logged_in = True


def _note_logout(app: Flask, **_: object) -> None:
    if isinstance(flask.session, _FlaskSession):
        flask.session.is_logged_out = True
