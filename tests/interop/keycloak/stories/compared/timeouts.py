"""Session expiry."""

import time

from actors.realm import Realm
from actors.response import OK, REFUSED
from actors.timing import outlast

from runner.story import expect, story

# Long enough for a few requests on a busy machine.
IDLE_S = 30
# Keycloak alone keeps an expired session for 180 s, and then until its next sweep.
REMOVAL_S = 180 + 60 + 30


@story(waits=True)
def idle_timeout_and_remember_me(site):
    realm = Realm(
        site,
        ssoSessionIdleTimeout=IDLE_S,
        rememberMe=True,
        ssoSessionIdleTimeoutRememberMe=1800,
    )
    shop, remembered, plain = realm.shop, realm.browser(), realm.browser()
    shop.redeem(remembered.enter_password(remembered.visit(shop.login_url()), rememberMe="on"))
    tokens = shop.log_in(plain)
    outlast(IDLE_S)
    yield expect("sessions", realm.sessions(), [["shop"]])
    yield expect("the idle access token is active", shop.is_active(tokens), False)
    yield expect("the idle browser is signed in", shop.recognizes(plain), False)
    yield expect("the remembered browser is signed in", shop.recognizes(remembered), True)
    yield expect("new login", shop.refresh(shop.log_in(plain)).outcome, OK)


@story(waits=True)
def busy_session_ends_at_its_maximum(site):
    maximum_s = 2 * IDLE_S
    realm = Realm(site, ssoSessionIdleTimeout=IDLE_S, ssoSessionMaxLifespan=maximum_s)
    browser, earliest = realm.browser(), time.monotonic() + maximum_s - 2
    tokens = realm.shop.log_in(browser)
    latest = time.monotonic() + maximum_s + 2
    while tokens.outcome == OK and time.monotonic() < latest:
        time.sleep(3)
        previous, tokens = tokens, realm.shop.refresh(tokens)
    yield expect("it lasted until its maximum", time.monotonic() > earliest, True)
    outlast(0)
    yield expect("refresh afterwards", realm.shop.refresh(previous).outcome, REFUSED)
    yield expect("signed in", realm.shop.recognizes(browser), False)
    yield expect("sessions", realm.sessions(), [])


@story(waits=True)
def client_session_timeouts(site):
    realm = Realm(site)
    brief = realm.add_app("brief", attributes={"client.session.idle.timeout": IDLE_S})
    browser = realm.browser()
    lasting, expiring = realm.shop.log_in(browser), brief.log_in(browser)
    outlast(IDLE_S)
    yield expect("sessions", realm.sessions(), [["shop"]])
    yield expect("its access token is active", brief.is_active(expiring), False)
    yield expect("its refresh", brief.refresh(expiring).outcome, REFUSED)
    yield expect("refresh of the other client", realm.shop.refresh(lasting).outcome, OK)
    yield expect("its next login", brief.refresh(brief.log_in(browser, prompt="none")).outcome, OK)


@story(waits=True)
def ended_session_stays_ended(site):
    """A longer timeout must not bring back a session from before a change of the password."""
    realm = Realm(site, ssoSessionIdleTimeout=IDLE_S)
    stolen, laptop = realm.browser(), realm.browser()
    realm.shop.log_in(stolen)
    outlast(IDLE_S)
    form = realm.shop.authorize(laptop, kc_action="UPDATE_PASSWORD")
    changed = laptop.choose_password(form, "second password", **{"logout-sessions": "on"})
    yield expect("change of the password", changed["kc_action_status"], "success")
    outlast(REMOVAL_S)
    realm.change(ssoSessionIdleTimeout=7200)
    yield expect("the stolen device is signed in", realm.shop.recognizes(stolen), False)
