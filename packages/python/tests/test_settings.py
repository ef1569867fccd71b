from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

import jeton
from jeton.sync import Client


def invalid_fields(**options: Any) -> list[str]:
    """Returns the names of the options that fail validation."""
    with pytest.raises(jeton.InvalidRequest) as error:
        Client(**options)
    return [violation.field for violation in error.value.violations]


def test_endpoint_list_is_parsed_and_normalized() -> None:
    client = Client(" 10.0.0.1:7401, node-2 ,http://[::1]:7402/")
    assert repr(client) == "Client(10.0.0.1:7401, node-2:7401, [::1]:7402)"


@pytest.mark.parametrize(
    "endpoint",
    [
        "",
        "::1:7401",
        "a:",
        "a:x",
        "a:0",
        "a:70000",
        "a b",
        "a/b",
        "user@a",
        "[::1",
        "ftp://a",
        "[::1]7",
    ],
)
def test_invalid_address_is_reported(endpoint: str) -> None:
    assert invalid_fields(endpoints=["ok", endpoint]) == ["endpoints[1]"]


def test_all_invalid_options_are_reported() -> None:
    assert invalid_fields(endpoints=[], timeout=0, keep_alive=1e9) == [
        "endpoints",
        "timeout",
        "keep_alive",
    ]


def test_api_key_is_never_sent_in_plaintext_to_a_remote_host() -> None:
    Client(api_key="k")  # Loopback needs no TLS.
    assert invalid_fields(endpoints=["127.0.0.1", "10.0.0.1"], api_key="k") == ["api_key"]
    assert invalid_fields(endpoints="http://a", tls=True, api_key="k") == ["endpoints[0]"]
    client = Client("https://node-1", api_key="a_key_of_many_letters")
    assert "letters" not in f"{client!r} {client._core.settings!r}"


def test_whitespace_quotes_and_bearer_prefix_are_stripped_from_an_api_key(tmp_path: Path) -> None:
    for pasted in ("jkey_k", "jkey_k\n", "\ufeffjkey_k\r\n", '"jkey_k"', "Bearer jkey_k"):
        (tmp_path / "key").write_text(pasted, "utf-8")
        for client in (Client(api_key=pasted), Client(api_key_file=tmp_path / "key")):
            settings = client._core.settings
            assert settings.credentials(settings.addresses[0]).authorization == b"Bearer jkey_k"
    for other in ("", "\n", "two\nlines", "jkey_é"):
        assert invalid_fields(api_key=other) == ["api_key"]


def test_missing_or_invalid_tls_and_api_key_files_raise_invalid_request(tmp_path: Path) -> None:
    (tmp_path / "text").write_text("no certificate")
    text = str(tmp_path / "text")
    missing = str(tmp_path / "missing")
    for options, field, message in [
        ({"api_key_file": missing}, "api_key_file", f"{missing}: No such file"),
        ({"api_key_file": text}, "api_key_file", f"{text}: is empty, too long or not"),
        ({"api_key_file": text, "api_key": "k"}, "api_key", "choose one"),
        ({"tls": jeton.Tls(missing)}, "tls", f"{missing}: No such file"),
        ({"tls": jeton.Tls(text)}, "tls", f"{text}: contains no certificate"),
        ({"tls": jeton.Tls(certificate=text)}, "tls", f"{text}, key in it: are not a certificate"),
        ({"tls": jeton.Tls(key=text)}, "tls", "has a key and no certificate"),
    ]:
        with pytest.raises(jeton.InvalidRequest) as error:
            Client(**options)  # type: ignore[arg-type]
        (violation,) = error.value.violations
        assert violation.field == field and message in violation.problem


def test_options_accept_common_python_types() -> None:
    settings = Client(tls=None, timeout=timedelta(seconds=2))._core.settings
    assert settings.encryption is None and settings.timeout == 2
    assert invalid_fields(endpoints=[7401], tls="yes", timeout="5s") == [
        "endpoints[0]",
        "tls",
        "timeout",
    ]


def test_family_id_is_accepted_as_a_hex_string() -> None:
    family: Any = bytes(range(16)).hex()
    step = Client().tenant("acme").step
    for call in [
        step.revoke_family(family),
        step.update_family(family, 1),
        step.suspend(family=family),
        step.create_family("alice", "web", parent=family),
        step.revoke_where(subject="alice", except_families=[family]),
        step.put_record("code", "c", family=family),
        step.put_record("code", "c", roots=jeton.Roots(family=family)),
        step.consume("code", "c", family=family),
    ]:
        assert bytes(range(16)) in call.send(None).message.encode()
        call.close()


def test_zero_timeout_is_rejected() -> None:
    with pytest.raises(jeton.InvalidRequest, match="timeout"):
        Client().tenant("acme").position(timeout=0)


def test_request_id_must_have_sixteen_bytes() -> None:
    with pytest.raises(jeton.InvalidRequest, match="request_id has 3 bytes"):
        Client().tenant("acme").delete_record("code", "k", request_id=b"abc")


@pytest.mark.parametrize("missing", ["", 0])
def test_revoke_where_rejects_an_empty_subject(missing: Any) -> None:
    acme = Client("127.0.0.1:1", timeout=0.1).tenant("acme")
    with pytest.raises(jeton.InvalidRequest, match="subject must be text"):
        acme.revoke_where(subject=missing, client="web")
    # None counts as an omitted criterion, so the call passes validation and tries to connect.
    with pytest.raises((jeton.Unavailable, jeton.DeadlineExceeded)):
        acme.revoke_where(subject=None, client="web")
