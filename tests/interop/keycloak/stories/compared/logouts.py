"""Logouts and revocations by users, applications, administrators and identity providers."""

from collections import Counter

from actors.app import OFFLINE, SECRET
from actors.realm import Realm
from actors.response import OK, REFUSED
from actors.timing import eventually, next_second

from runner.story import expect, note, story


@story(quick=True)
def logout_in_the_browser(site):
    realm = Realm(site)
    browser, shop, wiki = realm.browser(), realm.shop, realm.wiki
    at_shop, at_wiki, elsewhere = shop.log_in(browser), wiki.log_in(browser), shop.log_in()
    redirect = browser.copy().visit(shop.logout_url(at_shop))
    yield expect("the browser returns", redirect.location == shop.url, True)
    yield expect("wiki is notified", eventually(wiki.logged_out_sids) == [at_wiki.sid], True)
    yield expect("refresh", wiki.refresh(at_wiki).outcome, REFUSED)
    yield expect("userinfo", shop.userinfo(at_shop).status, 401)
    yield expect("the old cookies sign in", shop.recognizes(browser), False)
    yield expect("refresh on another device", shop.refresh(elsewhere).outcome, OK)
    yield expect("new login", shop.refresh(shop.log_in(browser)).outcome, OK)


@story()
def administrator_signs_a_user_out(site):
    realm = Realm(site)
    shop = realm.shop
    logins, ben = [shop.log_in_directly() for _ in range(70)], shop.log_in_directly("ben")
    realm.sign_out()
    yield expect("sessions", realm.sessions(), [])
    yield expect("notifications", len(shop.logged_out_sids()), 70)
    yield expect("active tokens", sum(map(shop.is_active, logins)), 0)
    yield expect("another user is active", shop.is_active(ben), True)
    realm.admin("DELETE", f"sessions/{ben.sid}")
    yield expect("he is active after his session's deletion", shop.is_active(ben), False)


@story(quick=True)
def sign_out_all_sessions(site):
    realm = Realm(site)
    shop = realm.shop
    logins = [shop.log_in(), shop.log_in(scope=OFFLINE)]
    next_second()
    realm.admin("POST", "logout-all")
    yield expect("refreshes", [shop.refresh(it).outcome for it in logins], [REFUSED] * 2)
    yield expect("sessions", realm.sessions(), [])
    yield expect("offline sessions", realm.offline_count(shop), 0)
    realm.change(notBefore=0)
    # Keycloak alone empties its caches in the background.
    eventually(lambda: not any(map(shop.is_active, logins)))
    yield expect("without not-before", [shop.refresh(it).outcome for it in logins], [REFUSED] * 2)


@story(quick=True)
def revoked_tokens(site):
    realm = Realm(site)
    browser, shop = realm.browser(), realm.shop
    user, wiki = shop.log_in(browser), realm.wiki.log_in(browser)
    for owner, tokens in (("user", user), ("service", shop.grant("client_credentials"))):
        yield expect(f"{owner}: active", shop.is_active(tokens), True)
        for count in ("once", "twice"):
            shop.revoke(tokens, "access_token")
            yield expect(f"{owner}: active when revoked {count}", shop.is_active(tokens), False)
    user = shop.refresh(user)
    yield expect("the next access token is active", shop.is_active(user), True)
    shop.revoke(user, "refresh_token")
    yield expect("revoked refresh token", shop.refresh(user).outcome, REFUSED)
    yield note("refresh of the other client", realm.wiki.refresh(wiki).outcome)


@story()
def events_of_logouts(site):
    realm = Realm(site, enabledEventTypes=["LOGOUT", "USER_SESSION_DELETED"], eventsEnabled=True)
    own, _, _ = (realm.shop.log_in_directly(user) for user in ("ada", "ada", "ben"))
    realm.shop.log_out(own)
    realm.sign_out()
    realm.admin("POST", "logout-all")
    events = eventually(lambda: realm.get("events"))
    kinds = Counter((it["type"], it.get("details", {}).get("reason")) for it in events)
    yield expect("events of the user's own logout", kinds["LOGOUT", None], 1)
    yield note("events", kinds)


@story()
def logout_by_an_identity_provider(site):
    provider, realm = Realm(site), Realm(site)
    provider.add_key("ecdsa")
    provider.change(defaultSignatureAlgorithm="ES256")
    broker = provider.add_app("partner", redirectUris=[f"{realm.url}/broker/company/endpoint"])
    config = {
        "issuer": provider.url,
        "clientId": broker.name,
        "clientSecret": SECRET,
        "clientAuthMethod": "client_secret_basic",
        "authorizationUrl": broker.endpoint("auth"),
        "tokenUrl": broker.endpoint("token"),
        "validateSignature": True,
        "useJwksUrl": True,
        "jwksUrl": broker.endpoint("certs"),
    }
    company = {"alias": "company", "providerId": "oidc", "config": config}
    realm.admin("POST", "identity-provider/instances", company)
    for named in ("session", "user"):
        attributes = {
            "backchannel.logout.url": realm.shop.endpoint("logout/backchannel-logout"),
            "backchannel.logout.session.required": named == "session",
        }
        provider.admin("PUT", f"clients/{provider.app_id(broker)}", {"attributes": attributes})
        guest = provider.add_user(f"guest-{named}")
        tokens = realm.shop.log_in(realm.browser(guest), kc_idp_hint="company")
        yield expect(f"before a logout by {named}", realm.shop.refresh(tokens).outcome, OK)
        provider.sign_out(guest)
        yield expect(f"after a logout by {named}", realm.shop.refresh(tokens).outcome, REFUSED)
