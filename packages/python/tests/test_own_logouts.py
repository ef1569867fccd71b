"""Tests that a request's own revocation neither ends its login nor hides another request's."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import Context
from secrets import token_hex
from time import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from nodes import Cluster

from jeton import Origin
from jeton.sync import Client, Tenant

pytest.importorskip("authlib")

import flask
from authlib.oauth2 import OAuth2Error

from jeton.authlib import Store
from jeton.flask import JetonSessions

pytestmark = [pytest.mark.always, pytest.mark.xdist_group("adapters")]

ORIGIN = Origin(ip="192.0.2.7", device="phone")
UNRELATED = {
    "old device": {"device": "old"},
    "other client of all users": {"subject": None, "client": "retired"},
    "other network of all users": {"subject": None, "ip": "198.51.100.0/24"},
    "IPv6 network": {"ip": "2001:db8::/32"},
    "older logins": {"created_before": time() - 5},
    "region": {"region": "eu"},
    "attribute": {"attributes": {"plan": "trial"}},
}
CRITERIA = {
    "user": {},
    "this device": {"device": ORIGIN.device},
    "this address": {"ip": ORIGIN.ip},
    "this client": {"client": "web"},
    "this device of all users": {"subject": None, "device": ORIGIN.device},
    "this address of all users": {"subject": None, "ip": ORIGIN.ip},
    "this network": {"ip": "192.0.2.0/24"},
    "this network in IPv6": {"ip": "::ffff:192.0.2.0/120"},
    **UNRELATED,
}
PARTIAL = [name for name in CRITERIA if name != "user"]


@pytest.fixture
def acme(nodes: Cluster) -> Iterator[Tenant]:
    with Client(nodes.endpoints, timeout=60) as client:
        yield client.tenant("acme").strict()


def authlib_login(acme: Tenant, name: str, check_password: Callable[[], None]) -> bool:
    user = SimpleNamespace(id=name)
    store = Store(acme, load_user=lambda _: user, origin=lambda _: ORIGIN)
    request = SimpleNamespace(
        client=Mock(get_client_id=lambda: "web"),
        user=user,
        refresh_token=None,
        authorization_code=None,
        credential=None,
        _request=object(),
    )
    token = {"access_token": token_hex(), "expires_in": 600, "token_type": "Bearer"}
    with store.authenticating():
        check_password()
        with suppress(OAuth2Error):
            store.save_token(token, request)
            return True
    return False


def flask_login(acme: Tenant, name: str, *checks: Callable[[], None]) -> bool:
    """Logs one browser in once for each check, and returns whether it is then logged in."""
    remaining = iter(checks)
    app = flask.Flask("tests")
    app.testing = True
    app.session_interface = JetonSessions(
        acme, user=True, origin=lambda _: flask.g.get("origin", ORIGIN)
    )

    @app.route("/", methods=["GET", "POST"])
    def page() -> str:
        if flask.request.method == "POST":
            next(remaining)()
            flask.session.clear()
            flask.session["user_id"] = name
        return flask.session.get("user_id", "")

    browser = app.test_client()
    for _ in checks:
        browser.post("/")
    return browser.get("/").text == name


def second_flask_login(acme: Tenant, name: str, check_password: Callable[[], None]) -> bool:
    return flask_login(acme, name, lambda: None, check_password)


@pytest.mark.parametrize("log_in", [authlib_login, flask_login, second_flask_login])
@pytest.mark.parametrize(
    ("other", "own"),
    [
        *((None, own) for own in CRITERIA),
        *(("user", own) for own in PARTIAL),
        ("this device", "old device"),
        ("this device", "this address"),
        *(("this address", own) for own in UNRELATED),
    ],
)
def test_login_fails_only_after_the_revocation_of_another_request(acme, log_in, other, own) -> None:
    name = token_hex()

    def revoke(criteria: str) -> None:
        given = {"subject": name} | CRITERIA[criteria]
        assert acme.revoke_where(**{key: value for key, value in given.items() if value})

    def check_password() -> None:
        if other:
            Context().run(revoke, other)
        revoke(own)

    assert log_in(acme, name, check_password) == (other is None)


@pytest.mark.parametrize("own", UNRELATED)
def test_unrelated_revocation_does_not_let_a_request_restart_an_ended_session(acme, own) -> None:
    name = token_hex()

    def end_session_and_revoke() -> None:
        [cookie] = flask.request.cookies.values()
        assert acme.delete_record("web/session", cookie).existed
        assert acme.revoke_where(**(UNRELATED[own] | {"subject": name}))

    assert not second_flask_login(acme, name, end_session_and_revoke)


@pytest.mark.parametrize("has_ended", [False, True])
def test_login_from_a_new_address_outlasts_the_revocation_of_the_old_one(acme, has_ended) -> None:
    name = token_hex()

    def move_and_revoke() -> None:
        flask.g.origin = Origin(ip="198.51.100.1")
        if has_ended:
            assert acme.delete_record("web/session", flask.request.cookies["session"]).existed
        assert acme.revoke_where(subject=name, ip=ORIGIN.ip)

    assert second_flask_login(acme, name, move_and_revoke) != has_ended
