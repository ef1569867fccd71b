"""The client: one for a whole process."""

from __future__ import annotations

import os
import ssl
import threading
import weakref
from asyncio import AbstractEventLoop
from collections.abc import Iterable
from time import monotonic

from jeton._sharing import Sharing
from jeton._shelter import Shelter, forked
from jeton._transport.asynchronous import AsyncRuntime
from jeton._transport.identity import Tls
from jeton._transport.router import Router
from jeton._transport.runtime import Runtime
from jeton._transport.settings import Settings
from jeton.errors import encoded, invalid
from jeton.locks import Keeper
from jeton.model import Seconds
from jeton.tenant import Tenant
from jeton.vault import _Memory
from jeton.view import RevocationView
from jeton.watching import Watcher


class State:
    """What belongs to one event loop. All threads share one."""

    def __init__(self, runtime: Runtime, settings: Settings) -> None:
        self._runtime = runtime
        self.router = Router(runtime, settings)
        self.keeper = Keeper(runtime)
        self.sharing = Sharing(runtime)
        self.shelter = Shelter(runtime)
        self.watchers: weakref.WeakSet[Watcher] = weakref.WeakSet()
        self.views: weakref.WeakSet[RevocationView] = weakref.WeakSet()

    async def finish(self) -> None:
        """Ends all connections, once nothing needs them that has to be finished."""
        try:
            await self.shelter.settle()
        except BaseException:
            self._runtime.start(self.finish, "jeton-closing", lasting=True)
            raise
        self.close()

    def close(self) -> None:
        """Ends all connections."""
        for watcher in list(self.watchers):
            watcher.close()
        self.keeper.close()
        self.router.close()


class Core:
    """What all tenants of a client share."""

    def __init__(self, runtime: Runtime, settings: Settings) -> None:
        self.runtime = runtime
        self.settings = settings
        self.states: dict[AbstractEventLoop | None, State] = {}
        self.vaults: dict[tuple[str, bytes], _Memory] = {}
        """By tenant and secret: a program may make a new `Vault` for each request."""
        self._is_closed = False
        _cores.add(self)

    @property
    def state(self) -> State:
        """What belongs to the running event loop."""
        self.notice_fork()
        loop = self.runtime.loop()
        state = self.states.get(loop)
        return self._begin(loop) if state is None else state

    def notice_fork(self) -> None:
        """Does what the hook below does, where none has run: uWSGI forks without telling Python."""
        if os.getpid() != _process:
            with _noticing:
                if os.getpid() != _process:
                    _forked()

    def _begin(self, loop: AbstractEventLoop | None) -> State:
        for other in list(self.states):
            if other is not None and other.is_closed():
                self.states.pop(other, None)
        state = self.states.setdefault(loop, State(self.runtime, self.settings))
        if self._is_closed:
            state.close()
        return state

    def tenant(self, name: str) -> Tenant:
        """The operations of one tenant."""
        if not 0 < len(encoded(name, "tenant")) <= 256:
            raise invalid("tenant", "has to have 1 to 256 bytes")
        return Tenant(self, name)

    async def connect(self) -> None:
        """Connects to any endpoint that answers."""
        await self.state.router.connect(monotonic() + self.settings.timeout)

    async def close(self) -> None:
        """Ends all connections, once nothing needs them that has to be finished."""
        here = self.state
        self._is_closed = True
        for loop, state in list(self.states.items()):
            if loop is not None and state is not here:
                self.runtime.post(loop, state.finish)
        deadline = monotonic() + self.settings.timeout
        try:
            for memory in list(self.vaults.values()):
                await memory.save_leftovers(deadline)
        finally:
            await here.finish()


_cores: weakref.WeakSet[Core] = weakref.WeakSet()
_process = os.getpid()
"""Whose connections there are."""
_noticing = threading.Lock()


def _forked() -> None:
    """Connections belong to the process that made them."""
    global _process
    forked()
    views: list[RevocationView] = []
    for core in list(_cores):
        views += [view for state in core.states.values() for view in state.views]
        core.runtime.abandon()
        core.states = {}
        for memory in core.vaults.values():
            memory.running.clear()
    # Other threads may call from here on.
    _process = os.getpid()
    for view in views:
        view._forked()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forked)


class Options:
    """How a client is set up, whichever way it waits."""

    _new_runtime: type[Runtime]

    def __init__(
        self,
        endpoints: str | Iterable[str] = "127.0.0.1:7401",
        *,
        tls: bool | Tls | ssl.SSLContext | None = False,
        api_key: str | None = None,
        api_key_file: str | os.PathLike[str] | None = None,
        timeout: Seconds = 5.0,
        connect_timeout: Seconds = 1.0,
        attempt_timeout: Seconds = 3.0,
        keep_alive: Seconds = 1.0,
        only_endpoints: bool = False,
        prefer_leader: bool | None = None,
    ) -> None:
        """Connects with its first call, or as `with` begins.

        * `endpoints`: client addresses of the nodes, `host:port`. Any will do: with several, the
          client changes to the next one when the current one fails.
        * `tls`: encrypts everything. `True` trusts the system's authorities. An `ssl.SSLContext`
          must be the client's own: from then on it offers HTTP/2 only, which others can't use.
        * `api_key`: authenticates a client without a certificate: over TLS, or within this machine.
        * `api_key_file`: the same with the key in a file, which is read for each connection.
        * `timeout`: how many seconds a call may take by default, with all retries.
        * `connect_timeout`: how long one node may take to accept a connection.
        * `attempt_timeout`: how long the first attempt at a call may take before it is repeated at
          another node, under the same name. After each that took all its time, the next one may
          take twice as long.
        * `keep_alive`: how often a node that owes answers is asked for a sign of life, and how
          long that may take.
        * `only_endpoints`: connects to `endpoints` alone. Else also to the other members of the
          cluster, whose addresses the client learns from a node's status.
        * `prefer_leader`: `None`: calls go to the nearest of `endpoints`, and to the leader if it
          is about as near: a read takes two thirds of the time there. `False`: the leader gets no
          preference. `True`: calls always go to the leader, however far away it is.
        """
        settings = Settings.of(
            endpoints,
            tls,
            api_key,
            api_key_file,
            timeout=timeout,
            connect_timeout=connect_timeout,
            attempt_timeout=attempt_timeout,
            keep_alive=keep_alive,
        )
        settings.members, settings.prefer_leader = not only_endpoints, prefer_leader
        self._core = Core(self._new_runtime(), settings)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({', '.join(map(str, self._core.settings.addresses))})"


class Client(Options):
    """A client of one cluster, for asyncio. `jeton.sync.Client` is the same for threads.

    ```python
    async with jeton.Client("10.0.0.1:7401, 10.0.0.2:7401, 10.0.0.3:7401") as client:
        acme = client.tenant("acme").strict()
    ```

    Everything that is outstanding at the same time travels together on one stream: use one client
    for the whole process, from as many tasks as you like. Each event loop has its own connection.
    """

    _new_runtime = AsyncRuntime

    def tenant(self, name: str) -> Tenant:
        """The operations of one tenant. Doesn't check that it exists."""
        return self._core.tenant(name)

    async def connect(self) -> None:
        """Connects to any endpoint that answers. Raises `Unavailable`."""
        await self._core.connect()

    async def close(self) -> None:
        """Ends all connections, once no refresh of a vault is under way any more."""
        await self._core.close()

    async def __aenter__(self) -> Client:
        await self.connect()
        return self

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        await self.close()
