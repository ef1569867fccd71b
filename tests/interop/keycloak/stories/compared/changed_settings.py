"""An administrator changes settings while users are logged in."""

from actors.app import OFFLINE, App
from actors.realm import Realm
from actors.response import OK, REFUSED
from actors.timing import outlast

from runner.story import expect, note, story

# Long enough for a few logins and a change on a busy machine.
TIMEOUT_S = 60


@story(waits=True)
def raised_timeouts(site):
    names = ["ssoSessionIdleTimeout", "ssoSessionMaxLifespan", "offlineSessionIdleTimeout"]
    realm = Realm(site, **dict.fromkeys(names, TIMEOUT_S))
    shop = realm.shop
    online, _, offline = shop.log_in(), shop.log_in(), shop.log_in(scope=OFFLINE)
    realm.change(**dict.fromkeys(names, 3600))
    online = shop.refresh(online)
    outlast(TIMEOUT_S)
    # Only the list shows the unused session, because its cookie and its tokens have expired.
    yield expect("sessions", realm.sessions(), [["shop"], ["shop"]])
    yield expect("used session", shop.refresh(online).outcome, OK)
    yield expect("unused offline token", shop.refresh(offline).outcome, OK)
    shop.log_out(online)
    yield expect("refresh after a logout", shop.refresh(online).outcome, REFUSED)


@story(waits=True)
def lowered_timeouts(site):
    realm = Realm(site)
    shop, browser = realm.shop, realm.browser()
    logins = [shop.log_in(browser), shop.log_in(scope=OFFLINE)]
    realm.change(ssoSessionIdleTimeout=TIMEOUT_S, offlineSessionIdleTimeout=TIMEOUT_S)
    outlast(TIMEOUT_S)
    yield expect("sessions", realm.sessions(), [])
    yield expect("refreshes", [shop.refresh(it).outcome for it in logins], [REFUSED] * 2)
    yield expect("signed in", shop.recognizes(browser), False)


@story()
def renamed_client(site):
    realm = Realm(site)
    browser, store = realm.browser(), App(site, realm.name, "store")
    tokens = realm.shop.log_in(browser)
    change = {"clientId": store.name, "redirectUris": [store.url]}
    realm.admin("PUT", f"clients/{realm.app_id(realm.shop)}", change)
    yield expect("sessions", realm.sessions(), [["store"]])
    yield note("token with the old name", store.refresh(tokens).outcome)
    yield expect("next login", store.refresh(store.log_in(browser, prompt="none")).outcome, OK)
    yield expect("count", realm.get(f"clients/{realm.app_id(store)}/session-count")["count"], 1)
