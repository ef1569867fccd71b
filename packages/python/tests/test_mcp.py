"""An MCP server that is its own authorization server, with two replicas."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from nodes import Cluster, free_port
from web import script

import jeton

pytest.importorskip("mcp")

import httpx
from mcp.server.auth.provider import RefreshToken, TokenError
from mcp.shared.auth import OAuthClientInformationFull, OAuthToken
from mcp_client import BACK, Login, call, exchange, parameters, post, refresh, register

from jeton.mcp import JetonProvider, refresh_once

pytestmark = [pytest.mark.always, pytest.mark.xdist_group("adapters")]

Replicas = list[httpx.Client]


@pytest.fixture(scope="module")
def replicas(nodes: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Replicas]:
    log = tmp_path_factory.mktemp("mcp") / "log"
    ports = (free_port(), free_port())
    address = f"http://127.0.0.1:{ports[0]}"
    with (
        script("with_mcp.py", ports[0], address, nodes.endpoints[0], log=log),
        script("with_mcp.py", ports[1], address, nodes.endpoints[1], log=log),
        httpx.Client(base_url=address, timeout=30) as one,
        httpx.Client(base_url=f"http://127.0.0.1:{ports[1]}", timeout=30) as other,
    ):
        yield [one, other]


def log_in(replicas: Replicas, client: dict[str, Any], user: str) -> dict[str, Any]:
    """Runs a login whose steps alternate between two replicas, and returns the tokens."""
    one, other = replicas
    login = Login(one, client, resource=f"{one.base_url}/mcp")
    back = parameters(other.get("/login", params={**login.sent, "user": user}))
    assert back["state"] == "s"
    return exchange(one, client, login.form(back["code"]))


def test_login_is_valid_on_all_replicas(replicas: Replicas) -> None:
    client = register(replicas[0])
    token = log_in(replicas, client, "alice")
    assert token["scope"] == "read write"
    for web in replicas:
        assert "alice with ['read', 'write']" in call(web, token).text
    token = refresh(replicas[1], client, token)
    assert "alice" in call(replicas[0], token).text
    assert call(replicas[0], {"access_token": "nobody's"}).status_code == 401


def test_denied_authorization_request_cannot_be_approved_afterwards(replicas: Replicas) -> None:
    one, other = replicas
    client = register(one)
    login = Login(one, client)
    response = one.get("/login", params=login.sent)
    assert parameters(response) == {"error": "access_denied", "state": "s"}
    assert response.headers["x-asks"] == "a test: ['read', 'write']"
    assert other.get("/login", params={**login.sent, "user": "alice"}).status_code == 410
    assert one.get("/login", params={"request": "x" * 43}).status_code == 410


def test_revocation_is_in_force_at_all_replicas(replicas: Replicas) -> None:
    one, other = replicas
    client = register(one)
    stranger = register(other)
    for shown in ("access_token", "refresh_token"):
        token = log_in(replicas, client, "bob")
        assert post(one, "/revoke", stranger, token=token[shown]).status_code == 200
        assert call(other, token).status_code == 200
        assert post(one, "/revoke", client, token=token[shown]).status_code == 200
        assert call(other, token).status_code == 401
        form = {"grant_type": "refresh_token", "refresh_token": token["refresh_token"]}
        assert post(other, "/token", client, **form).json()["error"] == "invalid_grant"


def test_suspended_tenant_accepts_revocations_but_grants_nothing(
    nodes: Cluster, replicas: Replicas
) -> None:
    web = replicas[0]
    client = register(web)
    kept = log_in(replicas, client, "alice")
    ended = {kind: log_in(replicas, client, "bob") for kind in ("access_token", "refresh_token")}

    nodes.expect("suspend", "--tenant", "acme", "--tenant-wide", "--yes")
    try:
        for kind, token in ended.items():
            assert post(web, "/revoke", client, token=token[kind]).status_code == 200
        form = {"grant_type": "refresh_token", "refresh_token": kept["refresh_token"]}
        assert post(web, "/token", client, **form).json()["error"] == "invalid_grant"
        assert Login(web, client).sent["error"] == "access_denied"
    finally:
        nodes.expect("resume", "--tenant", "acme", "--tenant-wide")
    assert [call(web, token).status_code for token in ended.values()] == [401, 401]
    refresh(web, client, kept)


def test_authenticated_user_must_have_an_id(nodes: Cluster) -> None:
    async def run() -> None:
        async with jeton.Client(nodes.endpoints, timeout=60) as client:
            provider = JetonProvider(client.tenant("acme"), "k" * 32, login_url="https://mcp/login")
            async with provider.authenticating(None):
                with pytest.raises(jeton.InvalidRequest, match="subject"):
                    await provider.approve("a request", "")

    asyncio.run(run())


def test_client_registration_stays_readable_while_the_encryption_key_is_rotated(
    nodes: Cluster,
) -> None:
    old, new, name = (jeton.OpaqueToken().expose() for _ in range(3))

    async def run() -> None:
        async with jeton.Client(nodes.endpoints) as client:
            before, between, late = (
                JetonProvider(client.tenant("acme"), key, login_url="https://mcp/login")
                for key in (old, [new, old], new)
            )
            registered = {"client_id": name, "redirect_uris": [BACK]}
            await before.register_client(OAuthClientInformationFull.model_validate(registered))
            with pytest.raises(jeton.SealError):
                await late.get_client(name)
            found = await between.get_client(name)
            # `between.get_client` has re-encrypted the registration with the new key. So `late`,
            # which has only the new key, can now decrypt the registration.
            assert found is not None and await late.get_client(name) == found

    asyncio.run(run())


def test_a_cancelled_exchange_continues_and_the_retry_gets_its_response(nodes: Cluster) -> None:
    begun = asyncio.Event()
    goes_on = asyncio.Event()
    exchanged = []

    class Provider:
        async def load_refresh_token(self, client: Any, token: str) -> RefreshToken:
            return RefreshToken(token=token, client_id=client.client_id, scopes=[])

        async def exchange_refresh_token(self, _: Any, token: Any, scopes: Any) -> OAuthToken:
            exchanged.append(token.token)
            begun.set()
            await goes_on.wait()
            return OAuthToken(access_token=f"a{len(exchanged)}")

    async def run() -> None:
        async with jeton.Client(nodes.endpoints) as jetons:
            provider: Any = refresh_once(Provider(), jetons.tenant("acme"))  # type: ignore[type-var]
            client = OAuthClientInformationFull(client_id="web", redirect_uris=None)
            old = jeton.OpaqueToken().expose()

            async def request(*scopes: str) -> OAuthToken:
                shown = await provider.load_refresh_token(client, old)
                token: OAuthToken = await provider.exchange_refresh_token(client, shown, [*scopes])
                return token

            first = asyncio.create_task(request())
            await begun.wait()
            first.cancel()
            with pytest.raises(asyncio.CancelledError):
                await first

            retry = asyncio.create_task(request())
            await asyncio.wait([retry], timeout=0.5)
            goes_on.set()
            assert (await retry).access_token == "a1" and exchanged == [old]

            with pytest.raises(TokenError):
                await request("another")

    asyncio.run(run())
