"""Tests the pytest fixtures that `jeton.testing` provides to applications."""

from __future__ import annotations

import pytest

import jeton.sync
from jeton import testing
from jeton.testing import jeton_endpoint, jeton_tenant  # noqa: F401  # As a plugin they are found.


def test_fixtures_provide_a_node_and_a_tenant(jeton_endpoint: str, jeton_tenant: str) -> None:  # noqa: F811
    with jeton.sync.Client(jeton_endpoint) as client:
        assert client.tenant(jeton_tenant).create_family("alice", "web")
        assert client.tenant("default").create_family("alice", "web")


def test_missing_binary_error_explains_how_to_provide_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("JETON")
    monkeypatch.setenv("PATH", "/nowhere")
    monkeypatch.setattr(testing.sysconfig, "get_path", lambda _: "/nowhere")
    with pytest.raises(FileNotFoundError, match="PATH, or set JETON"):
        testing.binary()
