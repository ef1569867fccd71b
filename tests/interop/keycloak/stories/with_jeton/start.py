"""Configuration errors that must keep an additional server from serving."""

import secrets

from actors.realm import Realm
from actors.response import OK
from servers.deployment import STARTED

from runner.story import expect, story


def start_with_new_secret(site, name, tenant):
    """Returns the server, and its secret."""
    stage = site.deployment.stage
    settings = {"tenant": tenant, "secret": secrets.token_hex()}
    return stage.deployment(name).kc(stage.extended, ["start"], settings), settings["secret"]


@story()
def tenant_created_after_the_start(site):
    server, _ = start_with_new_secret(site, "late-tenant", "created-later")
    yield expect("it starts", server.reaches(lambda: STARTED in server.log()), True)
    yield expect("the log has the remedy", "jeton tenant create" in server.log(), True)
    site.deployment.stage.nodes.jeton("tenant", "create", "created-later")
    is_ready = server.reaches(lambda: "Sessions are stored in Jeton" in server.log())
    server.stop()
    yield expect("it becomes ready", is_ready, True)


@story()
def wrong_secret(site):
    shop = Realm(site).shop
    tokens = shop.log_in()
    server, secret = start_with_new_secret(site, "wrong-secret", site.deployment.name)
    has_started = server.reaches(lambda: STARTED in server.log())
    server.stop()
    yield expect("it starts", has_started, False)
    yield expect("the log has the cause", "another secret" in server.log(), True)
    yield expect("the log contains the secret", secret in server.log(), False)
    yield expect("refresh at the running server", shop.refresh(tokens).outcome, OK)
