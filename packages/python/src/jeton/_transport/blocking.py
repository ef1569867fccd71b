"""The threaded implementation of the transport.

There is no reader thread. One waiting caller reads the socket, and dispatches responses to the
others. Once its own response arrives, it wakes another caller to take over.

```text
 caller A ─ sends ─ reads ───▶ A's response, B's response … ─ returns
 caller B ─ sends ─ waits ──────────────────▶ woken with its response
 caller C ─ sends ─ waits ─────────────────────────────────▶ woken to read
```

Reads and writes do not block each other. The writing thread also sends any requests that other
threads queue in the meantime.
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
from jeton._transport.identity import Credentials
from jeton._transport.link import Link, Waiter
from jeton._transport.runtime import SHUTDOWN_TIMEOUT, Cancel, Runtime, Signal
from jeton._transport.settings import Address, Settings
from jeton._wire.codec import WireError

T = TypeVar("T")
_READ_BYTES = 65_536
_IDLE_POLL_INTERVAL = 4.0
"""Seconds between polls of an idle connection.

A poll responds to the node's pings. The interval must stay below the 10 s for which a node waits
for that response.
"""


def run(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that never suspends, and returns its result."""
    try:
        work.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    work.close()
    raise RuntimeError("a blocking call was given something that only an event loop can wait for")


class _Waiter:
    __slots__ = ("is_ready", "wakeup_lock")

    def __init__(self) -> None:
        self.is_ready = False
        self.wakeup_lock: threading.Lock | None = None
        """The lock on which the waiting thread blocks."""

    def wake(self) -> None:
        self.is_ready = True
        self.unblock()

    def unblock(self) -> None:
        wakeup_lock = self.wakeup_lock
        self.wakeup_lock = None
        if wakeup_lock is not None:
            wakeup_lock.release()


class _Tls:
    """A TLS session that works on memory buffers instead of a socket.

    Threads can then hold the link's lock for OpenSSL calls, and release it for socket I/O.
    """

    def __init__(self, context: ssl.SSLContext, name: str) -> None:
        self._in = ssl.MemoryBIO()
        self._out = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._in, self._out, server_hostname=name)

    def handshake(self, sock: socket.socket) -> None:
        """Performs the TLS handshake."""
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

    def decrypt(self, data: bytes) -> bytes:
        """Decrypts bytes received from the node."""
        self.feed(data)
        plain = bytearray()
        with suppress(ssl.SSLWantReadError, ssl.SSLZeroReturnError):
            while part := self._tls.read(_READ_BYTES):
                plain += part
        return bytes(plain)

    def encrypt(self, data: bytes) -> bytes:
        """Encrypts bytes to send to the node."""
        if data:
            self._tls.write(data)
        return self._out.read()


class BlockingLink(Link):
    """A connection without a reader thread. The callers that await responses read its socket."""

    def __init__(
        self, address: Address, settings: Settings, credentials: Credentials, sock: socket.socket
    ) -> None:
        super().__init__(address, settings, credentials)
        self.lock = threading.Lock()
        self._in = sock
        self._timeout: float | None = None
        self._pinged_at = 0.0

        # Duplicate the socket, so that reads and writes have separate timeouts.
        self._out = sock.dup()
        self._out.settimeout(settings.attempt_timeout)
        self._tls: _Tls | None = None
        self._read_lock = threading.Lock()
        self._write_lock = threading.Lock()
        self._sleepers: dict[_Waiter, None] = {}

    def start_tls(self) -> None:
        """Performs the TLS handshake if TLS is configured."""
        context = self.credentials.context
        if context is not None:
            self._tls = _Tls(context, self.credentials.server_name)
            self._tls.handshake(self._in)

    async def start(self, deadline: float) -> None:
        await super().start(deadline)
        if self.is_open:
            self.start_idle_polling()

    def start_idle_polling(self) -> None:
        """Starts a thread that responds to pings while the connection is idle."""
        link = weakref.ref(self)
        threading.Thread(
            target=_idle_poll_loop, args=(link,), name="jeton-tend", daemon=True
        ).start()

    def waiter(self) -> _Waiter:
        return _Waiter()

    async def wait(self, waiter: Waiter, deadline: float) -> bool:
        assert isinstance(waiter, _Waiter)
        while not waiter.is_ready and not self.broken:
            if monotonic() >= deadline:
                return False
            if self._read_lock.acquire(blocking=False):
                try:
                    self._read(waiter, deadline)
                finally:
                    self._read_lock.release()
                    self._hand_off_reading()
            else:
                self._sleep(waiter, deadline)
        return waiter.is_ready

    def _read(self, waiter: _Waiter, deadline: float) -> None:
        """Dispatches responses until `waiter` is ready. The caller must hold `_read_lock`."""
        keep_alive = self.settings.keep_alive
        while not waiter.is_ready and not self.broken:
            read_timeout = min(deadline - monotonic(), keep_alive)
            if read_timeout <= 0:
                return

            try:
                if read_timeout != self._timeout:
                    self._in.settimeout(read_timeout)
                    self._timeout = read_timeout
                data = self._in.recv(_READ_BYTES)
            except TimeoutError:
                if read_timeout == keep_alive and not self._try_ping():
                    self._disconnect(f"the node did not respond to a ping within {keep_alive} s")
            except OSError as error:
                self._disconnect(str(error))
            else:
                self._process_data(data)

    def _process_data(self, data: bytes) -> None:
        if not data:
            self._disconnect("the node closed the connection")
            return
        try:
            with self.lock:
                self.http.receive(self._tls.decrypt(data) if self._tls else data)
        except (WireError, ssl.SSLError) as error:
            self._disconnect(str(error))
        if self.http.out:
            self.flush()

    def _try_ping(self) -> bool:
        """Sends a ping. Returns False instead if the previous ping is still unacknowledged."""
        if self.http.pinged:
            return False
        with self.lock:
            self.http.ping()
        self.flush()
        return True

    def _sleep(self, waiter: _Waiter, deadline: float) -> None:
        """Blocks until the response arrives, or until this thread must start reading the socket."""
        # Use a lock as a one-shot event: the second `acquire` blocks until another thread releases
        # the lock.
        wakeup_lock = threading.Lock()
        wakeup_lock.acquire()
        with self.lock:
            if waiter.is_ready:
                return
            waiter.wakeup_lock = wakeup_lock
            self._sleepers[waiter] = None

        try:
            # Sleep only while another thread is reading, because only a reader wakes sleeping
            # threads.
            if self._read_lock.locked():
                wakeup_lock.acquire(timeout=max(0.0, deadline - monotonic()))
        finally:
            with self.lock:
                waiter.wakeup_lock = None
                self._sleepers.pop(waiter, None)
            # This thread may have been woken to take over reading just as it timed out. If no
            # thread is reading, wake another thread to read.
            if not self._read_lock.locked():
                self._hand_off_reading()

    def _hand_off_reading(self) -> None:
        """Wakes one waiting thread, if there is any, so that it takes over reading the socket."""
        if self.broken:
            self._close_sockets()
        if self._sleepers:
            with self.lock:
                sleeper = next(
                    (waiter for waiter in self._sleepers if waiter.wakeup_lock is not None), None
                )
                if sleeper is not None:
                    sleeper.unblock()

    def flush(self) -> None:
        pipeline = self.pipeline
        http = self.http
        while self._write_lock.acquire(blocking=False):
            try:
                with self.lock:
                    if pipeline is not None:
                        pipeline.flush()
                    data = bytes(http.out)
                    http.out.clear()
                    if self._tls is not None:
                        data = self._tls.encrypt(data)
                if data and not self.broken:
                    self._out.sendall(data)
            except (OSError, ssl.SSLError) as error:
                self._disconnect(str(error))
            finally:
                self._write_lock.release()

            # Another thread may have queued data and returned without sending it, because this
            # thread held the write lock. So repeat the loop until the queue is empty or the
            # connection has broken.
            if self.broken:
                self._close_sockets()
                return
            if not http.out and not (pipeline is not None and pipeline.has_more):
                return

    def poll_idle(self) -> None:
        """Reads from an idle connection, and responds to the node's pings.

        A node disconnects clients that ignore its pings. This method also pings the node, to detect
        that the node has stopped responding. A call with a short timeout can't detect such a node,
        because the call ends too early.
        """
        if self.broken or not self._read_lock.acquire(blocking=False):
            return
        try:
            self._in.settimeout(0)
            self._timeout = 0
            while not self.broken:
                self._process_data(self._in.recv(_READ_BYTES))
        except BlockingIOError:
            keep_alive = self.settings.keep_alive
            if self._try_ping():
                self._pinged_at = monotonic()
            elif monotonic() - self._pinged_at >= keep_alive:
                self._disconnect(f"the node did not respond to a ping within {keep_alive} s")
        except OSError as error:
            self._disconnect(str(error))
        finally:
            self._read_lock.release()
            self._hand_off_reading()

    def _disconnect(self, reason: str) -> None:
        with self.lock:
            self.end(reason)
        with suppress(OSError):
            self._in.shutdown(socket.SHUT_RDWR)

    def _close_sockets(self) -> None:
        """Closes the sockets of an ended connection, once no thread uses them."""
        if self._read_lock.acquire(blocking=False):
            if self._write_lock.acquire(blocking=False):
                self._in.close()
                self._out.close()
                # Never release the read and write locks, so that no thread uses the closed sockets.
            else:
                self._read_lock.release()

    def close(self) -> None:
        self._disconnect("the client was closed")
        self._close_sockets()

    def abandon(self) -> None:
        # Take no locks: after a fork, a lock may be held by a thread that exists only in the parent
        # process.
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
    """A runtime backed by threads."""

    outlives_fork = True

    def __init__(self) -> None:
        self._links: weakref.WeakSet[BlockingLink] = weakref.WeakSet()

    def abandon(self) -> None:
        links = self._links
        self._links = weakref.WeakSet()
        for link in links:
            link.abandon()

    async def _open_link(self, address: Address, settings: Settings, deadline: float) -> Link:
        credentials = settings.credentials(address)
        remaining = max(0.001, deadline - monotonic())
        with ExitStack() as on_failure:
            sock = on_failure.enter_context(
                addresses.connect(address.host, address.port, remaining)
            )
            link = on_failure.enter_context(
                closing(BlockingLink(address, settings, credentials, sock))
            )
            self._links.add(link)
            link.start_tls()
            on_failure.pop_all()
        return link

    def signal(self) -> Signal:
        return _Signal()

    def start(
        self, work: Callable[[], Coroutine[Any, Any, None]], name: str, *, shielded: bool = False
    ) -> Cancel:
        thread = threading.Thread(target=lambda: run(work()), name=name, daemon=True)
        thread.start()
        if shielded:
            _shielded_threads.add(thread)
            _register_worker_finalizer()
        return lambda: None


_shielded_threads: weakref.WeakSet[threading.Thread] = weakref.WeakSet()
_worker_finalizer: Any = None


def _register_worker_finalizer() -> None:
    """Makes a `multiprocessing` worker call `_join_shielded_threads` when it exits.

    A finalizer is necessary because such workers do not run `atexit` handlers.
    """
    global _worker_finalizer
    from multiprocessing.util import Finalize

    # A forked `multiprocessing` worker does not inherit the finalizers of its parent process, so
    # register the finalizer again if it is inactive.
    if _worker_finalizer is None or not _worker_finalizer.still_active():
        _worker_finalizer = Finalize(None, _join_shielded_threads, exitpriority=0)


@atexit.register
def _join_shielded_threads() -> None:
    """Waits for the threads started with `shielded=True`, for at most `SHUTDOWN_TIMEOUT`."""
    end = monotonic() + SHUTDOWN_TIMEOUT
    for thread in list(_shielded_threads):
        thread.join(max(0.0, end - monotonic()))


def _idle_poll_loop(reference: weakref.ref[BlockingLink]) -> None:
    while True:
        sleep(_IDLE_POLL_INTERVAL)
        if (link := reference()) is None or link.broken:
            return
        link.poll_idle()
        # Drop the strong reference, so that the link can be garbage-collected during the sleep.
        del link
