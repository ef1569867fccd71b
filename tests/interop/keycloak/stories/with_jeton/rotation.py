"""The grace in which a spent token may be presented again, with "Revoke refresh token"."""

from actors.app import OFFLINE
from actors.realm import Realm
from actors.response import OK, REFUSED
from actors.timing import GRACE_S, at_once, next_second, outlast

from runner.story import expect, story


@story(quick=True)
def retry_within_the_grace(site):
    shop = Realm(site, revokeRefreshToken=True).shop
    for scope in ("openid", OFFLINE):
        tokens = shop.log_in(scope=scope)
        lost, retried = shop.refresh(tokens), shop.refresh(tokens)
        yield expect(f"{scope}: both attempts", [lost.outcome, retried.outcome], [OK, OK])
        yield expect(f"{scope}: successor", shop.refresh(retried).outcome, OK)


@story(waits=True)
def any_successor_works_after_the_grace(site):
    shop = Realm(site, revokeRefreshToken=True).shop
    kept = []
    for choice in range(4):
        tokens = shop.log_in()
        successors = at_once(shop.refresh, [tokens] * 3)
        next_second()
        successors.append(shop.refresh(tokens))
        kept.append(successors[choice])
    outlast(GRACE_S)
    yield expect(
        "two more refreshes", [shop.refresh(shop.refresh(it)).outcome for it in kept], [OK] * 4
    )


@story(waits=True)
def stolen_token_ends_the_login(site):
    realm = Realm(site, revokeRefreshToken=True)
    browser, shop = realm.browser(), realm.shop
    wiki = realm.wiki.log_in(browser)
    stolen = {"online": shop.log_in(browser), "offline": shop.log_in(scope=OFFLINE)}
    newest = {kind: shop.refresh(shop.refresh(tokens)) for kind, tokens in stolen.items()}
    outlast(GRACE_S)
    for kind, tokens in stolen.items():
        yield expect(f"{kind}: the thief's refresh", shop.refresh(tokens).outcome, REFUSED)
        yield expect(f"{kind}: the user is active", shop.is_active(newest[kind]), False)
        yield expect(f"{kind}: the user's refresh", shop.refresh(newest[kind]).outcome, REFUSED)
    yield expect("another client", realm.wiki.refresh(wiki).outcome, OK)
