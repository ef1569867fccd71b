"""What the admin console and the account console list, count and delete."""

from collections import Counter

from actors.app import OFFLINE
from actors.realm import Realm
from actors.response import OK, REFUSED
from actors.timing import next_second

from runner.story import expect, note, story


def console_rows(realm, query):
    rows = realm.get(f"ui-ext/{query}&first=0&max=200")
    return Counter((it["username"], it["type"], *sorted(it["clients"].values())) for it in rows)


@story()
def lists_and_devices(site):
    realm = Realm(site)
    browser, shop = realm.browser(), realm.shop
    own = shop.log_in(browser)
    realm.wiki.log_in(browser)
    shop.log_in(scope=OFFLINE)
    for user in ("ada", "ada", "ben"):
        shop.log_in_directly(user).succeeded()
    rows = realm.get("client-session-stats")
    counts = sorted((it["clientId"], int(it["active"]), int(it["offline"])) for it in rows)
    yield expect("counts by client", counts, [("shop", 4, 1), ("wiki", 1, 0)])
    yield expect("count", realm.get(f"clients/{realm.app_id(shop)}/session-count"), {"count": 4})
    for name, query, count in (
        ("all", "sessions?type=ALL", 5),
        ("offline", "sessions?type=OFFLINE", 1),
        ("search", "sessions?type=ALL&search=ben", 1),
        ("client", f"sessions/client?type=ALL&clientId={realm.app_id(shop)}", 5),
    ):
        rows = console_rows(realm, query)
        yield expect(f"{name}: count", rows.total(), count)
        yield note(f"{name}: rows", rows)

    def account(method, path):
        url = f"{realm.url}/account/{path}"
        return site.send(method, url, bearer=own["access_token"]).succeeded().json

    sessions = [it for device in account("GET", "sessions/devices") for it in device["sessions"]]
    yield expect("devices", [it["ipAddress"] for it in sessions], ["127.0.0.1"] * 4)
    apps = account("GET", "applications")
    yield note("applications", {it["clientId"]: (it["inUse"], it["offlineAccess"]) for it in apps})
    account("DELETE", "sessions")
    yield expect("after signing out other devices", realm.sessions(), [["shop", "wiki"]])
    yield note("offline sessions afterwards", realm.offline_count(shop))


@story(waits=True)
def pages_are_stable_while_users_refresh(site):
    realm = Realm(site)
    logins = [realm.shop.log_in_directly() for _ in range(26)]
    path, listed = f"clients/{realm.app_id(realm.shop)}/user-sessions", []
    for page in range(4):
        listed += [it["id"] for it in realm.get(f"{path}?max=7&first={7 * page}")]
        next_second()
        for tokens in logins[page::4]:
            realm.shop.refresh(tokens).succeeded()
    yield expect("listings of each session", [listed.count(it.sid) for it in logins], [1] * 26)


@story()
def deletions(site):
    realm = Realm(site)
    browser, shop, wiki = realm.browser(), realm.shop, realm.wiki
    ada = shop.log_in(browser)
    wiki.log_in(browser)
    at_wiki = [wiki.log_in(), wiki.log_in(scope=OFFLINE)]
    ben = [shop.log_in(realm.browser("ben"), scope=scope) for scope in ("openid", OFFLINE)]
    realm.admin("DELETE", f"clients/{realm.app_id(wiki)}")
    yield expect("remaining client", shop.refresh(ada).outcome, OK)
    realm.admin("DELETE", f"users/{realm.user_id('ben')}")
    yield expect("deleted user", [shop.refresh(it).outcome for it in ben], [REFUSED] * 2)
    yield note("console", console_rows(realm, "sessions?type=ALL"))
    namesake = realm.add_app("wiki")
    yield expect(
        "offline sessions of a new client with that name", realm.offline_count(namesake), 0
    )
    yield expect("its refreshes", [namesake.refresh(it).outcome for it in at_wiki], [REFUSED] * 2)
    realm.delete()
    yield expect("deleted realm", shop.refresh(ada).status, 404)
