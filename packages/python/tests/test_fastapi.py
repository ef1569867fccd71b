"""Tests the guard's keys, cookies and WebSockets.

The test cases for token validation are in `conformance/adapters/guards.json`.
"""

# This module omits `from __future__ import annotations`, because FastAPI evaluates annotations at
# runtime.
import asyncio
import json
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from functools import cached_property
from typing import Annotated, Any

import pytest
from nodes import Cluster

import jeton

pytest.importorskip("fastapi")

import httpx
import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from fastapi import Depends, FastAPI, Request, Response, WebSocket

from jeton.fastapi import Guard
from jeton.fastapi.cookies import cookies_of
from jeton.fastapi.keys import FetchFailed, Keys

pytestmark = [pytest.mark.always, pytest.mark.xdist_group("adapters")]

ISSUER = "https://id.example.com"


@dataclass
class Issuer:
    """Signs access tokens."""

    key: rsa.RSAPrivateKey = field(default_factory=lambda: rsa.generate_private_key(65537, 2048))

    @cached_property
    def signing_key(self) -> jwt.PyJWK:
        return jwt.PyJWK.from_json(jwt.algorithms.RSAAlgorithm.to_jwk(self.key), "RS256")

    def keys(self, name: str = "k1") -> dict[str, Any]:
        public = json.loads(jwt.algorithms.RSAAlgorithm.to_jwk(self.key.public_key()))
        return {"keys": [{**public, "kid": name, "alg": "RS256", "use": "sig"}]}

    def sign(self, name: str = "k1", **claims: Any) -> str:
        now = int(time.time())
        defaults = {"iss": ISSUER, "aud": "api", "sub": "alice", "iat": now, "exp": now + 60}
        return jwt.encode({**defaults, **claims}, self.signing_key, "RS256", {"kid": name})


@pytest.fixture(scope="module")
def issuer() -> Iterator[Issuer]:
    yield Issuer()


@pytest.fixture(autouse=True)
def long_check_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raises the timeout for token checks, which can be slow on a busy machine."""
    monkeypatch.setattr("jeton.fastapi.guard._CHECK_TIMEOUT", 30.0)


def application(guard: Guard) -> FastAPI:
    """Builds an app with a plain route, a custom response route and a WebSocket."""
    app = FastAPI()
    guard.install(app)

    @app.get("/me")
    async def me(claims: Annotated[dict[str, Any], Depends(guard)]) -> str:
        return str(claims["sub"])

    @app.get("/raw")
    async def raw(request: Request, _: Annotated[dict[str, Any], Depends(guard)]) -> Response:
        return Response(request.state.claims["sub"])

    @app.post("/notes")
    async def write(_: Annotated[dict[str, Any], Depends(guard)]) -> str:
        return "written"

    @app.websocket("/live")
    async def live(socket: WebSocket, _: Annotated[dict[str, Any], Depends(guard)]) -> None:
        await socket.accept()

    return app


@asynccontextmanager
async def browser(app: FastAPI, **cookies: str) -> AsyncIterator[httpx.AsyncClient]:
    transport = httpx.ASGITransport(app)
    async with httpx.AsyncClient(
        transport=transport, base_url="http://api", cookies=cookies
    ) as web:
        yield web


async def get_with_token(app: FastAPI, token: str, path: str = "/me") -> httpx.Response:
    async with browser(app) as web:
        return await web.get(path, headers={"authorization": f"Bearer {token}"})


async def handshake(app: FastAPI, headers: dict[str, str]) -> int:
    """Opens a WebSocket, and returns the HTTP status of the handshake."""
    sent: list[Any] = []

    async def receive() -> dict[str, Any]:
        return {"type": "websocket.connect"}

    async def send(message: Any) -> None:
        sent.append(message)

    fields = [(name.encode(), value.encode()) for name, value in headers.items()]
    scope = {"type": "websocket", "path": "/live", "query_string": b"", "headers": fields}
    await app(scope, receive, send)
    return 101 if sent[0]["type"] == "websocket.accept" else int(sent[0]["status"])


def test_guard_refuses_unauthenticated_and_cross_site_websocket_handshakes(
    nodes: Cluster, issuer: Issuer
) -> None:
    async def refresh(_: str) -> None:
        raise AssertionError("the new tokens could be lost")

    async def scenario() -> None:
        async with jeton.Client(nodes.endpoints) as client:
            options: Any = {"cookie": "at", "refresh_cookie": "rt", "refresh": refresh}
            tenant = client.tenant("acme")
            app = application(
                Guard(tenant, issuer.keys(), issuer=ISSUER, audience="api", **options)
            )
            for headers, status in [
                ({"authorization": f"Bearer {issuer.sign()}"}, 101),
                ({"cookie": f"at={issuer.sign()}"}, 101),
                ({"cookie": f"at={issuer.sign()}", "sec-fetch-site": "cross-site"}, 403),
                ({"cookie": "rt=a refresh token"}, 401),
                ({}, 401),
            ]:
                assert await handshake(app, headers) == status, headers
            assert "Jeton" in app.openapi()["components"]["securitySchemes"]

    asyncio.run(scenario())


def test_bound_token_passes_with_one_warning_unless_the_option_is_set(
    nodes: Cluster, issuer: Issuer, caplog: pytest.LogCaptureFixture
) -> None:
    async def count_warnings(claims: dict[str, Any], **options: Any) -> int:
        caplog.clear()
        async with jeton.Client(nodes.endpoints) as client:
            tenant = client.tenant("acme")
            guard = Guard(tenant, issuer.keys(), issuer=ISSUER, audience="api", **options)
            token = issuer.sign(sub="holder of a key", **claims)
            for _ in range(2):
                assert (await get_with_token(application(guard), token)).status_code == 200
        return caplog.text.count("refuse_bound_tokens")

    bound = {"cnf": {"jkt": "key"}}
    assert asyncio.run(count_warnings({})) == 0
    assert asyncio.run(count_warnings(bound)) == 1
    assert asyncio.run(count_warnings(bound, refuse_bound_tokens=False)) == 0


def test_guard_logs_key_fetch_failures(issuer: Issuer, caplog: pytest.LogCaptureFixture) -> None:
    async def fail() -> dict[str, Any]:
        raise OSError("nobody answers")

    app = application(Guard(jeton.Client().tenant("acme"), fail, issuer=ISSUER, audience="api"))
    for _ in range(2):
        assert asyncio.run(get_with_token(app, issuer.sign())).status_code == 503
    assert caplog.text.count("nobody answers") == 1


def test_signing_keys_are_refetched_and_stay_cached_during_an_outage(
    issuer: Issuer, monkeypatch: pytest.MonkeyPatch
) -> None:
    successor = Issuer()
    published = issuer.keys()
    minutes = 0

    async def fetch() -> dict[str, Any]:
        if minutes == 6:
            raise OSError("nobody answers")
        return published

    async def subject(keys: Keys, token: str) -> Any:
        return (await keys.decode(token, ["RS256"], audience="api"))["sub"]

    async def scenario() -> None:
        nonlocal published, minutes
        keys = Keys(fetch)
        assert await subject(keys, issuer.sign())

        # The issuer withdraws its signing key. At minute 1, the key is still accepted, because it
        # is cached. At minute 6, the cache has expired, but fetching the keys fails. So the cached
        # key is still accepted.
        published = {"keys": []}
        for minutes in (1, 6):
            assert await subject(keys, issuer.sign()), minutes

        with pytest.raises(FetchFailed):
            await subject(keys, successor.sign("k2"))
        minutes = 12
        with pytest.raises(jwt.InvalidSignatureError):
            await subject(keys, issuer.sign())

        # If the published keys have no `kid`, a failed signature check must trigger the refetch.
        for signer in (issuer, successor):
            published = signer.keys()
            minutes = minutes + 1
            del published["keys"][0]["kid"]
            assert await subject(keys, signer.sign())

        with pytest.raises(jwt.InvalidAlgorithmError):
            await keys.decode(successor.sign(), ["RS384"])

    began = time.monotonic()
    monkeypatch.setattr("jeton.fastapi.keys.monotonic", lambda: began + 60 * minutes)
    asyncio.run(scenario())


def test_concurrent_requests_with_the_same_cookie_cause_only_one_token_refresh(
    nodes: Cluster, issuer: Issuer
) -> None:
    async def scenario() -> None:
        clients = [jeton.Client(endpoint) for endpoint in nodes.endpoints[:2]]
        first = jeton.unwrap(await clients[0].tenant("acme").create_family("dave", "web"))
        exchanged: list[str] = []

        def guard(tenant: jeton.Tenant) -> Guard:
            async def refresh(old: str) -> dict[str, Any] | None:
                exchanged.append(old)
                issued = await tenant.refresh(old, "web")
                if not issued:
                    return None
                token = issuer.sign(sub="dave", client_id="web", jpos=str(issued.position))
                return {"access_token": token, "refresh_token": issued.token.expose()}

            return Guard(
                tenant,
                issuer.keys(),
                issuer=ISSUER,
                audience="api",
                cookie="at",
                refresh_cookie="rt",
                refresh=refresh,
            )

        apps = [application(guard(client.tenant("acme"))) for client in clients]
        ended = issuer.sign(sub="dave", exp=int(time.time()) - 9)

        async def request_with_expired_cookie(turn: int) -> tuple[int, str, str | None]:
            cookies = {"at": ended, "rt": first.token.expose()}
            async with browser(apps[turn % 2], **cookies) as web:
                response = await web.get("/raw" if turn % 3 else "/me")
                return response.status_code, response.text.strip('"'), response.cookies.get("rt")

        answers = set(
            await asyncio.gather(*(request_with_expired_cookie(turn) for turn in range(100)))
        )
        ((status, user, token),) = answers
        assert (status, user) == (200, "dave") and token != first.token.expose()
        assert exchanged == [first.token.expose()]

        # The guard doesn't refresh an expired token from the `authorization` header. It also
        # responds with 401 if the issuer refuses the refresh token in a cookie.
        assert (await get_with_token(apps[0], ended)).status_code == 401

        async with browser(apps[0], at=ended, rt="unknown") as web:
            assert (await web.get("/me")).status_code == 401
            # The guard doesn't cache the issuer's refusal, which may have been a mistake. So the
            # second request reaches the issuer, too.
            assert (await web.get("/me")).status_code == 401

        assert exchanged.count("unknown") == 2
        async with browser(apps[1], at=ended) as web:
            other = {"authorization": f"Bearer {issuer.sign()}"}
            assert (await web.get("/me", headers=other)).status_code == 401
            assert (await web.get("/me")).status_code == 401

        async with browser(apps[1], at=issuer.sign()) as web:
            assert (await web.post("/notes")).status_code == 200
            foreign = {"sec-fetch-site": "cross-site"}
            assert (await web.post("/notes", headers=foreign)).status_code == 403

        for client in clients:
            await client.close()

    asyncio.run(scenario())


def test_guard_finishes_a_slow_refresh_even_after_its_lease_and_timeout_expire(
    nodes: Cluster, issuer: Issuer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jeton.fastapi.guard._REFRESH_TIMEOUT", 5.0)
    client = jeton.Client(nodes.endpoints)

    async def refresh(_: str) -> dict[str, Any]:
        for ref in client._core.state.keeper._leases:
            if lease := ref():
                lease._end()
        await asyncio.sleep(5.5)
        return {"access_token": issuer.sign(sub="erin"), "refresh_token": "new"}

    async def scenario() -> None:
        more: Any = {"cookie": "at", "refresh_cookie": "rt", "refresh": refresh}
        guard = Guard(client.tenant("acme"), issuer.keys(), issuer=ISSUER, audience="api", **more)
        async with client, browser(application(guard), rt="slow") as web:
            assert (await web.get("/me")).cookies["rt"] == "new"

    asyncio.run(scenario())


def test_refreshed_cookies_have_the_configured_attributes(issuer: Issuer) -> None:
    def header(**options: Any) -> str:
        tenant = jeton.Client().tenant("acme")
        guard = Guard(tenant, issuer.keys(), issuer=ISSUER, audience="api", **options)
        app = FastAPI()
        guard.install(app)

        @app.get("/me")
        async def me(request: Request) -> None:
            cookies_of(request)["at"] = "new"

        return asyncio.run(get_with_token(app, "")).headers["set-cookie"]

    assert header() == "at=new; HttpOnly; Path=/; SameSite=lax; Secure"
    login = header(secure=False, cookie_domain="example.com", cookie_max_age=timedelta(days=1))
    assert login == "at=new; Domain=example.com; HttpOnly; Max-Age=86400; Path=/; SameSite=lax"


def test_invalid_guard_options_are_reported(issuer: Issuer) -> None:
    async def refresh(_: str) -> None: ...

    make: Callable[..., Guard] = Guard
    good = {"keys": issuer.keys(), "issuer": ISSUER, "audience": "api"}
    for options, name in [
        ({"refresh": refresh}, "refresh"),
        ({"refresh_cookie": "rt"}, "refresh"),
        ({"refresh": refresh, "refresh_cookie": "rt"}, "refresh"),
        ({"keys": "file:///etc/keys"}, "keys"),
        ({"issuer": ""}, "issuer"),
        ({"audience": []}, "audience"),
        *(({"family_claim": item}, "family_claim") for item in ("", None, b"family")),
        *(({"device_claim": item}, "device_claim") for item in ("", None, b"device")),
        ({"secure": None}, "secure"),
        ({"refuse_bound_tokens": ""}, "refuse_bound_tokens"),
    ]:
        with pytest.raises(jeton.InvalidRequest) as error:
            make(jeton.Client().tenant("acme"), **{**good, **options})
        assert [violation.field for violation in error.value.violations] == [name]
