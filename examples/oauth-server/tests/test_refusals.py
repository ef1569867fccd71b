"""Tests that the server rejects invalid requests."""

import time

import pytest
import requests
from authlib.integrations.base_client import OAuthError
from person import Person
from registered import Notes, Tv

ASKED = "response_type=code&client_id=notes"


def test_user_can_deny_consent(endpoints, alice):
    answer, _ = alice.decide(Notes(endpoints).address, "deny")
    assert "error=access_denied" in answer and "code=" not in answer
    tv = Tv(endpoints)
    assert "gets no access" in alice.connect(tv.device, "deny")
    with pytest.raises(OAuthError, match="access_denied"):
        tv.poll()


def test_codes_need_their_verifier(system, endpoints, alice):
    # Only a user who has logged in is sent back with an error (RFC 9700, section 4.11.2).
    alice.open(f"{system.issuer}/")
    bare = alice.browser.get(f"{endpoints.authorization}?{ASKED}", allow_redirects=False)
    assert "error=invalid_request" in bare.headers["location"]
    notes = Notes(endpoints)
    answer, _ = alice.decide(notes.address)
    notes.verifier = "x" * 43
    with pytest.raises(OAuthError, match="invalid_grant"):
        notes.redeem(answer)


@pytest.mark.parametrize(
    "asked",
    [
        f"{ASKED}&redirect_uri=https://notes.example/callback/other",
        f'{ASKED}&redirect_uri=https://notes.example/"',
        "response_type=code&client_id=nobody",
    ],
)
def test_unregistered_targets_get_no_redirect(endpoints, asked):
    answer = requests.get(f"{endpoints.authorization}?{asked}", allow_redirects=False)
    assert answer.status_code == 400 and "location" not in answer.headers


def test_login_is_not_an_open_redirect(system):
    bob = Person(system.issuer, "bob")
    page = bob.browser.get(f"{system.issuer}/login", params={"then": "//evil.example"})
    answer = bob.post(page, follow=False, name="bob", password="builder")
    assert answer.headers["location"].startswith(f"{system.issuer}/")


def test_forms_of_other_sites_are_refused(system, alice):
    page = alice.open(f"{system.issuer}/")
    forged = {"csrf_token": "x" * 64, "decision": "allow"}
    for path in ("/authorize", "/device?user_code=x", "/login", "/logout"):
        assert alice.browser.post(f"{system.issuer}{path}", data=forged).status_code == 403
    assert "You are alice" in page.text and page.headers["content-security-policy"]


def test_user_input_is_escaped(system, alice):
    typed = "<script>alert(1)</script>"
    device = alice.browser.get(f"{system.issuer}/device", params={"user_code": typed})
    login = alice.post(alice.browser.get(f"{system.issuer}/login"), name=typed, password="x")
    for page in (device, login):
        assert "&lt;script&gt;" in page.text and typed not in page.text


@pytest.mark.parametrize("path", ["/token", "/introspect", "/revoke", "/device_authorization"])
@pytest.mark.parametrize(
    ("credentials", "sent"),
    [
        ("YXBpOmFwaS1zZWNyZXQ=", b"token=%ff%00&grant_type=%22&scope=%22"),
        ("YXBpOmFwaS1zZWNyZXQ=", b"token=" + b"x" * 100_000),
        ("//46eA==", b"grant_type=client_credentials&token=x"),
    ],
    ids=["no text", "much text", "no credentials"],
)
def test_malformed_requests_are_client_errors(system, path, credentials, sent):
    headers = {
        "Authorization": f"Basic {credentials}",
        "Content-Type": "application/x-www-form-urlencoded",
    }
    answer = requests.post(f"{system.issuer}{path}", data=sent, headers=headers)
    assert answer.status_code < 500


def test_logging_out_everywhere_ends_everything(system, endpoints, log_in, api):
    bob, other = Person(system.issuer, "bob"), Person(system.issuer, "bob")
    notes, waiting = log_in(bob), Notes(endpoints)
    answer, _ = other.decide(waiting.address)
    bob.post(bob.open(f"{system.issuer}/"), follow=False)
    assert not api.asks(notes.token["access_token"])["active"]
    with pytest.raises(OAuthError, match="invalid_grant"):
        notes.refresh_token()
    with pytest.raises(OAuthError, match="invalid_grant"):
        waiting.redeem(answer)
    assert "Log in" in other.browser.get(f"{system.issuer}/").text


def test_refresh_token_reuse_revokes_the_family(endpoints, stolen, api):
    notes, first = stolen
    deadline = time.monotonic() + 30
    while api.asks(notes.token["access_token"])["active"]:
        assert time.monotonic() < deadline
        with pytest.raises(OAuthError, match="invalid_grant"):
            Notes(endpoints).refresh_token(refresh_token=first)
    with pytest.raises(OAuthError, match="invalid_grant"):
        notes.refresh_token()
