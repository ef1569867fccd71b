"""Actions after a revocation or a failed request must neither revive nor end a login."""

from functools import partial

from actors.app import OFFLINE
from actors.realm import Realm
from actors.response import OK, REFUSED, Unexpected
from actors.timing import next_second

from runner.story import expect, story
from stories.compared.grants import poll


@story()
def spared_session_gets_longer_timeouts(site):
    realm, jeton = Realm(site, ssoSessionIdleTimeout=1800), site.deployment.jeton
    browser, shop, ada = realm.browser(), realm.shop, f"--subject={realm.user_id()}"
    spared, ended = shop.log_in(browser), shop.log_in()
    jeton("revoke", ada, f"--except-session={spared.sid}")
    realm.change(ssoSessionIdleTimeout=7200)
    next_second()
    yield expect("refreshes", [shop.refresh(spared).outcome for _ in range(2)], [OK] * 2)
    yield expect("single sign-on", realm.wiki.recognizes(browser), True)
    yield expect("the other session", shop.refresh(ended).outcome, REFUSED)
    jeton("revoke", f"--session={spared.sid}")
    yield expect("after its own revocation", shop.refresh(spared).outcome, REFUSED)


@story()
def code_of_a_revoked_client(site):
    realm = Realm(site)
    browser, app = realm.browser(), realm.add_app(f"app-of-{realm.name}")
    for more in ([], [f"--subject={realm.user_id()}"], ["--attribute=offline=false"]):
        old = app.authorize(browser, scope=OFFLINE)
        site.deployment.jeton("revoke", f"--client={app.name}", *more)
        new = app.log_in(browser)
        yield expect(f"old code {more}", app.redeem(old).outcome, REFUSED)
        yield expect(f"new login {more}", app.refresh(new).outcome, OK)


@story()
def device_code_of_an_ended_login(site):
    realm, jeton = Realm(site, oauth2DevicePollingInterval=1), site.deployment.jeton
    browser, app = realm.browser(), realm.add_app(f"app-of-{realm.name}")
    client, other_login = f"--client={app.name}", realm.shop.log_in(browser)

    def approve():
        request = app.post("auth/device", scope="openid")
        browser.consent(browser.visit(request["verification_uri_complete"]))
        grant_type = "urn:ietf:params:oauth:grant-type:device_code"
        return partial(poll, app, grant_type, device_code=request["device_code"])

    for way, end in {
        "command": lambda: jeton("revoke", client),
        "endpoint": lambda: app.revoke(app.log_in(browser), "refresh_token"),
    }.items():
        fetch_early, fetch_late = approve(), approve()
        end()
        yield expect(f"{way}: before a new login", fetch_early().outcome, REFUSED)
        fetch_new = approve()
        yield expect(f"{way}: after a new login", fetch_late().outcome, REFUSED)
        yield expect(f"{way}: new device code", app.refresh(fetch_new()).outcome, OK)

    fetch = approve()
    realm.shop.revoke(other_login, "refresh_token")
    jeton("suspend", client)
    yield expect("during a suspension", fetch().outcome, REFUSED)
    jeton("resume", client)
    yield expect("after the suspension, and another client's logout", fetch().outcome, OK)


@story()
def consent_after_a_logout_of_several_sessions(site):
    """An offline session keeps the sid active in Jeton, but must not keep a consent page valid."""
    realm = Realm(site)

    def sign_out_other_devices():
        token = realm.shop.log_in()["access_token"]
        site.send("DELETE", f"{realm.url}/account/sessions", bearer=token).succeeded()

    for way, log_out in {"user": sign_out_other_devices, "admin": realm.sign_out}.items():
        app, pages = realm.add_app(f"asking-{way}", consentRequired=True), {}
        for browser in (realm.browser(), realm.browser()):
            realm.shop.log_in(browser)
            realm.wiki.log_in(browser, scope=OFFLINE)
            pages[browser] = app.authorize(browser)
        log_out()
        codes = [browser.consent(page).has_code for browser, page in pages.items()]
        yield expect(f"{way}: codes", codes, [False] * 2)


@story()
def failed_import_ends_no_session(site):
    realm = Realm(site)
    logins = [realm.shop.log_in(), realm.shop.log_in(scope=OFFLINE)]
    users = [{"username": "ada", "groups": ["/missing"]}]
    try:
        realm.admin("POST", "partialImport", {"ifResourceExists": "OVERWRITE", "users": users})
    except Unexpected:
        # Keycloak itself responds to the missing group with 500.
        site.server_errors.pop()
    yield expect("refreshes", [realm.shop.refresh(it).outcome for it in logins], [OK] * 2)


@story()
def client_with_a_long_name(site):
    realm = Realm(site)
    app = realm.add_app(
        "é" * 200, id=realm.name, redirectUris=[], attributes={}, protocolMappers=[]
    )
    tokens = app.log_in_directly()
    yield expect("refresh", app.refresh(tokens).outcome, OK)
    yield expect("count", realm.get(f"clients/{realm.name}/session-count")["count"], 1)
    site.deployment.jeton("revoke", f"--client={realm.name}")
    yield expect("after its revocation", app.refresh(tokens).outcome, REFUSED)


@story()
def offline_login_right_after_a_revocation(site):
    realm = Realm(site)
    browser, app = realm.browser(), realm.add_app(f"app-of-{realm.name}")
    realm.shop.log_in(browser)
    old = app.log_in(browser, scope=OFFLINE)
    next_second()
    next_second()
    old = app.refresh(old)
    site.deployment.jeton("revoke", f"--client={app.name}")
    yield expect("revoked token", app.refresh(old).outcome, REFUSED)
    new = app.log_in(browser, scope=OFFLINE)
    yield expect("access tokens", [app.is_active(it) for it in (old, new)], [False, True])
    yield expect("refreshes", [app.refresh(it).outcome for it in (old, new)], [REFUSED, OK])


@story(disrupts=True)
def tenant_allows_only_short_lifetimes(site):
    shop, deployment = Realm(site).shop, site.deployment
    deployment.stage.nodes.jeton("tenant", "set", deployment.name, "--lifetime-max=10m")
    logins = [shop.log_in(), shop.log_in(scope=OFFLINE)]
    yield expect("refreshes", [shop.refresh(it).outcome for it in logins], [OK] * 2)
    deployment.stage.nodes.jeton("tenant", "set", deployment.name, "--lifetime-max=400d")
