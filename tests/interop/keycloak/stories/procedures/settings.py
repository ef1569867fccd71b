"""Restarts with other settings."""

import secrets

from actors.response import REFUSED
from actors.timing import outlast

from runner.story import expect, story

from .population import Population


@story()
def replace_the_secret_and_the_grace(site):
    deployment, home = site.deployment, site.deployment.stage.extended
    old, new = secrets.token_hex(), secrets.token_hex()
    with deployment.running(home, deployment.secret_file(old)):
        used, unused = Population(site, "used at each step"), Population(site, "unused meanwhile")
    for step, lines in (("old and new", [old, new]), ("new and old", [new, old])):
        with deployment.running(home, deployment.secret_file(*lines)):
            yield from used.continues(step)
    with deployment.running(home, deployment.secret_file(new) | {"refresh-grace-s": 1}):
        yield from used.continues("new")
        yield from unused.continues("new")
        shop = used.realm.shop
        spent = shop.log_in()
        shop.refresh(spent).succeeded()
        outlast(1)
        yield expect("spent token after a short grace", shop.refresh(spent).outcome, REFUSED)
