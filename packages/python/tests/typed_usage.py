"""Usage examples that are type-checked, but never run."""

from __future__ import annotations

from fastapi import FastAPI
from key_value.aio.protocols import AsyncKeyValue
from mcp.server import MCPServer

import jeton
from jeton.authlib import RefreshTokenGrant, Store
from jeton.fastapi import Guard
from jeton.kv import JetonStore
from jeton.mcp import JetonProvider
from jeton.sync import Client


def respond(text: str) -> None: ...


async def asynchronous(token: str) -> None:
    async with jeton.Client("10.0.0.1:7401") as client:
        acme = client.tenant("acme")
        if issued := await acme.refresh(token, "web"):
            respond(issued.token.expose())

        response = await acme.get_family(b"", at_least=3)
        if isinstance(response, jeton.Refusal):
            respond(response.message)
        else:
            respond(response.subject)

        respond(jeton.unwrap(await acme.consume("code", "k")).value.decode())
        async for family in acme.list_families(subject="alice"):
            respond(family.client)

        async with acme.lock("nightly") as lease:
            respond(str(lease.fence))


def threads(token: str) -> None:
    with Client(["10.0.0.1:7401"], timeout=3) as client:
        acme = client.tenant("acme")
        if issued := acme.refresh(token, "web", timeout=1):
            respond(issued.token.expose())
        respond(jeton.unwrap(acme.get_family(b"", at_least=3)).subject)
        for family in acme.list_families(subject="alice"):
            respond(family.client)
        with acme.lock("nightly") as lease:
            respond(str(lease.fence))
        with acme.view() as view:
            respond(str(bool(view.check(jeton.Claims("alice")))))


def frameworks(client: jeton.Client, threads: Client) -> None:
    acme = client.tenant("acme")
    storage: AsyncKeyValue = JetonStore(acme, b"at least 16 bytes")
    provider = JetonProvider(acme, "at least 16 letters", login_url="https://mcp.example.com/login")
    server = MCPServer("example", auth_server_provider=provider)
    guard = Guard(acme, "https://id.example.com/jwks", issuer="https://id", audience="api")
    guard.install(FastAPI())
    store = Store(threads.tenant("acme"), load_user={"alice": 7}.get)
    grant: type[RefreshTokenGrant] = store.bind(RefreshTokenGrant)
    respond(f"{storage} {server} {grant}")


def mistakes(acme: jeton.sync.Tenant) -> None:
    acme.refresh("token")  # type: ignore[call-arg]
    acme.refresh("token", "web", timeot=3)  # type: ignore[call-arg]
    respond(acme.get_family(b"").subject)  # type: ignore[union-attr]
