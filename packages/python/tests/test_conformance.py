"""What clients in all languages have to do alike: the vectors of `conformance/`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

import jeton
from jeton import _sealing as sealing
from jeton import tokens
from jeton._refreshes import Presented
from jeton._transport.blocking import run
from jeton._transport.pipeline import Request
from jeton.errors import SealError
from jeton.sync import Client
from jeton.vault import _grant, _text

VECTORS = Path(__file__).resolve().parents[3] / "conformance/vectors"
h = bytes.fromhex


def load(name: str) -> Any:
    return json.loads((VECTORS / f"{name}.json").read_text())


DIGESTS, TOKENS, SEALS, REQUESTS, VAULT, REFRESHES = map(
    load, ("digests", "tokens", "seals", "requests", "vault", "refresh-answers")
)


def test_digests() -> None:
    for it in DIGESTS["digest"]:
        assert tokens.digest(it["text"]) == h(it["digest"])
    for it in DIGESTS["peppered"]:
        assert tokens.Pepper(h(it["pepper"])).digest(it["text"]) == h(it["digest"])
    for it in DIGESTS["tenant_tag"]:
        assert tokens.tenant_tag(it["tenant"]) == h(it["tag"])


def test_native_tokens() -> None:
    for it in TOKENS["native"]:
        token = jeton.RefreshToken(it["text"])
        assert token.expose() == it["text"]
        assert (token.family, token.generation) == (h(it["family_id"]), int(it["generation"]))
        shown = token._presented()
        assert (shown.kid, shown.mac) == (it["kid"], h(it["mac"]))
        assert shown.secret_digest == h(it["secret_digest"])
        parts = (h(it["family_id"]), int(it["generation"]), h(it["secret"]), h(it["mac"]))
        tag = tokens.tenant_tag(it["tenant"])
        assert jeton.RefreshToken._made(tag, it["kid"], *parts) == token


def test_texts_that_are_no_tokens() -> None:
    for kind, made in (("malformed", jeton.RefreshToken), ("not_opaque", jeton.OpaqueToken)):
        for it in TOKENS[kind]:
            with pytest.raises(jeton.InvalidToken) as error:
                made(it["text"])
            assert error.value.wrong == it["wrong"], it
            assert len(it["text"]) < 12 or it["text"][8:] not in str(error.value)


def test_opaque_tokens() -> None:
    for it in TOKENS["opaque"]:
        assert jeton.OpaqueToken(it["text"]).digest == h(it["digest"])


def test_xchacha20_poly1305() -> None:
    for it in SEALS["hchacha20"]:
        assert sealing.hchacha20(h(it["key"]), h(it["nonce"])) == h(it["subkey"])
    for it in SEALS["xchacha20poly1305"]:
        key, nonce, aad = h(it["key"]), h(it["nonce"]), h(it["aad"])
        sealed = sealing.encrypt(key, nonce, h(it["plain"]), aad)
        assert sealed == nonce + h(it["sealed"])
        assert sealing.decrypt(key, sealed, aad) == h(it["plain"])


def native(it: dict[str, str]) -> tuple[sealing.Seal, bytes]:
    place = it["tenant"], h(it["family_id"]), int(it["generation"])
    seal = sealing.native(*place, it["client"], h(it["presented_secret"]))
    return seal, h(it["successor_secret"])


def opaque(it: dict[str, str]) -> tuple[sealing.Seal, bytes]:
    shown = it["presented"].encode()
    seal = sealing.opaque(it["tenant"], tokens.digest(shown), it["client"], shown)
    return seal, it["successor"].encode()


def flight(it: dict[str, str]) -> tuple[sealing.Seal, bytes]:
    seal = sealing.flight(it["tenant"], it["lock"], int(it["fence"]), h(it["secret"]))
    return seal, h(it["result"])


def closed(seal: sealing.Seal, plain: bytes, nonce: bytes) -> bytes:
    with patch.object(sealing, "draw", return_value=nonce):
        return seal.close(plain)


@pytest.mark.parametrize("kind", [native, opaque, flight])
def test_seals(kind: Any) -> None:
    vectors = SEALS[kind.__name__]
    for it in vectors["vectors"]:
        seal, plain = kind(it)
        assert seal.aad.startswith(h(it["context"]))
        assert closed(seal, plain, h(it["nonce"])) == h(it["seal"])
        assert seal.open(h(it["seal"])) == plain
    seal, _ = kind(vectors["vectors"][0])
    for it in vectors["must_not_open"]:
        with pytest.raises(SealError):
            seal.open(h(it["seal"]))


def opener(it: dict[str, str]) -> jeton.Secret:
    if "pepper" in it:
        return tokens.Pepper(h(it["pepper"])).opener(it["text"])
    return jeton.Secret(it["text"] if "text" in it else h(it["bytes"]))


def test_sealed_values(monkeypatch: pytest.MonkeyPatch) -> None:
    with Client_without_nodes() as client:
        for it in SEALS["record"]["vectors"]:
            tenant, key = client.tenant(it["tenant"]), h(it["key"])
            openers = [opener(each) for each in it["openers"]]
            monkeypatch.setattr(sealing, "draw", lambda size, it=it: h(it["random"])[:size])
            assert tenant.seal_value(it["kind"], key, h(it["value"]), openers) == h(it["sealed"])
            for each in openers:
                assert tenant.open_value(it["kind"], key, h(it["sealed"]), each) == h(it["value"])
        first = SEALS["record"]["vectors"][0]
        for it in SEALS["record"]["must_not_open"]:
            tenant = client.tenant(first["tenant"])
            with pytest.raises(SealError):
                shown = opener(it["opener"] if "opener" in it else first["openers"][0])
                sealed = h(it.get("sealed") or it.get("seal") or first["sealed"])
                tenant.open_value(first["kind"], h(first["key"]), sealed, shown)


def test_a_vault_is_kept_alike(monkeypatch: pytest.MonkeyPatch) -> None:
    with Client_without_nodes() as client:
        vault = client._core.tenant(VAULT["tenant"]).vault(h(VAULT["secret"]))
        assert vault._digest(VAULT["name"]) == h(VAULT["key"])
        lock = vault._lock(VAULT["name"])
        assert lock == VAULT["lock"]
        kept = VAULT["value"]
        answer = {
            "access_token": kept["accessToken"],
            "refresh_token": kept["refreshToken"],
            "expires_at": kept["expiresAt"] / 1000,
            **kept["rest"],
        }
        text = _text(jeton.Grant(answer), int(kept["fence"]))
        assert text.decode() == VAULT["text"]
        assert _grant(json.loads(text))._members == answer
        monkeypatch.setattr(sealing, "draw", lambda size: h(VAULT["random"])[:size])
        assert vault._seal(VAULT["name"], text) == h(VAULT["sealed"])
        failure = VAULT["failure"]
        seal = sealing.flight(VAULT["tenant"], lock, int(failure["fence"]), vault._flights)
        assert closed(seal, failure["text"].encode(), h(failure["nonce"])) == h(failure["sealed"])


def test_answered_refreshes_are_kept_alike() -> None:
    it = REFRESHES
    shown = Presented(it["refreshToken"], it["client"], it["key"])
    assert shown.lock == it["lock"]
    result = shown.result(it["answer"])
    assert result.decode() == it["text"]
    seal = sealing.flight(it["tenant"], it["lock"], int(it["fence"]), it["refreshToken"].encode())
    assert closed(seal, result, h(it["nonce"])) == h(it["sealed"])


class Client_without_nodes:  # noqa: N801
    """A client that never connects."""

    def __enter__(self) -> Client:
        self.client = Client()
        return self.client

    def __exit__(self, *_: object) -> None:
        self.client.close()


class Sent(Exception):
    pass


@pytest.mark.parametrize("case", REQUESTS["cases"], ids=lambda case: case["name"])
def test_requests(case: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    call = dict(case["call"])
    # Secrets are drawn before nonces, and both before names.
    random = {
        32: [h(call[name]) for name in ("successor_secret", "secret") if name in call],
        24: [h(call["nonce"])] if "nonce" in call else [],
        16: [h(call["family_id"])] if case["operation"] == "create_family" else [],
    }
    random[16].append(h(call["request_id"]))
    monkeypatch.setattr(sealing, "draw", lambda size: random[size].pop(0))

    async def caught(self: object, request: Request, deadline: float, pace: object) -> bytes:
        raise Sent(request.encode(request.first + call["age_ms"] / 1000 + 1e-6).hex())

    monkeypatch.setattr("jeton._transport.router.Router.call", caught)
    with Client_without_nodes() as client, pytest.raises(Sent) as sent:
        run(asked(client._core.tenant(call["tenant"]), case["operation"], call))
    assert str(sent.value) == case["bytes"]


def asked(tenant: jeton.Tenant, operation: str, call: dict[str, Any]) -> Any:
    """The call that a case describes."""
    binding = jeton.Binding(**call["binding"]) if "binding" in call else None
    if operation == "rotate":
        token = call["token"]
        return tenant.refresh(token, call["client"], binding=binding, **call.get("origin", {}))
    if operation == "rotate_opaque":
        token, successor = map(jeton.OpaqueToken, (call["token"], call["successor"]))
        return tenant.refresh(token, call["client"], successor=successor, adopt=call["adopt"])
    if operation == "create_family":
        cap = call.get("cap")
        names = ("device", "ip", "session", "attributes", "authenticated_at")
        more = {name: call[name] for name in names if name in call}
        if "authenticated_at" in more:
            more["authenticated_at"] = int(more["authenticated_at"])
        for name in ("lifetime", "idle", "grace"):
            if f"{name}_ms" in call:
                more[name] = call[f"{name}_ms"] / 1000
        if cap is not None:
            per_client = cap["scope"] == "subject_client"
            more["cap"] = jeton.Cap(cap["max"], per_client, evict=cap["policy"] == "evict_oldest")
        payload = h(call.get("payload", ""))
        return tenant.create_family(
            call["subject"], call["client"], binding=binding, payload=payload, **more
        )
    assert operation == "consume", f"the client doesn't know {operation}"
    return tenant.consume(
        call["kind"],
        call["key_text"],
        shown=call["preconditions"],
        revoke_on_replay=call["revoke_on_replay"],
        family=h(call["family_id"]),
    )
