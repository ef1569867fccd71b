"""Tests Authlib's grants in servers that fail, and in servers that save tokens outside Jeton."""

from __future__ import annotations

from collections.abc import Iterator
from secrets import token_urlsafe
from time import sleep
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from nodes import Cluster

import jeton
from jeton.sync import Client, Tenant

pytest.importorskip("authlib")

import flask
from authlib.integrations.flask_oauth2 import AuthorizationServer
from authlib.oauth2.rfc6749 import AccessDeniedError

from jeton.authlib import AuthorizationCodeGrant, RefreshTokenGrant, Store
from jeton.flask import JetonSessions

pytestmark = [pytest.mark.always, pytest.mark.xdist_group("adapters")]

CLIENT = Mock(get_client_id=lambda: "web", get_allowed_scope=lambda scope: scope)
USER = SimpleNamespace(id="grace")


@pytest.fixture
def acme(nodes: Cluster) -> Iterator[Tenant]:
    with Client(nodes.endpoints, timeout=60) as client:
        yield client.tenant("acme").strict()


def refresh(store: Store, token: str, *extensions: Any, save_token: Any = None) -> Any:
    app = flask.Flask("tests")
    app.config["OAUTH2_REFRESH_TOKEN_GENERATOR"] = True
    server = AuthorizationServer(app, lambda _: CLIENT, save_token or store.save_token)
    server.register_grant(store.bind(RefreshTokenGrant), list(extensions))
    form = {"grant_type": "refresh_token", "refresh_token": token}
    with app.test_request_context("https://id/token", method="POST", data=form, auth=("web", "s")):
        return server.create_token_response().json


@pytest.mark.parametrize("rotates", [True, False])
def test_code_is_exchanged_only_once_even_if_the_server_saves_tokens_in_its_own_database(
    acme: Tenant, rotates: bool, caplog: pytest.LogCaptureFixture
) -> None:
    store = Store(acme, load_user=lambda _: USER)
    app = flask.Flask("tests")
    app.config["OAUTH2_REFRESH_TOKEN_GENERATOR"] = True
    database: list[dict[str, Any]] = []
    server = AuthorizationServer(app, lambda _: CLIENT, lambda token, _: database.append({**token}))
    server.register_grant(store.bind(AuthorizationCodeGrant))
    if rotates:
        server.register_grant(store.bind(RefreshTokenGrant))
    code = token_urlsafe()
    payload = SimpleNamespace(data={}, redirect_uri=None)
    store.save_code(code, SimpleNamespace(client=CLIENT, user=USER, payload=payload, scope=""))

    form = {"grant_type": "authorization_code", "code": code}
    with app.test_request_context("https://id/token", method="POST", data=form, auth=("web", "s")):
        token = server.create_token_response().json
        assert server.create_token_response().json["error"] == "invalid_grant"
    if rotates:
        successor = refresh(store, token["refresh_token"], save_token=Mock())
        assert acme.validate(successor["refresh_token"])
    else:
        assert token == database[0]
    assert caplog.text.count("outside Jeton") == 1


def test_refresh_can_be_retried_if_the_server_fails_after_rotating_the_token(acme: Tenant) -> None:
    def failing_extension(grant: Any) -> None:
        grant.register_hook("after_create_token_response", Mock(side_effect=ConnectionError))

    store = Store(acme, load_user=lambda _: USER)
    token = acme.create_family(USER.id, "web", grace=0.001).token.expose()
    with pytest.raises(ConnectionError):
        refresh(store, token, failing_extension)
    assert acme.validate(token).code is jeton.RefusalCode.SPENT
    sleep(0.05)  # Wait until the refresh token's grace period has ended.
    assert acme.validate(refresh(store, token)["refresh_token"])


@pytest.mark.parametrize("auth_time", [1_000, None])
def test_authorization_code_preserves_auth_time_acr_and_amr(
    acme: Tenant, auth_time: int | None
) -> None:
    store = Store(acme, load_user=lambda _: USER)
    payload = SimpleNamespace(data={}, redirect_uri=None)
    claims = {"auth_time": auth_time, "acr": "mfa", "amr": ["otp"]}
    text = token_urlsafe()
    store.save_code(
        text, SimpleNamespace(client=CLIENT, user=USER, payload=payload, scope="", **claims)
    )
    code = store.query_code(text, CLIENT)
    assert (code.get_auth_time(), code.get_acr(), code.get_amr()) == (auth_time, "mfa", ["otp"])


def test_no_code_is_issued_if_the_user_is_logged_out_during_the_authorization_request(
    acme: Tenant, nodes: Cluster
) -> None:
    store = Store(acme, load_user=lambda _: USER)
    app = flask.Flask("tests")
    app.session_interface = JetonSessions(acme, user=True)
    payload = SimpleNamespace(data={}, redirect_uri="https://web", state="")
    request = SimpleNamespace(client=CLIENT, user=USER, payload=payload, scope="")
    with app.test_request_context():
        request._request = flask.request
        nodes.expect("revoke", "--tenant", "acme", "--subject", USER.id)
        with store.authenticating(), pytest.raises(AccessDeniedError):
            store.save_code(token_urlsafe(), request)


def test_authenticated_user_must_have_an_id(acme: Tenant) -> None:
    store = Store(acme, load_user=lambda _: USER, user_id=lambda _: "")
    request = SimpleNamespace(
        client=CLIENT,
        user=USER,
        refresh_token=None,
        authorization_code=None,
        credential=None,
    )
    with store.authenticating(), pytest.raises(jeton.InvalidRequest, match="user"):
        store.save_token({"access_token": token_urlsafe()}, request)
