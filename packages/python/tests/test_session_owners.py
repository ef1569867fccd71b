"""Tests how web sessions get their owner.

The tests of ordinary logouts are in tests/interop/adapters.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from secrets import token_hex
from typing import Any

import pytest
from nodes import Cluster

import jeton
from jeton._adapters import origin_of
from jeton._owners import Owners
from jeton.sync import Client, Tenant

pytest.importorskip("flask_login")

import flask
import flask_login

from jeton.flask import JetonSessions

pytestmark = [
    pytest.mark.always,
    pytest.mark.xdist_group("nodes"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning:flask_login"),
]


class User(flask_login.UserMixin):
    def __init__(self, id: str) -> None:
        self.id = id


@pytest.fixture
def acme(nodes: Cluster) -> Iterator[Tenant]:
    with Client(nodes.endpoints, timeout=60) as client:
        yield client.tenant("acme").strict()


def open_browser(acme: Tenant, **options: Any) -> Any:
    """Returns a browser for a new application that uses Flask-Login."""
    app = flask.Flask("tests")
    app.testing = True
    app.secret_key = "of tests"
    app.session_interface = JetonSessions(acme, **options)
    flask_login.LoginManager(app).user_loader(User)

    @app.post("/set")
    def set_values() -> str:
        flask.session.update(flask.request.args)
        return ""

    @app.route("/login/<name>", methods=["GET", "POST"])
    def log_in(name: str) -> str:
        if "new_password" in flask.request.args:
            acme.log_out(name)
            flask.session.clear()
        if "again" in flask.request.args:
            app.config.pop("meanwhile", lambda: None)()
            flask_login.logout_user()
        if "only_here" in flask.request.args:
            acme.log_out(name)
        if "concurrent_logout" in flask.request.args:
            with ThreadPoolExecutor(1) as pool:
                pool.submit(acme.log_out, name).result()
        flask_login.login_user(User(name), remember="remember" in flask.request.args)
        return ""

    @app.post("/logout-everywhere")
    def log_out_everywhere() -> str:
        acme.log_out(flask_login.current_user.id)
        flask.flash("You are logged out.")
        return ""

    @app.post("/logout")
    def log_out() -> str:
        flask_login.logout_user()
        return ""

    @app.post("/clear")
    def clear() -> str:
        flask.session.clear()
        # Imitate a logout page whose template reads `current_user` after the session was cleared.
        # That read makes Flask-Login try to log the user in from the "remember me" cookie.
        return flask_login.current_user.get_id() or ""

    @app.get("/me")
    def me() -> str:
        return flask_login.current_user.get_id() or ""

    return app.test_client()


@pytest.mark.parametrize(
    ("user", "key"), [(True, "user"), (True, "uid"), ("user_id", "_user_id"), (False, "user_id")]
)
def test_login_replaces_the_session_id_to_prevent_session_fixation(
    acme: Tenant, user: bool | str, key: str
) -> None:
    browser = open_browser(acme, user=user)
    browser.post("/set?language=en")
    planted = browser.get_cookie("session").value
    browser.post(f"/set?{key}=alice")
    assert not acme.get_record("web/session", planted)
    assert acme.get_record("web/session", browser.get_cookie("session").value)


@pytest.mark.parametrize("command", ["log_out", "require_reauthentication", "suspend"])
def test_revocations_also_apply_to_sessions_created_before_the_user_option_was_enabled(
    acme: Tenant, command: str
) -> None:
    name = token_hex()
    browser = open_browser(acme, user=False)
    browser.post(f"/login/{name}")
    getattr(acme, command)(subject=name)
    assert browser.get("/me").text == name

    browser.application.session_interface = JetonSessions(acme, user=True)
    assert browser.get("/me").text == ""
    acme.resume(subject=name)
    assert browser.get("/me").text == (name if command == "suspend" else "")
    record = acme.get_record("web/session", browser.get_cookie("session").value)
    assert record.roots.subject == name if command == "suspend" else not record


def test_login_survives_a_logout_by_its_own_request_but_not_by_a_concurrent_request(
    acme: Tenant,
) -> None:
    name = token_hex()
    browser = open_browser(acme, user=True)
    for query in ("new_password", "new_password", "only_here"):
        browser.post(f"/login/{name}?{query}")
        assert browser.get("/me").text == name
    browser.post("/logout-everywhere")
    assert browser.get("/me").text == ""
    browser.post(f"/login/{name}?concurrent_logout&remember")
    assert browser.get("/me").text == ""
    browser.post(f"/login/{name}")
    assert browser.get("/me").text == name


def remember(browser: Any, name: str, is_older: bool = False) -> str:
    """Gives the browser a "remember me" cookie and no session cookie. Returns the cookie's value.

    With `is_older`, the cookie is Flask-Login's own, as from before the application used Jeton.
    """
    if is_older:
        browser.set_cookie("remember_token", flask_login.encode_cookie(name, key="of tests"))
    else:
        browser.post(f"/login/{name}?remember")
        browser.delete_cookie("session")
    return str(browser.get_cookie("remember_token").value)


@pytest.mark.parametrize("user", ["user_id", False])
@pytest.mark.parametrize("is_remembered", [True, False])
def test_login_keeps_its_owner_in_a_process_without_the_user_option(
    acme: Tenant, user: bool | str, is_remembered: bool
) -> None:
    name = token_hex()
    browser = open_browser(acme, user=True)
    if is_remembered:
        remember(browser, name)
    else:
        browser.post(f"/login/{name}")

    browser.application.session_interface = JetonSessions(acme, user=user)
    assert browser.get("/me").text == name
    browser.post("/set?language=en")
    assert browser.get("/me").text == name
    acme.log_out(name)
    assert browser.get("/me").text == ""


@pytest.mark.parametrize("is_older", [True, False])
def test_remember_me_cookie_is_refused_during_a_suspension_and_after_a_logout(
    acme: Tenant, is_older: bool
) -> None:
    name = token_hex()
    browser = open_browser(acme, user=True)
    if not is_older:
        acme.log_out(name)
    remember(browser, name, is_older)
    acme.suspend(subject=name)
    assert browser.get("/me").text == ""
    acme.resume(subject=name)
    assert browser.get("/me").text == name

    browser.delete_cookie("session")
    browser.post("/logout-everywhere")
    late = browser.get("/me")
    assert late.text == ""
    # The response must not delete the "remember me" cookie. If such a response arrived late, it
    # would delete the cookie of the browser's next login.
    assert "remember_token" not in str(late.headers)
    browser.post(f"/login/{name}")
    browser.delete_cookie("session")
    assert browser.get("/me").text == ""


@pytest.mark.parametrize("is_older", [True, False])
@pytest.mark.parametrize("user", [True, False])
@pytest.mark.parametrize("logout", ["/logout", "/clear", "/login/another?remember"])
def test_logout_invalidates_stolen_copies_of_the_remember_me_cookie(
    acme: Tenant, logout: str, user: bool, is_older: bool
) -> None:
    name = token_hex()
    browser, early_thief, late_thief, phone = (open_browser(acme, user=user) for _ in range(4))
    remember(phone, name)
    stolen = remember(browser, name, is_older)
    late_thief.set_cookie("remember_token", stolen)
    if not is_older:
        early_thief.set_cookie("remember_token", stolen)
        assert early_thief.get("/me").text == name

    browser.post(logout)
    assert early_thief.get("/me").text == late_thief.get("/me").text == ""
    assert phone.get("/me").text == name
    browser.delete_cookie("session")
    assert browser.get("/me").text == ("another" if "another" in logout else "")


@pytest.mark.parametrize("is_older", [True, False])
@pytest.mark.parametrize(
    "command",
    [
        "reauthenticate {}",
        "subject erase {}",
        "revoke --subject {} --device laptop",
        "revoke --subject {} --ip 10.0.0.2",
    ],
)
def test_revocation_by_an_operator_ends_a_remember_me_login(
    acme: Tenant, nodes: Cluster, command: str, is_older: bool
) -> None:
    name = token_hex()
    address = "10.0.0.1"
    browser = open_browser(acme, user=True, origin=lambda _: jeton.Origin(address, "laptop"))
    remember(browser, name, is_older)
    address = "10.0.0.2"
    assert browser.get("/me").text == name
    nodes.expect(*command.format(name).split(), "--tenant", "acme")
    address = "10.0.0.3"
    assert browser.get("/me").text == ""


def test_slow_request_cannot_renew_a_remember_me_cookie_after_the_logout(acme: Tenant) -> None:
    browser, slow_tab = (open_browser(acme, user=True) for _ in range(2))
    slow_tab.application.config["REMEMBER_COOKIE_REFRESH_EACH_REQUEST"] = True
    slow_tab.application.get("/slow")(lambda: browser.post("/logout").text)
    browser.post(f"/login/{token_hex()}?remember")
    for cookie in ("session", "remember_token"):
        slow_tab.set_cookie(cookie, browser.get_cookie(cookie).value)
    assert browser.get_cookie("remember_token").value in slow_tab.get("/me").headers["Set-Cookie"]
    assert "Set-Cookie" not in slow_tab.get("/slow").headers
    assert slow_tab.get("/me").text == ""


def test_login_works_again_after_a_suspension_even_with_strong_session_protection(
    acme: Tenant,
) -> None:
    name = token_hex()
    browser = open_browser(acme, user=True)
    browser.application.config["SESSION_PROTECTION"] = "strong"
    browser.post(f"/login/{name}?remember")
    acme.suspend(subject=name)
    browser.post("/set?csrf=1")
    assert "Set-Cookie" not in browser.get("/me").headers
    acme.resume(subject=name)
    assert browser.get("/me").text == name


def test_suspended_session_ends_when_the_app_removes_its_custom_user_key(acme: Tenant) -> None:
    name = token_hex()
    browser = open_browser(acme, user=lambda session: session.get("account"))
    browser.post(f"/set?account={name}")
    cookie = browser.get_cookie("session").value
    acme.suspend(subject=name)
    with browser.session_transaction() as session:
        session.pop("account", None)
    acme.resume(subject=name)
    assert not acme.get_record("web/session", cookie)


def test_concurrent_logout_also_ends_a_login_made_by_a_get_request(acme: Tenant) -> None:
    name = token_hex()
    browser = open_browser(acme, user=True)
    browser.get(f"/login/{name}?concurrent_logout")
    assert browser.get("/me").text == ""
    browser.get(f"/login/{name}")
    assert browser.get("/me").text == name


@pytest.mark.parametrize("is_suspended", [False, True])
@pytest.mark.parametrize("logout", ["/logout", "/clear"])
def test_late_request_cannot_restore_a_remember_me_login(
    acme: Tenant, logout: str, is_suspended: bool
) -> None:
    name = token_hex()
    browser, late_tab, phone = (open_browser(acme, user=True) for _ in range(3))
    phone.post(f"/login/{name}?remember")
    phone.delete_cookie("session")
    browser.post(f"/login/{name}?remember")
    for cookie in ("session", "remember_token"):
        late_tab.set_cookie(cookie, browser.get_cookie(cookie).value)

    if is_suspended:
        acme.suspend(subject=name)
    browser.post(logout)
    acme.resume(subject=name)
    assert browser.get("/me").text == ""
    late = late_tab.get("/me")
    assert late.text == ""
    # The response must not set a session cookie. If such a response arrived late, it would
    # overwrite the cookie of the browser's next login.
    assert not any(header.startswith("session=") for header in late.headers.getlist("Set-Cookie"))
    assert phone.get("/me").text == name


def test_remember_me_login_refused_during_a_suspension_stays_invalid_afterwards(
    acme: Tenant,
) -> None:
    name = token_hex()
    browser = open_browser(acme, user=True)
    acme.suspend(subject=name)
    browser.post(f"/login/{name}?remember")
    acme.resume(subject=name)
    assert browser.get("/me").text == ""


def test_existing_session_with_an_invalid_user_id_is_treated_as_empty(acme: Tenant) -> None:
    browser = open_browser(acme, user=False)
    browser.post(f"/login/{'x' * 257}")
    browser.application.session_interface = JetonSessions(acme, user=True)
    assert browser.get("/me").text == ""


def test_emptying_a_session_in_one_tab_keeps_values_that_another_tab_just_wrote(
    acme: Tenant,
) -> None:
    browser, other_tab = (open_browser(acme) for _ in range(2))
    browser.post("/set?message=welcome")
    other_tab.set_cookie("session", browser.get_cookie("session").value)
    with browser.session_transaction() as session:
        other_tab.post("/set?cart=tea")
        del session["message"]
    with browser.session_transaction() as session:
        assert session == {"cart": "tea"}


def test_session_can_still_be_revoked_by_device_after_it_is_updated(acme: Tenant) -> None:
    name = token_hex()
    browser = open_browser(acme, user=True, origin=lambda _: jeton.Origin(device="laptop"))
    browser.post(f"/login/{name}")
    browser.post("/set?language=en")
    acme.revoke_where(subject=name, device="laptop")
    assert browser.get("/me").text == ""


def test_invalid_ip_address_and_overlong_device_name_are_ignored() -> None:
    assert origin_of(lambda _: jeton.Origin("unknown", "x" * 257), object()) == jeton.Origin()
    assert origin_of(lambda _: jeton.Origin("::ffff:10.0.0.1"), object()).ip == "10.0.0.1"


def test_user_id_is_read_from_a_plain_value_or_from_an_id_or_sub_field() -> None:
    users = [0, None, {"id": 7}, {"sub": "alice"}]
    assert [Owners(True).find({"user": user}) for user in users] == ["0", "", "7", "alice"]
    with pytest.raises(jeton.InvalidRequest):
        Owners(True).find({"user": {"name": "Alice"}})


@pytest.mark.parametrize(
    ("user", "key", "sessions", "warnings"),
    [
        ("user_id", "_user_id", 2, 1),
        (True, "uid", 99, 0),
        (True, "uid", 200, 1),
        (False, "user", 200, 0),
    ],
)
def test_sessions_without_owners_cause_one_warning(
    user: bool | str, key: str, sessions: int, warnings: int, caplog: pytest.LogCaptureFixture
) -> None:
    owners = Owners(user)
    for _ in range(sessions):
        owners.check_ownerless({key: "alice"}, is_new=True)
    assert len(caplog.records) == warnings and "alice" not in caplog.text


def test_remembered_login_may_move_to_an_address_that_was_revoked_earlier(acme: Tenant) -> None:
    name = token_hex()
    address = "10.0.0.1"
    browser = open_browser(acme, user=True, origin=lambda _: jeton.Origin(address))
    browser.post(f"/login/{name}")
    address = "10.0.0.2"
    acme.revoke_where(subject=name, ip=address)
    remember(browser, name)
    assert browser.get("/me").text == name
    assert browser.get_cookie("session") is not None


def test_flask_login_cannot_log_in_a_user_with_an_empty_id(acme: Tenant) -> None:
    browser = open_browser(acme, user=True)
    with browser.application.test_request_context():
        with pytest.raises(jeton.InvalidRequest):
            flask_login.login_user(User(""), remember=True)
        assert not flask.session.keys() & {"_user_id", "_remember"}


@pytest.mark.parametrize("is_older", [True, False])
def test_password_change_replaces_a_remember_me_login_without_an_owner(
    acme: Tenant, is_older: bool
) -> None:
    name = token_hex()
    browser = open_browser(acme, user=False)
    former = remember(browser, name, is_older)
    assert browser.get("/me").text == name

    browser.application.session_interface = JetonSessions(acme, user=True)
    browser.post(f"/login/{name}?new_password&remember")
    browser.delete_cookie("session")
    assert browser.get("/me").text == name
    browser.delete_cookie("session")
    browser.set_cookie("remember_token", former)
    assert browser.get("/me").text == ""


@pytest.mark.parametrize("is_older", [True, False])
def test_logout_applies_to_a_session_that_was_restored_later_without_an_owner(
    acme: Tenant, is_older: bool
) -> None:
    name = token_hex()
    browser = open_browser(acme, user=False)
    remember(browser, name, is_older)
    acme.log_out(name)
    assert browser.get("/me").text == name
    browser.post("/set?language=en")

    browser.application.session_interface = JetonSessions(acme, user=True)
    assert browser.get("/me").text == ""


@pytest.mark.parametrize("query", ["concurrent_logout", "new_password"])
def test_login_without_an_owner_is_dated_from_the_start_of_its_request_or_its_own_logout(
    acme: Tenant, query: str
) -> None:
    name = token_hex()
    browser = open_browser(acme, user=False)
    browser.post(f"/login/{name}?{query}&remember")

    browser.application.session_interface = JetonSessions(acme, user=True)
    assert browser.get("/me").text == (name if query == "new_password" else "")


def copy_of(browser: Any, cookie: str) -> Any:
    copy = browser.application.test_client()
    copy.set_cookie(cookie, browser.get_cookie(cookie).value)
    return copy


def test_logout_ends_copied_cookies_even_if_its_request_logs_the_user_in_again(
    acme: Tenant,
) -> None:
    name = token_hex()
    browser = open_browser(acme, user=True)
    browser.post(f"/login/{name}?remember")
    copies = [copy_of(browser, each) for each in ("session", "remember_token", "remember_token")]
    assert copies[-1].get("/me").text == name

    browser.post(f"/login/{name}?remember&again")
    assert [copy.get("/me").text for copy in copies] == ["", "", ""]
    assert copy_of(browser, "session").get("/me").text == name
    assert copy_of(browser, "remember_token").get("/me").text == name


@pytest.mark.parametrize("logs_out", [False, True])
def test_double_clicked_second_login_succeeds_unless_the_first_click_has_logged_out(
    acme: Tenant, logs_out: bool
) -> None:
    name = token_hex()
    browser = open_browser(acme, user=True)
    browser.post(f"/login/{name}")
    first = copy_of(browser, "session")

    def click_first() -> None:
        first.post(f"/login/{name}?again")
        if logs_out:
            first.post("/logout")

    with ThreadPoolExecutor(1) as pool:
        browser.application.config["meanwhile"] = lambda: pool.submit(click_first).result()
        browser.post(f"/login/{name}?again")
    assert browser.get("/me").text == ("" if logs_out else name)
