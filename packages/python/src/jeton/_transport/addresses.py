"""Connects to hosts with several addresses, some of which may be unresponsive."""

from __future__ import annotations

import errno
import os
import selectors
import socket
from collections.abc import Iterator
from itertools import zip_longest
from time import monotonic
from typing import Any

# Seconds to wait for an address before trying the next address in parallel.
CONNECTION_ATTEMPT_DELAY = 0.2

AddressInfo = tuple[Any, ...]


def connect(host: str, port: int, timeout: float) -> socket.socket:
    """Connects to whichever address of the host answers first. Raises OSError."""
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except UnicodeError:
        # The host name is invalid, such as `node..example.com`.
        raise socket.gaierror("no host can have this name") from None
    return connect_any(interleave_families(found), monotonic() + timeout)


def interleave_families(found: list[AddressInfo]) -> Iterator[AddressInfo]:
    """Interleaves IPv6 and IPv4 addresses, because often only one address family works."""
    first_family = [item for item in found if item[0] == found[0][0]]
    other_family = [item for item in found if item[0] != found[0][0]]
    return (item for pair in zip_longest(first_family, other_family) for item in pair if item)


def connect_any(addresses: Iterator[AddressInfo], deadline: float) -> socket.socket:
    last_error: OSError = socket.gaierror("the host has no address")
    with selectors.DefaultSelector() as selector:
        try:
            while True:
                next_address = next(addresses, None)
                if next_address is not None:
                    try:
                        selector.register(_start_connect(next_address), selectors.EVENT_WRITE)
                    except OSError as error:
                        last_error = error
                        continue
                elif not selector.get_map():
                    raise last_error

                remaining = deadline - monotonic()
                if remaining <= 0:
                    raise TimeoutError("it did not answer in time")

                for key, _ in selector.select(
                    min(remaining, CONNECTION_ATTEMPT_DELAY) if next_address else remaining
                ):
                    sock: socket.socket = key.fileobj  # type: ignore[assignment]
                    selector.unregister(sock)
                    code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                    if code == 0:
                        # Keep the timeout positive: the deadline may have passed while the process
                        # was paused.
                        sock.settimeout(max(0.001, deadline - monotonic()))
                        return sock
                    sock.close()
                    last_error = OSError(code, os.strerror(code))
        finally:
            for key in list(selector.get_map().values()):
                key.fileobj.close()  # type: ignore[union-attr]


def _start_connect(found: AddressInfo) -> socket.socket:
    family, kind, protocol, _, address = found
    sock = socket.socket(family, kind, protocol)
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        code = sock.connect_ex(address)
        if code not in (0, errno.EINPROGRESS, errno.EWOULDBLOCK):
            raise OSError(code, os.strerror(code))
    except BaseException:
        sock.close()
        raise
    return sock
