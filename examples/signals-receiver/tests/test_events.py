"""Tests token verification and the effect of each event."""

from pathlib import Path
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey, generate_private_key
from jwt.algorithms import RSAAlgorithm

from signals_receiver.nodes import UnavailableError
from signals_receiver.store import Store
from signals_receiver.tokens import (
    ACCOUNT_DISABLED,
    ACCOUNT_ENABLED,
    SESSION_REVOKED,
    STREAM_UPDATED,
    Event,
    InvalidError,
    Reader,
    Subject,
)

ISSUER = "https://id.example"
ALICE = {"format": "iss_sub", "iss": ISSUER, "sub": "alice"}
SESSION = {"format": "complex", "user": ALICE, "session": {"format": "opaque", "id": "s"}}
CLAIMS = {
    "iss": ISSUER,
    "aud": "api",
    "jti": "1",
    "iat": 1000,
    "sub_id": SESSION,
    "events": {SESSION_REVOKED: {"event_timestamp": 900}},
}


class Transmitter:
    """Signs tokens, and publishes its keys."""

    def __init__(self) -> None:
        self.keys: dict[str, RSAPrivateKey] = {}
        self.asked = 0
        self.add("first")

    def add(self, name: str) -> None:
        self.keys[name] = generate_private_key(65537, 2048)

    def publish(self) -> dict[str, Any]:
        self.asked += 1
        keys = self.keys.items()
        found = [(RSAAlgorithm.to_jwk(key.public_key(), as_dict=True), name) for name, key in keys]
        return {"keys": [{**key, "kid": name, "alg": "RS256"} for key, name in found]}

    def sign(self, key: str = "first", typ: str = "secevent+jwt", **claims: Any) -> str:
        headers = {"kid": key, "typ": typ}
        return jwt.encode({**CLAIMS, **claims}, self.keys[key], "RS256", headers)


@pytest.fixture(scope="module")
def transmitter() -> Transmitter:
    return Transmitter()


def test_valid_token_identifies_the_logged_out_subject(transmitter: Transmitter) -> None:
    event = Reader(ISSUER, "api", transmitter.publish).read(transmitter.sign())
    assert (event.jti, event.kind, event.at) == ("1", SESSION_REVOKED, 900)
    assert event.subject == Subject(session="s")


def test_revoked_access_token_is_identified_by_its_id(transmitter: Transmitter) -> None:
    session = {"format": "jwt_id", "iss": ISSUER, "jti": "7f3a"}
    application = {"format": "opaque", "id": "web"}
    named = {"format": "complex", "session": session, "application": application}
    event = Reader(ISSUER, "api", transmitter.publish).read(transmitter.sign(sub_id=named))
    assert event.subject == Subject(token="7f3a")


@pytest.mark.parametrize(
    ("wrong", "code"),
    [
        ({"iss": "https://evil.example"}, "invalid_issuer"),
        ({"aud": "mail"}, "invalid_audience"),
        ({"typ": "at+jwt"}, "invalid_request"),
        ({"events": {}}, "invalid_request"),
        ({"events": []}, "invalid_request"),
    ],
)
def test_invalid_tokens_are_refused(transmitter: Transmitter, wrong: Any, code: str) -> None:
    with pytest.raises(InvalidError) as refused:
        Reader(ISSUER, "api", transmitter.publish).read(transmitter.sign(**wrong))
    assert refused.value.code == code


def test_a_forged_token_is_refused(transmitter: Transmitter) -> None:
    with pytest.raises(InvalidError, match="Signature"):
        Reader(ISSUER, "api", transmitter.publish).read(Transmitter().sign())
    with pytest.raises(InvalidError):
        Reader(ISSUER, "api", transmitter.publish).read("no token")


def test_unknown_key_id_refetches_the_keys(transmitter: Transmitter) -> None:
    transmitter = Transmitter()
    reader = Reader(ISSUER, "api", transmitter.publish)
    reader.read(transmitter.sign())
    reader.read(transmitter.sign())
    assert transmitter.asked == 1
    transmitter.add("second")
    reader.read(transmitter.sign("second"))
    assert transmitter.asked == 2
    transmitter.add("third")
    token = transmitter.sign("third")
    del transmitter.keys["third"]
    with pytest.raises(UnavailableError):
        reader.read(token)


@pytest.fixture
def store(tmp_path: Path) -> Store:
    return Store(tmp_path / "signals.sqlite")


def event(jti: str, kind: str, subject: Subject | None, at: int = 1000, **details: Any) -> Event:
    return Event(jti, kind, subject, {"event_timestamp": at, **details})


def test_global_logout_ends_earlier_logins(store: Store) -> None:
    store.apply([event("1", SESSION_REVOKED, Subject(user="alice"))])
    assert not store.is_active(Subject(user="alice", session="s"), 1000)
    assert store.is_active(Subject(user="alice", session="s"), 1001)
    assert store.is_active(Subject(user="bob"), 0)


def test_client_logout_does_not_affect_other_clients(store: Store) -> None:
    store.apply([event("1", SESSION_REVOKED, Subject(user="alice", application="web"))])
    assert not store.is_active(Subject(user="alice", application="web"), 0)
    assert store.is_active(Subject(user="alice", application="mail"), 0)
    assert store.is_active(Subject(user="bob", application="web"), 0)


def test_latest_account_event_wins(store: Store) -> None:
    alice = Subject(user="alice")
    store.apply([event("2", ACCOUNT_ENABLED, alice), event("1", ACCOUNT_DISABLED, alice)])
    assert store.is_active(alice, 0)
    store.apply([event("4", ACCOUNT_DISABLED, alice)])
    assert not store.is_active(alice, 9999)
    assert store.apply([event("3", ACCOUNT_ENABLED, alice), event("4", ACCOUNT_ENABLED, alice)])
    assert not store.is_active(alice, 9999)


def test_gap_in_the_stream_ends_all_earlier_logins(store: Store) -> None:
    store.apply([event("1", STREAM_UPDATED, None, status="paused")])
    assert store.is_active(Subject(user="alice"), 0)
    store.apply([event("2", STREAM_UPDATED, None, status="enabled")])
    assert not store.is_active(Subject(user="alice"), 1000)
    store.set_stream("one", 2000)
    assert store.is_active(Subject(user="alice"), 1001)
    store.set_stream("another", 3000)
    assert not store.is_active(Subject(user="alice"), 3000)
    assert store.is_active(Subject(user="alice"), 3001)
