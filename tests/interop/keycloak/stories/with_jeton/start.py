"""Configuration errors that must stop an additional server from starting."""

import secrets

from actors.realm import Realm
from actors.response import OK
from servers.deployment import STARTED

from runner.story import expect, story


def refusal(site, name, tenant, advice):
    """Starts a server that has a new secret."""
    stage = site.deployment.stage
    settings = {"tenant": tenant, "secret": secrets.token_hex()}
    server = stage.deployment(name).kc(stage.extended, ["start"], settings)
    has_started = server.reaches(lambda: STARTED in server.log())
    server.stop()
    yield expect("it starts", has_started, False)
    yield expect(f"the log contains {advice!r}", advice in server.log(), True)
    yield expect("the log contains the secret", settings["secret"] in server.log(), False)


@story()
def missing_tenant(site):
    yield from refusal(site, "missing-tenant", "never-created", "jeton tenant create")


@story()
def wrong_secret(site):
    shop = Realm(site).shop
    tokens = shop.log_in()
    yield from refusal(site, "wrong-secret", site.deployment.name, "another secret")
    yield expect("refresh at the running server", shop.refresh(tokens).outcome, OK)
