"""Redaction, comparison and validation of tokens and secrets."""

from __future__ import annotations

import base64
import copy
import dataclasses
import pickle
from typing import Any

import pytest

import jeton
from jeton._documents import secrets

SECRET_TEXT = "tGzv3JOkF0XG5Qx2TlKWIA"
GRANT = {"access_token": SECRET_TEXT, "refresh_token": SECRET_TEXT, "expires_in": 60}
SECRETS: list[Any] = [
    jeton.OpaqueToken(SECRET_TEXT),
    jeton.RefreshToken._from_parts(bytes(4), 1, bytes(16), 3, b"\x11" * 32, bytes(16)),
    jeton.Secret(SECRET_TEXT),
    jeton.Pepper(SECRET_TEXT.encode()),
    jeton.Grant(GRANT),
]


@pytest.mark.parametrize("secret", SECRETS, ids=lambda secret: type(secret).__name__)
def test_secrets_are_redacted(secret: Any) -> None:
    shown = f"{secret} {secret!r} {secret:>40} {[secret]} {secret!s}"
    # "ERER" would reveal the native token's secret: it is the base64 encoding of repeated 0x11
    # bytes.
    assert SECRET_TEXT not in shown and "jrt_" not in shown and "ERER" not in shown
    with pytest.raises(TypeError, match="can't be pickled"):
        pickle.dumps(secret)
    assert not hasattr(secret, "__dict__")


def test_key_can_be_any_byte_buffer() -> None:
    key = bytes(range(32, 64))
    assert secrets(memoryview(key)) == secrets([bytearray(key)]) == [key]  # type: ignore[arg-type]
    with pytest.raises(jeton.InvalidRequest):
        secrets(list(key))  # type: ignore[arg-type]


def test_results_redact_their_tokens() -> None:
    issued = jeton.Issued(
        token=jeton.OpaqueToken(SECRET_TEXT),
        family=bytes(16),
        generation=0,
        position=1,
        expires_at=jeton.model.instant(0),
        idle_expires_at=jeton.model.instant(0),
    )
    assert SECRET_TEXT not in repr(issued) and "OpaqueToken(…)" in repr(issued)
    assert dataclasses.asdict(issued)["token"] is issued.token
    assert copy.deepcopy(issued) == issued


def test_repr_of_an_authorization_code_hides_its_secrets() -> None:
    assert (
        repr(jeton.Code("code", SECRET_TEXT, {"client": SECRET_TEXT}, SECRET_TEXT)).count(
            SECRET_TEXT
        )
        == 0
    )


def test_token_with_a_lone_surrogate_is_invalid() -> None:
    """A token from parsed JSON can contain a lone surrogate, which UTF-8 cannot encode."""
    for text in ("\ud800" * 30, "jrt_" + "a" * 105 + "\ud800"):
        with pytest.raises(jeton.InvalidToken):
            jeton.tokens.parse_token(text)


def test_tokens_are_equal_only_if_their_text_and_class_are_equal() -> None:
    assert (
        jeton.OpaqueToken(SECRET_TEXT)
        == jeton.OpaqueToken(SECRET_TEXT)
        != jeton.OpaqueToken(SECRET_TEXT + "x")
    )
    assert jeton.OpaqueToken(SECRET_TEXT) != jeton.Secret(SECRET_TEXT)
    assert len({jeton.OpaqueToken(SECRET_TEXT), jeton.OpaqueToken(SECRET_TEXT)}) == 1
    assert jeton.OpaqueToken() != jeton.OpaqueToken()


def test_refusals_are_falsy_and_unwrap_raises_them() -> None:
    refusal = jeton.Refusal(jeton.RefusalCode.REVOKED, "it was revoked")
    assert not refusal and not jeton.Superseded(3, 1)
    with pytest.raises(jeton.Refused, match="it was revoked") as refused:
        jeton.unwrap(refusal)
    assert refused.value.refusal is refusal and refused.value.outcome_known
    assert jeton.unwrap(5) == 5


def test_random_opaque_token_never_has_the_native_token_prefix(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    drawn = iter([base64.urlsafe_b64decode("jrt_") + bytes(29), bytes(32)])
    monkeypatch.setattr("jeton.tokens.random_bytes", lambda _: next(drawn))
    assert jeton.OpaqueToken().expose() == "A" * 43
