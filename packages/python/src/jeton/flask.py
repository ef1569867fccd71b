"""Sessions for Flask, shared by all processes."""

from __future__ import annotations

from datetime import datetime, timedelta, timezone
from functools import cache, partial
from typing import TYPE_CHECKING

import flask
from flask import Flask, Request, Response
from flask.json.tag import TaggedJSONSerializer
from flask.sessions import SessionInterface, SessionMixin

from jeton._adapters import LIFETIME_MAX, OriginOption, origin_of
from jeton._authentication import REQUEST_KEY
from jeton._owners import Owners, UserOption
from jeton._transport.blocking import run
from jeton._web_sessions import Sessions, Values
from jeton.errors import invalid
from jeton.sync import Tenant

if TYPE_CHECKING:
    from jeton._remember_me import RememberMe

_json = TaggedJSONSerializer()


class _FlaskSession(Values, SessionMixin):
    """The object behind `flask.session`."""

    sessions: Sessions
    owners: Owners
    remember_me: RememberMe | None = None
    is_restored = False
    """Whether Flask-Login has logged the user in from the "remember me" cookie in this request."""

    @property
    def login_id(self) -> str | None:
        """The ID of Flask-Login's user, or None."""
        return None if self.get("_user_id") is None else str(self["_user_id"])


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
          `user`. A string names one key. A function receives the session's values, and returns the
          user. False stores no IDs. The cookie is rotated when the ID changes. Passing the ID to
          `tenant.log_out` ends the session.
        * `origin`: True stores the client's IP address with each login. False stores no address.
          You can also pass a function that receives the request, and returns the `jeton.Origin` to
          store. The default is True if `user` is True or a function, and otherwise False.
        """
        self._tenant = tenant.strict()
        self._owners = Owners(user)
        self._origin = self._owners.is_automatic if origin is None else origin

    def open_session(self, app: Flask, request: Request) -> _FlaskSession:
        """Loads the request's session, or returns an empty one.

        Raises `Error` if the call fails.
        """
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
        session.owners = self._owners
        request.environ[REQUEST_KEY] = sessions.authentication
        if hasattr(app, "login_manager"):
            # Import `_remember_me` only here, because it needs the optional package Flask-Login.
            from jeton._remember_me import RememberMe

            _connect_to_flask_login()
            session.remember_me = RememberMe(app, request, self._tenant._inner, sessions)
            run(session.remember_me.open(session.login_id, self._owners))
        return session

    def save_session(self, app: Flask, session: SessionMixin, response: Response) -> None:
        """Saves the changed values, and updates the cookie. Raises `Error` if the call fails."""
        if not isinstance(session, _FlaskSession):
            # `open_session` has failed, and Flask is sending the error page.
            return
        if session or session.sessions.cookie:
            response.vary.add("Cookie")
        if session.remember_me is None:
            new = run(_save(session))
        else:
            new = run(_save_with_flask_login(session, session.remember_me, response))
        if new is None:
            return
        ends = datetime.now(timezone.utc) + timedelta(seconds=LIFETIME_MAX)

        # Read the setting with `get`, because it exists only in Flask 3.1 and later.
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


async def _save(session: _FlaskSession) -> str | None:
    """Saves the session, and returns the result of `Sessions.save`."""
    parts = {name: _json.dumps(value) for name, value in session.items()}
    current = session.sessions.current
    # Resend the cookie when `permanent` changes, because its expiry changes, too.
    renew = current is not None and parts.get("_permanent") != current.parts.get("_permanent")
    return await session.sessions.save(session, parts, renew=renew)


async def _save_with_flask_login(
    session: _FlaskSession, remember_me: RememberMe, response: Response
) -> str | None:
    """Saves the session and its "remember me" login, and returns the result of `Sessions.save`."""
    sessions = session.sessions
    header = remember_me.take_header(response)
    is_restored = session.is_restored and session.login_id == remember_me.user
    has_logged_out = session.is_cleared or "_user_id" in session.removed
    if is_restored and has_logged_out:
        # The request logged the user out, and then read `current_user`. That made Flask-Login log
        # the user in again from the "remember me" cookie, so undo that login.
        session.pop("_user_id", None)
        is_restored = False
    if is_restored:
        remember_me.continue_login()

    new = await _save(session)
    # Check for a concurrent logout only after saving the session. A logout first ends the "remember
    # me" login, and then that login's sessions. So either this check sees the logout, or the logout
    # deletes the new session.
    if new and is_restored and await remember_me.has_ended():
        await sessions.end(new)
        return None

    is_other_user = session.login_id != remember_me.user
    if session.login_id is None:
        if has_logged_out:
            await remember_me.end(response, with_sessions=True)
    elif has_logged_out or (is_other_user and (new or remember_me.user is not None)):
        await remember_me.end(response, with_sessions=True)
    elif remember_me.is_deleted_by(response):
        await remember_me.end(response, with_sessions=False)
    if header and session.login_id is not None and sessions.current is not None:
        await remember_me.save(response, header, sessions.current)
    return new


@cache
def _connect_to_flask_login() -> None:
    """Subscribes to Flask-Login's signals, which report logins, logouts and restored logins.

    The session's values alone don't show which of these happened.
    """
    import flask_login  # type: ignore[import-untyped]

    flask_login.user_logged_in.connect(_refuse_empty_id)
    flask_login.user_logged_in.connect(_note_login)
    flask_login.user_logged_out.connect(_note_logout)
    flask_login.user_loaded_from_cookie.connect(_note_restoration)
    flask_login.session_protected.connect(_keep_hidden_login)


def _refuse_empty_id(app: Flask, **_: object) -> None:
    """Undoes a login with an empty ID, and raises `InvalidRequest`. No logout could name it."""
    session = flask.session
    if not isinstance(session, _FlaskSession) or session.login_id != "":
        return
    if session.owners.is_automatic and not session.owners.find(session):
        session.pop("_user_id")
        session.pop("_remember", None)
        raise invalid("user", "has an empty ID, which no logout could name: check `get_id`")


def _note_login(app: Flask, **_: object) -> None:
    if isinstance(flask.session, _FlaskSession) and flask.session.get("_fresh"):
        flask.session.is_logged_in = True
        flask.session.is_restored = False


def _note_logout(app: Flask, **_: object) -> None:
    if isinstance(flask.session, _FlaskSession):
        flask.session.pop("_user_id", None)
        flask.session.is_logged_out = True


def _note_restoration(app: Flask, **_: object) -> None:
    if isinstance(flask.session, _FlaskSession):
        flask.session.is_restored = True


def _keep_hidden_login(app: Flask, **_: object) -> None:
    """Undoes a logout by Flask-Login's "strong" session protection if the session is anonymous.

    The session of a suspended user looks anonymous, too. Without this function, the protection
    would log that user out, and the login would not survive the suspension.
    """
    session = flask.session
    if not isinstance(session, _FlaskSession) or session.remember_me is None:
        return
    is_strong = "_fresh" not in session
    if is_strong and session.remember_me.user is None and not session.is_cleared:
        session.pop("_remember", None)
        session.removed.discard("_user_id")
        session.is_logged_out = False
