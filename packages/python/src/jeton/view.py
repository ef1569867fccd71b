"""An in-memory replica of a tenant's revocations, for checking access tokens without I/O.

A `Watcher` supplies a snapshot, and then every event. The view's staleness is the time since the
watcher sent the latest heartbeat that a node acknowledged. Where supported, that time includes
periods in which the machine was suspended. Beyond `max_staleness`, the view reports no token as
active, unless `on_stale` allows it. Known revocations always apply. The view accepts no token
before it has loaded. It also rejects a token that is older than the revocation history that the
cluster retains.
"""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Literal, NamedTuple, get_args

from jeton._clock import uptime
from jeton._operations.base import warn_once
from jeton._transport.runtime import Signal
from jeton.errors import DeadlineExceeded, Error, invalid, mistyped
from jeton.model import Access, Basis, Claims, Seconds, instant, unix_ms, unwrap
from jeton.watching import Change, Event, Snapshot, Watcher, _HeartbeatResponse

if TYPE_CHECKING:
    from jeton.tenant import Tenant

OnStale = Literal["deny", "ask", "allow"]
"""The policy for a stale view.

The values `deny` and `ask` behave alike: the method `check` denies every token, and the method
`check_or_ask` queries the cluster. With `allow`, the view uses old data, and may accept revoked
tokens. A view that has never loaded accepts no token.
"""

_TOKEN_TOO_OLD_WARNING = (
    "a view can't judge an access token that is older than the tenant's access_ttl_max, or than "
    "the cluster. If your tokens last longer, raise access_ttl_max"
)
_FORKED_MESSAGE = "this view was created before the process forked: create a new view here"
_PRUNE_INTERVAL = 60.0
_SKEW_MS = 5_000
"""The allowed clock skew, in milliseconds, for access tokens without a log position (`jpos`).

A bulk revocation (cutoff) also denies such a token if the token's `iat` is up to this long after
the revocation.
"""


class _RevocationEntry(NamedTuple):
    """A revocation that is in force."""

    position: int
    at: int
    until: datetime | None
    """When the last access token affected by this revocation expires, or None for no limit."""
    change: Change


class Marks:
    """Current revocations and suspensions, indexed by their criteria."""

    def __init__(self) -> None:
        self._revocations: dict[tuple[str | bytes, ...], _RevocationEntry] = {}
        self._cutoff_field_sets: set[tuple[bool, bool, bool, bool]] = set()
        """The combinations of criteria that occur in the known bulk revocations (cutoffs).

        Each tuple says whether a cutoff specifies a subject, a client, a device and a session. A
        token check looks up only these combinations, instead of all 16.
        """

    def __len__(self) -> int:
        return len(self._revocations)

    def take(self, event: Event) -> None:
        """Applies an event's changes."""
        for change in event.changes:
            key = self._key(change)
            known = self._revocations.get(key)
            if known is not None and known.position > event.position:
                continue
            if change.kind == "resumed":
                self._revocations.pop(key, None)
                continue

            # Keep the suspension of a subject, client or tenant until it is lifted. A family's
            # suspension can be dropped once its access tokens have expired, because a suspended
            # family issues no new tokens.
            lasts_until_resumed = change.kind == "suspended" and not change.family
            until = None if lasts_until_resumed else event.until
            self._revocations[key] = _RevocationEntry(
                event.position, event.place.unix_ms, until, change
            )

    def _key(self, change: Change) -> tuple[str | bytes, ...]:
        if change.kind == "cutoff":
            names = change.subject, change.client, change.device, change.session
            self._cutoff_field_sets.add(
                (bool(names[0]), bool(names[1]), bool(names[2]), bool(names[3]))
            )
            return ("cutoff", *names)
        if change.kind in ("suspended", "resumed"):
            return ("suspended", change.subject, change.client, change.family)
        if change.kind == "access_token_revoked":
            return (change.kind, change.jti, change.client)
        return (change.kind, change.family or change.session or change.subject)

    def forget(self, now: datetime) -> None:
        """Removes each revocation once all access tokens that it affects have expired."""
        for key, entry in list(self._revocations.items()):
            if entry.until is not None and entry.until <= now:
                del self._revocations[key]

    def judge(self, claims: Claims) -> Access | None:
        """Returns the denial for a revoked or suspended access token, and otherwise None.

        Applies the same rules as the cluster's `CheckAccess`. The first rule that matches decides.
        """
        find = self._revocations.get
        if entry := find(("access_token_revoked", claims.jti, claims.client)):
            return _denied(Basis.JTI, entry)

        # Look up three suspensions: of the whole tenant, of the token's subject, and of its client.
        # The tenant's suspension is stored with an empty subject and an empty client.
        roots = ("", ""), (claims.subject, ""), ("", claims.client)
        if suspended := [entry for root in roots if (entry := find(("suspended", *root, b"")))]:
            return _denied(Basis.SUSPENSION, *suspended)
        if entry := find(("session_ended", claims.session)):
            return _denied(Basis.SESSION, entry)

        family = claims.family
        if entry := find(("family_revoked", family)) or find(("suspended", "", "", family)):
            return _denied(Basis.FAMILY, entry)

        cutoffs = self._cutoffs(claims)
        if claims.position is not None:
            hits = [entry for entry in cutoffs if claims.position < entry.position]
            return _denied(Basis.POSITION, *hits) if hits else None

        # Treat a token without an issue time as older than every cutoff.
        issued_at = 0 if claims.issued_at is None else unix_ms(claims.issued_at)
        hits = [entry for entry in cutoffs if issued_at <= entry.at + _SKEW_MS]
        return _denied(Basis.IAT, *hits) if hits else None

    def _cutoffs(self, claims: Claims) -> list[_RevocationEntry]:
        """Returns the bulk revocations (cutoffs) that match a token's claims.

        The list has the newest cutoff for each combination of criteria. It also has the subject's
        reauthentication requirement, if there is one.
        """
        entry = self._revocations.get(("reauthentication", claims.subject))
        found = [] if entry is None else [entry]
        names = claims.subject, claims.client, claims.device, claims.session
        for mask in tuple(self._cutoff_field_sets):
            chosen = tuple(name if wanted else "" for name, wanted in zip(names, mask, strict=True))
            entry = self._revocations.get(("cutoff", *chosen))
            if entry is None or claims.family in entry.change.except_families:
                continue
            if claims.session not in entry.change.except_sessions:
                found.append(entry)
        return found


def _denied(basis: Basis, *marks: _RevocationEntry) -> Access:
    first = min(marks, key=lambda entry: entry.position)
    return Access(False, basis, first.change.cause, first.position, instant(first.at))


class RevocationView:
    """An in-memory replica of a tenant's revocations. See `Tenant.view`."""

    def __init__(self, tenant: Tenant, watcher: Watcher, max_staleness: float, on_stale: OnStale):
        if on_stale not in get_args(OnStale):
            raise invalid("on_stale", 'must be "deny", "ask" or "allow"')
        self._tenant = tenant.strict()
        self._watcher = watcher
        self._max_staleness = max_staleness
        self._on_stale = on_stale
        self._revocations = Marks()
        self._confirmed_at: float | None = None
        self._last_heartbeat: _HeartbeatResponse | None = None
        """The node's latest heartbeat response, or None until the view has loaded."""
        self._prune_at = uptime() + _PRUNE_INTERVAL
        self._position = 0
        self._error: Error | None = None
        """The watch's latest error."""
        self._waiting: list[Signal] = []
        self._is_inherited = False
        """Whether the view was inherited through a fork, and no longer receives updates."""
        self._cancel = tenant._core.runtime.start(self._follow_feed, "jeton-view")

    def _after_fork(self) -> None:
        """Restarts a blocking view after a fork.

        An asyncio view is disabled instead, because the child process has no running event loop.
        """
        if self._watcher._is_closed:
            return
        runtime = self._tenant._core.runtime
        self._waiting = []
        if runtime.outlives_fork:
            self._watcher = self._tenant.watch(snapshot=True)
            self._tenant._core.state.views.add(self)
            self._cancel = runtime.start(self._follow_feed, "jeton-view")
        else:
            self._is_inherited = True

    async def _follow_feed(self) -> None:
        while True:
            try:
                if (notice := await self._watcher._receive()) is None:
                    return
                self._apply(notice)
            except Error as error:
                # Keep retrying, because the tenant or the API key may be created later.
                self._error = error
            for signal in list(self._waiting):
                signal.set()

    def _apply(self, notice: Snapshot | Event | _HeartbeatResponse) -> None:
        if isinstance(notice, Snapshot):
            marks = Marks()
            for event in notice.events:
                marks.take(event)
            if (
                self._last_heartbeat is not None
                and self._last_heartbeat.place.cluster != notice.place.cluster
            ):
                # The snapshot comes from a different cluster than the view's previous data. That
                # cluster may retain a shorter revocation history, so accept no token for now. The
                # new cluster's first heartbeat response will report where its history starts.
                self._last_heartbeat = self._confirmed_at = None
            self._revocations = marks
        elif isinstance(notice, _HeartbeatResponse):
            self._last_heartbeat = notice
            if not notice.is_incomplete:
                self._confirmed_at = notice.sent
            if uptime() >= self._prune_at:
                self._prune_at = uptime() + _PRUNE_INTERVAL
                self._revocations.forget(instant(notice.place.unix_ms))
            if notice.is_incomplete:
                return
        else:
            self._revocations.take(notice)
        self._position = notice.place.position

    def check(self, claims: Claims) -> Access:
        """Checks an access token for revocation locally. Does not check signature or expiry.

        Returns an `Access`, which is falsy if the token is revoked or the view cannot decide.
        Raises `InvalidRequest` for invalid claims, and `Error` if an asyncio view is used after a
        fork.
        """
        if self._is_inherited:
            raise Error(_FORKED_MESSAGE)
        if not isinstance(claims, Claims):
            raise mistyped("claims", claims, "a jeton.Claims")

        # The order of the reads matters: first `_confirmed_at`, then the revocations, and then the
        # clock. If the process is paused between these reads, the pause counts towards the view's
        # staleness.
        confirmed = self._confirmed_at
        is_loaded = self._last_heartbeat is not None
        denied = self._revocations.judge(claims)
        if denied is not None:
            return denied

        if claims.jti and not claims.client:
            raise invalid("client", "is empty: name the client that the jti was issued to")
        is_stale = confirmed is None or uptime() - confirmed > self._max_staleness

        # Read `_last_heartbeat` only after looking up the revocations. Another thread may have just
        # removed this token's revocation as expired. In that case, the latest heartbeat response
        # shows that the token is too old to check, so the token is not accepted.
        heartbeat = self._last_heartbeat if is_loaded else None
        if heartbeat is None or (is_stale and self._on_stale != "allow"):
            return Access(active=False, stale=True)
        if not heartbeat.covers(claims):
            warn_once(_TOKEN_TOO_OLD_WARNING)
            return Access(active=False, stale=True)
        return Access(active=True)

    async def check_or_ask(self, claims: Claims, *, timeout: Seconds | None = None) -> Access:
        """Returns a token's `Access` from the view, or from the cluster if the view cannot decide.

        Raises `Error` if the call fails. Reject the token in that case.
        """
        access = self.check(claims)
        if not access.stale:
            return access
        return unwrap(await self._tenant.check_access([claims], timeout=timeout))[0]

    @property
    def staleness(self) -> float | None:
        """Seconds since the view was last confirmed as current, or None if it never was."""
        confirmed = self._confirmed_at
        return None if confirmed is None else uptime() - confirmed

    @property
    def position(self) -> int:
        """The log position up to which the view has received all revocations."""
        return self._position

    def __len__(self) -> int:
        """Returns the number of revocations in the view."""
        return len(self._revocations)

    def __bool__(self) -> bool:
        return True

    async def fresh(self, position: int = 0, *, timeout: Seconds | None = None) -> None:
        """Waits until the view is fresh, and has received all revocations up to `position`.

        Raises `DeadlineExceeded` on timeout. If the view has never loaded, it can also raise the
        errors of `Tenant.watch`.
        """
        self._tenant._core.notice_fork()
        if self._is_inherited:
            raise Error(_FORKED_MESSAGE)

        deadline = uptime() + self._tenant._timeout_seconds(timeout)
        signal = self._tenant._core.runtime.signal()
        earlier = self._error
        self._waiting.append(signal)
        try:
            while True:
                signal.clear()
                age = self.staleness
                if age is not None and age <= self._max_staleness and self._position >= position:
                    return
                if (
                    self._last_heartbeat is None
                    and self._error is not None
                    and self._error is not earlier
                ):
                    raise self._error

                if not await signal.wait(deadline - uptime()):
                    reason = self._watcher.why_left
                    if self._last_heartbeat is not None and self._last_heartbeat.is_incomplete:
                        reason = "the cluster is still writing the events of a revocation"
                    message = f"the view did not become fresh{': ' if reason else ''}{reason}"
                    raise DeadlineExceeded(message)
        finally:
            self._waiting.remove(signal)

    def close(self) -> None:
        """Stops updating the view."""
        self._watcher.close()
        self._cancel()

    async def __aenter__(self) -> RevocationView:
        try:
            await self.fresh()
        except BaseException:
            self.close()
            raise
        return self

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        self.close()
