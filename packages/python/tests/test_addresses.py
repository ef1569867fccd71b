"""Tests connecting to a host that has several addresses, when one address doesn't respond."""

import contextlib
import errno
import socket
from time import monotonic

import pytest
from harnesses import Harness

import jeton
import jeton.sync
from jeton._transport import addresses


def address_info(server: socket.socket):
    return socket.AF_INET, socket.SOCK_STREAM, 0, "", server.getsockname()


def test_connect_skips_unresponsive_and_closed_addresses():
    with contextlib.ExitStack() as stack:
        silent = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        # Fill the listener's backlog, so that the listener ignores further connections.
        with contextlib.suppress(TimeoutError):
            while True:
                stack.enter_context(socket.create_connection(silent.getsockname(), 0.1))

        good = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        with socket.create_server(("127.0.0.1", 0)) as server:
            closed = address_info(server)

        begun = monotonic()
        all_three = iter([address_info(silent), closed, address_info(good)])
        with addresses.connect_any(all_three, begun + 10) as created:
            assert created.getpeername() == good.getsockname()

        assert monotonic() - begun < 1
        with pytest.raises(ConnectionRefusedError):
            addresses.connect_any(iter([closed]), begun + 10)

        with pytest.raises(TimeoutError):
            addresses.connect_any(iter([address_info(silent)]), monotonic() + 0.1)


def test_ipv4_and_ipv6_addresses_are_interleaved():
    v6 = socket.AF_INET6
    v4 = socket.AF_INET
    order = addresses.interleave_families([(v6, 1), (v6, 2), (v6, 3), (v4, 1)])
    assert list(order) == [(v6, 1), (v4, 1), (v6, 2), (v6, 3)]


def test_invalid_host_name_raises_unavailable(harness: Harness):
    async def scenario():
        await harness.client("node-1..example.com", timeout=1).connect()

    with pytest.raises(jeton.Unavailable, match=r"node-1\.\.example\.com:7401: no host can have"):
        harness.run(scenario())


def test_connect_survives_a_process_pause(monkeypatch: pytest.MonkeyPatch):
    with socket.create_server(("127.0.0.1", 0)) as server:
        # The clock jumps past the deadline while the connection is being established.
        monkeypatch.setattr(addresses, "monotonic", iter([0.0, 100.0]).__next__)
        with addresses.connect_any(iter([address_info(server)]), 1.0) as created:
            assert created.gettimeout()


def test_file_descriptor_exhaustion_raises_unavailable(monkeypatch: pytest.MonkeyPatch):
    def dup(_: socket.socket):
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(socket.socket, "dup", dup)
    with socket.create_server(("127.0.0.1", 0)) as server:
        endpoint = f"127.0.0.1:{server.getsockname()[1]}"
        with pytest.raises(jeton.Unavailable, match="Too many open files"):
            jeton.sync.Client(endpoint, timeout=0.1).connect()
