"""Jeton's tools see Keycloak's logins."""

from actors.app import OFFLINE
from actors.realm import Realm
from actors.response import claims
from actors.timing import eventually

from runner.story import expect, story


@story(quick=True)
def logins_are_listed_and_explained(site):
    realm, jeton = Realm(site), site.deployment.jeton
    browser, ada = realm.browser(), realm.user_id()
    first, _, second = realm.shop.log_in(browser), realm.wiki.log_in(browser), realm.shop.log_in()

    def sessions():
        return {it["session"] for it in jeton("session", "list", ada)["sessions"]}

    def clients(*criteria):
        families = jeton("token", "list", f"--subject={ada}", *criteria)["families"]
        return sorted(it["client"] for it in families)

    def explained():
        logins = jeton("why", f"--subject={ada}")["logins"]
        return sorted((it["client"], it["active"]) for it in logins)

    yield expect("sessions", sessions(), {first.sid, second.sid})
    yield expect("families", clients(), ["shop", "shop", "wiki"])
    yield expect("families of one session", clients(f"--session={first.sid}"), ["shop", "wiki"])
    realm.shop.log_out(first)
    yield expect("sessions after a logout", sessions(), {second.sid})
    wanted = [("shop", False), ("shop", True), ("wiki", False)]
    yield expect("why", eventually(explained, lambda it: it == wanted), wanted)
    realm.api.log_in(scope=OFFLINE)
    yield expect("families with an offline session", clients(), ["api", "shop"])


@story(quick=True)
def why_reports_the_first_refresh(site):
    realm = Realm(site)

    def explanation():
        return str(site.deployment.jeton("why", f"--subject={realm.user_id()}")["logins"])

    tokens = realm.shop.log_in()
    yield expect("before", "never refreshed" in explanation(), True)
    realm.shop.refresh(tokens).succeeded()
    yield expect("afterwards", "last refreshed" in explanation(), True)


@story()
def watchers_see_logouts(site):
    realm, deployment = Realm(site), site.deployment
    own, forced, staying = (realm.shop.log_in_directly(user) for user in ("ada", "ben", "ada"))
    offline = realm.wiki.log_in(scope=OFFLINE)
    criteria = [f"--subject={realm.user_id()}", "--client=wiki"]
    (family,) = deployment.jeton("token", "list", *criteria)["families"]
    with deployment.stage.nodes.watcher(deployment.name) as watcher:

        def reports(*ids):
            return eventually(lambda: any(it in watcher.log() for it in ids if it))

        realm.shop.log_out(own)
        yield expect("a user's logout", reports(own.sid), True)
        realm.sign_out("ben")
        yield expect(
            "a logout by the administrator", reports(forced.sid, realm.user_id("ben")), True
        )
        realm.wiki.revoke(offline, "refresh_token")
        yield expect("a revoked offline token", reports(family["family"], family["session"]), True)
        realm.shop.revoke(staying, "access_token")
        jti = claims(staying["access_token"])["jti"]
        yield expect("a revoked access token", reports(jti), True)
        yield expect("a session that continues", staying.sid in watcher.log(), False)
