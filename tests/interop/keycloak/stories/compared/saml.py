"""Sessions that a SAML application shares with an OpenID Connect application."""

from actors.realm import Realm
from actors.response import REFUSED
from actors.saml_app import SamlApp
from actors.timing import eventually

from runner.story import expect, story


@story()
def saml_login_and_logout(site):
    realm = Realm(site)
    browser, payroll, shop = realm.browser(), SamlApp(realm), realm.shop
    login = payroll.read(browser.enter_password(browser.visit(payroll.login_url())))
    yield expect("assertion", (login.is_success, login.user), (True, "ada"))
    tokens = shop.log_in(browser, prompt="none")
    yield expect("sessions", realm.sessions(), [["payroll", "shop"]])
    logout = payroll.read(browser.copy().visit(payroll.logout_url(login)))
    yield expect("the logout succeeds", logout.is_success, True)
    yield expect("shop is notified", eventually(shop.logged_out_sids) == [tokens.sid], True)
    yield expect("refresh", shop.refresh(tokens).outcome, REFUSED)
    yield expect("next visit", browser.visit(payroll.login_url()).page, "login")


@story()
def saml_follows_openid_connect(site):
    realm = Realm(site)
    browser, payroll = realm.browser(), SamlApp(realm)
    tokens = realm.shop.log_in(browser)
    login = payroll.read(browser.visit(payroll.login_url()))
    yield expect("both have one session", login.session_index.startswith(tokens.sid), True)
    browser.visit(realm.shop.logout_url(tokens))
    notified = eventually(payroll.logged_out_sessions)
    yield expect("payroll is notified", notified == [login.session_index], True)
    yield expect("sessions", realm.sessions(), [])
