"""Data stored by a released extension stays valid after an upgrade."""

import secrets

from actors.app import OFFLINE
from actors.response import OK, REFUSED
from servers import builds

from runner.story import expect, story

from .population import Population


@story()
def upgrade_from_0_2_0(site):
    deployment, store = site.deployment, {"secret": secrets.token_hex()}
    with deployment.running(builds.installation("released", builds.released_jar("0.2.0")), store):
        population = Population(site, "from 0.2.0")
        population.spend_tokens()
        realm, shop = population.realm, population.realm.shop
        browser = realm.browser()
        form, redirect = browser.visit(shop.login_url()), shop.authorize()
        users = ["ben", realm.add_user("dora")]
        offline = [shop.log_in(realm.browser(user), scope=OFFLINE) for user in users]
        deployment.jeton("revoke", f"--subject={realm.user_id('ben')}")
        sessions = realm.sessions()

    with deployment.running(deployment.stage.extended, store):
        yield expect("listed sessions", realm.sessions(), sessions)
        yield from population.continues("upgraded")
        yield expect("open code", shop.redeem(redirect).outcome, OK)
        yield expect("user revoked before", shop.refresh(offline[0]).outcome, REFUSED)
        deployment.jeton("revoke", f"--subject={realm.user_id('dora')}")
        yield expect("user revoked afterwards", shop.refresh(offline[1]).outcome, REFUSED)
        yield expect("open login form", shop.redeem(browser.enter_password(form)).outcome, OK)
