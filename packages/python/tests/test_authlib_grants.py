"""Tests Authlib's grants in servers that fail, or that are set up wrongly."""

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

from jeton.authlib import RefreshTokenGrant, Store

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


def test_grant_fails_if_the_server_saves_its_tokens_elsewhere(acme: Tenant) -> None:
    token = acme.create_family(USER.id, "web").token.expose()
    with pytest.raises(RuntimeError, match="save_token"):
        refresh(Store(acme, load_user=lambda _: USER), token, save_token=Mock())


def test_login_survives_a_failure_after_the_rotation(acme: Tenant) -> None:
    def failing_extension(grant: Any) -> None:
        grant.register_hook("after_create_token_response", Mock(side_effect=ConnectionError))

    store = Store(acme, load_user=lambda _: USER)
    token = acme.create_family(USER.id, "web", grace=0.001).token.expose()
    with pytest.raises(ConnectionError):
        refresh(store, token, failing_extension)
    assert acme.validate(token).code is jeton.RefusalCode.SPENT
    sleep(0.05)  # Let the grace end.
    assert acme.validate(refresh(store, token)["refresh_token"])


@pytest.mark.parametrize("auth_time", [1_000, None])
def test_code_keeps_when_and_how_the_user_logged_in(acme: Tenant, auth_time: int | None) -> None:
    store = Store(acme, load_user=lambda _: USER)
    payload = SimpleNamespace(data={}, redirect_uri=None)
    claims = {"auth_time": auth_time, "acr": "mfa", "amr": ["otp"]}
    text = token_urlsafe()
    store.save_code(
        text, SimpleNamespace(client=CLIENT, user=USER, payload=payload, scope="", **claims)
    )
    code = store.query_code(text, CLIENT)
    assert (code.get_auth_time(), code.get_acr(), code.get_amr()) == (auth_time, "mfa", ["otp"])
