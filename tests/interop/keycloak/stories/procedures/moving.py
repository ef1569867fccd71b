"""Installing and removing the extension, as the manual describes it."""

import secrets
from collections import Counter

from actors.app import OFFLINE
from actors.response import OK, REFUSED
from actors.timing import at_once, eventually

from runner.story import expect, story

from .population import Population


def first_requests(shop, tokens):
    """A page calls seven APIs while it refreshes."""
    responses = at_once(lambda call: call(tokens), [shop.refresh] + [shop.userinfo] * 7)
    return [it.outcome for it in responses]


@story()
def move_in_out_and_in_again(site):
    deployment, stage = site.deployment, site.deployment.stage
    store = deployment.secret_file(secrets.token_hex())
    with deployment.running(stage.stock):
        before, absent = Population(site, "from before"), Population(site, "unused under Jeton")
        before.spend_tokens()
        realm, shop = before.realm, before.realm.shop
        pages = [shop.log_in(scope=scope) for scope in ("openid", OFFLINE) * 4]
        # No request presents the second token before the extension is removed.
        ben = [realm.api.log_in(realm.browser("ben"), scope=OFFLINE) for _ in range(2)]

    with deployment.running(stage.extended, store) as (server,):
        outcomes = Counter(it for tokens in pages for it in first_requests(shop, tokens))
        yield expect("in: parallel first requests", outcomes, {OK: 64})
        yield from before.continues("in")
        yield expect("in: ben's sessions", realm.offline_count(realm.api), 2)
        deployment.jeton("revoke", f"--subject={realm.user_id('ben')}")
        yield expect("in: revoked ben", realm.api.refresh(ben[0]).outcome, REFUSED)
        yield expect("in: revoked ben's sessions", realm.offline_count(realm.api), 0)
        under = Population(site, "from under Jeton")
        has_moved = eventually(lambda: "All sessions have moved to Jeton" in server.log())
        yield expect("in: the log reports the end of the move", has_moved, True)

    deployment.jeton("revoke", "--tenant-wide")
    with deployment.running(stage.stock):
        for population in (before, absent, under):
            yield from population.must_log_in_again("out")
        yield expect("out: revoked ben", {realm.api.refresh(it).outcome for it in ben}, {REFUSED})
        between = Population(site, "from in between")
        between.spend_tokens()
        returned = shop.log_in()

    with deployment.running(stage.extended, store):
        yield from between.continues("in again")
        yield expect("in again: a realm that moved before", shop.refresh(returned).outcome, OK)
        for population in (before, absent, under):
            yield from population.must_log_in_again("in again")


@story()
def no_rolling_installation(site):
    deployment, stage = site.deployment, site.deployment.stage
    stock, extended = (stage.stock, None), (stage.extended, {"secret": secrets.token_hex()})

    def exit_code(verb, home, store):
        command = ["update-compatibility", verb, f"--file={stage.sandbox.path}/metadata.json"]
        return deployment.kc(home, command, store).process.exit_code()

    # Keycloak's exit code 3 means that all servers must stop first.
    for name, old, verdict in (("Keycloak alone", stock, 3), ("the same extension", extended, 0)):
        yield expect(f"metadata of {name}", exit_code("metadata", *old), 0)
        yield expect(f"update from {name}", exit_code("check", *extended), verdict)
