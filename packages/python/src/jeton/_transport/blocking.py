"""Connections and waiting with threads.

No thread of the client's own stands between a caller and the socket: a thread that waits for an
answer reads, and passes the others theirs. When it has its own, it wakes the next one to read.

```text
 caller A ─ sends ─ reads ───▶ A's answer, B's answer … ─ goes
 caller B ─ sends ─ waits ──────────────────▶ woken, has it
 caller C ─ sends ─ waits ─────────────────────────────────▶ woken to read
```

A write waits for no reader and the other way round. What other threads send meanwhile, the writing
thread sends in its next message.
"""

from __future__ import annotations

import atexit
import socket
import ssl
import threading
import weakref
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, closing, suppress
from time import monotonic, sleep
from typing import Any, TypeVar

from jeton._transport import addresses
from jeton._transport.identity import Shown
from jeton._transport.link import Link, Waiter
from jeton._transport.runtime import PATIENCE, Cancel, Runtime, Signal
from jeton._transport.settings import Address, Settings
from jeton._wire.codec import WireError

T = TypeVar("T")
_READ_BYTES = 65_536
_TEND_EVERY = 4.0
"""Nodes wait 10 s for the answer to a ping."""


def run(work: Coroutine[Any, Any, T]) -> T:
    """The result of a coroutine whose awaits all have happened when they return."""
    try:
        work.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    work.close()
    raise RuntimeError("a blocking call was given something that only an event loop can wait for")


class _Waiter:
    __slots__ = ("bell", "is_ready")

    def __init__(self) -> None:
        self.is_ready = False
        self.bell: threading.Lock | None = None
        """Locked while a thread sleeps on it."""

    def wake(self) -> None:
        self.is_ready = True
        self.ring()

    def ring(self) -> None:
        bell, self.bell = self.bell, None
        if bell is not None:
            bell.release()


class _Tls:
    """Encryption without a socket: OpenSSL's state is touched under the link's lock only."""

    def __init__(self, context: ssl.SSLContext, name: str) -> None:
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._in, self._out, server_hostname=name)

    def shake_hands(self, sock: socket.socket) -> None:
        """Agrees on keys."""
        while True:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                sock.sendall(self._out.read())
                self.feed(sock.recv(_READ_BYTES))
            else:
                sock.sendall(self._out.read())
                return

    def feed(self, data: bytes) -> None:
        if data:
            self._in.write(data)
        else:
            self._in.write_eof()

    def opened(self, data: bytes) -> bytes:
        """Bytes from the node."""
        self.feed(data)
        plain = bytearray()
        with suppress(ssl.SSLWantReadError, ssl.SSLZeroReturnError):
            while part := self._tls.read(_READ_BYTES):
                plain += part
        return bytes(plain)

    def sealed(self, data: bytes) -> bytes:
        """Bytes to the node."""
        if data:
            self._tls.write(data)
        return self._out.read()


class BlockingLink(Link):
    """A connection that its callers read by themselves."""

    def __init__(
        self, address: Address, settings: Settings, shown: Shown, sock: socket.socket
    ) -> None:
        super().__init__(address, settings, shown)
        self.lock = threading.Lock()
        self._in = sock
        self._timeout: float | None = None
        self._pinged_at = 0.0
        # Timeouts belong to a socket object, and readers change theirs.
        self._out = sock.dup()
        self._out.settimeout(settings.attempt_timeout)
        self._tls: _Tls | None = None
        self._reads = threading.Lock()
        self._writes = threading.Lock()
        self._sleepers: dict[_Waiter, None] = {}

    def encrypt(self) -> None:
        """Begins TLS, if it is wanted."""
        context = self.shown.context
        if context is not None:
            self._tls = _Tls(context, self.shown.server_name)
            self._tls.shake_hands(self._in)

    async def start(self, deadline: float) -> None:
        await super().start(deadline)
        if self.is_open:
            self.begin_tending()

    def begin_tending(self) -> None:
        """Answers pings between calls, as long as this connection lasts."""
        link = weakref.ref(self)
        threading.Thread(target=_tend, args=(link,), name="jeton-tend", daemon=True).start()

    def waiter(self) -> _Waiter:
        return _Waiter()

    async def wait(self, waiter: Waiter, deadline: float) -> bool:
        assert isinstance(waiter, _Waiter)
        while not waiter.is_ready and not self.broken:
            if monotonic() >= deadline:
                return False
            if self._reads.acquire(blocking=False):
                try:
                    self._read(waiter, deadline)
                finally:
                    self._reads.release()
                    self._pass_on()
            else:
                self._sleep(waiter, deadline)
        return waiter.is_ready

    def _read(self, waiter: _Waiter, deadline: float) -> None:
        """Reads for all until this one is woken. With `_reads` held."""
        keep_alive = self.settings.keep_alive
        while not waiter.is_ready and not self.broken:
            patience = min(deadline - monotonic(), keep_alive)
            if patience <= 0:
                return
            try:
                if patience != self._timeout:
                    self._in.settimeout(patience)
                    self._timeout = patience
                data = self._in.recv(_READ_BYTES)
            except TimeoutError:
                if patience == keep_alive and not self._is_alive():
                    self._hang_up(f"the node gave no sign of life for {keep_alive} s")
            except OSError as error:
                self._hang_up(str(error))
            else:
                self._take(data)

    def _take(self, data: bytes) -> None:
        if not data:
            self._hang_up("the node closed the connection")
            return
        try:
            with self.lock:
                self.http.receive(self._tls.opened(data) if self._tls else data)
        except (WireError, ssl.SSLError) as error:
            self._hang_up(str(error))
        if self.http.out:
            self.flush()

    def _is_alive(self) -> bool:
        """Whether the node may have been silent for want of something to say. Asks it."""
        if self.http.pinged:
            return False
        with self.lock:
            self.http.ping()
        self.flush()
        return True

    def _sleep(self, waiter: _Waiter, deadline: float) -> None:
        """Waits until it is woken, or has to read."""
        bell = threading.Lock()
        bell.acquire()
        with self.lock:
            if waiter.is_ready:
                return
            waiter.bell = bell
            self._sleepers[waiter] = None
        try:
            # Else the reader has gone before it could see this one.
            if self._reads.locked():
                bell.acquire(timeout=max(0.0, deadline - monotonic()))
        finally:
            with self.lock:
                waiter.bell = None
                self._sleepers.pop(waiter, None)
            # It may have been woken to read just when its time was over.
            if not self._reads.locked():
                self._pass_on()

    def _pass_on(self) -> None:
        """Wakes a sleeping thread to read, if there is one."""
        if self.broken:
            self._bury()
        if self._sleepers:
            with self.lock:
                sleeper = next((it for it in self._sleepers if it.bell is not None), None)
                if sleeper is not None:
                    sleeper.ring()

    def flush(self) -> None:
        pipeline, http = self.pipeline, self.http
        while self._writes.acquire(blocking=False):
            try:
                with self.lock:
                    if pipeline is not None:
                        pipeline.flush()
                    data = bytes(http.out)
                    http.out.clear()
                    if self._tls is not None:
                        data = self._tls.sealed(data)
                if data and not self.broken:
                    self._out.sendall(data)
            except (OSError, ssl.SSLError) as error:
                self._hang_up(str(error))
            finally:
                self._writes.release()
            # Threads that came meanwhile have left it to this one.
            if self.broken:
                self._bury()
                return
            if not http.out and not (pipeline is not None and pipeline.has_more):
                return

    def tend(self) -> None:
        """Reads what came while no caller waited: nodes disconnect clients that ignore pings.

        Sends a ping, too: callers may wait too briefly to notice a silent node.
        """
        if self.broken or not self._reads.acquire(blocking=False):
            return
        try:
            self._in.settimeout(0)
            self._timeout = 0
            while not self.broken:
                self._take(self._in.recv(_READ_BYTES))
        except BlockingIOError:
            keep_alive = self.settings.keep_alive
            if self._is_alive():
                self._pinged_at = monotonic()
            elif monotonic() - self._pinged_at >= keep_alive:
                self._hang_up(f"the node gave no sign of life for {keep_alive} s")
        except OSError as error:
            self._hang_up(str(error))
        finally:
            self._reads.release()
            self._pass_on()

    def _hang_up(self, why: str) -> None:
        with self.lock:
            self.end(why)
        with suppress(OSError):
            self._in.shutdown(socket.SHUT_RDWR)

    def _bury(self) -> None:
        """Closes the sockets of an ended connection, once no thread uses them."""
        if self._reads.acquire(blocking=False):
            if self._writes.acquire(blocking=False):
                self._in.close()
                self._out.close()
                # Both locks stay: there is nothing to read or write any more.
            else:
                self._reads.release()

    def close(self) -> None:
        self._hang_up("the client was closed")
        self._bury()

    def abandon(self) -> None:
        # The holder of its locks may be in the other process, too, so none is taken.
        self.broken = "it belongs to another process"
        self._in.close()
        self._out.close()


class _Signal(Signal):
    def __init__(self) -> None:
        self._event = threading.Event()

    def set(self) -> None:
        self._event.set()

    def clear(self) -> None:
        self._event.clear()

    async def wait(self, seconds: float) -> bool:
        return self._event.wait(seconds)


class BlockingRuntime(Runtime):
    """Threads."""

    outlives_fork = True

    def __init__(self) -> None:
        self._links: weakref.WeakSet[BlockingLink] = weakref.WeakSet()

    def abandon(self) -> None:
        links, self._links = self._links, weakref.WeakSet()
        for link in links:
            link.abandon()

    async def _reach(self, address: Address, settings: Settings, deadline: float) -> Link:
        shown, left = settings.shown(address), max(0.001, deadline - monotonic())
        with ExitStack() as on_failure:
            sock = on_failure.enter_context(addresses.connect(address.host, address.port, left))
            link = on_failure.enter_context(closing(BlockingLink(address, settings, shown, sock)))
            self._links.add(link)
            link.encrypt()
            on_failure.pop_all()
        return link

    def signal(self) -> Signal:
        return _Signal()

    def start(
        self, work: Callable[[], Coroutine[Any, Any, None]], name: str, *, lasting: bool = False
    ) -> Cancel:
        thread = threading.Thread(target=lambda: run(work()), name=name, daemon=True)
        thread.start()
        if lasting:
            _lasting.add(thread)
            _outlast_worker()
        return lambda: None


_lasting: weakref.WeakSet[threading.Thread] = weakref.WeakSet()
_worker_end: Any = None


def _outlast_worker() -> None:
    """Has a forked worker of `multiprocessing` wait, too: it ends without `atexit`."""
    global _worker_end
    from multiprocessing.util import Finalize

    # A new worker forgets what its parent has registered.
    if _worker_end is None or not _worker_end.still_active():
        _worker_end = Finalize(None, _finish, exitpriority=0)


@atexit.register
def _finish() -> None:
    """Lets lasting work end, as the interpreter would by itself if it had a limit."""
    end = monotonic() + PATIENCE
    for thread in list(_lasting):
        thread.join(max(0.0, end - monotonic()))


def _tend(reference: weakref.ref[BlockingLink]) -> None:
    while True:
        sleep(_TEND_EVERY)
        if (link := reference()) is None or link.broken:
            return
        link.tend()
        del link
