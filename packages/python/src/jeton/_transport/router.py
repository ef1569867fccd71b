"""Which node to call, and when to leave it.

One node is *current*, and gets all calls, so that one stream carries them. When it breaks or
reports that it can't serve, the next endpoint or member that answers becomes current; connections
that still work are kept for coming back. An operation whose failure names the leader goes there
alone.

Once a second, an answered call makes the client look for a better node in the background. That is
the one that the `scout` chooses, or with `prefer_leader=True` the leader, however far away it is.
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
from jeton._transport.failure import CallError, Code, Failed, NotSent
from jeton._transport.hints import Hints
from jeton._transport.link import Link
from jeton._transport.pipeline import Request
from jeton._transport.retry import Retry, is_local
from jeton._transport.runtime import Mutex, Runtime
from jeton._transport.scout import Scout
from jeton._transport.settings import Address, Settings
from jeton.errors import DeadlineExceeded

_SEEK_EVERY = 1.0
"""How often the client looks for a better node."""
_REPORT_EVERY = 5.0
"""How often the log says that one node was left."""


class Router:
    """Sends each call to a node, and repeats it at others as far as that is safe."""

    def __init__(self, runtime: Runtime, settings: Settings) -> None:
        self.runtime = runtime
        self.settings = settings
        self.hints = Hints(settings)
        self._current: Link | None = None
        self._links: dict[Address, Link] = {}
        self._next = random.randrange(len(settings.addresses))
        self._connecting = Mutex(runtime)
        self._shelter = Shelter(runtime)
        self._scout = Scout(runtime, settings)
        self._seek_at = 0.0
        self._reported: dict[Address, float] = {}
        self.is_closed = False

    @property
    def address(self) -> Address | None:
        """Where the current node is, if there is one."""
        link = self._current
        return None if link is None else link.address

    def close(self) -> None:
        """Ends all connections."""
        self.is_closed = True
        self._scout.close()
        for link in list(self._links.values()):
            link.close()

    async def call(self, request: Request, deadline: float, pace: float | None = None) -> bytes:
        """One operation, repeated as far as that is safe, until it is answered or time is over.

        The first attempt may take `pace` seconds. Raises `errors.Error`.
        """
        link, tried, now = self._current, None, monotonic()
        pace = pace or self.settings.attempt_timeout
        # Most calls need no more than this.
        if link is not None and link.is_open:
            try:
                answer = await link.call(request, min(now + pace, deadline))
            except CallError as error:
                tried = now, link, error
            else:
                self._seek_if_due(link)
                return answer
        retry = Retry(request.name is not None, deadline, pace)
        return await self._repeat(lambda link, end: link.call(request, end), retry, tried)

    async def ask(self, path: str, message: bytes, deadline: float) -> bytes:
        """A call that has no place in the pipeline, and changes nothing."""
        retry = Retry(False, deadline, deadline - monotonic())
        return await self._repeat(lambda link, end: link.ask(path, message, end), retry)

    async def connect(self, deadline: float) -> None:
        """Connects to any endpoint that answers."""

        async def serves(link: Link, _: float) -> bytes:
            if link.waits is not None:
                raise Failed(link.waits)
            return b""

        await self._repeat(serves, Retry(False, deadline, self.settings.connect_timeout))

    async def meet(self, link: Link, end: float) -> None:
        """Learns the other members from a new connection, in case its node fails."""
        if self.settings.members and not link.is_met:
            link.is_met = True
            await self._learn_members(link, end)

    def report(self, address: Address, why: object) -> None:
        """Logs that a node was left, unless that was just logged."""
        now = monotonic()
        if not self.is_closed and now >= self._reported.get(address, now):
            self._reported[address] = now + _REPORT_EVERY
            logging.getLogger("jeton").warning("leaving the node %s: %r", address, str(why))

    async def _repeat(
        self,
        attempt: Callable[[Link, float], Awaitable[bytes]],
        retry: Retry,
        tried: tuple[float, Link, CallError] | None = None,
    ) -> bytes:
        """Attempts until one succeeds. `tried`: when and where a first one began, and its error."""
        leader: Address | None = None
        link: Link | None
        while True:
            end = retry.begin(tried[0] if tried else monotonic())
            if tried is not None:
                (_, link, error), tried = tried, None
            else:
                link = None
                try:
                    link = await self._link_to(leader, end)
                    answer = await attempt(link, end)
                    self._seek_if_due(link)
                    return answer
                except CallError as raised:
                    error = raised
            if link is not None and is_local(error):
                # Also if this call has no time for another one: the next call has.
                self._leave(link, error)
            is_stranger = isinstance(error, Failed) and error.failure.code == Code.UNAUTHENTICATED
            if link is not None and is_stranger and link.is_outdated:
                # Its key or certificate has ended, and there is a newer one.
                link.close()
                continue
            again = retry.judge(error, monotonic())
            if self.is_closed:
                raise retry.over("the client was closed")
            leader, pause = None, again.pause
            if again.leader is not None and link is not None:
                leader = await self._follow(again.leader, link, retry.deadline)
            if leader is not None:
                pause = retry.hop(pause)
            if pause:
                await self.runtime.sleep(pause)

    async def _link_to(self, leader: Address | None, end: float) -> Link:
        """The node at `leader`; if it doesn't answer, the one to use otherwise."""
        if leader is not None:
            now = monotonic()
            half = now + (end - now) / 2
            await self._enter(half)
            try:
                # An earlier caller may have found that no node answers there.
                if self.hints.may_call(leader, monotonic()):
                    return await self._open(leader, half)
            except CallError:
                # Too little time proves nothing about the leader.
                if monotonic() < half:
                    self.hints.unreachable(leader, monotonic())
            finally:
                self._connecting.release()
        return await self._link(end)

    async def _enter(self, end: float) -> None:
        """One caller connects for all that wait."""
        if not await self._connecting.acquire(end):
            raise NotSent("no endpoint answered in time")

    async def _link(self, end: float) -> Link:
        """The current node, or else the next endpoint or member that answers."""
        link = self._current
        if link is not None and link.is_open:
            return link
        await self._enter(end)
        try:
            # An earlier caller may have done it.
            link = self._current
            if link is not None and link.is_open:
                return link
            if link is not None:
                self._leave(link, link.broken or "the node ended the stream")
            self._forget_gone()
            whys: list[str] = []
            waiting = None
            addresses = self.hints.addresses
            for _ in addresses:
                if self.is_closed:
                    raise NotSent("the client was closed")
                if whys and monotonic() >= end:
                    break
                self._next %= len(addresses)
                address = addresses[self._next]
                self._next += 1
                try:
                    link = await self._open(address, end)
                except NotSent as error:
                    whys.append(f"{address}: {error}")
                    self._scout.forget(address)
                    self.report(address, error)
                    continue
                if link.waits is None:
                    self._current = link
                    await self.meet(link, (monotonic() + end) / 2)
                    return link
                waiting = link
            if waiting is not None:
                return waiting
            raise NotSent("; ".join(whys))
        finally:
            self._connecting.release()

    async def _open(self, address: Address, end: float) -> Link:
        """The connection to a node, made if need be."""
        known = self._links.get(address)
        if known is not None and known.is_open:
            return known
        if known is not None:
            known.close()
        link = self._keep(address, await self._connect(address, end))
        if self.is_closed:
            raise NotSent("the client was closed")
        return link

    async def _connect(self, address: Address, end: float) -> Link:
        """A new connection. One that comes after `end` is kept for later calls.

        Else calls with less time than that takes would fail for ever.
        """
        now, takes = monotonic(), self.settings.connect_timeout
        if self.runtime.loop() is None and end - now > 0.9 * takes:
            # Threads can't be interrupted, so this one will wait for it.
            return await self.runtime.connect(address, self.settings, min(end, now + takes))
        connect = partial(self.runtime.connect, address, self.settings, now + takes)

        async def keep(link: Link) -> None:
            self._keep(address, link)

        try:
            return await self._shelter.run(connect, end - monotonic(), keep)
        except DeadlineExceeded:
            raise NotSent("it did not answer in time") from None

    def _keep(self, address: Address, link: Link) -> Link:
        """Stores a new connection. Returns another one if that has come before it."""
        known = self._links.get(address)
        if known is not None and known.is_open:
            link.close()
            return known
        self._links[address] = link
        # Checked after the link is stored: if the client is closed now, either `close` or this
        # check closes the link.
        if self.is_closed:
            link.close()
        return link

    def _leave(self, link: Link, why: object) -> None:
        """Changes to another node, if this is still the current one."""
        if self._current is link:
            self._current = None
            self._scout.forget(link.address)
            self.report(link.address, why)

    def _forget_gone(self) -> None:
        """Drops what was learned and is no member's address any more."""
        for address in [it for it in list(self._links) if not self.hints.knows(it)]:
            self._links.pop(address).close()

    async def _follow(self, hint: str, link: Link, deadline: float) -> Address | None:
        """Which node to call when a failure names this leader."""
        try:
            leader = Address.parse(hint)
        except ValueError:
            return None
        # A node that names itself may be about to step down: asking it again needs a pause.
        if leader == link.address:
            return None
        if self.hints.should_confirm(leader, monotonic()):
            await self._learn_members(link, deadline)
        return leader if self.hints.may_call(leader, monotonic()) else None

    def _seek_if_due(self, link: Link) -> None:
        if monotonic() >= self._seek_at and link is self._current:
            self._seek_at = monotonic() + _SEEK_EVERY
            # An interpreter that is ending starts no thread, but the call has its answer.
            with suppress(RuntimeError):
                self.runtime.start(partial(self._seek, link), "jeton-scout")

    async def _seek(self, link: Link) -> None:
        """Changes to a better node than the current one. Nothing is lost if none is found."""
        prefer_leader, within = self.settings.prefer_leader, self.settings.connect_timeout
        if not prefer_leader and not self.is_closed:
            await self._scout.survey(link.address, monotonic() + _SEEK_EVERY)
        best = None if prefer_leader is False else await self._learn_members(link, inf)
        if not prefer_leader:
            best = self._scout.choose(link.address, best)
        if best is None or best == link.address or self._current is not link:
            return
        with suppress(CallError):
            found = await self._link_to(best, monotonic() + 2 * within)
            if found.address != best or found.waits is not None:
                self._scout.forget(best)
            # Unless a caller has left the old one meanwhile, for a reason that no status shows.
            elif self._current is link:
                self._current = found

    async def _learn_members(self, link: Link, deadline: float) -> Address | None:
        """Asks a node for its cluster's members and leader."""
        until = min(deadline, monotonic() + self.settings.connect_timeout)
        try:
            status = await link.status(until)
        except CallError:
            return None
        if status.members and link.address in self.settings.addresses:
            self.settings.cluster = status.cluster_id
        if not status.members or status.cluster_id != self.settings.cluster:
            return None
        addresses = {}
        for member in status.members:
            with suppress(ValueError):
                addresses[member.node_id] = Address.parse(member.client_address)
        self.hints.name_members(addresses.values())
        return addresses.get(status.leader_id)
