"""Tests a FastMCP server that stores its logins in Jeton."""

from __future__ import annotations

import json
import signal
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Timer
from typing import Any
from unittest.mock import patch
from urllib.parse import parse_qs

import pytest
from nodes import Cluster, free_port
from web import answering, script, serving

import jeton.sync

pytest.importorskip("fastmcp")

import httpx
from mcp_client import Login, call, exchange, parameters, post, refresh, register
from servers.with_fastmcp import replica

pytestmark = [pytest.mark.always, pytest.mark.xdist_group("fastmcp")]

CALLERS = 64
OLD_KEY = b"the former storage secret"
NEW_KEY = b"the current storage secret"


def upstream(path: str, body: bytes) -> bytes:
    """Simulates the upstream token endpoint. The code or refresh token names the user."""
    form = parse_qs(body.decode())
    name = form.get("code", form.get("refresh_token", [""]))[0].removeprefix("refresh-")
    token = {"access_token": f"upstream-{name}", "token_type": "Bearer", "expires_in": 3600}
    return json.dumps({**token, "refresh_token": f"refresh-{name}"}).encode()


def log_in(web: httpx.Client, client: dict[str, Any], user: str) -> dict[str, Any]:
    """Runs a complete login through the upstream server."""
    login = Login(web, client)
    sent = {"code": user, "state": login.sent["state"]}
    returned = parameters(web.get("/auth/callback", params=sent))
    return exchange(web, client, login.form(returned["code"]))


def refresh_together(
    nodes: Cluster, replicas: Sequence[httpx.Client], client: dict[str, Any], token: dict[str, Any]
) -> dict[str, Any]:
    """Refreshes one token from many callers at once.

    Meanwhile, the leader is killed, and some callers time out and retry.
    """
    form = {"grant_type": "refresh_token", "refresh_token": token["refresh_token"]}

    def ask(turn: int) -> httpx.Response:
        web = replicas[turn % len(replicas)]
        # Every fourth caller simulates a lost response: it times out early, and then retries.
        if turn % 4 == 0:
            with suppress(httpx.TimeoutException):
                post(web, "/token", client, timeout=0.02 * (turn % 7 + 1), **form)
        return post(web, "/token", client, **form)

    with ThreadPoolExecutor(CALLERS + 1) as pool:
        replacing = pool.submit(nodes.replace_leader)
        answers = list(pool.map(ask, range(CALLERS)))
        replacing.result()

    assert {result.status_code for result in answers} == {200}, [result.text for result in answers]
    assert len({result.text for result in answers}) == 1
    return dict(answers[0].json())


def test_two_processes_return_the_same_successor_token(
    nodes: Cluster, tmp_path: Path, rounds: Callable[[int, int], int]
) -> None:
    ports = free_port(), free_port()
    one, two = (f"http://127.0.0.1:{port}" for port in ports)
    with answering(upstream) as other:
        shared = [one, ",".join(nodes.endpoints), other]
        with (
            script("with_fastmcp.py", ports[0], *shared, log=tmp_path / "one"),
            script("with_fastmcp.py", ports[1], *shared, log=tmp_path / "two"),
            httpx.Client(base_url=one) as first,
            httpx.Client(base_url=two) as second,
        ):
            client = register(first)
            token = log_in(first, client, "alice")
            for _ in range(rounds(2, 1)):
                token = refresh_together(nodes, [first, second], client, token)
            assert "alice" in call(second, token).text


def test_login_stays_valid_after_a_server_restart_and_on_another_replica(
    nodes: Cluster, tmp_path: Path
) -> None:
    port = free_port()
    address = f"http://127.0.0.1:{port}"
    log = tmp_path / "log"
    with answering(upstream) as other:
        first = [address, nodes.endpoints[0], other]
        with (
            script("with_fastmcp.py", port, *first, log=log),
            httpx.Client(base_url=address) as web,
        ):
            client = register(web)
            token = log_in(web, client, "alice")
            assert "alice" in call(web, token).text

        replica = free_port()
        second = [address, nodes.endpoints[1], other]
        with (
            script("with_fastmcp.py", replica, *second, log=log),
            httpx.Client(base_url=f"http://127.0.0.1:{replica}") as web,
        ):
            assert "alice" in call(web, token).text
            assert "alice" in call(web, refresh(web, client, token)).text
            assert "bob" in call(web, log_in(web, client, "bob")).text


def test_replicas_never_send_the_same_refresh_token_to_the_upstream_server_twice(
    nodes: Cluster,
) -> None:
    presented: list[str] = []

    def rotating(path: str, body: bytes) -> bytes:
        presented.extend(parse_qs(body.decode()).get("refresh_token", []))
        time.sleep(0.3)
        tokens = {"access_token": "upstream-alice", "refresh_token": f"r{len(presented)}"}
        return json.dumps({**tokens, "token_type": "Bearer", "expires_in": 3600}).encode()

    with answering(rotating) as other:
        shared = "http://127.0.0.1:1", ",".join(nodes.endpoints), other
        # Set FastMCP's expiry threshold above the upstream token's lifetime. FastMCP then refreshes
        # the upstream token on every request.
        one, two = (
            replica(*shared, token_expiry_threshold_seconds=7200).http_app(stateless_http=True)
            for _ in range(2)
        )
        with (
            serving(one) as first,
            serving(two) as second,
            httpx.Client(base_url=first, timeout=60) as web,
            httpx.Client(base_url=second, timeout=60) as other_web,
            ThreadPoolExecutor() as pool,
        ):
            client = register(web)
            token = log_in(web, client, "alice")
            calls = [pool.submit(call, item, token) for item in (web, other_web)]
            refresh(web, client, token)
            assert all("alice" in item.result().text for item in calls)
    assert presented == ["r0", "r1", "r2"]


def test_upstream_refresh_completes_after_its_lease_is_lost(private_nodes: Cluster) -> None:
    presented: list[str] = []

    def rotating(path: str, body: bytes) -> bytes:
        presented.extend(parse_qs(body.decode()).get("refresh_token", []))
        # During the first upstream refresh, pause all nodes for 16 s. The lease on the refresh lock
        # lasts only 15 s, so it expires.
        for node in private_nodes.nodes if len(presented) == 1 else ():
            node.signal(signal.SIGSTOP)
            Timer(16, node.signal, [signal.SIGCONT]).start()
        tokens = {"access_token": "upstream-alice", "refresh_token": f"r{len(presented)}"}
        return json.dumps({**tokens, "token_type": "Bearer", "expires_in": 3600}).encode()

    with answering(rotating) as other:
        server = replica("http://127.0.0.1:1", ",".join(private_nodes.endpoints), other)
        with serving(server.http_app()) as here, httpx.Client(base_url=here, timeout=60) as web:
            client = register(web)
            refresh(web, client, refresh(web, client, log_in(web, client, "alice")))
    assert presented == ["r0", "r1"]


def test_storage_failure_returns_500_instead_of_401(nodes: Cluster) -> None:
    address = "http://127.0.0.1:1"
    server = replica(address, ",".join(nodes.endpoints), address, tenant="misspelt")
    with serving(server.http_app()) as here, httpx.Client(base_url=here, timeout=60) as web:
        auth: Any = server.auth
        token = auth.jwt_issuer.issue_access_token(client_id="web", scopes=[], jti="of a login")
        assert call(web, {"access_token": token}).status_code == 500


def test_slow_refresh_cannot_undo_a_revocation(private_nodes: Cluster, tmp_path: Path) -> None:
    def revoking(path: str, body: bytes) -> bytes:
        if b"grant_type=refresh_token" in body:
            with jeton.sync.Client(private_nodes.endpoints, timeout=60) as operator:
                jeton.unwrap(operator.tenant("acme").revoke_where(whole_tenant=True))
        return upstream(path, body)

    port = free_port()
    address = f"http://127.0.0.1:{port}"
    with (
        answering(revoking) as other,
        script(
            "with_fastmcp.py",
            port,
            address,
            private_nodes.endpoints[0],
            other,
            log=tmp_path / "log",
        ),
        httpx.Client(base_url=address, timeout=60) as web,
    ):
        client = register(web)
        token = log_in(web, client, "alice")
        form = {"grant_type": "refresh_token", "refresh_token": token["refresh_token"]}
        assert post(web, "/token", client, **form).is_error

    with jeton.sync.Client(private_nodes.endpoints, timeout=60) as operator:
        left = jeton.unwrap(operator.tenant("acme").revoke_where(whole_tenant=True, dry_run=True))
    assert left.matched is not None and left.matched.records == 0, "upstream's tokens are back"


@pytest.mark.parametrize("is_upstream_token_valid", [True, False])
def test_revoking_a_user_also_ends_logins_created_before_the_user_option_was_enabled(
    nodes: Cluster, caplog: pytest.LogCaptureFixture, is_upstream_token_valid: bool
) -> None:
    def issuing(path: str, body: bytes) -> bytes:
        tokens = upstream(path, body)
        is_valid = is_upstream_token_valid or b"grant_type=refresh_token" in body
        return tokens if is_valid else tokens.replace(b"upstream-", b"expired-")

    with answering(issuing) as other:
        shared = "http://127.0.0.1:1", ",".join(nodes.endpoints), other
        with (
            serving(replica(*shared).http_app()) as url,
            httpx.Client(base_url=url, timeout=60) as web,
        ):
            client = register(web)
            tokens = {name: log_in(web, client, name) for name in ("early", "late")}
            login = Login(web, client)
            nodes.expect("revoke", "--tenant", "acme", "--subject", "early")
            sent = {"code": "early", "state": login.sent["state"]}
            code = parameters(web.get("/auth/callback", params=sent))["code"]
            tokens["in progress"] = exchange(web, client, login.form(code))

        app = replica(*shared, user=True).http_app()
        with serving(app) as url, httpx.Client(base_url=url, timeout=60) as web:
            tokens["late"] = refresh(web, client, tokens["late"])
            nodes.expect("revoke", "--tenant", "acme", "--subject", "late")
            for token in tokens.values():
                form = {"grant_type": "refresh_token", "refresh_token": token["refresh_token"]}
                assert post(web, "/token", client, **form).json()["error"] == "invalid_grant"
    assert caplog.text.count("logins have no owner") == 1


def test_refresh_can_be_retried_if_the_server_fails_after_rotating_the_token(
    nodes: Cluster,
) -> None:
    with answering(upstream) as other:
        server: Any = replica("http://127.0.0.1:1", ",".join(nodes.endpoints), other, user=True)
        with (
            serving(server.http_app()) as url,
            httpx.Client(base_url=url, timeout=60, headers={"connection": "close"}) as web,
        ):
            client = register(web)
            token = log_in(web, client, "alice")
            form = {"grant_type": "refresh_token", "refresh_token": token["refresh_token"]}
            outage = jeton.DeadlineExceeded("an outage")
            with patch.object(server.auth._rotated_refresh_store, "put", side_effect=outage):
                assert post(web, "/token", client, **form).status_code == 500
            refresh(web, client, token)


def test_login_survives_a_suspension_during_the_upstream_refresh(nodes: Cluster) -> None:
    presented: list[str] = []

    def rotating(path: str, body: bytes) -> bytes:
        presented.extend(parse_qs(body.decode()).get("refresh_token", []))
        if len(presented) == 1:
            nodes.expect("suspend", "--tenant", "acme", "--subject", "paused")
        tokens = {"access_token": "upstream-paused", "refresh_token": f"r{len(presented)}"}
        return json.dumps({**tokens, "token_type": "Bearer", "expires_in": 3600}).encode()

    with answering(rotating) as other:
        server = replica("http://127.0.0.1:1", ",".join(nodes.endpoints), other, user=True)
        with serving(server.http_app()) as url, httpx.Client(base_url=url, timeout=60) as web:
            client = register(web)
            token = log_in(web, client, "paused")
            form = {"grant_type": "refresh_token", "refresh_token": token["refresh_token"]}
            assert post(web, "/token", client, **form).json()["error"] == "invalid_grant"
            nodes.expect("resume", "--tenant", "acme", "--subject", "paused")
            refresh(web, client, refresh(web, client, token))
    assert presented == ["r0", "r1", "r2"]


def test_retry_in_the_grace_period_is_refused_if_the_successor_is_spent_or_revoked(
    nodes: Cluster,
) -> None:
    with answering(upstream) as other:
        server = replica("http://127.0.0.1:1", ",".join(nodes.endpoints), other, user=True)
        with serving(server.http_app()) as url, httpx.Client(base_url=url, timeout=60) as web:
            client = register(web)

            def error_of(token: dict[str, Any]) -> Any:
                form = {"grant_type": "refresh_token", "refresh_token": token["refresh_token"]}
                return post(web, "/token", client, **form).json().get("error")

            first = log_in(web, client, "slow")
            second = refresh(web, client, first)
            refresh(web, client, second)
            assert error_of(first) == "invalid_grant"
            assert error_of(second) is None
            nodes.expect("revoke", "--tenant", "acme", "--subject", "slow")
            assert error_of(second) == "invalid_grant"


def test_concurrent_exchanges_of_a_code_store_one_login(nodes: Cluster) -> None:
    with answering(upstream) as other, ThreadPoolExecutor(4) as pool:
        server = replica("http://127.0.0.1:1", ",".join(nodes.endpoints), other, user=True)
        with serving(server.http_app()) as url, httpx.Client(base_url=url, timeout=60) as web:
            client = register(web)
            login = Login(web, client)
            sent = {"code": "hasty", "state": login.sent["state"]}
            form = login.form(parameters(web.get("/auth/callback", params=sent))["code"])
            responses = pool.map(lambda _: post(web, "/token", client, **form), range(4))
            assert sorted(response.status_code for response in responses) == [200, 401, 401, 401]
    with jeton.sync.Client(nodes.endpoints, timeout=60) as operator:
        found = operator.tenant("acme").revoke_where(subject="hasty", dry_run=True)
    assert found.matched.records == 1


def test_revocation_by_ip_address_invalidates_an_unused_authorization_code(nodes: Cluster) -> None:
    nodes.expect("tenant", "create", "addresses")
    with answering(upstream) as other:
        shared = "http://127.0.0.1:1", ",".join(nodes.endpoints), other
        server = replica(*shared, tenant="addresses", user=True)
        with serving(server.http_app()) as url, httpx.Client(base_url=url, timeout=60) as web:
            client = register(web)
            login = Login(web, client)
            sent = {"code": "slow", "state": login.sent["state"]}
            form = login.form(parameters(web.get("/auth/callback", params=sent))["code"])
            nodes.expect("revoke", "--tenant", "addresses", "--ip", "127.0.0.1")
            assert post(web, "/token", client, **form).json()["error"] == "invalid_grant"
            assert refresh(web, client, log_in(web, client, "slow"))["access_token"]


def test_suspending_or_revoking_a_client_affects_only_the_logins_of_that_client(
    nodes: Cluster,
) -> None:
    with answering(upstream) as other, jeton.sync.Client(nodes.endpoints, timeout=60) as operator:
        acme = operator.tenant("acme").strict()
        shared = "http://127.0.0.1:1", ",".join(nodes.endpoints), other
        with (
            serving(replica(*shared).http_app()) as first,
            serving(replica(*shared, user=True).http_app(stateless_http=True)) as second,
            httpx.Client(base_url=first, timeout=60) as before,
            httpx.Client(base_url=second, timeout=60) as web,
        ):
            client = register(before)
            bystander = register(before)
            older = log_in(before, client, "alice")
            unused = log_in(before, client, "alice")
            newer = log_in(web, client, "alice")
            kept = log_in(before, bystander, "alice")

            acme.suspend(client=client["client_id"])
            assert call(web, older).status_code == call(web, newer).status_code == 401
            acme.resume(client=client["client_id"])
            older = refresh(web, client, older)
            assert "alice" in call(web, newer).text

            acme.revoke_where(client=client["client_id"])
            for token in (older, unused, newer):
                form = {"grant_type": "refresh_token", "refresh_token": token["refresh_token"]}
                assert post(web, "/token", client, **form).json()["error"] == "invalid_grant"
                assert call(web, token).status_code == 401
            assert "alice" in call(web, kept).text
            assert "alice" in call(web, log_in(web, client, "alice")).text


def test_client_with_an_overlong_id_can_log_in(nodes: Cluster) -> None:
    with answering(upstream) as other:
        server = replica("http://127.0.0.1:1", ",".join(nodes.endpoints), other, user=True)
        with serving(server.http_app()) as url, httpx.Client(base_url=url, timeout=60) as web:
            with patch("mcp.server.auth.handlers.register.uuid4", return_value="c" * 257):
                client = register(web)
            assert len(client["client_id"]) == 257
            refresh(web, client, log_in(web, client, "alice"))


def test_client_registration_with_a_ttl_survives_a_logout_of_all_users(nodes: Cluster) -> None:
    nodes.expect("tenant", "create", "everybody")
    with answering(upstream) as other:
        shared = "http://127.0.0.1:1", ",".join(nodes.endpoints), other
        server = replica(*shared, tenant="everybody", client_registration_ttl_seconds=3600)
        with serving(server.http_app()) as url, httpx.Client(base_url=url, timeout=60) as web:
            client = register(web)
            token = log_in(web, client, "alice")
            nodes.expect("revoke", "--tenant", "everybody", "--all-users", "--yes")
            assert call(web, token).status_code == 401
            refresh(web, client, log_in(web, client, "alice"))


def test_login_keeps_the_address_of_its_last_refresh_when_the_secret_changes(
    nodes: Cluster,
) -> None:
    with answering(upstream) as other, jeton.sync.Client(nodes.endpoints, timeout=60) as operator:
        acme = operator.tenant("acme").strict()
        shared = "http://127.0.0.1:1", ",".join(nodes.endpoints), other
        old, new = (
            replica(*shared, user=True, keys=keys).http_app(stateless_http=True)
            for keys in ([OLD_KEY], [NEW_KEY, OLD_KEY])
        )
        with (
            serving(old) as first,
            serving(new) as second,
            httpx.Client(base_url=first, timeout=60) as before,
            httpx.Client(base_url=second, timeout=60) as after,
        ):
            client = register(before)
            before.headers["x-forwarded-for"] = "192.0.2.1"
            settled = refresh(before, client, log_in(before, client, "alice"))
            roaming = log_in(before, client, "alice")
            # This revocation must never apply, because the login reaches the address only later.
            jeton.unwrap(acme.revoke_where(ip="192.0.2.2"))
            before.headers["x-forwarded-for"] = "192.0.2.2"
            roaming = refresh(before, client, roaming)

            for token, ip in ((settled, "192.0.2.1"), (roaming, "192.0.2.2")):
                assert call(after, token).status_code == 200
                jeton.unwrap(acme.revoke_where(ip=ip))
                assert call(after, token).status_code == 401


def test_client_can_revoke_its_tokens_while_the_tenant_is_suspended(nodes: Cluster) -> None:
    nodes.expect("tenant", "create", "paused-proxy")
    with answering(upstream) as other:
        shared = "http://127.0.0.1:1", ",".join(nodes.endpoints), other
        app = replica(
            *shared,
            tenant="paused-proxy",
            user=True,
            keys=[NEW_KEY, OLD_KEY],
            upstream_revocation_endpoint=other,
        ).http_app(stateless_http=True)
        with serving(app) as url, httpx.Client(base_url=url, timeout=60) as web:
            client = register(web)
            stranger = register(web)
            kept = log_in(web, client, "alice")
            ended = {kind: log_in(web, client, "bob") for kind in ("access_token", "refresh_token")}

            nodes.expect("suspend", "--tenant", "paused-proxy", "--tenant-wide", "--yes")
            for kind, token in ended.items():
                assert post(web, "/revoke", client, token=token[kind]).status_code == 200
                assert post(web, "/revoke", stranger, token=kept[kind]).status_code == 200
            assert call(web, kept).status_code == 401
            nodes.expect("resume", "--tenant", "paused-proxy", "--tenant-wide")
            assert [call(web, token).status_code for token in ended.values()] == [401, 401]
            assert call(web, kept).status_code == 200


@pytest.mark.parametrize("is_suspended", [True, False])
def test_slow_refresh_cannot_restore_a_revoked_login_without_an_owner(
    nodes: Cluster, is_suspended: bool
) -> None:
    tenant = f"slow-refresh-{is_suspended:d}"
    nodes.expect("tenant", "create", tenant)

    def revoking(path: str, body: bytes) -> bytes:
        if b"grant_type=refresh_token" in body:
            if is_suspended:
                nodes.expect("suspend", "--tenant", tenant, "--tenant-wide", "--yes")
            post(web, "/revoke", client, token=token["refresh_token"])
            if is_suspended:
                nodes.expect("resume", "--tenant", tenant, "--tenant-wide")
        return upstream(path, body)

    with answering(revoking) as other, answering(upstream) as revocations:
        shared = "http://127.0.0.1:1", ",".join(nodes.endpoints), other
        server = replica(*shared, tenant=tenant, upstream_revocation_endpoint=revocations)
        app = server.http_app(stateless_http=True)
        with serving(app) as url, httpx.Client(base_url=url, timeout=60) as web:
            client = register(web)
            token = log_in(web, client, "alice")
            form = {"grant_type": "refresh_token", "refresh_token": token["refresh_token"]}
            web.headers["connection"] = "close"  # The server drops the connection after a 500.
            response = post(web, "/token", client, **form)
            assert response.is_error
            assert is_suspended or response.json()["error"] == "invalid_grant"
            assert call(web, token).status_code == 401


def test_revoking_an_access_token_ends_its_login_unless_a_refresh_token_remains(
    nodes: Cluster,
) -> None:
    def issuing(path: str, body: bytes) -> bytes:
        tokens = upstream(path, body)
        return tokens if b"code=renewable" in body else tokens.replace(b"refresh_token", b"ignored")

    with answering(issuing) as other:
        shared = "http://127.0.0.1:1", ",".join(nodes.endpoints), other
        app = replica(*shared, user=True, upstream_revocation_endpoint=other).http_app()
        with serving(app) as url, httpx.Client(base_url=url, timeout=60) as web:
            client = register(web)
            for name in ("renewable", "single"):
                token = log_in(web, client, name)["access_token"]
                assert post(web, "/revoke", client, token=token).status_code == 200
    assert "is active" in nodes.expect("why", "--tenant", "acme", "renewable")
    assert "is active" not in nodes.expect("why", "--tenant", "acme", "single")
