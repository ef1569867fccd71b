"""Stores the received events in SQLite.

If the receiver crashes before a commit, nothing is stored, and the transmitter resends the events.
If it crashes between the commit and the acknowledgement, the resent events are deduplicated by
their `jti`.
"""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from dataclasses import astuple
from pathlib import Path

from .tokens import (
    ACCOUNT_DISABLED,
    ACCOUNT_ENABLED,
    SESSION_REVOKED,
    STREAM_UPDATED,
    Event,
    Subject,
)

KEPT_S = 30 * 24 * 60 * 60
"""No access token lives for longer."""
FOR_EVER = 2**62

SCHEMA = """
PRAGMA journal_mode = WAL;
CREATE TABLE IF NOT EXISTS stream (id TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS heard (jti TEXT PRIMARY KEY, at INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS ended (
    user TEXT, session TEXT, application TEXT, device TEXT, token TEXT, -- '' is any
    is_account INTEGER,       -- 1: an account, which may come back
    until INTEGER NOT NULL,   -- what was issued later is not hit
    jti TEXT NOT NULL,        -- who says so
    PRIMARY KEY (user, session, application, device, token, is_account)
);
"""


class Store:
    """The event store. It is thread-safe, because each operation opens its own connection."""

    def __init__(self, path: Path) -> None:
        self._path = path
        with closing(sqlite3.connect(path)) as db:
            db.executescript(SCHEMA)

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        """Opens a transaction that commits on success and rolls back on an exception."""
        with closing(sqlite3.connect(self._path)) as db, db:
            yield db

    def apply(self, events: Iterable[Event]) -> list[Event]:
        """Stores the events. Returns the new events, ordered by `jti`."""
        new = []
        with self._transaction() as db:
            for event in sorted(events, key=lambda event: event.jti):
                received = (event.jti, event.at)
                if db.execute("INSERT OR IGNORE INTO heard VALUES (?, ?)", received).rowcount:
                    _apply(db, event)
                    new.append(event)
            if new:
                old = (new[-1].at - KEPT_S,)
                db.execute("DELETE FROM heard WHERE at < ?", old)
                db.execute("DELETE FROM ended WHERE until < ? AND NOT is_account", old)
        return new

    def is_active(self, subject: Subject, issued_at: int) -> bool:
        """Returns True unless an event revokes the subject's token issued at `issued_at`."""
        with self._transaction() as db:
            hit = db.execute(
                """SELECT 1 FROM ended WHERE user IN ('', ?) AND session IN ('', ?)
                   AND application IN ('', ?) AND device IN ('', ?) AND token IN ('', ?)
                   AND until >= ? LIMIT 1""",
                (*astuple(subject), issued_at),
            )
            return hit.fetchone() is None

    def stream(self) -> str | None:
        """Returns the ID of the stream that delivered the stored events, if any."""
        with self._transaction() as db:
            found = db.execute("SELECT id FROM stream").fetchone()
            return found and str(found[0])

    def set_stream(self, stream: str, now: int) -> None:
        """Switches to a stream. Events since the previous stream ended are never delivered."""
        with self._transaction() as db:
            if db.execute("DELETE FROM stream").rowcount:
                _end(db, Subject(), now, "")
            db.execute("INSERT INTO stream VALUES (?)", (stream,))


def _apply(db: sqlite3.Connection, event: Event) -> None:
    if event.kind == STREAM_UPDATED:
        if event.details.get("status") == "enabled":
            # Events may have been lost, so treat all older tokens as revoked.
            _end(db, Subject(), event.at, event.jti)
    elif event.subject is None:
        return
    elif event.kind == SESSION_REVOKED:
        _end(db, event.subject, event.at, event.jti)
    elif event.kind in (ACCOUNT_DISABLED, ACCOUNT_ENABLED):
        until = FOR_EVER if event.kind == ACCOUNT_DISABLED else -1
        _end(db, event.subject, until, event.jti, is_account=True)


def _end(
    db: sqlite3.Connection, subject: Subject, until: int, jti: str, is_account: bool = False
) -> None:
    """Records a revocation. For an account, the latest event wins, in any delivery order."""
    db.execute(
        """INSERT INTO ended VALUES (?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE
           SET until = iif(is_account, excluded.until, max(until, excluded.until)),
               jti = max(jti, excluded.jti)
           WHERE excluded.jti > jti OR NOT is_account""",
        (*astuple(subject), is_account, until, jti),
    )
