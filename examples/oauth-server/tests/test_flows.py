"""Each flow, through the balancer, as clients, users and resource servers see it."""

from concurrent.futures import ThreadPoolExecutor
from urllib.parse import parse_qs, urlsplit

import pytest
from authlib.integrations.base_client import OAuthError
from registered import Notes, Tv, Worker


def together(times, call):
    """Runs a call concurrently, and returns each response or OAuth error."""

    def ask(_):
        try:
            return call()
        except OAuthError as error:
            return error.error

    with ThreadPoolExecutor(times) as pool:
        return list(pool.map(ask, range(times)))


def test_a_code_of_one_instance_is_redeemed_at_another(endpoints, alice, api):
    notes = Notes(endpoints)
    answer, made_by = alice.decide(notes.address)
    parameters = parse_qs(urlsplit(answer).query)
    assert parameters["iss"] == [endpoints.metadata["issuer"]]
    served_by = []
    notes.hooks["response"].append(lambda it, **_: served_by.append(it.headers["served-by"]))
    token = notes.redeem(answer)
    assert len(served_by) == 1 and made_by not in served_by
    claims = api.asks(token["access_token"])
    assert (claims["active"], claims["sub"], claims["client_id"]) == (True, "alice", "notes")
    assert claims["scope"] == "notes:read notes:write"


def test_only_one_concurrent_request_redeems_a_code(endpoints, alice):
    notes = Notes(endpoints)
    answer, _ = alice.decide(notes.address)

    def redeem():
        other = Notes(endpoints)
        other.state, other.verifier = notes.state, notes.verifier
        return other.redeem(answer)

    answers = together(32, redeem)
    assert len([it for it in answers if "access_token" in it]) == 1
    assert answers.count("invalid_grant") == 31


def test_concurrent_refreshes_cause_one_rotation(endpoints, alice, log_in):
    old = log_in(alice).token["refresh_token"]
    answers = together(32, lambda: Notes(endpoints).refresh_token(refresh_token=old))
    (new,) = {it["refresh_token"] for it in answers}
    assert new != old


def test_every_flow_goes_on_when_the_leader_and_an_instance_are_killed(
    system, endpoints, alice, api, log_in
):
    notes, tv, worker = Notes(endpoints), Tv(endpoints), Worker(endpoints)
    answer, _ = alice.decide(notes.address)
    older, other = log_in(alice), log_in(alice)
    worker.log_in()

    system.kill_leader()
    system.instances[0].process.kill()

    assert api.asks(worker.token["access_token"])["active"]
    assert worker.log_in()["scope"] == "notes:read"
    assert notes.redeem(answer)["refresh_token"]
    assert older.refresh_token()["refresh_token"]
    with pytest.raises(OAuthError, match="authorization_pending"):
        tv.poll()
    assert "is connected" in alice.connect(tv.device)
    assert api.asks(tv.poll()["access_token"])["sub"] == "alice"
    other.revoke_token(endpoints.revocation, other.token["refresh_token"])
    assert not api.asks(other.token["access_token"])["active"]
