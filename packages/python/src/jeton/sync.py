"""The client for threads: the same as `jeton`, but calls return when they are done.

```python
from jeton.sync import Client

with Client("10.0.0.1:7401, 10.0.0.2:7401, 10.0.0.3:7401") as client:
    acme = client.tenant("acme").strict()
    if issued := acme.refresh(token, "web"):
        respond(issued.token.expose())
```

One client does for a whole process and any number of threads. A process that is forked goes
on with connections of its own.
"""

from __future__ import annotations

import functools
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from contextlib import AbstractContextManager
from contextvars import copy_context
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, cast

from jeton import _documents as documents
from jeton import locks, tenant, vault, view, watching
from jeton._operations import asker
from jeton._operations.families import Families
from jeton._operations.locks import LockStates
from jeton._operations.records import Records
from jeton._operations.revocations import Revocations
from jeton._operations.sessions import Sessions
from jeton._refreshes import GRACE, Answer
from jeton._transport.blocking import BlockingRuntime, run
from jeton.client import Options
from jeton.flight import Landed
from jeton.model import Access, Claims, Refusal, Roots, Seconds
from jeton.transactions import Step, Steps, Stopped, Transacted
from jeton.vault import MARGIN, Grant
from jeton.view import OnStale
from jeton.watching import Event, Place, Snapshot

P = ParamSpec("P")
T = TypeVar("T")


class _Face(Generic[T]):
    """Has the asynchronous object that does the work."""

    def __init__(self, it: T) -> None:
        self._it = it

    def __repr__(self) -> str:
        return repr(self._it)


def _forwarded(method: Callable[..., T], finish: Callable[[T], Any]) -> Callable[..., Any]:
    """Calls a method of the asynchronous object, and returns what `finish` makes of its result."""

    @functools.wraps(method)
    def call(self: _Face[Any], /, *args: Any, **kwargs: Any) -> Any:
        return finish(method(self._it, *args, **kwargs))

    return call


def _blocking(
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Any, P], T]:
    """The same method, which returns when it is done."""
    return _forwarded(method, run)


def _listed(
    method: Callable[Concatenate[Any, P], asker.Listing[T]],
) -> Callable[Concatenate[Any, P], Listing[T]]:
    """The same method, whose answer is an iterator."""
    return _forwarded(method, Listing)


def _same(method: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
    """The same method: it makes no call."""
    return _forwarded(method, lambda result: result)


def _like(
    method: Callable[Concatenate[Any, P], Any],
) -> Callable[[Callable[..., T]], Callable[Concatenate[Any, P], T]]:
    """Gives a method that passes its arguments on the parameters of the asynchronous one."""
    return functools.wraps(method, assigned=())


def _next(items: AsyncIterator[T]) -> T:
    try:
        return run(cast(Coroutine[Any, Any, T], anext(items)))
    except StopAsyncIteration:
        raise StopIteration from None


class Listing(_Face[asker.Listing[T]], Iterator[T]):
    """All that is listed, page by page, as it is asked for."""

    def __next__(self) -> T:
        return _next(self._it)


class Lease(_Face[locks.Lease]):
    """A lock that is held. The client renews it until it is released or no longer referenced."""

    @property
    def lock(self) -> str:
        """Which lock."""
        return self._it.lock

    @property
    def holder(self) -> str:
        """The holder."""
        return self._it.holder

    @property
    def fence(self) -> int:
        """Larger than that of every grant of this lock before: send it along."""
        return self._it.fence

    @property
    def is_held(self) -> bool:
        """Whether it may be acted on now."""
        return self._it.is_held

    check = _same(locks.Lease.check)
    lost = _blocking(locks.Lease.lost)
    release = _blocking(locks.Lease.release)


class Held(_Face[locks.Held], AbstractContextManager[Lease]):
    """A lock that is held for as long as a block runs. See `Tenant.lock`."""

    def __enter__(self) -> Lease:
        return Lease(run(self._it.__aenter__()))

    def __exit__(self, kind: type[BaseException] | None, error: object, traceback: object) -> None:
        run(self._it.__aexit__(kind, error, traceback))


class Watcher(_Face[watching.Watcher], Iterator[Snapshot | Event]):
    """Receives every revocation of a tenant once, in order. See `Tenant.watch`."""

    @property
    def place(self) -> Place | None:
        """Where it is: to begin there another time."""
        return self._it.place

    def __next__(self) -> Snapshot | Event:
        return _next(self._it)

    close = _same(watching.Watcher.close)


class RevocationView(_Face[view.RevocationView]):
    """What is revoked in a tenant, in memory. See `Tenant.view`."""

    def check(self, claims: Claims) -> Access:
        """Whether an access token may be used. Its signature and expiry are yours."""
        return self._it.check(claims)

    @property
    def staleness(self) -> float | None:
        """How many seconds ago it certainly knew everything. None: it never did yet."""
        return self._it.staleness

    @property
    def position(self) -> int:
        """Everything up to here was received."""
        return self._it.position

    def __len__(self) -> int:
        """How many revocations are in force."""
        return len(self._it)

    def __bool__(self) -> bool:
        return True

    check_or_ask = _blocking(view.RevocationView.check_or_ask)
    fresh = _blocking(view.RevocationView.fresh)
    close = _same(view.RevocationView.close)

    def __enter__(self) -> RevocationView:
        run(self._it.__aenter__())
        return self

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        self.close()


class Vault(_Face[vault.Vault]):
    """Tokens of another server that many processes share. See `Tenant.vault`."""

    def get(
        self,
        name: str,
        refresh: Callable[[Grant | None], Grant | Mapping[str, Any]],
        *,
        roots: Roots | None = None,
        refused: Grant | str | None = None,
        timeout: Seconds | None = None,
    ) -> Grant:
        """A grant whose access token is good.

        See `jeton.Vault.get`. A refresh continues if its caller has no time left: so `refresh` is
        called in a thread of its own, with the caller's context variables.
        """
        context = copy_context()

        async def work(old: Grant | None) -> Grant | Mapping[str, Any]:
            return context.run(refresh, old)

        return run(self._it.get(name, work, roots=roots, refused=refused, timeout=timeout))

    put = _blocking(vault.Vault.put)
    delete = _blocking(vault.Vault.delete)


class Tenant(_Face[tenant.Tenant]):
    """The operations of one tenant: those of `jeton.Tenant`, which return when they are done."""

    @property
    def name(self) -> str:
        """The tenant."""
        return self._it.name

    def strict(self) -> Tenant:
        """The same tenant, on which a server's own mistakes are exceptions. Use this form."""
        return Tenant(self._it.strict())

    create_family = _blocking(Families.create_family)
    refresh = _blocking(Families.refresh)
    validate = _blocking(Families.validate)
    touch = _blocking(Families.touch)
    update_family = _blocking(Families.update_family)
    get_family = _blocking(Families.get_family)
    list_families = _listed(Families.list_families)
    count_families = _blocking(Families.count_families)

    create_session = _blocking(Sessions.create_session)
    touch_session = _blocking(Sessions.touch_session)
    end_session = _blocking(Sessions.end_session)
    get_session = _blocking(Sessions.get_session)
    list_sessions = _listed(Sessions.list_sessions)
    list_session_clients = _listed(Sessions.list_session_clients)

    put_record = _blocking(Records.put_record)
    update_record = _blocking(Records.update_record)
    get_record = _blocking(Records.get_record)
    find_records = _listed(Records.find_records)
    look_up_record = _blocking(Records.look_up_record)
    delete_record = _blocking(Records.delete_record)
    delete_records = _blocking(Records.delete_records)
    collect_expired = _blocking(Records.collect_expired)
    consume = _blocking(Records.consume)
    seen_once = _blocking(Records.seen_once)
    seal_value = _same(Records.seal_value)
    open_value = _same(Records.open_value)

    revoke_token = _blocking(Revocations.revoke_token)
    revoke_family = _blocking(Revocations.revoke_family)
    revoke_access_token = _blocking(Revocations.revoke_access_token)
    revoke_where = _blocking(Revocations.revoke_where)
    get_revocation = _blocking(Revocations.get_revocation)
    require_reauthentication = _blocking(Revocations.require_reauthentication)
    suspend = _blocking(Revocations.suspend)
    resume = _blocking(Revocations.resume)
    check_access = _blocking(Revocations.check_access)
    position = _blocking(Revocations.position)
    track_access_token = _blocking(Revocations.track_access_token)
    send_signal = _blocking(Revocations.send_signal)

    get_lock = _blocking(LockStates.get_lock)

    log_out = _blocking(tenant.Tenant.log_out)
    log_out_all_users = _blocking(tenant.Tenant.log_out_all_users)
    wait_for_all = _blocking(tenant.Tenant.wait_for_all)

    @_like(tenant.Tenant.acquire)
    def acquire(self, *args: Any, **kwargs: Any) -> Lease | Refusal:
        """Gets a lock, or waits for it: first come, first served.

        The client renews the lease until it is released. `ttl` is how long the lock stays taken if
        its holder crashes. `timeout` is what the call may take beyond `wait`. Refused with `HELD`
        if another caller has it and the wait is over. A lock is not reentrant.
        """
        lease = run(self._it.acquire(*args, **kwargs))
        return lease if isinstance(lease, Refusal) else Lease(lease)

    @_like(tenant.Tenant.lock)
    def lock(self, *args: Any, **kwargs: Any) -> Held:
        """The same for a block: `with tenant.lock("nightly") as lease: …`.

        Raises `Refused` if it isn't granted, and `LeaseLost` at the end of the block if it was lost
        meanwhile. Threads can't be interrupted: call `lease.check()` before what must not happen
        twice.
        """
        return Held(self._it.lock(*args, **kwargs))

    def single_flight(
        self,
        lock: str,
        secret: bytes | str,
        work: Callable[[Lease], bytes],
        *,
        ttl: Seconds = locks.TTL,
        result_ttl: Seconds = 30.0,
        after: int = 0,
        timeout: Seconds | None = None,
    ) -> Landed:
        """One of all concurrent callers, in any process, does the work, and all get its result.

        Only callers that know `secret` can read the result. It is returned for `result_ttl`; a
        caller that finds it stale requests one `after` its fence. If the work fails, its caller
        gets the exception, and the next one does it.
        """

        async def done(lease: locks.Lease) -> bytes:
            return work(Lease(lease))

        it = self._it.single_flight(
            lock, secret, done, ttl=ttl, result_ttl=result_ttl, after=after, timeout=timeout
        )
        return run(it)

    def answer_refresh(
        self,
        token: str,
        client: str,
        refresh: Callable[[], Mapping[str, Any] | None],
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

        async def work() -> Mapping[str, Any] | None:
            return refresh()

        it = self._it.answer_refresh(token, client, work, key=key, grace=grace, timeout=timeout)
        return run(it)

    @property
    def step(self) -> Steps:
        """The operations again, to be done together by `transact`."""
        return self._it.step

    @_like(tenant.Tenant.transact)
    def transact(self, *then: Step, **kwargs: Any) -> Transacted | Stopped | Refusal:
        """Does several operations, as `step` makes them, at one position, or none of them.

        If a condition doesn't hold, the steps of `otherwise` are done instead.
        """
        return run(self._it.transact(*then, **kwargs))

    @_like(tenant.Tenant.watch)
    def watch(self, *args: Any, **kwargs: Any) -> Watcher:
        """Every revocation of the tenant, once and in order, even if nodes fail.

        From now on; or after a `Place` that was received before; or with `snapshot` all that is in
        force first. Another thread may `close` it.
        """
        return Watcher(self._it.watch(*args, **kwargs))

    def view(self, *, max_staleness: Seconds = 3.0, on_stale: OnStale = "deny") -> RevocationView:
        """A local view of revocations, which checks access tokens without calling the cluster.

        Beyond `max_staleness` it reports no token as active, unless `on_stale` allows it. It is
        stale until its first snapshot is there: `with tenant.view() as view:` waits for that.
        """
        return RevocationView(self._it.view(max_staleness=max_staleness, on_stale=on_stale))

    def vault(self, key: documents.Keys, *, margin: Seconds = MARGIN) -> Vault:
        """Tokens of another server that many processes share.

        `key` is what seals them: at least 16 random bytes, the same in all processes. To replace
        it, give a list: the first one stores, all read. An access token is refreshed when it lasts
        for `margin` or less.
        """
        return Vault(self._it.vault(key, margin=margin))


class Client(Options):
    """A client of one cluster, for threads. `jeton.Client` is the same for asyncio."""

    _new_runtime = BlockingRuntime

    def tenant(self, name: str) -> Tenant:
        """The operations of one tenant. Doesn't check that it exists."""
        return Tenant(self._core.tenant(name))

    def connect(self) -> None:
        """Connects to any endpoint that answers. Raises `Unavailable`."""
        run(self._core.connect())

    def close(self) -> None:
        """Ends all connections, once no refresh of a vault is under way any more."""
        run(self._core.close())

    def __enter__(self) -> Client:
        self.connect()
        return self

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        self.close()
