"""Limits on wrong passwords and on the number of sessions."""

from actors.realm import Realm
from actors.response import OK
from actors.timing import eventually, next_second

from runner.story import expect, story


@story()
def brute_force(site):
    realm = Realm(
        site,
        bruteForceProtected=True,
        failureFactor=3,
        waitIncrementSeconds=900,
        quickLoginCheckMilliSeconds=0,
    )

    def record(user):
        return f"attack-detection/brute-force/users/{realm.user_id(user)}"

    def guess_until_locked(user):
        # Keycloak counts in the background, and ignores the user's attempts meanwhile.
        def guess():
            realm.shop.log_in_directly(user, "a guess")
            return realm.get(record(user))

        return eventually(guess, lambda it: it["disabled"])["numFailures"]

    def logs_in(user):
        return realm.shop.log_in_directly(user).outcome == OK

    yield expect("failures until the lockout", guess_until_locked("ada"), 3)
    yield expect("logs in while locked", logs_in("ada"), False)
    realm.admin("DELETE", record("ada"))
    yield expect("logs in when unlocked", eventually(lambda: logs_in("ada")), True)

    realm.change(permanentLockout=True)
    ben = f"users/{realm.user_id('ben')}"
    guess_until_locked("ben")
    yield expect("disabled", eventually(lambda: not realm.get(ben)["enabled"]), True)
    realm.admin("PUT", ben, {"enabled": True})
    yield expect("logs in when enabled", eventually(lambda: logs_in("ben")), True)


@story()
def session_limit(site):
    steps = [
        {"authenticator": "direct-grant-validate-username"},
        {"authenticator": "direct-grant-validate-password"},
        {"authenticator": "user-session-limits", "authenticatorConfig": "limit"},
    ]
    flow = {
        "alias": "capped",
        "providerId": "basic-flow",
        "topLevel": True,
        "authenticationExecutions": [
            step | {"requirement": "REQUIRED", "priority": at} for at, step in enumerate(steps)
        ],
    }
    limit = {"behavior": "Terminate oldest session", "userRealmLimit": 2, "userClientLimit": 0}
    realm = Realm(
        site,
        authenticationFlows=[flow],
        authenticatorConfig=[{"alias": "limit", "config": limit}],
        directGrantFlow="capped",
    )
    logins = []
    for _ in range(4):
        next_second()
        logins.append(realm.shop.log_in_directly())
    yield expect("active", list(map(realm.shop.is_active, logins)), [False, False, True, True])
