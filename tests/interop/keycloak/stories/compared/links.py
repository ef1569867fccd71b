"""Links in mails, each of which works once."""

from actors.realm import Realm
from actors.response import OK
from actors.timing import at_once

from runner.story import expect, story


@story()
def action_links(site):
    realm = Realm(site, resetPasswordAllowed=True)
    link = realm.send_link("VERIFY_EMAIL")
    pages = [realm.browser().open_link(link).page for _ in range(2)]
    yield expect("verifying an address twice", pages, ["info", "error"])

    link = realm.send_link("UPDATE_PASSWORD")
    yield expect("a link sets the password", realm.link_sets_password(link), True)
    yield expect("it does so again", realm.link_sets_password(link), False)

    browser = realm.browser("ben")
    forgotten = browser.visit(realm.shop.login_url()).link("reset-credentials")
    browser.submit(browser.visit(forgotten), username="ben")
    link = realm.mailed_link("ben")
    redirect = browser.choose_password(browser.visit(link), "second password")
    yield expect("login after a reset", realm.shop.redeem(redirect).outcome, OK)
    yield expect("the reset works again", realm.link_sets_password(link, "ben"), False)


@story()
def one_link_in_four_browsers(site):
    realm = Realm(site)
    link = realm.send_link("UPDATE_PASSWORD")
    passwords = [f"password {number}" for number in range(4)]
    browsers = {password: realm.browser() for password in passwords}
    forms = {password: browser.open_link(link) for password, browser in browsers.items()}
    at_once(lambda it: browsers[it].choose_password(forms[it], it), passwords)
    logins = [realm.shop.log_in_directly(password=it).outcome for it in passwords]
    yield expect("valid passwords", logins.count(OK), 1)
    yield expect("the link works afterwards", realm.link_sets_password(link), False)
