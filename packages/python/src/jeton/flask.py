"""Sessions for Flask, shared by all processes."""

from __future__ import annotations

from datetime import datetime, timedelta, timezone

from flask import Flask, Request, Response
from flask.json.tag import TaggedJSONSerializer
from flask.sessions import SessionInterface, SessionMixin

from jeton._adapters import LIFETIME_MAX
from jeton._transport.blocking import run
from jeton._web_sessions import Sessions, Values, subject_of
from jeton.sync import Tenant

_json = TaggedJSONSerializer()


class _FlaskSession(Values, SessionMixin):
    """The object behind `flask.session`."""


class JetonSessions(SessionInterface):
    """Stores `flask.session` in Jeton.

    ```python
    app.session_interface = JetonSessions(Client("127.0.0.1:7401").tenant("default").strict())
    ```

    Call `session.clear()` to log the user out. A request that is still running at the logout can't
    write the session back. Cookies follow the settings `SESSION_COOKIE_…`. A session ends when it
    was not used for `PERMANENT_SESSION_LIFETIME`. Unless the session is `permanent`, its cookie
    also expires when the browser closes.
    """

    def __init__(self, tenant: Tenant, *, user: str = "user_id") -> None:
        """Stores sessions in `tenant`.

        `user` is the session key that holds the user's ID, such as Flask-Login's `_user_id`. The
        cookie is rotated when that ID changes, and `tenant.log_out` with that ID ends the session.
        """
        self._tenant = tenant._inner
        self._user = user

    def _sessions(self, app: Flask) -> Sessions:
        return Sessions(self._tenant, idle=app.permanent_session_lifetime)

    def open_session(self, app: Flask, request: Request) -> _FlaskSession:
        """Loads the request's session, or returns an empty one.

        Raises `Error` if the call fails.
        """
        cookie = request.cookies.get(self.get_cookie_name(app))
        read = run(self._sessions(app).read(cookie)) if cookie else None
        return _FlaskSession(cookie, read, self._user, _json.loads)

    def save_session(self, app: Flask, session: SessionMixin, response: Response) -> None:
        """Saves the changed values, and updates the cookie. Raises `Error` if the call fails."""
        assert isinstance(session, _FlaskSession)
        parts = {name: _json.dumps(value) for name, value in session.items()}
        user = subject_of(session.get(self._user))

        # Resend the cookie when `permanent` changes, because its expiry changes, too.
        name = "_permanent"
        before = {} if session.read is None else session.read.parts
        renew = parts.get(name) != before.get(name)
        new = run(self._sessions(app).save(session, parts, user, renew=renew))
        if session.read is not None or parts:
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
