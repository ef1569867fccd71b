"""Refresh tokens, with and without "Revoke refresh token", and offline tokens."""

from collections import Counter

from actors.app import OFFLINE
from actors.realm import Realm
from actors.response import OK, REFUSED
from actors.timing import GRACE_S, at_once, outlast

from runner.story import differs, expect, note, story


@story()
def parallel_refreshes(site):
    realm = Realm(site)
    shop = realm.shop
    responses = at_once(shop.refresh, [shop.log_in()] * 20)
    yield expect("without rotation", Counter(it.outcome for it in responses), {OK: 20})
    realm.change(revokeRefreshToken=True)
    successors = [it for it in at_once(shop.refresh, [shop.log_in()] * 20) if it.outcome == OK]
    yield differs("successes with rotation", len(successors), alone=1, with_jeton=20)
    yield differs("successor", shop.refresh(successors[0]).outcome, alone=REFUSED, with_jeton=OK)


@story(waits=True)
def spent_refresh_token(site):
    realm = Realm(site, revokeRefreshToken=True)
    shop = realm.shop
    logins = {"online": shop.log_in(), "offline": shop.log_in(scope=OFFLINE)}
    successors = {kind: shop.refresh(tokens) for kind, tokens in logins.items()}
    outlast(GRACE_S)
    for kind, spent in logins.items():
        yield expect(f"{kind}: spent is active", shop.is_active(spent, "refresh_token"), False)
        successor = successors[kind]
        yield expect(
            f"{kind}: successor is active", shop.is_active(successor, "refresh_token"), True
        )
        yield expect(f"{kind}: spent", shop.refresh(spent).outcome, REFUSED)
        yield note(f"{kind}: successor", shop.refresh(successor).outcome)


@story(waits=True)
def one_reuse_is_allowed(site):
    shop = Realm(site, revokeRefreshToken=True, refreshTokenMaxReuse=1).shop
    tokens = shop.log_in()
    shop.refresh(tokens).succeeded()
    for use, outcome in (("second", OK), ("third", REFUSED)):
        outlast(GRACE_S)
        yield expect(f"{use} use", shop.refresh(tokens).outcome, outcome)


@story(quick=True)
def two_tabs_rotate_their_own_tokens(site):
    realm = Realm(site, revokeRefreshToken=True)
    browser = realm.browser()
    tabs = [realm.shop.log_in(browser), realm.shop.log_in(browser)]
    for turn in range(3):
        tabs = [realm.shop.refresh(tokens) for tokens in tabs]
        yield expect(f"turn {turn}", [it.outcome for it in tabs], [OK, OK])


@story()
def three_clients_refresh_at_once(site):
    realm = Realm(site, revokeRefreshToken=True)
    browser = realm.browser()
    logins = {app.name: app.log_in(browser) for app in realm.apps}

    def rotate_often(app):
        tokens = logins[app.name]
        for _ in range(20):
            tokens = app.refresh(tokens)
        return tokens.outcome

    yield expect("last refreshes", at_once(rotate_often, realm.apps), [OK] * 3)
    yield expect("sessions", realm.sessions(), [["api", "shop", "wiki"]])


@story(waits=True)
def one_session_with_1500_page_loads(site):
    """Each page load starts a chain of refresh tokens, which Keycloak notes in the session."""
    realm = Realm(site, revokeRefreshToken=True)
    browser, shop = realm.browser(), realm.shop
    wiki = realm.wiki.log_in(browser)
    loads = Counter(shop.refresh(shop.log_in(browser, prompt="none")).outcome for _ in range(1500))
    yield expect("page loads", loads, {OK: 1500})
    yield expect("refresh of the other client", realm.wiki.refresh(wiki).outcome, OK)


@story(quick=True)
def offline_tokens(site):
    realm = Realm(site)
    browser, shop, wiki = realm.browser(), realm.shop, realm.wiki
    online, offline = shop.log_in(browser), wiki.log_in(browser, scope=OFFLINE)
    shop.log_out(online)
    yield expect("online after the logout", shop.refresh(online).outcome, REFUSED)
    offline = wiki.refresh(offline)
    yield expect("offline is active after the logout", wiki.is_active(offline), True)
    yield expect("counts", [realm.offline_count(app) for app in (shop, wiki)], [0, 1])
    listed = realm.get(f"users/{realm.user_id()}/offline-sessions/{realm.app_id(wiki)}")
    yield expect("list", [it["id"] == offline.sid for it in listed], [True])
    realm.admin("DELETE", f"users/{realm.user_id()}/consents/wiki")
    yield expect("after the consent's withdrawal", wiki.refresh(offline).outcome, REFUSED)

    offline = shop.refresh(shop.log_in(scope=OFFLINE))
    yield expect("online sessions of an offline login", realm.sessions(), [])
    shop.revoke(offline, "refresh_token")
    yield expect("after its revocation", shop.refresh(offline).outcome, REFUSED)
    yield expect("count after its revocation", realm.offline_count(shop), 0)
