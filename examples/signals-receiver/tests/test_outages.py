"""Sessions end while a node and the receiver are killed: nothing is missed, or applied twice."""

import re
import sqlite3
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count
from pathlib import Path
from threading import Event
from typing import Any

import pytest
from system import Receiver, System, until

from signals_receiver.nodes import Nodes
from signals_receiver.store import Store
from signals_receiver.stream import Stream

RECEIVER_DIES = 4
"""So often while sessions end."""


@pytest.fixture
def system(tmp_path: Path) -> Iterator[System]:
    made = System(tmp_path)
    yield made
    made.stop()


def ended_in_store(system: System) -> list[str]:
    """Returns the sessions that Jeton has ended, in order."""
    sessions: list[dict[str, Any]] = []
    token = ""
    while True:
        asked = {"subject": "alice", "includeEnded": True, "pageToken": token}
        page = system.call("v1/SessionService/ListSessions", **asked)["page"]
        sessions += page["sessions"]
        token = page["nextPageToken"]
        if not token:
            break
    ended = [it for it in sessions if "dead" in it]
    ended.sort(key=lambda it: int(it["dead"]["revoked"]["position"]))
    return [it["session"] for it in ended]


def ended_at_receiver(receiver: Receiver) -> list[str]:
    """Returns the ended sessions in the order in which the receiver got their events."""
    with closing(sqlite3.connect(receiver.database)) as db:
        found = db.execute(
            """SELECT session FROM ended JOIN heard USING (jti)
               WHERE session != '' ORDER BY heard.rowid"""
        )
        return [session for (session,) in found]


@pytest.mark.parametrize("pushed", [False, True], ids=["poll", "push"])
def test_logouts_are_delivered_despite_crashes(system: System, pushed: bool) -> None:
    receiver = Receiver(system, "receiver", pushed)
    until(lambda: "listening" in receiver.log.read_text())
    enough = Event()

    def end_sessions() -> int:
        for number in count():
            session = f"session-{number}"
            system.call("v1/SessionService/CreateSession", session=session, subject="alice")
            if number % 3:
                system.call("v1/SessionService/EndSession", session=session)
                if enough.is_set():
                    return number
        raise AssertionError

    with ThreadPoolExecutor() as threads:
        ending = threads.submit(end_sessions)
        for number in range(RECEIVER_DIES):
            until(receiver.has_received)
            if number == RECEIVER_DIES // 2:
                system.kill_leader()
            receiver.kill()
            receiver.start()
        enough.set()
        last = ending.result()

    until(lambda: not receiver.is_active(sub="alice", sid=f"session-{last}"))
    ended = ended_in_store(system)
    assert len(ended) == sum(number % 3 != 0 for number in range(last + 1))
    assert ended_at_receiver(receiver) == ended
    assert receiver.is_active(sub="alice", sid="session-0")
    logged = re.findall(" received ([^ ]+)", receiver.log.read_text())
    assert len(logged) == len(set(logged)), "an event was applied twice"


def test_unacknowledged_events_are_resent_and_deduplicated(system: System, tmp_path: Path) -> None:
    store = Store(tmp_path / "receiver.sqlite")
    nodes = Nodes(list(system.nodes), None)
    stream = Stream(system.issuer, nodes, store, "receiver", None)
    poll = stream.open()["delivery"]["endpoint_url"]
    for session in ("first", "second"):
        system.call("v1/SessionService/CreateSession", session=session, subject="alice")
        system.call("v1/SessionService/EndSession", session=session)
    sent = nodes.call("POST", poll, {"maxEvents": 1})["sets"]
    assert len(sent) == 1
    stream.take(sent)

    # The receiver crashes here, and a new process takes over.
    receiver = Receiver(system, "receiver", pushed=False)
    until(lambda: not receiver.is_active(sid="second"))
    assert ended_at_receiver(receiver) == ["first", "second"]
    assert [jti for jti in sent if jti in receiver.log.read_text()] == []
