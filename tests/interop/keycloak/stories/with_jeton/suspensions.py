"""Logins that Keycloak ends during a suspension stay ended. Other logins resume afterwards."""

from collections.abc import Iterator

from actors.app import OFFLINE
from actors.realm import Realm
from actors.response import OK, REFUSED
from actors.site import Site

from runner.story import Observation, expect, story


def end_logins_while_suspended(site: Site, root: str) -> Iterator[Observation]:
    realm = Realm(site)
    # A suspension reaches all realms, so no other story may have a client with this name.
    app = realm.add_app(f"app-of-{realm.name}")
    suspended = f"--{root}={realm.user_id() if root == 'subject' else app.name}"
    leaving = realm.browser()
    staying = realm.browser()
    ended = {
        "logout in the browser": app.log_in(leaving),
        "logout by the application": app.log_in_directly(),
        "deleted session": app.log_in_directly(),
        "revoked refresh token": app.log_in(staying),
        "revoked offline token": app.log_in(scope=OFFLINE),
    }
    at_wiki = realm.wiki.log_in(staying)
    kept = app.log_in_directly()

    site.deployment.jeton("suspend", suspended)
    leaving.copy().visit(app.logout_url(ended["logout in the browser"]))
    app.log_out(ended["logout by the application"])
    realm.admin("DELETE", f"sessions/{ended['deleted session'].sid}")
    app.revoke(ended["revoked refresh token"], "refresh_token")
    app.revoke(ended["revoked offline token"], "refresh_token")
    app.revoke(kept, "access_token")
    yield expect("refresh during the suspension", app.refresh(kept).outcome, REFUSED)
    site.deployment.jeton("resume", suspended)

    for way, tokens in ended.items():
        yield expect(way, app.refresh(tokens).outcome, REFUSED)
    yield expect("the old cookies sign in", app.recognizes(leaving), False)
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
