"""Logins that Keycloak ends during a suspension stay ended. Other logins resume afterwards."""

from collections.abc import Iterator

from actors.app import OFFLINE
from actors.realm import Realm
from actors.response import OK, REFUSED
from actors.saml_app import SamlApp
from actors.site import Site

from runner.story import Observation, expect, story


def end_logins_while_suspended(site: Site, root: str) -> Iterator[Observation]:
    realm = Realm(site)
    # A suspension reaches all realms, so no other story may have a client with this name.
    app = realm.add_app(f"app-of-{realm.name}")
    suspended = f"--{root}={realm.user_id() if root == 'subject' else app.name}"
    leaving = realm.browser()
    staying = realm.browser()
    emptied = realm.browser()
    ended = {
        "logout in the browser": app.log_in(leaving),
        "logout by the application": app.log_in_directly(),
        "deleted session": app.log_in_directly(),
        "revoked refresh token": app.log_in(staying),
        "revoked offline token": app.log_in(scope=OFFLINE),
    }
    at_wiki = realm.wiki.log_in(staying)
    kept = app.log_in_directly()
    all_of_a_session = [(client, client.log_in(emptied)) for client in (app, realm.wiki)]

    site.deployment.jeton("suspend", suspended)
    leaving.copy().visit(app.logout_url(ended["logout in the browser"]))
    app.log_out(ended["logout by the application"])
    realm.admin("DELETE", f"sessions/{ended['deleted session'].sid}")
    app.revoke(ended["revoked refresh token"], "refresh_token")
    app.revoke(ended["revoked offline token"], "refresh_token")
    app.revoke(kept, "access_token")
    for client, tokens in all_of_a_session:
        client.revoke(tokens, "refresh_token")
    yield expect("refresh during the suspension", app.refresh(kept).outcome, REFUSED)
    site.deployment.jeton("resume", suspended)

    for way, tokens in ended.items():
        yield expect(way, app.refresh(tokens).outcome, REFUSED)
    yield expect("the old cookies sign in", app.recognizes(leaving), False)
    yield expect("a session without clients signs in", app.recognizes(emptied), False)
    yield expect("the revoked access token is active", app.is_active(kept), False)
    yield expect("another login", app.refresh(kept).outcome, OK)
    yield expect("another client of a session", realm.wiki.refresh(at_wiki).outcome, OK)


@story(quick=True)
def logouts_of_a_suspended_user(site: Site) -> Iterator[Observation]:
    yield from end_logins_while_suspended(site, "subject")


@story()
def logouts_at_a_suspended_client(site: Site) -> Iterator[Observation]:
    yield from end_logins_while_suspended(site, "client")


@story()
def login_at_a_suspended_client(site: Site) -> Iterator[Observation]:
    realm = Realm(site)
    app = realm.add_app(f"app-of-{realm.name}")
    browser = realm.browser()
    at_shop = realm.shop.log_in(browser)
    site.deployment.jeton("suspend", f"--client={app.name}")
    responses = {
        "single sign-on": app.authorize(browser),
        "silent single sign-on": app.authorize(browser, prompt="none"),
        "password": app.authorize(),
        "direct grant": app.log_in_directly(),
    }
    for way, response in responses.items():
        yield expect(way, (response.status, "Client disabled" in response.text), (400, True))
    yield expect("another client", realm.shop.refresh(at_shop).outcome, OK)
    site.deployment.jeton("resume", f"--client={app.name}")
    yield expect("signed in afterwards", app.recognizes(browser), True)


@story()
def saml_logouts_of_a_suspended_user(site: Site) -> Iterator[Observation]:
    realm = Realm(site)
    payroll = SamlApp(realm)
    (client,) = realm.get("clients?clientId=payroll")
    # Keycloak answers a logout without cookies by a redirect.
    client["attributes"]["saml_single_logout_service_url_redirect"] = realm.shop.url
    realm.admin("PUT", f"clients/{client['id']}", client)
    ada = f"--subject={realm.user_id()}"
    browsers = [realm.browser() for _ in range(3)]
    pages = [browser.enter_password(browser.visit(payroll.login_url())) for browser in browsers]
    site.deployment.jeton("suspend", ada)
    browsers[0].copy().visit(payroll.logout_url(payroll.read(pages[0])))
    realm.browser().visit(payroll.logout_url(payroll.read(pages[1])))
    yield expect("a login meanwhile", browsers[2].visit(payroll.login_url()).page, "login")
    site.deployment.jeton("resume", ada)
    yield expect("signed in", list(map(realm.shop.recognizes, browsers)), [False, False, True])


@story()
def account_console_ends_a_suspended_client(site: Site) -> Iterator[Observation]:
    realm = Realm(site)
    app = realm.add_app(f"app-of-{realm.name}", consentRequired=True)
    browser = realm.browser()
    own = realm.shop.log_in(browser)
    logins = [
        app.redeem(device.consent(app.authorize(device, scope=scope, prompt="consent")))
        for device, scope in [(browser, "openid"), (realm.browser(), OFFLINE)]
    ]
    site.deployment.jeton("suspend", f"--client={app.name}")
    url = f"{realm.url}/account/applications/{app.name}/consent"
    site.send("DELETE", url, bearer=own["access_token"]).succeeded()
    site.deployment.jeton("resume", f"--client={app.name}")
    yield expect("refreshes", [app.refresh(tokens).outcome for tokens in logins], [REFUSED] * 2)
    yield expect("another client", realm.shop.refresh(own).outcome, OK)


@story()
def consent_of_a_suspended_user(site: Site) -> Iterator[Observation]:
    realm = Realm(site)
    ada = realm.user_id()
    revoked = realm.shop.log_in(scope=OFFLINE)
    kept = realm.wiki.log_in(scope=OFFLINE)
    site.deployment.jeton("suspend", f"--subject={ada}")
    realm.admin("DELETE", f"users/{ada}/consents/shop")
    site.deployment.jeton("resume", f"--subject={ada}")
    yield expect("refresh", realm.shop.refresh(revoked).outcome, REFUSED)
    yield expect("another client", realm.wiki.refresh(kept).outcome, OK)


@story(quick=True)
def suspended_administrator_ends_nothing(site: Site) -> Iterator[Observation]:
    realm = Realm(site)
    ada = realm.user_id()
    (management,) = realm.get("clients?clientId=realm-management")
    role = realm.get(f"clients/{management['id']}/roles/realm-admin")
    realm.admin("POST", f"users/{ada}/role-mappings/clients/{management['id']}", [role])
    bearer = realm.shop.log_in_directly()["access_token"]
    url = f"/admin/realms/{realm.name}/sessions/{realm.shop.log_in_directly('ben').sid}"
    site.deployment.jeton("suspend", f"--subject={ada}")
    yield expect("while suspended", site.send("DELETE", url, bearer=bearer).status, 401)
    site.deployment.jeton("resume", f"--subject={ada}")
    yield expect("afterwards", site.send("DELETE", url, bearer=bearer).status, 204)
