"""Each session and family that Jeton lists carries a login, also after a replacement."""

from actors.app import OFFLINE
from actors.realm import Realm
from actors.response import OK, REFUSED
from actors.timing import at_once, eventually, next_second

from runner.story import expect, story

DAY_S = 24 * 60 * 60


def sessions(site, realm):
    listed = site.deployment.jeton("session", "list", realm.user_id())["sessions"]
    return [it["session"] for it in listed]


def continuations(site, realm):
    return [it for it in sessions(site, realm) if "~" in it]


def families(site, realm, *criteria):
    listed = site.deployment.jeton("token", "list", f"--subject={realm.user_id()}", *criteria)
    return [it["family"] for it in listed["families"]]


def raise_offline_timeout(realm, days):
    realm.change(offlineSessionIdleTimeout=days * DAY_S)
    # A refresh writes its login only if the second has changed.
    next_second()


@story(quick=True)
def replaced_session_ends(site):
    realm, jeton = Realm(site), site.deployment.jeton
    shop = realm.shop
    tokens = shop.log_in(scope=OFFLINE)
    (old,) = continuations(site, realm)
    raise_offline_timeout(realm, 60)
    yield expect("refreshes", {it.outcome for it in at_once(shop.refresh, [tokens] * 4)}, {OK})
    yield expect("the old id is listed", old in sessions(site, realm), False)
    yield expect("the sid is listed", tokens.sid in sessions(site, realm), True)
    yield expect("active", shop.is_active(tokens), True)
    yield expect("back-channel logouts", shop.logged_out_sids(), [])
    jeton("revoke", f"--session={old}")
    yield expect("nothing is listed", eventually(lambda: not sessions(site, realm)), True)
    yield expect("refresh", shop.refresh(tokens).outcome, REFUSED)
    yield expect("notified", eventually(shop.logged_out_sids), [tokens.sid])


@story()
def suspended_family_outlasts_a_replacement(site):
    realm, jeton = Realm(site), site.deployment.jeton
    browser, shop, wiki = realm.browser(), realm.shop, realm.wiki
    online = realm.api.log_in(browser)
    at_shop, at_wiki = (app.log_in(browser, scope=OFFLINE) for app in (shop, wiki))

    def replace_during_a_suspension(days):
        (family,) = families(site, realm, "--client=wiki", "--attribute=offline=true")
        jeton("suspend", f"--family={family}")
        raise_offline_timeout(realm, days)
        shop.refresh(at_shop).succeeded()
        return family

    family = replace_during_a_suspension(60)
    jeton("revoke", f"--subject={realm.user_id()}", f"--except-session={online.sid}")
    yield expect("suspended", wiki.refresh(at_wiki).outcome, REFUSED)
    jeton("resume", f"--family={family}")
    yield expect("resumed", {it.outcome for it in at_once(wiki.refresh, [at_wiki] * 4)}, {OK})
    listed = continuations(site, realm)
    yield expect("continuations", len(listed), 1)

    replace_during_a_suspension(90)
    jeton("session", "end", listed[0])
    yield expect("after the old session's end", shop.refresh(at_shop).outcome, REFUSED)
    yield expect("the online login", realm.api.refresh(online).outcome, OK)


@story()
def revoked_offline_login_leaves_no_session(site):
    realm, jeton = Realm(site), site.deployment.jeton
    browser, wiki, ada = realm.browser(), realm.wiki, f"--subject={realm.user_id()}"
    online = realm.shop.log_in(browser)
    for _ in range(2):
        jeton("revoke", ada, "--client=wiki")
        offline = wiki.log_in(browser, scope=OFFLINE)
    yield expect("continuations", len(continuations(site, realm)), 1)
    jeton("revoke", ada, f"--except-session={online.sid}")
    yield expect("spared", wiki.refresh(offline).outcome, OK)
    jeton("revoke", ada, "--client=wiki")
    yield expect("none is left", eventually(lambda: not continuations(site, realm)), True)
    yield expect("the online login", realm.shop.refresh(online).outcome, OK)


@story()
def unbound_family_ends_with_its_session(site):
    realm, jeton = Realm(site), site.deployment.jeton
    browser = realm.browser()
    sid = realm.shop.log_in(browser).sid
    jeton("revoke", f"--subject={realm.user_id()}", "--client=wiki")
    realm.wiki.log_in(browser)
    jeton("session", "end", sid)
    yield expect("back-channel logouts", eventually(realm.wiki.logged_out_sids), [sid])
    yield expect("families", families(site, realm), [])


@story()
def sessions_end_during_a_suspension(site):
    realm, jeton = Realm(site), site.deployment.jeton
    browser, wiki, ada = realm.browser(), realm.wiki, f"--subject={realm.user_id()}"
    online = realm.shop.log_in(browser)
    wiki.log_in(browser, scope=OFFLINE)
    (beside_online,) = continuations(site, realm)
    alone = wiki.log_in(scope=OFFLINE)
    jeton("suspend", ada)
    for session in (beside_online, alone.sid):
        jeton("session", "end", session)
    yield expect("notified", eventually(lambda: alone.sid in wiki.logged_out_sids()), True)
    jeton("resume", ada)
    yield expect("sessions", sessions(site, realm), [online.sid])
    yield expect("the online login", realm.shop.refresh(online).outcome, OK)


@story(quick=True)
def logout_beside_an_offline_login_is_explained(site):
    realm = Realm(site)
    browser = realm.browser()
    online = realm.shop.log_in(browser)
    offline = realm.wiki.log_in(browser, scope=OFFLINE)
    realm.shop.log_out(online)
    explanation = str(site.deployment.jeton("why", f"--subject={realm.user_id()}")["logins"])
    yield expect("names the logout", "Keycloak: logout" in explanation, True)
    yield expect("the offline login", realm.wiki.refresh(offline).outcome, OK)
