"""Idempotent refreshes for ASGI, WSGI and FastMCP token endpoints."""

from __future__ import annotations

import asyncio
import hashlib
import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import pytest
from endpoint import Logins, credentials, form
from nodes import Cluster
from web import answering, serving

import jeton
import jeton.asgi
import jeton.sync
import jeton.wsgi
from jeton._refreshes import refresh_request

pytest.importorskip("httpx")

import httpx

pytestmark = [pytest.mark.always, pytest.mark.xdist_group("nodes")]
CALLERS = 64
Answer = tuple[int, Any]
Ask = Callable[..., Answer]


def expect_one_successor(answers: list[Answer]) -> Any:
    assert {status for status, _ in answers} == {200}, answers
    response = answers[0][1]
    assert all(result == response for _, result in answers)
    return response


@pytest.fixture
def logins() -> Logins:
    return Logins()


def assert_replay_rules(ask: Ask, logins: Logins) -> None:
    """Asserts that a response is replayed only for the same client, key, scope and resource."""
    first = logins.log_in()
    status, response = ask(first, credentials(key="k1"))
    assert (status, logins.refreshed) == (200, 1)
    assert ask(first, credentials(key="k1")) == (200, response)

    for wrong in (credentials(key="k2"), credentials(), credentials("app", "k1")):
        assert ask(first, wrong)[0] == 400
    for other in ({"scope": "admin"}, {"resource": "https://other.example.com"}):
        assert ask(first, credentials(key="k1"), other)[0] == 400

    assert ask(first, credentials("web", "k1", secret="wrong"))[0] == 401
    assert logins.refreshed == 1
    second = ask(response["refresh_token"], credentials(key="k1"))[1]
    assert (ask(second["refresh_token"], credentials())[0], logins.refreshed) == (200, 3)

    # Reuse after the grace period counts as theft, and ends the login.
    first = logins.log_in()
    newest = ask(first, credentials())[1]["refresh_token"]
    deadline = time.monotonic() + 30
    while ask(first, credentials())[0] == 200:
        assert time.monotonic() < deadline
        time.sleep(0.05)
    assert ask(newest, credentials())[0] == 400


def test_only_the_resource_parameter_may_occur_twice() -> None:
    headers = {"content-type": "application/x-www-form-urlencoded"}
    body = b"grant_type=refresh_token&refresh_token=t&resource=b&resource=a"
    request = refresh_request(headers, body, None)
    assert request and request.presented("web").asked == "resource=a resource=b"
    assert refresh_request(headers, body + b"&refresh_token=u", None) is None


def test_asgi_middleware_refreshes_once_across_processes(nodes: Cluster, logins: Logins) -> None:
    """Concurrent refreshes at two replicas survive lost responses and a leader failure."""

    async def scenario() -> None:
        clients = [jeton.Client(nodes.endpoints, timeout=60) for _ in range(2)]
        webs = [
            httpx.AsyncClient(
                transport=httpx.ASGITransport(
                    jeton.asgi.RefreshOnce(logins.asgi, client.tenant("acme"), logins.authenticate)
                ),
                base_url="http://id",
            )
            for client in clients
        ]

        async def ask(turn: int, token: str) -> Answer:
            web = webs[turn % 2]
            # Every fourth caller simulates a lost response: it cancels its request, and retries.
            if turn % 4 == 0:
                lost = asyncio.create_task(
                    web.post("/token", data=form(token), headers=credentials())
                )
                await asyncio.sleep(0.01 * (turn % 7))
                lost.cancel()
            response = await web.post("/token", data=form(token), headers=credentials())
            return response.status_code, response.json()

        token = logins.log_in()
        restarting = asyncio.create_task(asyncio.to_thread(nodes.replace_leader))
        for _ in range(3):
            request = [ask(turn, token) for turn in range(CALLERS)]
            token = expect_one_successor(await asyncio.gather(*request))["refresh_token"]

        await restarting
        assert logins.refreshed == 3
        for item in [*webs, *clients]:
            await (item.aclose() if isinstance(item, httpx.AsyncClient) else item.close())

    asyncio.run(scenario())


def test_asgi_middleware_returns_a_stored_response_only_to_a_matching_request(
    nodes: Cluster, logins: Logins
) -> None:
    async def post_refresh(token: str, headers: dict[str, str], more: Any = ()) -> Answer:
        app = jeton.asgi.RefreshOnce(
            logins.asgi, client.tenant("acme"), logins.authenticate, grace=5
        )
        transport = httpx.ASGITransport(app)
        async with httpx.AsyncClient(transport=transport, base_url="http://id") as web:
            response = await web.post("/token", data=form(token) | dict(more), headers=headers)
            return response.status_code, response.json()

    client = jeton.Client(nodes.endpoints, timeout=60)
    loop = asyncio.new_event_loop()
    assert_replay_rules(lambda *request: loop.run_until_complete(post_refresh(*request)), logins)
    loop.run_until_complete(client.close())
    loop.close()


def test_middleware_matches_the_token_endpoint_under_the_asgi_root_path(logins: Logins) -> None:
    """The middleware finds the token endpoint even if a proxy or mount prefixes its path."""
    requested = []

    async def scenario() -> None:
        app = jeton.asgi.RefreshOnce(
            logins.asgi,
            jeton.Client().tenant("acme"),
            lambda request: requested.append(request.native["path"]),
        )
        for root in ("", "/api"):
            transport = httpx.ASGITransport(app, root_path=root)
            async with httpx.AsyncClient(transport=transport, base_url="http://id") as web:
                for path in (f"{root}/token", "/other/token"):
                    assert (await web.post(path, data=form("token"))).status_code == 401

    asyncio.run(scenario())
    assert requested == ["/token", "/api/token"]


@pytest.fixture
def threads(nodes: Cluster) -> Iterator[jeton.sync.Client]:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        yield client


def test_wsgi_middleware_calls_the_token_endpoint_once_per_refresh_token(
    threads: jeton.sync.Client, logins: Logins
) -> None:
    app = jeton.wsgi.RefreshOnce(logins.wsgi, threads.tenant("acme"), logins.authenticate, grace=5)
    with httpx.Client(transport=httpx.WSGITransport(app), base_url="http://id") as web:

        def ask(token: str, headers: dict[str, str], more: Any = ()) -> Answer:
            response = web.post("/token", data=form(token) | dict(more), headers=headers)
            return response.status_code, response.json()

        assert_replay_rules(ask, logins)
        token = logins.log_in()
        before = logins.refreshed
        with ThreadPoolExecutor(CALLERS) as pool:
            request = [pool.submit(ask, token, credentials()) for _ in range(CALLERS)]
            expect_one_successor([item.result() for item in request])
        assert logins.refreshed == before + 1


def test_answer_refresh_returns_the_stored_response_for_the_same_token_and_client(
    threads: jeton.sync.Client,
) -> None:
    acme = threads.tenant("acme")
    token = jeton.OpaqueToken().expose()
    assert acme.answer_refresh(token, "web", lambda: None) is None

    answers = [acme.answer_refresh(token, "web", lambda: {"access_token": "a"}) for _ in range(2)]
    assert answers == [{"access_token": "a"}] * 2

    # Check the lock name and the stored JSON, which Jeton's libraries for all languages share.
    place = f"refresh/{hashlib.sha256(token.encode()).hexdigest()[:32]}"
    stored = acme.single_flight(place, token, lambda _: b"")
    assert json.loads(stored.result) == {"client": "web", "answer": {"access_token": "a"}}
    assert acme.answer_refresh(token, "app", lambda: {"access_token": "b"}) is None

    with pytest.raises(jeton.InvalidRequest, match="at most an hour"):
        acme.answer_refresh(token, "web", lambda: None, grace=4000)


def test_fastmcp_refreshes_once_across_replicas(
    nodes: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Concurrent refreshes at two replicas survive lost responses and a leader failure."""
    pytest.importorskip("fastmcp")
    from fastmcp.server.auth.oauth_proxy import proxy
    from mcp_client import call, post, register
    from servers.with_fastmcp import replica
    from test_fastmcp import log_in, refresh_together, upstream

    monkeypatch.setattr(proxy, "_REFRESH_REUSE_GRACE_SECONDS", 1.0)
    with ExitStack() as stack:
        shared = (
            "http://127.0.0.1:1",
            ",".join(nodes.endpoints),
            stack.enter_context(answering(upstream)),
        )
        one, two, short_grace_replica = (
            stack.enter_context(
                httpx.Client(
                    base_url=stack.enter_context(
                        serving(replica(*shared, grace).http_app(stateless_http=True))
                    )
                )
            )
            for grace in (60, 60, 1)
        )

        client = register(one)
        other_client = register(two)
        token = log_in(one, client, "alice")

        shown = form(token["refresh_token"])
        token = refresh_together(nodes, [one, two], client, token)
        assert post(two, "/token", other_client, **shown).status_code == 401
        assert "alice" in call(two, token).text

        # Reuse after the grace period counts as theft, and ends the login.
        shown = form(token["refresh_token"])
        token = post(short_grace_replica, "/token", client, **shown).json()
        assert "alice" in call(two, token).text

        deadline = time.monotonic() + 30
        while call(two, token).status_code != 401:
            assert time.monotonic() < deadline
            post(short_grace_replica, "/token", client, **shown)
            time.sleep(0.1)
