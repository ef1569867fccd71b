"""Connections to hosts that have several addresses, one of which may be silent."""

from __future__ import annotations

import errno
import os
import selectors
import socket
from collections.abc import Iterator
from itertools import zip_longest
from time import monotonic
from typing import Any

# How long an address may be silent before the next is tried beside it.
NEXT_AFTER = 0.2

Found = tuple[Any, ...]


def connect(host: str, port: int, timeout: float) -> socket.socket:
    """Connects to whichever address of the host answers first. Raises OSError."""
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except UnicodeError:
        # `node..example.com`, for example.
        raise socket.gaierror("no host can have this name") from None
    return connect_any(by_turns(found), monotonic() + timeout)


def by_turns(found: list[Found]) -> Iterator[Found]:
    """IPv6 and IPv4 by turns, each in the order of the system: often only one of the two works."""
    one = [it for it in found if it[0] == found[0][0]]
    other = [it for it in found if it[0] != found[0][0]]
    return (it for pair in zip_longest(one, other) for it in pair if it)


def connect_any(addresses: Iterator[Found], deadline: float) -> socket.socket:
    failed: OSError = socket.gaierror("the host has no address")
    with selectors.DefaultSelector() as trying:
        try:
            while True:
                following = next(addresses, None)
                if following is not None:
                    try:
                        trying.register(_begin(following), selectors.EVENT_WRITE)
                    except OSError as error:
                        failed = error
                        continue
                elif not trying.get_map():
                    raise failed
                left = deadline - monotonic()
                if left <= 0:
                    raise TimeoutError("it did not answer in time")
                for key, _ in trying.select(min(left, NEXT_AFTER) if following else left):
                    done: socket.socket = key.fileobj  # type: ignore[assignment]
                    trying.unregister(done)
                    code = done.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                    if code == 0:
                        # This process may have been stopped for longer than there was time.
                        done.settimeout(max(0.001, deadline - monotonic()))
                        return done
                    done.close()
                    failed = OSError(code, os.strerror(code))
        finally:
            for key in list(trying.get_map().values()):
                key.fileobj.close()  # type: ignore[union-attr]


def _begin(found: Found) -> socket.socket:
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
