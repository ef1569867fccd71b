"""Ended tokens stay invalid when single sign-on logs their OAuth client in again at once."""

from actors.app import OFFLINE
from actors.realm import Realm
from actors.response import OK, REFUSED
from actors.timing import next_second, outlast

from runner.story import expect, story


def only_new_tokens_work(way, app, old, new):
    yield expect(f"{way}: same sid", new.sid, old.sid)
    yield expect(f"{way}: access tokens", [app.is_active(it) for it in (old, new)], [False, True])
    yield expect(f"{way}: refreshes", [app.refresh(it).outcome for it in (old, new)], [REFUSED, OK])


def refresh_later(app, tokens):
    """Returns tokens that are newer than their login, at the beginning of a second."""
    outlast(1)
    next_second()
    return app.refresh(tokens).succeeded()


@story(waits=True)
def ended_offline_tokens_stay_ended(site):
    realm = Realm(site)
    browser, wiki, ada = realm.browser(), realm.wiki, realm.user_id()
    realm.shop.log_in(browser)
    ways = {
        "revoked token": lambda tokens: wiki.revoke(tokens, "refresh_token"),
        "deleted consent": lambda _: realm.admin("DELETE", f"users/{ada}/consents/wiki"),
        "revoked family": lambda _: site.deployment.jeton(
            "revoke", f"--subject={ada}", "--client=wiki", "--attribute=offline=true"
        ),
        "revoked offline session": lambda _: site.deployment.jeton(
            "revoke", f"--subject={ada}", "--attribute=offline=true"
        ),
    }
    new = wiki.log_in(browser, scope=OFFLINE)
    for way, end in ways.items():
        old = refresh_later(wiki, new)
        end(old)
        new = wiki.log_in(browser, scope=OFFLINE)
        yield from only_new_tokens_work(way, wiki, old, new)


@story(waits=True, servers=2)
def tokens_of_another_server_stay_ended(site):
    realm = Realm(site)
    browser, wiki = realm.browser(), realm.wiki
    realm.shop.log_in(browser)
    for scope in ("openid", OFFLINE):
        old = refresh_later(wiki.at(1), wiki.log_in(browser, scope=scope))
        wiki.at(1).revoke(old, "refresh_token")
        yield from only_new_tokens_work(scope, wiki, old, wiki.log_in(browser, scope=scope))


@story(waits=True)
def access_token_without_refresh_token_stays_ended(site):
    realm = Realm(site)
    app = realm.add_app(f"app-of-{realm.name}", attributes={"use.refresh.tokens": "false"})
    browser = realm.browser()
    realm.shop.log_in(browser)
    redirect = app.authorize(browser)
    outlast(1)
    next_second()
    old = app.redeem(redirect).succeeded()
    site.deployment.jeton("revoke", f"--client={app.name}")
    new = app.log_in(browser)
    yield expect("access tokens", [app.is_active(it) for it in (old, new)], [False, True])
