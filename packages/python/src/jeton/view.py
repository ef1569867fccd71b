"""A resource server's own view of revocations: `check` makes no call and never waits.

It is kept by a `Watcher`: a snapshot, then every event. It is as fresh as its newest echoed probe
is old, by a monotonic clock that also counts while the machine is suspended, where there is one:
beyond `max_staleness` it reports no token as active, unless `on_stale` allows it. What is known to
be revoked is denied however old it is. The view never admits a token before it has loaded, nor one
that is behind the feed's horizon.
"""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Literal, NamedTuple, get_args

from jeton._clock import uptime
from jeton._operations.asker import warn_once
from jeton._transport.runtime import Signal
from jeton.errors import DeadlineExceeded, Error, invalid, mistyped
from jeton.model import Access, Basis, Claims, Seconds, instant, unix_ms, unwrap
from jeton.watching import Change, Event, Snapshot, Watcher, _Echo

if TYPE_CHECKING:
    from jeton.tenant import Tenant

OnStale = Literal["deny", "ask", "allow"]
"""What a view does when it is too old. With `deny` and `ask`, `check` reports no token as active,
and `check_or_ask` asks the cluster. With `allow` it uses old data, and may accept revoked ones.
A view that has never loaded accepts no token."""

_BEHIND_HORIZON = (
    "a view can't judge an access token that is older than the tenant's access_ttl_max, or than "
    "the cluster. If your tokens last longer, raise access_ttl_max"
)
_FOREIGN = "this view was made before this process was forked: make one of its own here"
_FORGET_EVERY = 60.0
_SKEW_MS = 5_000
"""An access token with only an issue time counts as older than a cutoff if that was up to so long
after it: clocks differ."""


class _Mark(NamedTuple):
    """A revocation that is in force."""

    position: int
    at: int
    until: datetime | None
    """When it can matter to no access token any more."""
    change: Change


class Marks:
    """What is in force, by what it names."""

    def __init__(self) -> None:
        self._marks: dict[tuple[str | bytes, ...], _Mark] = {}
        self._masks: set[tuple[bool, bool, bool, bool]] = set()
        """Which of subject, client, device and session there are cutoffs for."""

    def __len__(self) -> int:
        return len(self._marks)

    def take(self, event: Event) -> None:
        """Takes in what one command changed."""
        for change in event.changes:
            key = self._key(change)
            known = self._marks.get(key)
            if known is not None and known.position > event.position:
                continue
            if change.kind == "resumed":
                self._marks.pop(key, None)
                continue
            # A suspension lasts until it is taken back. Under a family's nothing new is made.
            lasts = change.kind == "suspended" and not change.family
            until = None if lasts else event.until
            self._marks[key] = _Mark(event.position, event.place.unix_ms, until, change)

    def _key(self, change: Change) -> tuple[str | bytes, ...]:
        if change.kind == "cutoff":
            names = change.subject, change.client, change.device, change.session
            self._masks.add((bool(names[0]), bool(names[1]), bool(names[2]), bool(names[3])))
            return ("cutoff", *names)
        if change.kind in ("suspended", "resumed"):
            return ("suspended", change.subject, change.client, change.family)
        if change.kind == "access_token_revoked":
            return (change.kind, change.jti, change.client)
        return (change.kind, change.family or change.session or change.subject)

    def forget(self, now: datetime) -> None:
        """Drops what can matter to no access token any more."""
        for key, mark in list(self._marks.items()):
            if mark.until is not None and mark.until <= now:
                del self._marks[key]

    def judge(self, claims: Claims) -> Access | None:
        """The first reason to deny an access token: by the same rule as `CheckAccess`."""
        find = self._marks.get
        if mark := find(("access_token_revoked", claims.jti, claims.client)):
            return _denied(Basis.JTI, mark)
        # A suspension that names nothing is the tenant's.
        roots = ("", ""), (claims.subject, ""), ("", claims.client)
        if suspended := [mark for root in roots if (mark := find(("suspended", *root, b"")))]:
            return _denied(Basis.SUSPENSION, *suspended)
        if mark := find(("session_ended", claims.session)):
            return _denied(Basis.SESSION, mark)
        family = claims.family
        if mark := find(("family_revoked", family)) or find(("suspended", "", "", family)):
            return _denied(Basis.FAMILY, mark)
        cutoffs = self._cutoffs(claims)
        if claims.position is not None:
            hits = [mark for mark in cutoffs if claims.position < mark.position]
            return _denied(Basis.POSITION, *hits) if hits else None
        # One without an issue time may be older than any cutoff.
        issued_at = 0 if claims.issued_at is None else unix_ms(claims.issued_at)
        hits = [mark for mark in cutoffs if issued_at <= mark.at + _SKEW_MS]
        return _denied(Basis.IAT, *hits) if hits else None

    def _cutoffs(self, claims: Claims) -> list[_Mark]:
        """The newest cutoffs that match what the claims name, and a call to authenticate anew."""
        mark = self._marks.get(("reauthentication", claims.subject))
        found = [] if mark is None else [mark]
        names = claims.subject, claims.client, claims.device, claims.session
        for mask in tuple(self._masks):
            chosen = tuple(name if wanted else "" for name, wanted in zip(names, mask, strict=True))
            mark = self._marks.get(("cutoff", *chosen))
            if mark is None or claims.family in mark.change.except_families:
                continue
            if claims.session not in mark.change.except_sessions:
                found.append(mark)
        return found


def _denied(basis: Basis, *marks: _Mark) -> Access:
    first = min(marks, key=lambda mark: mark.position)
    return Access(False, basis, first.change.cause, first.position, instant(first.at))


class RevocationView:
    """What is revoked in a tenant, in memory. See `Tenant.view`."""

    def __init__(self, tenant: Tenant, watcher: Watcher, max_staleness: float, on_stale: OnStale):
        if on_stale not in get_args(OnStale):
            raise invalid("on_stale", 'must be "deny", "ask" or "allow"')
        self._tenant = tenant.strict()
        self._watcher = watcher
        self._max_staleness = max_staleness
        self._on_stale = on_stale
        self._marks = Marks()
        self._confirmed: float | None = None
        self._echo: _Echo | None = None
        """The newest echo. None: the view has never loaded."""
        self._forget_at = uptime() + _FORGET_EVERY
        self._position = 0
        self._error: Error | None = None
        """The watch's latest error."""
        self._waiting: list[Signal] = []
        self._is_foreign = False
        """Whether it was left behind in the process that this one was forked from."""
        self._cancel = tenant._core.runtime.start(self._keep, "jeton-view")

    def _forked(self) -> None:
        """Continues in a forked process, with its data: only threads can begin there so soon."""
        if self._watcher._is_closed:
            return
        runtime = self._tenant._core.runtime
        self._waiting = []
        if runtime.outlives_fork:
            self._watcher = self._tenant.watch(snapshot=True)
            self._tenant._core.state.views.add(self)
            self._cancel = runtime.start(self._keep, "jeton-view")
        else:
            self._is_foreign = True

    async def _keep(self) -> None:
        while True:
            try:
                if (notice := await self._watcher._receive()) is None:
                    return
                self._take(notice)
            except Error as error:
                # The tenant or the key may come yet.
                self._error = error
            for signal in list(self._waiting):
                signal.set()

    def _take(self, notice: Snapshot | Event | _Echo) -> None:
        if isinstance(notice, Snapshot):
            marks = Marks()
            for event in notice.events:
                marks.take(event)
            if self._echo is not None and self._echo.place.cluster != notice.place.cluster:
                # Another cluster has its own horizon.
                self._echo = self._confirmed = None
            self._marks = marks
        elif isinstance(notice, _Echo):
            self._echo = notice
            if not notice.is_incomplete:
                self._confirmed = notice.sent
            if uptime() >= self._forget_at:
                self._forget_at = uptime() + _FORGET_EVERY
                self._marks.forget(instant(notice.place.unix_ms))
            if notice.is_incomplete:
                return
        else:
            self._marks.take(notice)
        self._position = notice.place.position

    def check(self, claims: Claims) -> Access:
        """Whether an access token may be used. Its signature and expiry are yours."""
        if self._is_foreign:
            raise Error(_FOREIGN)
        if not isinstance(claims, Claims):
            raise mistyped("claims", claims, "a jeton.Claims")
        # Read before the marks, and compared with a clock that is read after them: a process that
        # is stopped in between treats its view as stale, though it may have caught up by then.
        confirmed = self._confirmed
        is_loaded = self._echo is not None
        denied = self._marks.judge(claims)
        if denied is not None:
            return denied
        if claims.jti and not claims.client:
            raise invalid("client", "is empty: name the client that the jti was issued to")
        is_stale = confirmed is None or uptime() - confirmed > self._max_staleness
        # Read after the marks, because another thread forgets marks as the horizon moves.
        echo = self._echo if is_loaded else None
        if echo is None or (is_stale and self._on_stale != "allow"):
            return Access(active=False, stale=True)
        if not echo.covers(claims):
            warn_once(_BEHIND_HORIZON)
            return Access(active=False, stale=True)
        return Access(active=True)

    async def check_or_ask(self, claims: Claims, *, timeout: Seconds | None = None) -> Access:
        """Like `check`, but asks the cluster if the view is stale or the token is too old for it.

        Raises what `check_access` raises: the token must not be used then.
        """
        access = self.check(claims)
        if not access.stale:
            return access
        return unwrap(await self._tenant.check_access([claims], timeout=timeout))[0]

    @property
    def staleness(self) -> float | None:
        """How many seconds ago it certainly knew everything. None: it never did yet."""
        confirmed = self._confirmed
        return None if confirmed is None else uptime() - confirmed

    @property
    def position(self) -> int:
        """Everything up to here was received."""
        return self._position

    def __len__(self) -> int:
        """How many revocations are in force."""
        return len(self._marks)

    def __bool__(self) -> bool:
        return True

    async def fresh(self, position: int = 0, *, timeout: Seconds | None = None) -> None:
        """Waits until it is fresh, and has received everything up to `position`.

        Raises `DeadlineExceeded`, or what `Tenant.watch` raises if the view has never loaded.
        """
        self._tenant._core.notice_fork()
        if self._is_foreign:
            raise Error(_FOREIGN)
        deadline = uptime() + self._tenant._seconds(timeout)
        signal, earlier = self._tenant._core.runtime.signal(), self._error
        self._waiting.append(signal)
        try:
            while True:
                signal.clear()
                age = self.staleness
                if age is not None and age <= self._max_staleness and self._position >= position:
                    return
                if self._echo is None and self._error is not None and self._error is not earlier:
                    raise self._error
                if not await signal.wait(deadline - uptime()):
                    why = self._watcher.why_left
                    if self._echo is not None and self._echo.is_incomplete:
                        why = "the cluster is still writing the events of a revocation"
                    words = f"the view did not become fresh{': ' if why else ''}{why}"
                    raise DeadlineExceeded(words)
        finally:
            self._waiting.remove(signal)

    def close(self) -> None:
        """Ends the watch."""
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
