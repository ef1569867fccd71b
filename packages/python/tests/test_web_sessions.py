"""Tests web sessions, including that a slow request cannot undo a logout."""

from __future__ import annotations

import asyncio
import threading
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from nodes import Cluster

import jeton
import jeton.sync

pytest.importorskip("django")
pytest.importorskip("flask")
pytest.importorskip("starlette")

import django
import flask
import httpx
from django.conf import settings
from django.contrib.auth import (
    HASH_SESSION_KEY,
    SESSION_KEY,
    update_session_auth_hash,
    user_logged_in,
)
from django.contrib.sessions.backends import cache
from django.contrib.sessions.backends.base import UpdateError
from django.contrib.sessions.exceptions import SessionInterrupted
from django.core.handlers.wsgi import WSGIHandler
from django.http import HttpRequest, JsonResponse
from django.test import override_settings
from django.urls import path
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Route

from jeton.flask import JetonSessions
from jeton.starlette import SessionMiddleware

pytestmark = [pytest.mark.always, pytest.mark.xdist_group("nodes")]


class Pause:
    """A barrier that holds a slow request until other requests have finished."""

    def __init__(self) -> None:
        self.reached = threading.Event()
        self.over = threading.Event()

    def __call__(self) -> None:
        self.reached.set()
        assert self.over.wait(60)


pauses: dict[str, Pause] = {}


def act(session: Any, user: str, action: str, asked: dict[str, str]) -> dict[str, Any]:
    """The request handler that all three test applications share."""
    if action == "login":
        session[user] = asked["as"]
        session["cart"] = ["tea"]
    elif action == "slow":
        assert session[user]
        pauses[asked["pause"]]()
        session["slow"] = {"at": 1}
        session["cart"] = [*session["cart"], "milk"]
        if hasattr(session, "save"):
            # Save explicitly, to test a repeated save. Django saves the session again when the
            # request ends.
            session.save()
    elif action == "switch":
        assert session[user]
        pauses[asked["as"]]()
        if hasattr(session, "flush"):
            session.flush()
        session[user] = asked["as"]
    elif action == "note":
        session["note"] = asked["text"]
    elif action == "remember":
        session.permanent = True
    elif action == "forget":
        # Log out, and then store a message in the session.
        del session[user]
        session["flash"] = "bye"
    elif action in ("logout", "clear"):
        session.clear()
    elif action in ("leave", "pop"):
        session.pop(user, None)
    return dict(session)


def starlette_app(tenant: jeton.Tenant) -> Starlette:
    async def answer(request: Request) -> JSONResponse:
        session = request.session
        requested = dict(request.query_params)
        action = request.path_params["action"]
        return JSONResponse(await asyncio.to_thread(act, session, "user_id", action, requested))

    app = Starlette(routes=[Route("/{action}", answer)])
    app.add_middleware(SessionMiddleware, tenant=tenant)
    return app


def flask_app(tenant: jeton.sync.Tenant) -> flask.Flask:
    app = flask.Flask("tests")
    app.session_interface = JetonSessions(tenant)

    @app.get("/<action>")
    def answer(action: str) -> dict[str, Any]:
        return act(flask.session, "user_id", action, flask.request.args.to_dict())

    return app


def django_answer(request: Any, action: str) -> JsonResponse:
    session = request.session
    requested = request.GET.dict()
    # Log in and out with the same session calls as django.contrib.auth.
    if action == "login":
        session.cycle_key()
    elif action in ("logout", "leave"):
        session.get(SESSION_KEY)
        session.flush()
        return JsonResponse({})
    if "cycle" in requested:
        session.cycle_key()
    if "create" in requested and not session.exists(session.session_key):
        session.create()
    return JsonResponse(act(session, SESSION_KEY, action, requested))


urlpatterns = [path("<action>", django_answer)]


def django_app(tenant: jeton.sync.Tenant) -> WSGIHandler:
    if not settings.configured:
        settings.configure(
            ALLOWED_HOSTS=["*"],
            MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
            ROOT_URLCONF=__name__,
            SECRET_KEY="of tests",
            SESSION_ENGINE="jeton.django",
        )
        django.setup()
    settings.JETON_SESSIONS = tenant
    return WSGIHandler()


class Site(ABC):
    """A test application with simulated browsers."""

    logout = "logout"

    @abstractmethod
    def ask(self, url: str, cookies: dict[str, str]) -> httpx.Response:
        """Sends a request with the given cookies, and returns the response."""

    def visit(self, url: str, cookies: dict[str, str]) -> dict[str, Any]:
        """Sends a request, stores the response's cookies, and returns the session."""
        response = self.ask(url, cookies)
        assert response.status_code == 200, response.text
        cookies |= response.cookies
        return dict(response.json())


class ThreadedSite(Site):
    def __init__(self, app: Any) -> None:
        self._transport = httpx.WSGITransport(app)

    def ask(self, url: str, cookies: dict[str, str]) -> httpx.Response:
        with httpx.Client(
            transport=self._transport, base_url="https://site", cookies=cookies
        ) as web:
            return web.get(url)


class AsyncSite(Site):
    """An ASGI site whose event loop runs in a separate thread."""

    def __init__(self, endpoints: list[str]) -> None:
        self._client = jeton.Client(endpoints, timeout=60)
        self._transport = httpx.ASGITransport(starlette_app(self._client.tenant("acme")))
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()

    def _run(self, work: Callable[[], Awaitable[Any]]) -> Any:
        async def await_work() -> Any:
            return await work()

        return asyncio.run_coroutine_threadsafe(await_work(), self._loop).result(60)

    def ask(self, url: str, cookies: dict[str, str]) -> httpx.Response:
        async def work() -> httpx.Response:
            async with httpx.AsyncClient(
                transport=self._transport, base_url="https://site", cookies=cookies
            ) as web:
                return await web.get(url)

        response: httpx.Response = self._run(work)
        return response

    def close(self) -> None:
        self._run(self._client.close)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


@pytest.fixture(params=["starlette", "flask", "django"])
def site(request: pytest.FixtureRequest, nodes: Cluster) -> Iterator[Site]:
    if request.param == "starlette":
        created = AsyncSite(nodes.endpoints)
        yield created
        created.close()
        return
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        app = {"flask": flask_app, "django": django_app}[request.param]
        yield ThreadedSite(app(client.tenant("acme")))


def user(session: dict[str, Any]) -> str | None:
    return session.get("user_id", session.get(SESSION_KEY))


def test_slow_request_cannot_undo_a_logout(site: Site, rounds: Callable[[int, int], int]) -> None:
    with ThreadPoolExecutor(1) as pool:
        for turn in range(rounds(200, 20)):
            browser: dict[str, str] = {}
            site.visit("/login?as=alice", browser)
            assert user(site.visit("/me", browser)) == "alice"

            before = dict(browser)
            pause = pauses[str(turn)] = Pause()
            slow = pool.submit(site.ask, f"/slow?pause={turn}", before)
            assert pause.reached.wait(60)

            site.visit("/logout" if turn % 2 else "/forget", browser)
            pause.over.set()
            late = slow.result()
            for cookies in (before, browser, {**before, **late.cookies}):
                assert user(site.visit("/me", dict(cookies))) is None, turn


def test_concurrent_session_changes_are_merged(site: Site) -> None:
    browser: dict[str, str] = {}
    site.visit("/login?as=alice", browser)
    pause = pauses["changed"] = Pause()
    with ThreadPoolExecutor(1) as pool:
        slow = pool.submit(site.visit, "/slow?pause=changed", dict(browser))
        assert pause.reached.wait(60)
        site.visit("/note?text=é", browser)
        pause.over.set()
        slow.result()

    session = site.visit("/me", browser)
    assert (session["note"], session["slow"], session["cart"]) == ("é", {"at": 1}, ["tea", "milk"])
    planted = dict(browser)
    site.visit("/login?as=bob", browser)
    assert user(site.visit("/me", browser)) == "bob" and user(site.visit("/me", planted)) is None


def test_django_cycle_key_cannot_restore_a_session_after_a_logout(nodes: Cluster) -> None:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        django_app(client.tenant("acme"))
        from jeton.django import SessionStore

        session = SessionStore()
        session[SESSION_KEY] = "alice"
        session.create()
        others = [SessionStore(session.session_key) for _ in range(3)]
        assert {other[SESSION_KEY] for other in others} == {"alice"}

        for other in others:
            # Several requests from one page may rotate the session key concurrently.
            other.cycle_key()

        session = others[0]
        slow = SessionStore(session.session_key)
        assert slow[SESSION_KEY] == "alice"

        session.flush()
        for _ in range(3):
            with pytest.raises(UpdateError):
                slow.save()
        with pytest.raises(SessionInterrupted):
            slow.cycle_key()


@pytest.mark.parametrize("criteria", [{}, {"ip": "198.51.100.0/24"}, {"created_before": 1.6e9}])
def test_django_cycle_key_keeps_a_login_unless_its_own_revocation_has_matched(
    nodes: Cluster, criteria: dict[str, Any]
) -> None:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        django_app(client.tenant("acme"))
        from jeton.django import SessionStore

        name = jeton.OpaqueToken().expose()
        login = SessionStore()
        login.update({SESSION_KEY: name, HASH_SESSION_KEY: "hash"})
        login.create()
        session = SessionStore(login.session_key)
        assert session[SESSION_KEY] == name

        jeton.unwrap(client.tenant("acme").revoke_where(subject=name, **criteria))
        session.cycle_key()
        session.save()
        assert (HASH_SESSION_KEY in SessionStore(session.session_key)) == bool(criteria)


@pytest.mark.parametrize("criteria", [{"ip": "198.51.100.0/24"}, {"created_before": 1.6e9}])
def test_django_cycle_key_cannot_restore_a_session_after_an_unrelated_revocation(
    nodes: Cluster, criteria: dict[str, Any]
) -> None:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        django_app(client.tenant("acme"))
        from jeton.django import SessionStore

        name = jeton.OpaqueToken().expose()
        login = SessionStore()
        login.update({SESSION_KEY: name, HASH_SESSION_KEY: "hash"})
        login.create()
        slow = SessionStore(login.session_key)
        assert slow[SESSION_KEY] == name

        jeton.unwrap(client.tenant("acme").revoke_where(subject=name, **criteria))
        login.flush()
        with pytest.raises(SessionInterrupted):
            slow.cycle_key()


@pytest.mark.parametrize("was_replaced", [False, True])
def test_django_cycle_key_cannot_restore_a_session_of_a_revoked_subject(
    nodes: Cluster, was_replaced: bool
) -> None:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        django_app(client.tenant("acme"))
        from jeton.django import SessionStore

        session = SessionStore()
        name = jeton.OpaqueToken().expose()
        session[SESSION_KEY] = name
        session.create()
        slow = SessionStore(session.session_key)
        assert slow[SESSION_KEY] == name

        if was_replaced:
            session.cycle_key()
        jeton.unwrap(client.tenant("acme").revoke_where(subject=name))
        with pytest.raises(SessionInterrupted):
            slow.cycle_key()
        assert SESSION_KEY not in SessionStore(slow.session_key)


@pytest.mark.parametrize("action", ["logout", "leave", "pop", "clear", "login?as=bob", "me"])
def test_suspended_session_works_again_after_resume_unless_the_user_logged_out(
    site: Site, nodes: Cluster, action: str
) -> None:
    browser: dict[str, str] = {}
    name = jeton.OpaqueToken().expose()
    site.visit(f"/login?as={name}", browser)
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        acme = client.tenant("acme").strict()
        jeton.unwrap(acme.suspend(subject=name))
        assert user(site.visit(f"/{action}", dict(browser))) != name
        jeton.unwrap(acme.resume(subject=name))
    assert user(site.visit("/me", browser)) == (name if action == "me" else None)


def test_suspended_session_survives_writes_and_a_refused_login(site: Site, nodes: Cluster) -> None:
    browser: dict[str, str] = {}
    name = jeton.OpaqueToken().expose()
    before = site.visit(f"/login?as={name}", browser)
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        client.tenant("acme").suspend(subject=name)
        assert "set-cookie" not in site.ask("/me", browser).headers
        for text in ("first", "second"):
            site.visit(f"/note?text={text}", browser)
            assert site.visit("/me", browser) == {"note": text}
        assert "set-cookie" not in site.ask(f"/login?as={name}", browser).headers
        client.tenant("acme").resume(subject=name)
    assert site.visit("/me", browser) == before


@pytest.mark.parametrize("middleware", ["jeton.django", "django.contrib.sessions.middleware"])
def test_django_replaces_the_cookie_of_a_suspended_session_only_at_a_login(
    nodes: Cluster, monkeypatch: pytest.MonkeyPatch, middleware: str
) -> None:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        acme = client.tenant("acme").strict()
        django_app(acme)
        monkeypatch.setattr(settings, "MIDDLEWARE", [f"{middleware}.SessionMiddleware"])
        site = ThreadedSite(WSGIHandler())
        browser: dict[str, str] = {}
        name = jeton.OpaqueToken().expose()
        before = site.visit(f"/login?as={name}", browser)
        copy = dict(browser)

        acme.suspend(subject=name)
        for url in ("/me?cycle=1", "/note?create=1&text=first", "/note?cycle=1&text=second"):
            site.visit(url, browser)
            assert browser == copy, url
        assert site.visit("/me", browser) == {"note": "second"}
        acme.resume(subject=name)
        assert site.visit("/me", browser) == before

        acme.suspend(subject=name)
        site.visit("/me?cycle=1", browser)
        site.visit("/login?as=bob", browser)
        acme.resume(subject=name)
        assert user(site.visit("/me", browser)) == "bob"
        assert site.visit("/me", dict(copy)) == {}

        # `copy` still holds the cookie that Bob's login has replaced. A late request with that old
        # cookie gets a new cookie only if the request stores new values.
        late = dict(copy)
        site.visit("/me?cycle=1", late)
        assert late == copy
        site.visit("/note?cycle=1&text=private", late)
        assert site.visit("/me", late) == {"note": "private"}
        assert site.visit("/me", copy) == {}


@pytest.mark.parametrize("has_ended", [True, False])
def test_late_write_to_an_old_session_does_not_overwrite_the_cookie_of_a_newer_login(
    site: Site, has_ended: bool, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    if request.node.callspec.params["site"] == "django":
        monkeypatch.setattr(settings, "MIDDLEWARE", ["jeton.django.SessionMiddleware"])
        site = ThreadedSite(WSGIHandler())
    old: dict[str, str] = {}
    site.visit("/note?text=early", old)
    if has_ended:
        site.ask("/logout", old)
    site.ask("/login?as=alice", old)
    assert "set-cookie" not in site.ask("/note?text=late", old).headers
    assert site.visit("/me", old) == {"note": "late"}


@pytest.mark.parametrize("has_new_key", [True, False])
def test_django_logout_also_ends_sessions_created_by_concurrent_cycle_key_calls(
    nodes: Cluster, has_new_key: bool
) -> None:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        django_app(client.tenant("acme"))
        from jeton.django import SessionStore

        session = SessionStore()
        session[SESSION_KEY] = "alice"
        session.create()
        first, second, slow = (SessionStore(session.session_key) for _ in range(3))
        assert first[SESSION_KEY] == second[SESSION_KEY] == slow[SESSION_KEY]
        first.cycle_key()
        second.cycle_key()

        SessionStore((first if has_new_key else session).session_key).flush()
        assert SESSION_KEY not in SessionStore(second.session_key)
        with pytest.raises(SessionInterrupted):
            slow.cycle_key()


@pytest.mark.parametrize("command", ["log_out", "require_reauthentication", "suspend"])
def test_django_migrates_a_session_from_the_previous_engine_once_and_applies_past_logouts(
    nodes: Cluster, command: str
) -> None:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        acme = client.tenant("acme")
        site = ThreadedSite(django_app(acme))
        previous = cache.SessionStore()
        name = previous[SESSION_KEY] = jeton.OpaqueToken().expose()
        previous.create()
        browser = {"sessionid": previous.session_key}

        with override_settings(JETON_PREVIOUS_ENGINE=cache.__name__):
            getattr(acme, command)(subject=name)
            assert user(site.visit("/me", browser)) is None
            acme.resume(subject=name)
            assert user(site.visit("/me", browser)) == (name if command == "suspend" else None)
            assert not previous.exists(previous.session_key)

            site.ask("/logout", browser)
            previous.save(must_create=True)
            assert user(site.visit("/me", browser)) is None


def test_django_deletes_the_cookie_of_a_missing_session_only_at_a_logout(
    nodes: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        django_app(client.tenant("acme"))
        monkeypatch.setattr(settings, "MIDDLEWARE", ["jeton.django.SessionMiddleware"])
        site = ThreadedSite(WSGIHandler())
        browser = {"sessionid": "suspended-or-ended"}
        assert "set-cookie" not in site.ask("/me", browser).headers
        assert "Max-Age=0" in site.ask("/logout", browser).headers["set-cookie"]


def test_django_request_can_log_a_user_out_everywhere_and_then_log_them_in_again(
    nodes: Cluster,
) -> None:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        django_app(client.tenant("acme"))
        from jeton.django import SessionStore

        request = HttpRequest()
        request.session = SessionStore()
        name = request.session[SESSION_KEY] = jeton.OpaqueToken().expose()
        request.session.create()
        old_key = request.session.session_key

        client.tenant("acme").log_out(name)
        user_logged_in.send(None, request=request)
        request.session.save()
        assert SessionStore(request.session.session_key)[SESSION_KEY] == name
        assert SESSION_KEY not in SessionStore(old_key)


@pytest.mark.parametrize("updates_hash", [True, False])
def test_django_session_survives_logging_out_its_user_only_if_its_auth_hash_is_updated(
    nodes: Cluster, updates_hash: bool
) -> None:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        django_app(client.tenant("acme"))
        from jeton.django import SessionStore

        name = jeton.OpaqueToken().expose()
        session = SessionStore()
        session.update({SESSION_KEY: name, HASH_SESSION_KEY: "old"})
        session.create()
        old_key = session.session_key

        client.tenant("acme").log_out(name)
        if updates_hash:
            account = SimpleNamespace(get_session_auth_hash=lambda: "new")
            update_session_auth_hash(SimpleNamespace(session=session, user=account), account)
        else:
            session.cycle_key()
        session.save()
        assert SessionStore(session.session_key).get(HASH_SESSION_KEY) == (
            "new" if updates_hash else None
        )
        assert SESSION_KEY not in SessionStore(old_key)


@pytest.mark.parametrize("cycles_key", [False, True])
@pytest.mark.parametrize("way", ["clear", "clear unread", "pop", "switch"])
def test_django_cycle_key_cannot_restore_a_user_that_another_request_has_removed(
    nodes: Cluster, way: str, cycles_key: bool
) -> None:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        django_app(client.tenant("acme"))
        from jeton.django import SessionStore

        session = SessionStore()
        session.update({SESSION_KEY: "alice", "language": "fr"})
        session.create()
        sibling = SessionStore(session.session_key)
        assert sibling[SESSION_KEY] == "alice"
        session.cycle_key()
        sibling.cycle_key()
        slow = SessionStore(session.session_key)
        assert slow[SESSION_KEY] == "alice"

        if way == "clear unread":
            session = SessionStore(session.session_key)
        if way == "pop":
            session.pop(SESSION_KEY)
        elif way == "switch":
            session[SESSION_KEY] = "bob"
        else:
            session.clear()
        kept = dict(session.items())
        if cycles_key:
            session.cycle_key()
        session.save()

        with pytest.raises(SessionInterrupted):
            slow.cycle_key()
        assert SESSION_KEY not in SessionStore(sibling.session_key)
        assert SessionStore(session.session_key).load() == kept


@pytest.mark.parametrize("event", ["own logout", "double click", "other logout", "and a device"])
def test_django_login_after_clear_fails_only_if_another_request_has_logged_out(
    nodes: Cluster, event: str
) -> None:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        django_app(client.tenant("acme"))
        from jeton.django import SessionStore

        name = jeton.OpaqueToken().expose()

        def log_in(session: SessionStore) -> None:
            session.clear()
            session.cycle_key()
            session[SESSION_KEY] = name
            session.save()

        other = SessionStore()
        log_in(other)
        session = SessionStore(other.session_key)
        assert session[SESSION_KEY] == name

        if event == "and a device":
            client.tenant("acme").revoke_where(subject=name, device="old")
        if event in ("other logout", "and a device"):
            other.flush()
            with pytest.raises(SessionInterrupted):
                log_in(session)
            return
        if event == "own logout":
            client.tenant("acme").log_out(name)
        else:
            log_in(other)
        log_in(session)
        assert SessionStore(session.session_key)[SESSION_KEY] == name
        assert (SESSION_KEY in SessionStore(other.session_key)) == (event == "double click")


def test_django_suspended_session_ends_when_the_app_removes_its_user_id(
    nodes: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        acme = client.tenant("acme").strict()
        django_app(acme)
        monkeypatch.setattr(settings, "MIDDLEWARE", ["jeton.django.SessionMiddleware"])
        site = ThreadedSite(WSGIHandler())
        browser: dict[str, str] = {}
        name = jeton.OpaqueToken().expose()
        site.visit(f"/login?as={name}", browser)
        for action, expected in (("/me", name), ("/pop", None)):
            acme.suspend(subject=name)
            site.visit(action, browser)
            acme.resume(subject=name)
            assert user(site.visit("/me", browser)) == expected


def test_switching_users_succeeds_and_drops_the_old_data_if_the_first_user_is_logged_out(
    site: Site, nodes: Cluster
) -> None:
    browser: dict[str, str] = {}
    first, second = (jeton.OpaqueToken().expose() for _ in range(2))
    site.visit(f"/login?as={first}", browser)
    pause = pauses[second] = Pause()
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client, ThreadPoolExecutor(1) as pool:
        switch = pool.submit(site.visit, f"/switch?as={second}", browser)
        assert pause.reached.wait(60)
        client.tenant("acme").log_out(first)
        pause.over.set()
        switch.result()
    assert list(site.visit("/me", browser).values()) == [second]


def test_flask_session_cookie_has_the_configured_attributes(nodes: Cluster) -> None:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        app = flask_app(client.tenant("acme"))
        app.config.update(SESSION_COOKIE_SECURE=True, SESSION_COOKIE_PARTITIONED=True)
        site = ThreadedSite(app)
        browser = dict[str, str]()
        given = []
        for action in ("login?as=alice", "me", "remember", "me"):
            response = site.ask(f"/{action}", browser)
            browser |= response.cookies
            given.append(response.headers.get("set-cookie", ""))

        assert ["Partitioned" in item for item in given] == [True, False, True, False]
        assert ["Expires" in item for item in given] == [False, False, True, False]
        assert user(site.visit("/me", browser)) == "alice"


def test_excessive_session_lifetime_is_capped(
    nodes: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as client:
        sites = [flask_app(client.tenant("acme")), django_app(client.tenant("acme"))]
        sites[0].config["PERMANENT_SESSION_LIFETIME"] = timedelta(days=3650)
        monkeypatch.setattr(settings, "SESSION_COOKIE_AGE", 3650 * 86_400)
        for site in map(ThreadedSite, sites):
            browser: dict[str, str] = {}
            site.visit("/login?as=alice", browser)
            assert user(site.visit("/me", browser)) == "alice"
