"""Sessions for Django, shared by all processes.

```python
# settings.py
SESSION_ENGINE = "jeton.django"
JETON_SESSIONS = Client("127.0.0.1:7401").tenant("default").strict()
```

Sessions end with `logout`, and with `tenant.log_out(subject)`, where the subject is the user's
primary key. A request that began before can't bring them back: Django answers it with 400.
"""

from __future__ import annotations

from typing import Any

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib.auth import SESSION_KEY
from django.contrib.sessions.backends.base import CreateError, SessionBase, UpdateError
from django.contrib.sessions.exceptions import SessionInterrupted

from jeton._transport.blocking import run
from jeton._web_sessions import Session, Sessions, named
from jeton.model import Refused


class SessionStore(SessionBase):
    """Django's session backend, on the tenant in `settings.JETON_SESSIONS`."""

    def __init__(self, session_key: str | None = None) -> None:
        super().__init__(session_key)
        self._sessions = Sessions(settings.JETON_SESSIONS._it)
        self._read: Session | None = None
        """The session as it was when this request has read it."""
        self._missed: str | None = None
        """The key under which this request has found nothing. A suspension may hide its session."""

    def load(self) -> dict[str, Any]:
        """What a session holds."""
        key = self.session_key
        self._read = run(self._sessions.read(key)) if key else None
        if self._read is None:
            self._missed, self._session_key = key, None
            return {}
        json = self.serializer()
        return {name: json.loads(it.encode("latin-1")) for name, it in self._read.parts.items()}

    def exists(self, session_key: str) -> bool:
        """Whether there is such a session."""
        return run(self._sessions.read(session_key)) is not None

    def create(self) -> None:
        """A new session, with a new key."""
        self._session_key = self._get_new_session_key()  # type: ignore[attr-defined]
        self.save(must_create=True)
        self.modified = True

    def cycle_key(self) -> None:
        """Continues under a new key. A session that was logged out meanwhile stays so."""
        data = self._get_session()  # type: ignore[attr-defined]
        key, user = self.session_key, "" if self._read is None else self._read.user
        self.create()
        self._session_cache = data
        if key and not run(self._sessions.replace(key, user)) and user:
            self.delete()
            raise SessionInterrupted("the session has ended meanwhile")

    async def acycle_key(self) -> None:
        """As `cycle_key`."""
        await sync_to_async(self.cycle_key)()

    def save(self, must_create: bool = False) -> None:
        """Keeps what was changed. Raises `UpdateError` if the session has ended meanwhile."""
        key = self.session_key
        if key is None:
            return self.create()
        data = self._get_session(no_load=must_create)  # type: ignore[attr-defined]
        json = self.serializer()
        parts = {name: json.dumps(value).decode("latin-1") for name, value in data.items()}
        user, age = named(data.get(SESSION_KEY)), max(1, self.get_expiry_age())
        if must_create:
            try:
                self._read = run(self._sessions.create(parts, user, key, age))
            except Refused as error:
                raise CreateError from error
            return
        if self._read is None or self._read.id != key:
            self._read = run(self._sessions.read(key))
        if self._read is not None:
            self._read = run(self._sessions.change(self._read, parts, user, age))
        if self._read is None:
            raise UpdateError
        # Else the next save of this request would undo what others have changed.
        now = self._read.parts
        for name in [name for name in data if name not in now]:
            del data[name]
        changed = {name: text for name, text in now.items() if parts.get(name) != text}
        data.update({name: json.loads(it.encode("latin-1")) for name, it in changed.items()})

    def delete(self, session_key: str | None = None) -> None:
        """Ends a session."""
        key = (self.session_key or self._missed) if session_key is None else session_key
        if key is not None:
            run(self._sessions.end(key))

    @classmethod
    def clear_expired(cls) -> None:
        """The cluster does that by itself."""
