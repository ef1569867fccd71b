"""Authentication against nodes that require TLS and credentials."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest
from harnesses import Harness
from nodes import Cluster, cluster, pki

import jeton


@pytest.fixture(scope="module")
def guarded_nodes() -> Iterator[Cluster]:
    with cluster(1, "--tls", "--set=access_control=true") as nodes:
        yield nodes


def folder(nodes: Cluster) -> Path:
    """Returns the temporary directory of the certificate authority."""
    return Path(nodes.environment["JETON_TLS_CA"]).parent


async def use_all(acme: jeton.Tenant) -> None:
    """Exercises pipelined, streaming and unary calls."""
    issued = jeton.unwrap(await acme.create_family("alice", "web"))
    async with acme.view() as view:
        cut = jeton.unwrap(await acme.revoke_family(issued.family))
        await view.fresh(cut.position)
        assert not view.check(jeton.Claims("alice", "web", family=issued.family))
    assert not (await acme.wait_for_all(cut.position)).pending


def test_client_certificate_authenticates_the_caller(
    harness: Harness, guarded_nodes: Cluster
) -> None:
    home = folder(guarded_nodes)
    name = f"{type(harness).__name__.lower()}.example.com"
    pki(home, "client", name, "--authority", ".", "--to", name)
    guarded_nodes.expect("access", "grant", name, "auth-server", "--certificate", name)
    tls = jeton.Tls(home / "ca.pem", home / name / "cert.pem", home / name / "key.pem")

    # Enable strict certificate verification, which is the default from Python 3.13 on.
    strict = tls.context()
    strict.verify_flags |= ssl.VERIFY_X509_STRICT

    async def scenario(tls: jeton.Tls | ssl.SSLContext) -> None:
        async with harness.client(guarded_nodes.endpoints, tls=tls) as client:
            await use_all(client.tenant("acme"))

    harness.run(scenario(tls))
    harness.run(scenario(strict))


def test_api_key_authenticates_and_can_be_rotated(harness: Harness, guarded_nodes: Cluster) -> None:
    home = folder(guarded_nodes)
    name = type(harness).__name__
    key = home / f"{name}.key"
    guarded_nodes.expect("access", "grant", name, "auth-server", "--tenant", "acme")
    guarded_nodes.expect("access", "key", "add", name, "--to", str(key))
    tls = jeton.Tls(home / "ca.pem", server_name="node-1")

    async def scenario() -> None:
        async with harness.client(guarded_nodes.endpoints, tls=tls, api_key_file=key) as client:
            acme = client.tenant("acme")
            await use_all(acme)
            with pytest.raises(jeton.Denied, match="auth-server"):
                await client.tenant("other").position()

            # Replace the API key in the key file, and revoke the old key. When the node rejects the
            # old key, the running client must switch to the new one.
            key.unlink()
            guarded_nodes.expect("access", "key", "add", name, "--to", str(key))
            guarded_nodes.expect("access", "key", "end", name, "1")
            await use_all(acme)
            guarded_nodes.expect("access", "key", "end", name, "2")
            with pytest.raises(jeton.Denied, match="API key"):
                await acme.position()

    harness.run(scenario())


def test_authentication_errors_name_the_missing_credential(
    harness: Harness, guarded_nodes: Cluster
) -> None:
    async def call(**options: object) -> None:
        async with harness.client(guarded_nodes.endpoints, timeout=2, **options) as client:  # type: ignore[arg-type]
            await client.tenant("acme").position()

    tls = jeton.Tls(folder(guarded_nodes) / "ca.pem")
    with pytest.raises(jeton.Denied, match="has access control"):
        harness.run(call(tls=tls))

    with pytest.raises(jeton.Denied, match="no identity has this API key"):
        harness.run(call(tls=tls, api_key="jkey_other"))
    with pytest.raises(jeton.Unavailable, match=r"(?i)certificate"):
        harness.run(call(tls=True))

    with pytest.raises(jeton.Error, match="speaks TLS only"):
        harness.run(call())
