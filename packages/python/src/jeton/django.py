"""Sessions for Django, shared by all processes.

```python
# settings.py
SESSION_ENGINE = "jeton.django"
JETON_SESSIONS = Client("127.0.0.1:7401").tenant("default").strict()
JETON_ORIGIN = True
MIDDLEWARE = ["jeton.django.SessionMiddleware", …]
```

Sessions end with `logout`, and with `tenant.log_out(subject)`, where the subject is the user's
primary key. A request that is still running at the logout can't write the session back: Django
responds to that request with 400.
"""

from __future__ import annotations

from functools import partial
from importlib import import_module
from typing import Any

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib.auth import HASH_SESSION_KEY, SESSION_KEY, user_logged_in
from django.contrib.sessions.backends.base import CreateError, SessionBase, UpdateError
from django.contrib.sessions.exceptions import SessionInterrupted
from django.contrib.sessions.middleware import SessionMiddleware as _SessionMiddleware
from django.core.exceptions import ImproperlyConfigured
from django.dispatch import receiver
from django.http import HttpRequest, HttpResponse

from jeton._adapters import origin_of
from jeton._authentication import REQUEST_KEY
from jeton._owners import Owners, usual_users
from jeton._transport.blocking import run
from jeton._web_sessions import Parts, Session, Sessions
from jeton.model import Refusal, RefusalCode, Refused
from jeton.tokens import digest

_owners = Owners(SESSION_KEY, "Log users in with django.contrib.auth.login")


class SessionMiddleware(_SessionMiddleware):
    """Replaces Django's session middleware, and gives the session backend access to the request.

    With this middleware, a logout also ends a login whose password is still being checked. Set
    `JETON_ORIGIN` to True to store each login's IP address. You can also set it to a function that
    receives the request, and returns the `jeton.Origin` to store.
    """

    def process_request(self, request: HttpRequest) -> None:
        """Attaches the session to the request."""
        super().process_request(request)
        if isinstance(request.session, SessionStore):
            sessions = request.session._sessions
            sessions.origin = partial(origin_of, getattr(settings, "JETON_ORIGIN", False), request)
            request.META[REQUEST_KEY] = sessions.authentication
            run(sessions.begin(request.method or ""))

    def process_response(self, request: HttpRequest, response: HttpResponse) -> HttpResponse:
        """Saves the session.

        If the session is missing, the browser keeps its cookie, unless the user logs out.
        """
        response = super().process_response(request, response)
        session = getattr(request, "session", None)
        if not isinstance(session, SessionStore) or not session._missing_key:
            return response
        if session._is_guest or (session.is_empty() and not session._is_logged_out):
            # Leave the browser's cookie unchanged. The cookie's session may only be suspended, and
            # may be resumed later. Or another tab may have just received a new cookie.
            response.cookies.pop(settings.SESSION_COOKIE_NAME, None)
        return response


class SessionStore(SessionBase):
    """Django's session backend, on the tenant in `settings.JETON_SESSIONS`."""

    def __init__(self, session_key: str | None = None) -> None:
        super().__init__(session_key)
        self._sessions = Sessions(settings.JETON_SESSIONS._inner, _owners, self._loads)
        self._loaded_session: Session | None = None
        """The session as this request last read or wrote it."""
        self._missing_key: str | None = None
        """The request's session key, if its session is suspended or has ended."""
        self._is_logged_out = False
        """Whether the request has cleared the session, or has removed its user."""

    @property
    def _is_guest(self) -> bool:
        """Whether the request's session key belongs to a suspended or just replaced session.

        Only anonymous values may be stored under that key, never a login.
        """
        return self._missing_key is not None and self.session_key == self._missing_key

    def load(self) -> dict[str, Any]:
        """Returns the session's data.

        If the session is suspended or has ended, the data has no user.
        """
        key = self.session_key
        self._loaded_session = run(self._sessions.read(key)) if key else None
        if (
            key
            and self._loaded_session is None
            and (previous := _previous_session(key)) is not None
        ):
            self._move_in(key, previous)
            self._loaded_session = run(self._sessions.read(key))
        if self._loaded_session is not None:
            self._missing_key = None if self._is_guest else self._missing_key
            return self._sessions.decode(self._loaded_session.parts)

        self._missing_key = key
        if key and run(self._sessions.is_reserved(key)):
            return run(self._sessions.open_guest(key))
        self._session_key = None
        return {}

    def _move_in(self, key: str, previous: SessionBase) -> None:
        """Migrates a session from Django's previous session engine to Jeton."""
        if data := dict(previous.items()):
            age = max(1, previous.get_expiry_age())
            if run(self._sessions.move_in(key, self._encode(data), age)):
                previous.delete(key)

    def clear(self) -> None:
        """Removes all values. That is a logout, even if the session is suspended."""
        super().clear()
        self._is_logged_out = True

    def pop(self, key: str, *args: Any, **kwargs: Any) -> Any:
        """Removes a value. Removing the user's ID is a logout, even if the session is suspended."""
        if key == SESSION_KEY:
            self._is_logged_out = True
            self.modified = True
        return super().pop(key, *args, **kwargs)

    async def apop(self, key: str, *args: Any, **kwargs: Any) -> Any:
        """Removes a value. Removing the user's ID is a logout, even if the session is suspended."""
        return await sync_to_async(self.pop)(key, *args, **kwargs)

    def __delitem__(self, key: str) -> None:
        self.pop(key)

    def _encode(self, data: dict[str, Any]) -> Parts:
        json = self.serializer()
        return {name: json.dumps(value).decode("latin-1") for name, value in data.items()}

    def _loads(self, text: str) -> Any:
        return self.serializer().loads(text.encode("latin-1"))

    def exists(self, session_key: str) -> bool:
        """Returns whether an active session has this key."""
        return run(self._sessions.read(session_key)) is not None

    def create(self) -> None:
        """Creates a session with a new key."""
        key = self.session_key
        if key and not (self._loaded_session or self._missing_key or self.exists(key)):
            # The request never loaded its old session, which may be suspended instead of ended.
            # Remember the old key, so that `save` can keep the cookie or end that session.
            self._missing_key = key
        self._session_key = self._get_new_session_key()  # type: ignore[attr-defined]
        self.save(must_create=True)
        self.modified = True

    def cycle_key(self) -> None:
        """Rotates the session key. Raises `SessionInterrupted` after a concurrent logout."""
        data = self._get_session()  # type: ignore[attr-defined]
        self._load_if_cleared()
        key = None if self._is_guest else self.session_key
        user = "" if self._loaded_session is None else self._loaded_session.roots.subject
        if key and (login := self._abandoned_login(data)):
            if not self._has_revoked_session() and not run(self._sessions.is_reserved(key)):
                raise SessionInterrupted("the session has ended meanwhile")
            run(self._sessions.retire_login(login))
            self.create()
            return

        may_be_revoked = user and HASH_SESSION_KEY in data and self._has_revoked_session()
        if may_be_revoked and (not key or run(self._sessions.has_ended(key))):
            # This request has logged its own user out everywhere, which revoked this session. Start
            # a new session, but without the password hash. Django accepts a login only if its
            # session has that hash. So the user stays logged in only if `update_session_auth_hash`
            # stores a new hash.
            del data[HASH_SESSION_KEY]
            self.delete()
            self.create()
            return

        if key and user and self._loaded_session is not None:
            self._sessions.lineage = self._loaded_session.lineage or (digest(key),)
        self.create()
        self._session_cache = data
        if key and not run(self._sessions.replace(key, user)) and user:
            run(self._sessions.end(self.session_key or ""))
            raise SessionInterrupted("the session has ended meanwhile")

    async def acycle_key(self) -> None:
        """Rotates the session key. Raises `SessionInterrupted` after a concurrent logout."""
        await sync_to_async(self.cycle_key)()

    def save(self, must_create: bool = False) -> None:
        """Saves the changed values. Raises `UpdateError` if the session has ended meanwhile."""
        data = self._get_session(no_load=must_create)  # type: ignore[attr-defined]
        if not must_create:
            self._load_if_cleared()
            if self._missing_key and self._is_logged_out:
                self.delete(self._missing_key)
            self._discard_needless_key(data)

        if self.session_key is None or self._is_guest:
            key = self._missing_key
            if key and SESSION_KEY not in data and self._keeps_cookie(key):
                self._session_key = key
                age = max(1, self.get_expiry_age())
                return run(self._sessions.save_guest(key, self._encode(data), age))
            return self.create()

        login = self._abandoned_login(data)
        self._write(self.session_key, data, must_create)
        if login is not None:
            # Move the remaining values to a new key. While the old record exists, a slow request's
            # `cycle_key` would treat the login as active, and copy its user into a new session.
            self.delete(login.id)
            self.create()
        if self._missing_key and SESSION_KEY in data:
            run(self._sessions.retire(self._missing_key))
            self._missing_key = None

    def _load_if_cleared(self) -> None:
        """Reads the stored session if `clear` has emptied the session without reading it."""
        if self.session_key and self._loaded_session is None and not self._is_guest:
            self.load()

    def _has_revoked_session(self) -> bool:
        """Returns whether one of this request's own revocations matches its session."""
        return self._loaded_session is not None and self._sessions.has_revoked(self._loaded_session)

    def _abandoned_login(self, data: dict[str, Any]) -> Session | None:
        """Returns the stored session if this request has removed or replaced its user."""
        session = self._loaded_session
        if session is None or session.id != self.session_key or not session.roots.subject:
            return None
        return session if _owners.find(data) != session.roots.subject else None

    def _discard_needless_key(self, data: dict[str, Any]) -> None:
        """Undoes a change of the session key if the old cookie is reserved and nobody logged in.

        A cookie is reserved while its session is suspended, and just after a login has replaced it.
        `cycle_key` can't make this decision, because Django's `login` calls it before storing the
        user.
        """
        cookie = self._missing_key
        key = self.session_key
        if not cookie or not key or self._is_guest or SESSION_KEY in data or usual_users(data):
            return
        if not self._keeps_cookie(cookie):
            return
        guest = self._sessions.guest
        has_changes = self._encode(data) != (guest.parts if guest else {})
        # Normally, return to the old cookie. But keep the new key if a login has replaced the old
        # cookie and this request stores new values. An attacker could have planted the old cookie
        # in this browser, and could read the values that are stored under it.
        if not (has_changes and run(self._sessions.has_ended(cookie))):
            run(self._sessions.end(key))
            self._session_key = cookie
            self._loaded_session = None

    def _keeps_cookie(self, key: str) -> bool:
        return not self._is_logged_out and run(self._sessions.is_reserved(key))

    def _write(self, key: str, data: dict[str, Any], must_create: bool) -> None:
        parts = self._encode(data)
        age = max(1, self.get_expiry_age())
        if must_create:
            created = run(self._sessions.create(parts, key, age))
            if isinstance(created, Refusal):
                if created.code in (RefusalCode.REVOKED, RefusalCode.SUSPENDED):
                    raise SessionInterrupted("the user is logged out or suspended")
                raise CreateError from Refused(created)
            self._loaded_session = created
            return

        session = self._loaded_session
        if session is None or session.id != key:
            session = run(self._sessions.read(key))
        if session is not None:
            session = run(self._sessions.change(session, parts, age))
        if session is None:
            if self._is_logged_out:
                # The user is logging out, but the session is not readable. It may only have been
                # suspended, or moved to a new key, since the request read it. So delete it
                # explicitly.
                self.delete(key)
            raise UpdateError
        self._loaded_session = session

        # Copy other requests' changes into this request's data. Otherwise, a second `save` in this
        # request would undo them.
        stored_parts = self._loaded_session.parts
        for name in [name for name in data if name not in stored_parts]:
            del data[name]

        changed = {name: text for name, text in stored_parts.items() if parts.get(name) != text}
        data.update(self._sessions.decode(changed))

    def delete(self, session_key: str | None = None) -> None:
        """Ends a session."""
        key = (self.session_key or self._missing_key) if session_key is None else session_key
        if key is None:
            return
        if (previous := _previous_session(key)) is not None:
            # Migrate the session before deleting it. The migration writes a marker, which stops a
            # concurrent request from migrating the session again after this logout.
            self._move_in(key, previous)
            previous.delete(key)
        run(self._sessions.log_out(key))
        self._sessions.lineage = ()
        if session_key is None and self._is_logged_out:
            self._missing_key = self._missing_key or key

    @classmethod
    def clear_expired(cls) -> None:
        """Does nothing, because the cluster removes expired sessions."""


def _previous_session(key: str) -> SessionBase | None:
    """Returns a session from the engine that the setting `JETON_PREVIOUS_ENGINE` names.

    Returns None if that setting is missing.
    """
    engine = getattr(settings, "JETON_PREVIOUS_ENGINE", None)
    if not engine:
        return None
    if engine in (__name__, "django.contrib.sessions.backends.signed_cookies"):
        raise ImproperlyConfigured(
            f"JETON_PREVIOUS_ENGINE is {engine!r}, from which no session can be moved. "
            "Name another engine that stores sessions on the server, or remove the setting"
        )
    session: SessionBase = import_module(engine).SessionStore(key)
    return session


@receiver(user_logged_in)
def _restart_after_own_logout(request: HttpRequest | None = None, **_: object) -> None:
    """Starts a new session if a request logs its user out everywhere, and then logs them in.

    Django's `login` would keep the revoked session, unless the user's password has changed.
    """
    session = getattr(request, "session", None)
    if not isinstance(session, SessionStore) or session.session_key is None:
        return
    if session._sessions.may_have_revoked(session.get(SESSION_KEY, ""), session._loaded_session):
        session.delete()
        session.create()
