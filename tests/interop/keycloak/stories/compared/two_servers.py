"""Two Keycloak servers on one database, without sticky sessions."""

from actors.realm import Realm
from actors.response import OK, REFUSED
from actors.timing import at_once

from runner.story import expect, story


@story(servers=2)
def login_across_two_servers(site):
    realm = Realm(site, revokeRefreshToken=True)
    browser, here, there = realm.browser(), realm.shop, realm.shop.at(1)
    tokens = there.redeem(here.authorize(browser))
    for turn, shop in enumerate([here, there] * 2):
        tokens = shop.refresh(tokens)
        yield expect(f"refresh {turn}", tokens.outcome, OK)
    yield expect("signed in at the other server", there.recognizes(browser), True)
    there.revoke(tokens, "access_token")
    yield expect("a revoked token is active", here.is_active(tokens), False)
    there.log_out(tokens)
    yield expect("refresh after the logout", here.refresh(tokens).outcome, REFUSED)
    yield expect("signed in after the logout", here.recognizes(browser), False)
    form = browser.visit(here.login_url())
    redirect = browser.copy(server=1).enter_password(form)
    yield expect("form sent to the other server", here.redeem(redirect).outcome, OK)


@story(servers=2)
def one_code_at_two_servers(site):
    shop = Realm(site).shop

    def race(redirect):
        return sorted(at_once(lambda server: shop.at(server).redeem(redirect).outcome, [0, 1]))

    yield expect("races", [race(shop.authorize()) for _ in range(10)], [[OK, REFUSED]] * 10)
