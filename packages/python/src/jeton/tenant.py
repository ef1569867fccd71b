"""The operations of one tenant."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from copy import copy
from dataclasses import replace
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any

from jeton import _documents as documents
from jeton import _sealing as sealing
from jeton import flight, locks, transactions
from jeton._operations.asker import warn_once
from jeton._operations.families import Families, Refreshed
from jeton._operations.locks import LockStates
from jeton._operations.records import Records
from jeton._operations.revocations import Revocations
from jeton._operations.sessions import Sessions
from jeton._refreshes import GRACE, Answer, Presented, Refreshes
from jeton._transport.pipeline import Request
from jeton._wire import messages as m
from jeton._wire.codec import Operation, Q, R, WireError, put_text
from jeton.errors import Error, InvalidRequest, ProtocolError, as_bytes, invalid
from jeton.model import Cutoff, Everywhere, Issued, Refusal, Seconds, ms, unwrap
from jeton.tokens import long_enough
from jeton.transactions import Step, Steps, Stopped, Transacted, When
from jeton.vault import MARGIN, Vault
from jeton.view import OnStale, RevocationView
from jeton.watching import Place, Watcher

if TYPE_CHECKING:
    from jeton.client import Core

_WAIT_FOR_ALL = "/jeton.v1.RevocationService/WaitForAll"
_OWN_TROUBLE = ("TENANT_UNKNOWN", "NAME_REUSED", "STALE_REQUEST")
"""Refusals that are about the calling server, and not about its user."""
_FROM_NOW = Place(b"", 0, 0)
"""The place of a watch that names none. `None` may be a saved place that was not found."""
TIMEOUT_MAX = 600.0
"""The longest that a call may take: beyond it, its name is no longer remembered."""


class Tenant(Families, Sessions, Records, Revocations, LockStates):
    """The operations of one tenant.

    Each takes a `timeout` in seconds, all retries included; without one the client's. Most
    writes take a `request_id`, too: 16 random bytes that name it, so that a repetition changes
    nothing twice. The client does that by itself; an error whose outcome is unknown contains the
    name.
    """

    def __init__(self, core: Core, name: str) -> None:
        head = bytearray()
        put_text(head, b"\x0a", name, "tenant")
        self.name = name
        self._core = core
        self._head = bytes(head)

    def __repr__(self) -> str:
        return f"Tenant({self.name!r})"

    def strict(self) -> Tenant:
        """The same tenant, on which a server's own mistakes are exceptions. Use this form.

        It raises an `Error` for `TENANT_UNKNOWN`, `NAME_REUSED` and `STALE_REQUEST`, in place of a
        refusal. It raises `InvalidRequest` for a criterion or root that is `None`, and for a
        single flight's secret of less than 16 bytes.
        """
        strict = copy(self)
        strict._is_strict = True
        return strict

    def _seconds(self, timeout: Seconds | None) -> float:
        if timeout is None:
            return self._core.settings.timeout
        if not timeout:
            raise invalid("timeout", f"is {timeout!r}: give more than nothing")
        seconds = TIMEOUT_MAX if timeout == inf else max(1, ms(timeout, "timeout")) / 1000
        return min(seconds, TIMEOUT_MAX)

    async def _ask(
        self,
        operation: Operation[Q, R],
        message: Q,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
        began: float | None = None,
        pace: float | None = None,
        rest: Callable[[], bytes] | None = None,
    ) -> R:
        """The first attempt may take `pace` seconds. `rest` makes the message anew for each."""
        seconds = self._seconds(timeout)
        name = None
        if operation.named:
            name = sealing.draw(16) if request_id is None else as_bytes(request_id, "request_id")
            if len(name) != 16:
                raise invalid("request_id", f"has {len(name)} bytes: it must have exactly 16")
        request = Request(
            operation.key, self._head, name, rest or message.encode(), began or monotonic()
        )
        try:
            data = await self._core.state.router.call(request, request.first + seconds, pace)
            answer = _decoded(operation.decode, data)
            refusal = getattr(answer, "refusal", None)
            if refusal is None and getattr(answer, "position", None) == 0:
                raise ProtocolError("the answer has neither a position nor a refusal")
            if refusal is not None and refusal.code.name in _OWN_TROUBLE:
                trouble = Error(refusal.message)
                trouble.reason = refusal.code.name
                trouble.outcome_known = trouble.reason != "STALE_REQUEST"
                self._raise_if_strict(trouble, "the call returns a refusal, as for a bad token")
        except Error as error:
            error.request_id = name
            raise
        return answer

    async def _shared(
        self,
        key: tuple[object, ...],
        work: Callable[[], Awaitable[Refreshed]],
        timeout: Seconds | None,
    ) -> Refreshed:
        seconds, began = self._seconds(timeout), monotonic()
        share = self._core.state.sharing.share
        answer, is_shared = await share((self.name, self._is_strict, key), work, seconds)
        if is_shared and isinstance(answer, Refusal) and answer.code.name == "REVOKED":
            # It may be from a suspension that ended before this call.
            return await work()
        if not is_shared or not isinstance(answer, Issued):
            return answer
        # The shared answer may be older than a logout or rotation that came before this call.
        left = max(0.001, began + seconds - monotonic())
        try:
            state = await self.validate(answer.token, timeout=left)
        except Error as error:
            error.outcome_known = False
            raise
        if isinstance(state, Refusal):
            return await work() if state.code.name == "SPENT" else state
        # Of all callers that get one successor, one has rotated.
        return replace(answer, replayed=True)

    async def log_out(
        self,
        subject: str,
        *,
        reason: str = "",
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
    ) -> Cutoff:
        """Revokes all logins, sessions and records of a subject. Raises an `Error` if it didn't."""
        revoked = await self.strict().revoke_where(
            subject=subject, reason=reason, timeout=timeout, request_id=request_id
        )
        return unwrap(revoked)

    async def log_out_all_users(
        self, *, reason: str = "", timeout: Seconds | None = None, request_id: bytes | None = None
    ) -> Cutoff:
        """Ends every login of the tenant. Registered clients, consents and used proofs stay.

        Raises an `Error` if it didn't, as in a cluster with a node of release 0.3.0 or older.
        """
        request = m.RevokeWhereRequest(all_users=True, reason=reason)
        try:
            return unwrap(await self.strict()._revoke(request, timeout, request_id))
        except InvalidRequest as error:
            # Older nodes recommend `whole_tenant`, which would also destroy registered clients.
            if any(violation.field == "whole_tenant" for violation in error.violations):
                raise invalid("all_users", "needs release 0.4.0: upgrade all nodes first") from None
            raise

    async def wait_for_all(
        self, position: int, *, wait: Seconds = 10.0, timeout: Seconds | None = None
    ) -> Everywhere:
        """Waits until every member of the cluster has applied a position.

        Then no read is from before it, however old it may be. Not an
        error if some have not in time.
        """
        seconds = self._seconds(wait)
        deadline = monotonic() + seconds + self._seconds(timeout)
        request = m.WaitForAllRequest(position=position, wait_ms=ms(seconds)).encode()
        data = await self._core.state.router.ask(_WAIT_FOR_ALL, request, deadline)
        answer = _decoded(m.WaitForAllResponse.decode, data)
        pending = tuple(it.client_addr for it in answer.pending)
        return Everywhere(pending, answer.bounded_reads_safe_after_ms / 1000)

    async def acquire(
        self,
        lock: str,
        *,
        ttl: Seconds = locks.TTL,
        wait: Seconds = 0.0,
        holder: str | None = None,
        timeout: Seconds | None = None,
    ) -> locks.Lease | Refusal:
        """Gets a lock, or waits for it: first come, first served.

        The client renews the lease until it is released. `ttl` is how long the lock stays taken if
        its holder crashes. `timeout` is what the call may take beyond `wait`. Refused with `HELD`
        if another caller has it and the wait is over. A lock is not reentrant.
        """
        return await locks.acquire(self, lock, ttl=ttl, wait=wait, holder=holder, timeout=timeout)

    def lock(
        self,
        lock: str,
        *,
        ttl: Seconds = locks.TTL,
        wait: Seconds = 0.0,
        holder: str | None = None,
        timeout: Seconds | None = None,
    ) -> locks.Held:
        """The same for a block: `async with tenant.lock("nightly") as lease: …`.

        Raises `Refused` if it isn't granted, and `LeaseLost` if it is lost before the block is
        done: that is interrupted then.
        """
        return locks.Held(self, lock, ttl, wait, holder, timeout)

    async def single_flight(
        self,
        lock: str,
        secret: bytes | str,
        work: Callable[[locks.Lease], Awaitable[bytes]],
        *,
        ttl: Seconds = locks.TTL,
        result_ttl: Seconds = 30.0,
        after: int = 0,
        timeout: Seconds | None = None,
    ) -> flight.Landed:
        """One of all concurrent callers, in any process, does the work, and all get its result.

        Only callers that know `secret` can read the result. It is returned for `result_ttl`; a
        caller that finds it stale requests one `after` its fence. If the work fails, its caller
        gets the exception, and the next one does it.
        """
        known = as_bytes(secret, "secret")
        try:
            long_enough(known, "secret")
        except InvalidRequest as error:
            self._raise_if_strict(error, "the cluster could read this single flight's result")
        return await flight.fly(
            self, lock, known, work, ttl=ttl, result_ttl=result_ttl, after=after, timeout=timeout
        )

    async def answer_refresh(
        self,
        token: str,
        client: str,
        refresh: Callable[[], Awaitable[Mapping[str, Any] | None]],
        *,
        key: str = "",
        grace: Seconds = GRACE,
        timeout: Seconds | None = None,
    ) -> Answer | None:
        """Has your own server refresh a token once, and repeats its answer within `grace`.

        `client` is the client that presents the token, as your server has authenticated it, and
        `key` the thumbprint of the key that it has proved. `refresh` returns the token endpoint's
        answer, or `None` to refuse. Callers that present the same token within `grace`, as the same
        client and with the same key, get the same answer; others get `None`.
        """
        refreshes = Refreshes(self, grace, timeout)
        return await refreshes.answer(Presented(token, client, key), refresh)

    @property
    def step(self) -> Steps:
        """The operations again, to be done together by `transact`."""
        return Steps(self.name, self._is_strict)

    async def transact(
        self,
        *then: Step,
        when: Sequence[When] = (),
        otherwise: Sequence[Step] = (),
        timeout: Seconds | None = None,
    ) -> Transacted | Stopped | Refusal:
        """Does several operations at one position, or none of them.

        ```python
        step = tenant.step
        done = await tenant.transact(
            step.create_family("alice", "web", code=Code("code", code, {"client": "web"})),
            step.put_record("consent", "alice/web", b"openid"),
            when=[When.record_absent("consent", "alice/web")],
        )
        if done and done.unmet is None:
            respond(done.answers[0].token.expose())
        ```

        If a condition doesn't hold, the steps of `otherwise` are done instead.
        """
        return await transactions.transact(self, then, when, otherwise, timeout)

    def watch(
        self,
        begin: Place | None = _FROM_NOW,
        *,
        snapshot: bool = False,
        probe_every: Seconds = 0.2,
        silence_max: Seconds = 1.0,
    ) -> Watcher:
        """Every revocation of the tenant, once and in order, even if nodes fail.

        From now on; or after a `Place` that was received before; or with `snapshot` all that is in
        force first. A snapshot also comes if the place is no longer known. After `silence_max`
        without a message, the client changes to another node. It raises an `Error` if the tenant is
        unknown, or if the cluster rejects this client.
        """
        if begin is _FROM_NOW:
            begin = None
        elif begin is None and not snapshot:
            warn_once(
                "a watch got the place None, so it skips all earlier revocations. If you have no "
                "saved place, pass snapshot=True. To watch from now on, leave the place out"
            )
        watcher = Watcher(self, begin, snapshot, ms(probe_every) / 1000, ms(silence_max) / 1000)
        self._core.state.watchers.add(watcher)
        return watcher

    def view(self, *, max_staleness: Seconds = 3.0, on_stale: OnStale = "deny") -> RevocationView:
        """A local view of revocations, which checks access tokens without calling the cluster.

        Beyond `max_staleness` it reports no token as active, unless `on_stale` allows it. It is
        stale until its first snapshot is there: `async with tenant.view() as view:` waits for that.
        """
        view = RevocationView(self, self.watch(snapshot=True), ms(max_staleness) / 1000, on_stale)
        self._core.state.views.add(view)
        return view

    def vault(self, key: documents.Keys, *, margin: Seconds = MARGIN) -> Vault:
        """Tokens of another server that many processes share.

        `key` is what seals them: at least 16 random bytes, the same in all processes. To replace
        it, give a list: the first one stores, all read. An access token is refreshed when it lasts
        for `margin` or less.
        """
        return Vault(self, key, margin)


def _decoded(decode: Callable[[bytes], R], data: bytes) -> R:
    try:
        return decode(data)
    except WireError as error:
        raise ProtocolError(f"the answer breaks the protocol: {error}") from None
