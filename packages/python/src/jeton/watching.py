"""Streams revocations in order and without gaps, failing over between nodes.

The watcher loads a snapshot if it needs one, and then streams the events after the snapshot's
cursor (`Place`). If the stream breaks or falls silent, the watcher connects to another node, and
resumes from the cursor of the last event.

The watcher sends heartbeats while the stream is open. The protocol calls them probes, and their
responses echoes. A response proves that the node has applied everything committed before the
heartbeat was sent. Staleness is measured from that moment on the local monotonic clock, so neither
a partitioned node nor a paused watcher can appear fresh.
"""

from __future__ import annotations

import random
from collections import deque
from dataclasses import dataclass, replace
from datetime import datetime
from time import monotonic
from typing import TYPE_CHECKING

from jeton._clock import uptime
from jeton._transport.failure import CallError, CallFailed, NotSent, TimedOut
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
_BACKOFF_INITIAL = 0.05
_BACKOFF_MAX = 3.0
_SNAPSHOT_TIMEOUT = 60.0
_PENDING_HEARTBEATS_MAX = 32
_PERMANENT_FAILURES = ("TENANT_UNKNOWN", "INVALID_REQUEST")
"""Failure reasons for which a failover cannot help, because every node would report them."""
_NO_CLUSTER = bytes(16)
"""The placeholder cluster ID that marks the cursor of an event within a snapshot.

A watch that resumes from such a cursor loads a new snapshot.
"""


@dataclass(frozen=True, slots=True)
class Place:
    """A cursor into a cluster's revocation feed, valid on every node for 24 hours."""

    cluster: bytes
    """The cluster's ID."""
    position: int
    """The log position."""
    unix_ms: int
    """The cluster's time at that position, in Unix milliseconds."""

    @classmethod
    def of(cls, it: m.FeedPosition | None) -> Place:
        """Converts a protobuf message from the cluster."""
        if it is None or len(it.cluster_id) != 16:
            raise WireError("a place is missing")
        return cls(it.cluster_id, it.position, it.at_unix_ms)

    def message(self) -> m.FeedPosition:
        """Converts this value to its protobuf message."""
        return m.FeedPosition(
            cluster_id=self.cluster, position=self.position, at_unix_ms=self.unix_ms
        )


@dataclass(frozen=True, slots=True)
class Change:
    """One revocation, suspension or resumption. Fields that do not apply are empty."""

    kind: str
    """The type of change.

    One of `family_revoked`, `session_ended`, `cutoff`, `reauthentication`, `access_token_revoked`,
    `suspended` and `resumed`. A cutoff revokes everything that began before the cutoff and matches
    all non-empty fields of this change.
    """
    subject: str = ""
    """The user's ID."""
    client: str = ""
    """The OAuth client's ID."""
    device: str = ""
    """The device ID, or empty."""
    session: str = ""
    """The session ID."""
    family: bytes = b""
    """The family's 16-byte ID."""
    jti: str = ""
    """The ID of a revoked access token."""
    cause: Cause = Cause.UNSPECIFIED
    """The kind of revocation."""
    except_families: tuple[bytes, ...] = ()
    """The families that are exempt from a cutoff."""
    except_sessions: tuple[str, ...] = ()
    """The sessions that are exempt from a cutoff."""


@dataclass(frozen=True, slots=True)
class Event:
    """The changes that one write made."""

    place: Place
    """The cursor for resuming after this event.

    Resuming from an event within a snapshot loads a new snapshot. Use `Snapshot.place` instead.
    """
    until: datetime | None
    """When the last access token affected by this event expires, or None if there is no limit."""
    changes: tuple[Change, ...]
    """The revocations, suspensions and resumptions."""

    @property
    def position(self) -> int:
        """The event's log position."""
        return self.place.position

    @property
    def at(self) -> datetime:
        """The event's time, by the cluster's clock."""
        return instant(self.place.unix_ms)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """All current revocations. A snapshot replaces everything received before it."""

    place: Place
    """The cursor from which a watch can resume."""
    events: tuple[Event, ...]
    """The events, in the order in which they must be applied."""


@dataclass(frozen=True, slots=True)
class Fresh:
    """Confirms that the watcher has received all events committed before the time `sent`."""

    place: Place
    """The cursor from which a watch can resume."""
    sent: float
    """When the watcher sent the heartbeat that the node acknowledged, on the `uptime` clock."""


Notice = Snapshot | Event | Fresh


@dataclass(frozen=True, slots=True)
class _HeartbeatResponse:
    """A node's response to a heartbeat. It reports where the retained revocation history starts."""

    place: Place
    sent: float
    """When the heartbeat was sent, on the `uptime` clock."""
    message: m.WatchEcho

    @property
    def is_incomplete(self) -> bool:
        """Whether the feed still lacks revocation events that a background sweep is writing."""
        return self.message.incomplete

    def covers(self, claims: Claims) -> bool:
        """Returns whether an access token was issued within the retained revocation history."""
        echo = self.message
        if claims.issued_at is None:
            return claims.position is None or claims.position >= echo.horizon_position
        # If the token was issued before this cluster was formed, its log position belongs to
        # another cluster, and cannot be compared with this cluster's positions.
        formed_unix_ms = 0 if claims.position is None else echo.formed_unix_ms
        return unix_ms(claims.issued_at) >= max(echo.horizon_unix_ms, formed_unix_ms)


def _parse_change(message: m.RevocationChange) -> Change:
    if message.family_revoked is not None:
        family = message.family_revoked
        return Change("family_revoked", family=family.family_id, cause=family.cause)
    if message.session_ended is not None:
        return Change("session_ended", session=message.session_ended, cause=Cause.SESSION)
    if message.cutoff is not None:
        cut = message.cutoff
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

    if message.reauthentication_of is not None:
        subject = message.reauthentication_of
        return Change("reauthentication", subject=subject, cause=Cause.REAUTHENTICATION)
    if message.access_token_revoked is not None:
        token = message.access_token_revoked
        return Change(
            "access_token_revoked", client=token.client, jti=token.jti, cause=Cause.ACCESS_TOKEN
        )

    root = message.suspended or message.resumed
    if root is None or not (root.subject or root.client or root.family_id or root.whole_tenant):
        # An unknown change may be a new kind of revocation, so skipping it would be unsafe.
        raise WireError("the node sent a change that this client doesn't know: upgrade it")

    return Change(
        "suspended" if message.suspended else "resumed",
        subject=root.subject or "",
        client=root.client or "",
        family=root.family_id or b"",
        cause=Cause.SUSPENSION,
    )


def _parse_event(message: m.RevocationEvent, in_snapshot: bool = False) -> Event:
    # A snapshot's events are not ordered by position, so resuming from one of them could skip
    # revocations. Give these events a special cursor: a watch that resumes from it loads a new
    # snapshot.
    place = (
        replace(Place.of(message.at), cluster=_NO_CLUSTER) if in_snapshot else Place.of(message.at)
    )
    return Event(
        place, maybe_instant(message.until_unix_ms), tuple(map(_parse_change, message.changes))
    )


class _WatchStream:
    """An open watch stream and its unacknowledged heartbeats."""

    def __init__(self, link: Link, call: Call) -> None:
        self.link = link
        self.call = call
        self.sent: deque[tuple[int, float]] = deque()
        self.nonce = 0
        self.next_heartbeat_at = self.received_at = monotonic()

    def probe(self, every: float) -> None:
        now = monotonic()
        self.next_heartbeat_at = now + every
        if len(self.sent) < _PENDING_HEARTBEATS_MAX:
            self.nonce += 1
            self.sent.append((self.nonce, uptime()))
            self.call.send(m.WatchRequest(probe=m.WatchProbe(nonce=self.nonce)).encode())

    def acknowledge_heartbeat(self, nonce: int) -> float | None:
        """Returns when the heartbeat with this nonce was sent, and discards earlier heartbeats."""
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
        self._open: _WatchStream | None = None
        if not isinstance(begin, Place | None):
            raise mistyped("begin", begin, "a jeton.Place")

        self._tenant = tenant
        self._snapshot = snapshot or (begin is not None and begin.cluster == _NO_CLUSTER)
        self._heartbeat_interval = probe_every
        self._silence_timeout = silence
        self._next = random.randrange(len(tenant._core.settings.addresses))
        self._address: Address | None = None
        self._is_closed = False
        self._failovers = 0
        """The number of failovers since the last message."""
        self._backoff_until = 0.0
        self._backoff_signal: Signal | None = None
        self.place = begin
        """The cursor to pass to `Tenant.watch` to resume, or None before the watch starts."""
        self.why_left = ""
        """The reason for the latest failover, or empty."""

    def __del__(self) -> None:
        # The watcher was garbage-collected. If `close` was never called, drop the connection here,
        # because the event loop would keep it open forever.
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
        """Returns the next snapshot, event or freshness notice, or None after `close`.

        Fails over between nodes with jittered exponential backoff, and respects their retry delays.
        Raises `Error` if the tenant is unknown or the credentials are rejected. The next call
        retries.
        """
        while isinstance(notice := await self._receive(), _HeartbeatResponse):
            if not notice.is_incomplete:
                return Fresh(notice.place, notice.sent)
        return notice

    async def _receive(self) -> Snapshot | Event | _HeartbeatResponse | None:
        """Returns the next snapshot, event or heartbeat response, or None after `close`."""
        self._tenant._core.notice_fork()
        while not self._is_closed:
            try:
                notice = await (self._reopen() if self._open is None else self._listen(self._open))
                if notice is not None:
                    return notice
            except CallFailed as error:
                failure = error.failure
                is_new_connection = self._open is None
                if failure.reason == "NOT_FOUND":
                    failure.reason = "TENANT_UNKNOWN"
                # The watch's cursor is older than 24 hours, or belongs to another cluster. The
                # watch can't resume from it, so load a snapshot.
                if failure.reason in ("COMPACTED", "WRONG_CLUSTER"):
                    self._snapshot = True
                self._fail_over(str(error), failure.retry_after or 0.0)
                # Raise the error only if the connection was just opened. An older connection may
                # have used an API key that has since been replaced, so reconnecting may help.
                if is_new_connection and (
                    failure.is_denial or failure.reason in _PERMANENT_FAILURES
                ):
                    raise failure.error() from None
            except (CallError, WireError) as error:
                self._fail_over(str(error))
        return None

    def close(self) -> None:
        """Stops the watch, and closes its connection."""
        self._is_closed = True
        if self._open is not None:
            self._open.link.close()
        if self._backoff_signal is not None:
            self._backoff_signal.set()

    def _fail_over(self, reason: str, at_least: float = 0.0) -> None:
        self.why_left = reason
        if not self._is_closed and self._address is not None:
            self._tenant._core.state.router.report(self._address, reason)
        if self._open is not None:
            self._open.link.close()
            self._open = None
        bound = min(_BACKOFF_INITIAL * (1 << min(self._failovers, 16)), _BACKOFF_MAX)
        self._failovers += 1
        self._backoff_until = monotonic() + at_least + random.uniform(0, bound)

    async def _reopen(self) -> Snapshot | None:
        """Connects to the next node after the backoff. Returns a snapshot if one was needed."""
        core = self._tenant._core
        self._backoff_signal = core.runtime.signal()

        # `_backoff_signal` must exist before this check of `_is_closed`. A concurrent `close` then
        # either has set `_is_closed` already, or interrupts the backoff through the signal.
        if self._is_closed or await self._backoff_signal.wait(
            max(0.0, self._backoff_until - monotonic())
        ):
            return None

        addresses = core.state.router.hints.addresses
        current = core.state.router.address

        # Prefer the client's current node, unless the watch has just failed there.
        if self._failovers <= 1 and current and current in addresses and current != self._address:
            self._next = addresses.index(current)

        self._address = addresses[self._next % len(addresses)]
        self._next += 1
        deadline = monotonic() + core.settings.connect_timeout
        link = await core.runtime.connect(self._address, core.settings, deadline, pipeline=False)

        # Leave `self.place` unchanged until the snapshot can be returned. Otherwise, a caller that
        # is cancelled in between would resume after a snapshot that it never received.
        notice = None
        begin = self.place
        try:
            await core.state.router.discover_members(link, deadline)
            if self._snapshot:
                notice = await self._take_snapshot(link)
                begin = notice.place
            self._open = await self._start(link, begin)
        except (CallError, WireError) as error:
            link.close()
            if notice is None:
                raise
            # The watch stream failed to start, but the snapshot is complete, so return the
            # snapshot. The next call starts the stream on another node.
            self.place = notice.place
            self.why_left = str(error)
        except BaseException:
            link.close()
            raise

        self._snapshot = False
        if self._is_closed and self._open is not None:
            self._open.link.close()
        return notice

    async def _take_snapshot(self, link: Link) -> Snapshot:
        deadline = monotonic() + _SNAPSHOT_TIMEOUT
        request = m.SnapshotRevocationsRequest(tenant=self._tenant.name)
        call = Call(link, _SNAPSHOT, request.encode(), _SNAPSHOT_TIMEOUT)
        events: list[Event] = []
        while (data := await call.next(deadline)) is not None:
            part = m.SnapshotRevocationsResponse.decode(data)
            events += (_parse_event(event, in_snapshot=True) for event in part.events)
            if part.complete_at is not None:
                return Snapshot(Place.of(part.complete_at), tuple(events))
        raise NotSent("the snapshot was cut off")

    async def _start(self, link: Link, begin: Place | None) -> _WatchStream:
        place = None if begin is None else begin.message()
        start = m.WatchStart(tenant=self._tenant.name, from_=place)
        call = Call(link, _WATCH, m.WatchRequest(start=start).encode())
        data = await call.next(monotonic() + self._silence_timeout)
        response = m.WatchResponse.decode(data or b"")
        self.place = Place.of(response.started)
        return _WatchStream(link, call)

    async def _listen(self, stream: _WatchStream) -> Event | _HeartbeatResponse | None:
        """Waits for the next message, and sends a heartbeat once per heartbeat interval."""
        if monotonic() >= stream.next_heartbeat_at:
            stream.probe(self._heartbeat_interval)
        silent_at = stream.received_at + self._silence_timeout
        try:
            data = await stream.call.next(min(silent_at, stream.next_heartbeat_at))
        except TimedOut:
            if stream.link.broken:
                raise NotSent(stream.link.broken) from None
            if monotonic() < silent_at:
                return None
            raise NotSent(f"it sent nothing for {self._silence_timeout} s") from None

        if data is None:
            raise NotSent("it ended the stream")
        response = m.WatchResponse.decode(data)
        stream.received_at = monotonic()
        notice: Event | _HeartbeatResponse | None = None
        if response.event is not None:
            notice = _parse_event(response.event)
            self.place = notice.place
        elif (echo := response.echo) is not None:
            self.place = Place.of(echo.at)
            if (sent := stream.acknowledge_heartbeat(echo.nonce)) is not None:
                notice = _HeartbeatResponse(self.place, sent, echo)
        else:
            raise WireError("the node sent a message that this client doesn't know: upgrade it")

        self._failovers = 0
        return notice
