"""Node selection and failover.

All calls share one stream to the current node. If that node fails, the next reachable endpoint or
member replaces it. Working connections stay open for reuse. A leader hint redirects only the
operation that received it.

At most once a second, a successful call starts a background search for a better node. By default,
the search looks for a nearby node. With `prefer_leader=True`, it looks for the leader, however
distant.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from math import inf
from time import monotonic

from jeton._shelter import Shelter
from jeton._transport.failure import CallError, CallFailed, Code, NotSent
from jeton._transport.hints import Hints
from jeton._transport.link import Link
from jeton._transport.pipeline import Request
from jeton._transport.retry import Retry, is_node_specific
from jeton._transport.runtime import Mutex, Runtime
from jeton._transport.selector import NodeSelector
from jeton._transport.settings import Address, Settings
from jeton.errors import DeadlineExceeded

_NODE_SELECTION_INTERVAL = 1.0
"""Minimum seconds between searches for a better node."""
_FAILOVER_LOG_INTERVAL = 5.0
"""Minimum seconds between failover warnings for the same node."""


class Router:
    """Routes calls to nodes, and retries them where that is safe."""

    def __init__(self, runtime: Runtime, settings: Settings) -> None:
        self.runtime = runtime
        self.settings = settings
        self.hints = Hints(settings)
        self._current: Link | None = None
        self._links: dict[Address, Link] = {}
        self._next = random.randrange(len(settings.addresses))
        self._connecting = Mutex(runtime)
        self._shelter = Shelter(runtime)
        self._selector = NodeSelector(runtime, settings)
        self._next_selection_at = 0.0
        self._reported: dict[Address, float] = {}
        self.is_closed = False

    @property
    def address(self) -> Address | None:
        """The address of the current node, if any."""
        link = self._current
        return None if link is None else link.address

    def close(self) -> None:
        """Closes all connections."""
        self.is_closed = True
        self._selector.close()
        for link in list(self._links.values()):
            link.close()

    async def call(
        self, request: Request, deadline: float, attempt_timeout: float | None = None
    ) -> bytes:
        """Sends a pipelined operation, and retries it until it succeeds or the deadline passes.

        The first attempt may take `attempt_timeout` seconds. Raises `errors.Error`.
        """
        link = self._current
        tried = None
        now = monotonic()
        attempt_timeout = attempt_timeout or self.settings.attempt_timeout

        # Fast path: the first attempt on an open connection needs no retry state.
        if link is not None and link.is_open:
            try:
                response = await link.call(request, min(now + attempt_timeout, deadline))
            except CallError as error:
                tried = now, link, error
            else:
                self._select_node_if_due(link)
                return response

        retry = Retry(request.name is not None, deadline, attempt_timeout)
        return await self._retry(lambda link, end: link.call(request, end), retry, tried)

    async def call_unary(self, path: str, message: bytes, deadline: float) -> bytes:
        """Makes a read-only unary gRPC call on a stream of its own, with retries."""
        retry = Retry(False, deadline, deadline - monotonic())
        return await self._retry(lambda link, end: link.call_unary(path, message, end), retry)

    async def connect(self, deadline: float) -> None:
        """Connects to any reachable endpoint."""

        async def check_started(link: Link, _: float) -> bytes:
            if link.not_started is not None:
                raise CallFailed(link.not_started)
            return b""

        await self._retry(check_started, Retry(False, deadline, self.settings.connect_timeout))

    async def discover_members(self, link: Link, end: float) -> None:
        """Fetches the member list, so that the client can fail over to any member.

        Does nothing if the list was already requested on this connection.
        """
        if self.settings.members and not link.has_discovered_members:
            link.has_discovered_members = True
            await self._learn_members(link, end)

    def report(self, address: Address, reason: object) -> None:
        """Logs a rate-limited warning about a failed node."""
        now = monotonic()
        if not self.is_closed and now >= self._reported.get(address, now):
            self._reported[address] = now + _FAILOVER_LOG_INTERVAL
            logging.getLogger("jeton").warning("leaving the node %s: %r", address, str(reason))

    async def _retry(
        self,
        attempt: Callable[[Link, float], Awaitable[bytes]],
        retry: Retry,
        tried: tuple[float, Link, CallError] | None = None,
    ) -> bytes:
        """Makes attempts until one succeeds, or `retry` raises the final error.

        If the caller has already made a failed attempt, `tried` holds that attempt's start time,
        connection and error.
        """
        leader: Address | None = None
        link: Link | None
        while True:
            end = retry.begin(tried[0] if tried else monotonic())
            if tried is not None:
                (_, link, error) = tried
                tried = None
            else:
                link = None
                try:
                    link = await self._link_to(leader, end)
                    response = await attempt(link, end)
                    self._select_node_if_due(link)
                    return response
                except CallError as raised:
                    error = raised

            if link is not None and is_node_specific(error):
                # Switch nodes even if this call has no time left to retry, so that later calls
                # avoid the failed node.
                self._fail_over(link, error)

            is_unauthenticated = (
                isinstance(error, CallFailed) and error.failure.code == Code.UNAUTHENTICATED
            )
            if link is not None and is_unauthenticated and link.is_outdated:
                # The node rejected the connection's credentials, and the client has newer ones by
                # now. Close the connection, so that the next attempt uses the new credentials.
                link.close()
                continue

            decision = retry.decide(error, monotonic())
            if self.is_closed:
                raise retry.final_error("the client was closed")

            leader = None
            backoff = decision.backoff
            if decision.leader is not None and link is not None:
                leader = await self._resolve_leader_hint(decision.leader, link, retry.deadline)
            if leader is not None:
                backoff = retry.redirect(backoff)
            if backoff:
                await self.runtime.sleep(backoff)

    async def _link_to(self, leader: Address | None, end: float) -> Link:
        """Returns a connection to `leader` if it is reachable, and otherwise to any node."""
        if leader is not None:
            # Spend at most half of the remaining time on connecting to the leader, to leave time
            # for trying another node.
            now = monotonic()
            leader_deadline = now + (end - now) / 2
            await self._acquire_connect_lock(leader_deadline)
            try:
                # Another caller may have marked the leader as unreachable meanwhile.
                if self.hints.may_call(leader, monotonic()):
                    return await self._open(leader, leader_deadline)
            except CallError:
                # Mark the leader as unreachable only if connecting failed before `leader_deadline`.
                # A timeout may only mean that the caller allowed too little time.
                if monotonic() < leader_deadline:
                    self.hints.unreachable(leader, monotonic())
            finally:
                self._connecting.release()
        return await self._link(end)

    async def _acquire_connect_lock(self, end: float) -> None:
        """Acquires the mutex that lets only one caller connect at a time."""
        if not await self._connecting.acquire(end):
            raise NotSent("no endpoint answered in time")

    async def _link(self, end: float) -> Link:
        """Returns the current connection, or connects to the next reachable node."""
        link = self._current
        if link is not None and link.is_open:
            return link

        await self._acquire_connect_lock(end)
        try:
            # Another caller may have connected while this one waited.
            link = self._current
            if link is not None and link.is_open:
                return link
            if link is not None:
                self._fail_over(link, link.broken or "the node ended the stream")

            self._close_former_members()
            failures: list[str] = []
            unstarted_link = None
            addresses = self.hints.addresses
            for _ in addresses:
                if self.is_closed:
                    raise NotSent("the client was closed")
                if failures and monotonic() >= end:
                    break

                self._next %= len(addresses)
                address = addresses[self._next]
                self._next += 1
                try:
                    link = await self._open(address, end)
                except NotSent as error:
                    failures.append(f"{address}: {error}")
                    self._selector.forget(address)
                    self.report(address, error)
                    continue

                if link.not_started is None:
                    self._current = link
                    await self.discover_members(link, (monotonic() + end) / 2)
                    return link
                unstarted_link = link

            # If the only reachable nodes have no cluster yet, return the connection to one of them,
            # so that the caller gets that node's `NOT_STARTED` failure.
            if unstarted_link is not None:
                return unstarted_link
            raise NotSent("; ".join(failures))
        finally:
            self._connecting.release()

    async def _open(self, address: Address, end: float) -> Link:
        """Returns the open connection to a node, connecting if necessary."""
        known = self._links.get(address)
        if known is not None and known.is_open:
            return known
        if known is not None:
            known.close()
        link = self._cache_link(address, await self._connect(address, end))
        if self.is_closed:
            raise NotSent("the client was closed")
        return link

    async def _connect(self, address: Address, end: float) -> Link:
        """Opens a connection. If the handshake ends after the deadline `end`, later calls use it.

        If late connections were dropped, calls with a timeout shorter than the handshake would
        never succeed.
        """
        now = monotonic()
        time_limit = self.settings.connect_timeout
        if self.runtime.loop() is None and end - now > 0.9 * time_limit:
            # Connect on the caller's thread. A background thread is needed only if the caller may
            # stop waiting early. A blocking caller cannot be cancelled, and this caller's deadline
            # leaves enough time for the handshake.
            return await self.runtime.connect(address, self.settings, min(end, now + time_limit))

        connect = partial(self.runtime.connect, address, self.settings, now + time_limit)

        async def keep(link: Link) -> None:
            self._cache_link(address, link)

        try:
            return await self._shelter.run(connect, end - monotonic(), keep)
        except DeadlineExceeded:
            raise NotSent("it did not answer in time") from None

    def _cache_link(self, address: Address, link: Link) -> Link:
        """Caches and returns a new connection.

        If an open connection to that address already exists, closes the new connection, and returns
        the existing one.
        """
        known = self._links.get(address)
        if known is not None and known.is_open:
            link.close()
            return known
        self._links[address] = link
        # Check `is_closed` only after storing the link. If another thread is closing the client,
        # either that thread sees the link, or this thread sees `is_closed`.
        if self.is_closed:
            link.close()
        return link

    def _fail_over(self, link: Link, reason: object) -> None:
        """Stops using `link` as the current connection, so that the next call picks a node."""
        if self._current is link:
            self._current = None
            self._selector.forget(link.address)
            self.report(link.address, reason)

    def _close_former_members(self) -> None:
        """Closes connections to addresses that are no longer members."""
        for address in [
            candidate for candidate in list(self._links) if not self.hints.knows(candidate)
        ]:
            self._links.pop(address).close()

    async def _resolve_leader_hint(self, hint: str, link: Link, deadline: float) -> Address | None:
        """Parses the leader address that a node reported, and checks that it is a known node.

        Returns the address, or None if the client should not follow the redirect.
        """
        try:
            leader = Address.parse(hint)
        except ValueError:
            return None
        # Ignore a node's redirect to itself. The node may be stepping down as leader, so the retry
        # should back off as usual.
        if leader == link.address:
            return None
        if self.hints.should_confirm(leader, monotonic()):
            await self._learn_members(link, deadline)
        return leader if self.hints.may_call(leader, monotonic()) else None

    def _select_node_if_due(self, link: Link) -> None:
        if monotonic() >= self._next_selection_at and link is self._current:
            self._next_selection_at = monotonic() + _NODE_SELECTION_INTERVAL
            # Ignore the `RuntimeError` from starting a thread during interpreter shutdown, because
            # this background work is optional, and must not fail the call.
            with suppress(RuntimeError):
                self.runtime.start(partial(self._select_node, link), "jeton-scout")

    async def _select_node(self, link: Link) -> None:
        """Switches to the leader or to a node with lower latency, according to `prefer_leader`."""
        prefer_leader = self.settings.prefer_leader
        connect_timeout = self.settings.connect_timeout
        if not prefer_leader and not self.is_closed:
            await self._selector.survey(link.address, monotonic() + _NODE_SELECTION_INTERVAL)

        best = None if prefer_leader is False else await self._learn_members(link, inf)
        if not prefer_leader:
            best = self._selector.choose(link.address, best)
        if best is None or best == link.address or self._current is not link:
            return

        with suppress(CallError):
            new_link = await self._link_to(best, monotonic() + 2 * connect_timeout)
            if new_link.address != best or new_link.not_started is not None:
                self._selector.forget(best)
            # Switch only if `link` is still the current connection. Otherwise, a failover has
            # chosen another node in the meantime, and that choice stands.
            elif self._current is link:
                self._current = new_link

    async def _learn_members(self, link: Link, deadline: float) -> Address | None:
        """Updates the member list from a node's status, and returns the leader's address."""
        until = min(deadline, monotonic() + self.settings.connect_timeout)
        try:
            status = await link.status(until)
        except CallError:
            return None

        # Learn the cluster ID only from a configured endpoint. Ignore the member list of any node
        # that reports a different cluster ID.
        if status.members and link.address in self.settings.addresses:
            self.settings.cluster = status.cluster_id
        if not status.members or status.cluster_id != self.settings.cluster:
            return None

        addresses = {}
        for member in status.members:
            with suppress(ValueError):
                addresses[member.node_id] = Address.parse(member.client_address)

        self.hints.set_members(addresses.values())
        return addresses.get(status.leader_id)
