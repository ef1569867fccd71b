"""Watching revocations: at one node after the other, without a gap and in order.

```text
 snapshot ─▶ watch from its place ─▶ events …, echoes …  ─▶ (broken, silent) ─▶ another node,
                  ▲──────────────────────── from the place of the last event ──────────────┘
```

Probes leave as long as the stream is open. An echo proves that the node had applied everything
that was committed when the probe left: so the watcher's freshness is its own monotonic time since
then, and a node that is cut off, or a watcher that was paused, can't look fresh.
"""

from __future__ import annotations

import random
from collections import deque
from dataclasses import dataclass, replace
from datetime import datetime
from time import monotonic
from typing import TYPE_CHECKING

from jeton._clock import uptime
from jeton._transport.failure import CallError, Failed, NotSent, TimedOut
from jeton._transport.link import Call, Link
from jeton._transport.runtime import Signal
from jeton._transport.settings import Address
from jeton._wire import messages as m
from jeton._wire.codec import WireError
from jeton.errors import mistyped
from jeton.model import Cause, Claims, instant, maybe_instant, unix_ms

if TYPE_CHECKING:
    from jeton.tenant import Tenant

_WATCH = "/jeton.v1.WatchService/Watch"
_SNAPSHOT = "/jeton.v1.WatchService/SnapshotRevocations"
_PAUSE_FIRST = 0.05
_PAUSE_MAX = 3.0
_SNAPSHOT_TIME = 60.0
_PROBES_MAX = 32
_HOPELESS = ("TENANT_UNKNOWN", "INVALID_REQUEST")
"""Failures that every node would report."""
_NO_CLUSTER = bytes(16)
"""The cluster of a place within a snapshot. A watch that begins there takes a new snapshot."""


@dataclass(frozen=True, slots=True)
class Place:
    """A place in a cluster's feed of revocations: good on every node for 24 hours."""

    cluster: bytes
    position: int
    unix_ms: int

    @classmethod
    def of(cls, it: m.FeedPosition | None) -> Place:
        """Reads the cluster's message."""
        if it is None or len(it.cluster_id) != 16:
            raise WireError("a place is missing")
        return cls(it.cluster_id, it.position, it.at_unix_ms)

    def message(self) -> m.FeedPosition:
        """As the cluster takes it."""
        return m.FeedPosition(
            cluster_id=self.cluster, position=self.position, at_unix_ms=self.unix_ms
        )


@dataclass(frozen=True, slots=True)
class Change:
    """A change to what is in force. What is empty was not named."""

    kind: str
    """`family_revoked`, `session_ended`, `cutoff`, `reauthentication`, `access_token_revoked`,
    `suspended` or `resumed`. A cutoff revokes all that matches everything named and is older."""
    subject: str = ""
    client: str = ""
    device: str = ""
    session: str = ""
    family: bytes = b""
    jti: str = ""
    cause: Cause = Cause.UNSPECIFIED
    except_families: tuple[bytes, ...] = ()
    """What a cutoff leaves alone."""
    except_sessions: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Event:
    """What one command revoked, suspended or resumed."""

    place: Place
    """To resume from, once this was received. For an event within a `Snapshot`, the watch then
    begins with a new snapshot: to continue after the snapshot, use `Snapshot.place`."""
    until: datetime | None
    """From then on all access tokens that it could affect have expired. None: never."""
    changes: tuple[Change, ...]

    @property
    def position(self) -> int:
        """Where it stands in the order of everything."""
        return self.place.position

    @property
    def at(self) -> datetime:
        """When it happened, by the cluster's clock."""
        return instant(self.place.unix_ms)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """All that is in force at a place. It replaces everything received before."""

    place: Place
    events: tuple[Event, ...]
    """In the order in which they must be taken in."""


@dataclass(frozen=True, slots=True)
class Fresh:
    """Everything that was committed when a probe left has been received."""

    place: Place
    sent: float
    """When the probe left, by `uptime`."""


Notice = Snapshot | Event | Fresh


@dataclass(frozen=True, slots=True)
class _Echo:
    """A node's response to a probe, with the limits of what its feed can decide."""

    place: Place
    sent: float
    """When the probe left, by `uptime`."""
    message: m.WatchEcho

    @property
    def is_incomplete(self) -> bool:
        """Whether a revocation is in force whose events a sweep has yet to write."""
        return self.message.incomplete

    def covers(self, claims: Claims) -> bool:
        """Whether an access token is young enough for the feed to have all its revocations."""
        echo = self.message
        if claims.issued_at is None:
            return claims.position is None or claims.position >= echo.horizon_position
        # A position from before the forming belongs to another cluster.
        formed_unix_ms = 0 if claims.position is None else echo.formed_unix_ms
        return unix_ms(claims.issued_at) >= max(echo.horizon_unix_ms, formed_unix_ms)


def _change(it: m.RevocationChange) -> Change:
    if it.family_revoked is not None:
        family = it.family_revoked
        return Change("family_revoked", family=family.family_id, cause=family.cause)
    if it.session_ended is not None:
        return Change("session_ended", session=it.session_ended, cause=Cause.SESSION)
    if it.cutoff is not None:
        cut = it.cutoff
        return Change(
            "cutoff",
            subject=cut.subject,
            client=cut.client,
            device=cut.device,
            session=cut.session,
            cause=Cause.CUTOFF,
            except_families=tuple(cut.except_family_ids),
            except_sessions=tuple(cut.except_sessions),
        )
    if it.reauthentication_of is not None:
        subject = it.reauthentication_of
        return Change("reauthentication", subject=subject, cause=Cause.REAUTHENTICATION)
    if it.access_token_revoked is not None:
        token = it.access_token_revoked
        return Change(
            "access_token_revoked", client=token.client, jti=token.jti, cause=Cause.ACCESS_TOKEN
        )
    root = it.suspended or it.resumed
    if root is None or not (root.subject or root.client or root.family_id or root.whole_tenant):
        # It may be a revocation of a kind that this release doesn't know: not to be passed over.
        raise WireError("the node sent a change that this client doesn't know: upgrade it")
    return Change(
        "suspended" if it.suspended else "resumed",
        subject=root.subject or "",
        client=root.client or "",
        family=root.family_id or b"",
        cause=Cause.SUSPENSION,
    )


def _event(it: m.RevocationEvent, in_snapshot: bool = False) -> Event:
    # A snapshot is not ordered by position, so the feed after this event lacks some of the rest.
    place = replace(Place.of(it.at), cluster=_NO_CLUSTER) if in_snapshot else Place.of(it.at)
    return Event(place, maybe_instant(it.until_unix_ms), tuple(map(_change, it.changes)))


class _Open:
    """An open stream."""

    def __init__(self, link: Link, call: Call) -> None:
        self.link = link
        self.call = call
        self.sent: deque[tuple[int, float]] = deque()
        self.nonce = 0
        self.probe_at = self.received_at = monotonic()

    def probe(self, every: float) -> None:
        now = monotonic()
        self.probe_at = now + every
        if len(self.sent) < _PROBES_MAX:
            self.nonce += 1
            self.sent.append((self.nonce, uptime()))
            self.call.send(m.WatchRequest(probe=m.WatchProbe(nonce=self.nonce)).encode())

    def echoed(self, nonce: int) -> float | None:
        """When the probe left; those before it need no echo any more."""
        while self.sent and self.sent[0][0] <= nonce:
            known, at = self.sent.popleft()
            if known == nonce:
                return at
        return None


class Watcher:
    """Receives every revocation of a tenant once, in order. See `Tenant.watch`."""

    def __init__(
        self,
        tenant: Tenant,
        begin: Place | None,
        snapshot: bool,
        probe_every: float,
        silence: float,
    ) -> None:
        self._open: _Open | None = None
        if not isinstance(begin, Place | None):
            raise mistyped("begin", begin, "a jeton.Place")
        self._tenant = tenant
        self._snapshot = snapshot or (begin is not None and begin.cluster == _NO_CLUSTER)
        self._probe_every = probe_every
        self._silence = silence
        self._next = random.randrange(len(tenant._core.settings.addresses))
        self._address: Address | None = None
        self._is_closed = False
        self._left = 0
        """How many nodes were left since the last message."""
        self._pause_until = 0.0
        self._pausing: Signal | None = None
        self.place = begin
        """Where it is: to begin there another time."""
        self.why_left = ""
        """Why the last node was left, if one was."""

    def __del__(self) -> None:
        # A loop over it was left without `close`. Event loops would keep the connection.
        if self._open is not None and not self._open.link.broken:
            self._open.link.abandon()

    def __aiter__(self) -> Watcher:
        return self

    async def __anext__(self) -> Snapshot | Event:
        while (notice := await self.next()) is not None:
            if not isinstance(notice, Fresh):
                return notice
        raise StopAsyncIteration

    async def next(self) -> Notice | None:
        """What comes next; `None` once it was closed.

        While no node can be watched it tries one after the other. Pauses between them are random
        below a bound that doubles, and no shorter than a node has asked for. Raises an `Error` if
        the tenant is unknown or this client is rejected; the next call tries again.
        """
        while isinstance(notice := await self._receive(), _Echo):
            if not notice.is_incomplete:
                return Fresh(notice.place, notice.sent)
        return notice

    async def _receive(self) -> Snapshot | Event | _Echo | None:
        """Like `next`, but returns every echo as it came, for views."""
        self._tenant._core.notice_fork()
        while not self._is_closed:
            try:
                notice = await (self._reopen() if self._open is None else self._listen(self._open))
                if notice is not None:
                    return notice
            except Failed as error:
                failure, is_new = error.failure, self._open is None
                if failure.reason == "NOT_FOUND":
                    failure.reason = "TENANT_UNKNOWN"
                # The place is older than 24 hours, or one of another cluster.
                if failure.reason in ("COMPACTED", "WRONG_CLUSTER"):
                    self._snapshot = True
                self._leave(str(error), failure.retry_after or 0.0)
                # Only a new connection proves that the newest key is rejected.
                if is_new and (failure.is_denial or failure.reason in _HOPELESS):
                    raise failure.error() from None
            except (CallError, WireError) as error:
                self._leave(str(error))
        return None

    def close(self) -> None:
        """Watches no more."""
        self._is_closed = True
        if self._open is not None:
            self._open.link.close()
        if self._pausing is not None:
            self._pausing.set()

    def _leave(self, why: str, at_least: float = 0.0) -> None:
        self.why_left = why
        if not self._is_closed and self._address is not None:
            self._tenant._core.state.router.report(self._address, why)
        if self._open is not None:
            self._open.link.close()
            self._open = None
        bound = min(_PAUSE_FIRST * (1 << min(self._left, 16)), _PAUSE_MAX)
        self._left += 1
        self._pause_until = monotonic() + at_least + random.uniform(0, bound)

    async def _reopen(self) -> Snapshot | None:
        """Tries the next endpoint or member, after the pause. Gives a snapshot, if one is due."""
        core = self._tenant._core
        self._pausing = core.runtime.signal()
        # Checked after the signal is there: if the watcher is closed now, either the signal is set
        # or this check sees it.
        if self._is_closed or await self._pausing.wait(max(0.0, self._pause_until - monotonic())):
            return None
        addresses, current = core.state.router.hints.addresses, core.state.router.address
        # The node that gets the client's calls comes first, unless it has just been left.
        if self._left <= 1 and current and current in addresses and current != self._address:
            self._next = addresses.index(current)
        self._address = addresses[self._next % len(addresses)]
        self._next += 1
        deadline = monotonic() + core.settings.connect_timeout
        link = await core.runtime.connect(self._address, core.settings, deadline, pipeline=False)
        # The place changes only with the answer: interrupted callers have received nothing.
        notice, begin = None, self.place
        try:
            await core.state.router.meet(link, deadline)
            if self._snapshot:
                notice = await self._take_snapshot(link)
                begin = notice.place
            self._open = await self._start(link, begin)
        except (CallError, WireError) as error:
            link.close()
            if notice is None:
                raise
            # What came is good: only the watch has to begin elsewhere.
            self.place, self.why_left = notice.place, str(error)
        except BaseException:
            link.close()
            raise
        self._snapshot = False
        if self._is_closed and self._open is not None:
            self._open.link.close()
        return notice

    async def _take_snapshot(self, link: Link) -> Snapshot:
        deadline = monotonic() + _SNAPSHOT_TIME
        request = m.SnapshotRevocationsRequest(tenant=self._tenant.name)
        call = Call(link, _SNAPSHOT, request.encode(), _SNAPSHOT_TIME)
        events: list[Event] = []
        while (data := await call.next(deadline)) is not None:
            part = m.SnapshotRevocationsResponse.decode(data)
            events += (_event(it, in_snapshot=True) for it in part.events)
            if part.complete_at is not None:
                return Snapshot(Place.of(part.complete_at), tuple(events))
        raise NotSent("the snapshot was cut off")

    async def _start(self, link: Link, begin: Place | None) -> _Open:
        place = None if begin is None else begin.message()
        start = m.WatchStart(tenant=self._tenant.name, from_=place)
        call = Call(link, _WATCH, m.WatchRequest(start=start).encode())
        data = await call.next(monotonic() + self._silence)
        response = m.WatchResponse.decode(data or b"")
        self.place = Place.of(response.started)
        return _Open(link, call)

    async def _listen(self, open: _Open) -> Event | _Echo | None:
        """Waits for the stream, and keeps probes leaving."""
        if monotonic() >= open.probe_at:
            open.probe(self._probe_every)
        silent_at = open.received_at + self._silence
        try:
            data = await open.call.next(min(silent_at, open.probe_at))
        except TimedOut:
            if open.link.broken:
                raise NotSent(open.link.broken) from None
            if monotonic() < silent_at:
                return None
            raise NotSent(f"it sent nothing for {self._silence} s") from None
        if data is None:
            raise NotSent("it ended the stream")
        response = m.WatchResponse.decode(data)
        open.received_at = monotonic()
        notice: Event | _Echo | None = None
        if response.event is not None:
            notice = _event(response.event)
            self.place = notice.place
        elif (echo := response.echo) is not None:
            self.place = Place.of(echo.at)
            if (sent := open.echoed(echo.nonce)) is not None:
                notice = _Echo(self.place, sent, echo)
        else:
            raise WireError("the node sent a message that this client doesn't know: upgrade it")
        self._left = 0
        return notice
