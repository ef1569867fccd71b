"""Connections with mutual TLS."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest
from fake_node import FakeNode, _Handlers
from harnesses import Harness
from nodes import pki

import jeton
from jeton import Tls


@pytest.fixture
def encrypted(tmp_path: Path) -> Iterator[tuple[FakeNode, str]]:
    """Provides a TLS node that requires client certificates. Its own name is `node.example`."""
    pki(tmp_path, "authority")
    pki(tmp_path, "node", "node.example", "--to", "node")
    pki(tmp_path, "client", "client.example", "--to", "client")
    with FakeNode() as node:
        server = grpc.server(ThreadPoolExecutor(4))
        server.add_generic_rpc_handlers([_Handlers(node)])
        key, certificate, authority = (
            (tmp_path / "node" / f"{name}.pem").read_bytes() for name in ("key", "cert", "ca")
        )
        credentials = grpc.ssl_server_credentials(
            [(key, certificate)], authority, require_client_auth=True
        )
        port = server.add_secure_port("127.0.0.1:0", credentials)
        server.start()
        yield node, f"127.0.0.1:{port}"
        server.stop(None).wait()


def test_mutual_tls_authenticates_both_sides(
    harness: Harness, encrypted: tuple[FakeNode, str], tmp_path: Path
) -> None:
    node, endpoint = encrypted
    ca, certificate, key = (tmp_path / "client" / f"{name}.pem" for name in ("ca", "cert", "key"))

    async def scenario(tls: Tls | ssl.SSLContext) -> None:
        async with harness.client(endpoint, tls=tls, api_key="the-key", timeout=2) as client:
            acme = client.tenant("acme")
            ids = [bytes([number]) * 16 for number in range(20)]
            found = await harness.together([lambda id=id: acme.get_family(id) for id in ids])
            assert [jeton.unwrap(item).id for item in found] == ids

    harness.run(scenario(Tls(ca, certificate, key, "node.example")))
    assert node.metadata["authorization"] == "Bearer the-key"
    with pytest.raises(jeton.Unavailable, match=r"(?i)certificate"):
        harness.run(scenario(Tls(ca, certificate, key, "other.example")))

    with pytest.raises(jeton.Unavailable, match=r"(?i)certificate"):
        harness.run(scenario(Tls(None, certificate, key, "node.example")))
    with pytest.raises(jeton.Unavailable):
        harness.run(scenario(Tls(ca, server_name="node.example")))
