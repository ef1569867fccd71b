"""Nodes fail while Keycloak serves."""

import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from actors.realm import Realm
from actors.response import OK
from actors.timing import at_once, eventually
from servers.nodes import NUMBERS

from runner.story import expect, story

USERS = 50
OUTAGE_S = 20
RECOVERY_S = 5


@story(disrupts=True, servers=2)
def parallel_refreshes_while_the_leader_is_killed(site):
    shop, nodes = Realm(site, revokeRefreshToken=True).shop, site.deployment.stage.nodes
    tokens = shop.at(1).refresh(shop.log_in())
    refreshes = [partial(shop.at(number % 2).refresh, tokens) for number in range(20)]
    kill = partial(nodes.kill, nodes.leader())
    _, *responses = at_once(lambda action: action(), [kill, *refreshes])
    yield expect("refreshes", Counter(it.outcome for it in responses), {OK: 20})
    yield expect("successor", shop.refresh(responses[-1]).outcome, OK)


class RefreshingUser:
    """Refreshes once a second, and presents the same token again after a 5xx."""

    def __init__(self, app, name):
        self._app, self._tokens = app, app.log_in_directly(name)
        self.successes = []
        self.refusal = None

    def run(self, stop, pause_s):
        while not self.refusal and not stop.wait(pause_s):
            pause_s = 1
            response = self._app.refresh(self._tokens)
            if response.outcome == OK:
                self._tokens = response
                self.successes.append(time.monotonic())
            elif response.status < 500:
                self.refusal = str(response)

    def delays_after(self, moment):
        return [success - moment for success in self.successes if success > moment]


@story(disrupts=True)
def twenty_seconds_without_a_majority(site):
    realm, nodes = Realm(site, revokeRefreshToken=True), site.deployment.stage.nodes
    users = [RefreshingUser(realm.shop, realm.add_user(f"user-{it}")) for it in range(USERS)]
    stop = threading.Event()

    def all_refresh_twice(since):
        return eventually(
            lambda: all(it.refusal or len(it.delays_after(since)) > 1 for it in users)
        )

    with ThreadPoolExecutor(USERS) as pool:
        runs = [pool.submit(user.run, stop, at / USERS) for at, user in enumerate(users)]
        try:
            all_refresh_twice(since=0)
            yield expect("5xx before the outage", len(site.server_errors), 0)
            # The leader still appends writes, whose outcome then stays unknown to Keycloak.
            with nodes.frozen(NUMBERS - {nodes.leader()}):
                time.sleep(OUTAGE_S)
            end = time.monotonic()
            yield expect("the refreshes continue", all_refresh_twice(since=end), True)
        finally:
            stop.set()
    for run in runs:
        run.result()
    # Without a majority, 5xx is the right response.
    site.server_errors.clear()
    yield expect("refusals", Counter(it.refusal for it in users if it.refusal), {})
    delays = [delay for user in users for delay in user.delays_after(end)[:1]]
    yield expect("late users, in seconds", [round(it, 1) for it in delays if it > RECOVERY_S], [])


@story(disrupts=True)
def readiness_follows_the_store(site):
    def awaited(status):
        return eventually(site.readiness, lambda it: it == status)

    yield expect("before the outage", awaited("UP"), "UP")
    with site.deployment.stage.nodes.frozen(NUMBERS):
        yield expect("during the outage", awaited("DOWN"), "DOWN")
    yield expect("after the outage", awaited("UP"), "UP")
