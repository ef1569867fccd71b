"""Vault refreshes during process exit, key rotation and revocation."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from typing import Any

import pytest
from nodes import Cluster
from web import SERVERS, answering

import jeton.sync

pytestmark = [pytest.mark.always, pytest.mark.xdist_group("nodes")]
KEY = bytes(range(32))
EXIT_MODES = ("sigterm", "exception", "loop", "closed", "worker")


class Upstream:
    """An upstream server that rotates refresh tokens. A reused token ends the client's login."""

    def __init__(self) -> None:
        self.newest: str | None = "r0"
        self.asked = threading.Event()
        self.may_answer = threading.Event()
        self._numbers = count(1)

    def __call__(self, _: str, body: bytes) -> bytes:
        if body.decode() != self.newest:
            self.newest = None
            return b"{}"
        self.newest = f"r{next(self._numbers)}"
        token = {"access_token": "a", "refresh_token": self.newest, "expires_in": 0}
        self.asked.set()
        assert self.may_answer.wait(60)
        return json.dumps(token).encode()


@pytest.fixture
def client(nodes: Cluster) -> Iterator[jeton.sync.Client]:
    with jeton.sync.Client(nodes.endpoints, timeout=60) as created:
        yield created


@pytest.mark.parametrize("way", ["asyncio", "threads"])
@pytest.mark.parametrize("end", EXIT_MODES)
def test_process_exit_during_a_refresh_loses_no_token(
    client: jeton.sync.Client, rounds: Callable[[int, int], int], way: str, end: str
) -> None:
    endpoint = str(client._core.settings.addresses[0])
    vault = client.tenant("acme").vault(KEY)
    for turn in range(rounds(7, 1)):
        name = f"{way}/{end}/{turn}"
        upstream = Upstream()
        vault.put(name, {"access_token": "a0", "refresh_token": "r0", "expires_in": 0})
        with answering(upstream) as url:
            command = [
                sys.executable,
                str(SERVERS / "with_vault.py"),
                way,
                end,
                endpoint,
                url,
                name,
            ]

            process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
            assert upstream.asked.wait(60), process.communicate()
            if end == "sigterm":
                process.send_signal(signal.SIGTERM)
            else:
                assert process.stdout is not None and process.stdout.readline() == b"ending\n"

            upstream.may_answer.set()
            _, errors = process.communicate(timeout=60)
            expected = {"sigterm": -signal.SIGTERM, "exception": 1}.get(end, 0)
            assert process.returncode == expected, errors

            def refresh(old: Any, url: str = url) -> Any:
                assert old.refresh_token == "r1", "the answer was lost"
                return {"access_token": "a2", "refresh_token": "r2"}

            assert vault.get(name, refresh).access_token == "a2" and upstream.newest == "r1"


def test_rotating_the_vault_key_during_concurrent_refreshes_reuses_no_spent_token(
    client: jeton.sync.Client, rounds: Callable[[int, int], int]
) -> None:
    acme = client.tenant("acme")
    new_key = KEY[::-1]
    numbers: dict[str, int] = {}

    def get(keys: Any, name: str) -> None:
        def refresh(old: jeton.Grant | None) -> Any:
            assert old is not None and old.refresh_token == f"r{numbers[name]}", "it was spent"
            numbers[name] += 1
            return {"access_token": "a", "refresh_token": f"r{numbers[name]}", "expires_in": 0}

        acme.vault(keys).get(name, refresh)

    # Each item is one phase of an encryption key rotation. It lists the `key` argument of each
    # caller that refreshes concurrently in that phase.
    phases: list[list[Any]] = [
        [KEY, [KEY, new_key]],
        [[KEY, new_key], [new_key, KEY]],
        [[new_key, KEY]],
        [[new_key, KEY], new_key],
    ]

    with ThreadPoolExecutor(2) as pool:
        for _ in range(rounds(20, 3)):
            name = jeton.OpaqueToken().expose()
            numbers[name] = 0
            old = {"access_token": "a", "refresh_token": "r0", "expires_in": 0}
            acme.vault(KEY).put(name, old, roots=jeton.Roots(grant=name))
            for together in phases:
                list(pool.map(get, together, [name] * len(together)))
            jeton.unwrap(acme.revoke_where(grant=name))
            with pytest.raises(jeton.RefreshFailed):
                get([new_key, KEY], name)


def test_vault_entry_is_revoked_with_the_grant_that_it_belongs_to(
    client: jeton.sync.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Shorten the time for which the vault caches a failed refresh, so that the test's later calls
    # refresh again.
    monkeypatch.setattr("jeton.vault._ERROR_TTL", 0.001)
    acme = client.tenant("acme")
    vault = acme.vault(KEY)
    name = jeton.OpaqueToken().expose()
    agent = jeton.OpaqueToken().expose()
    old = {"access_token": "a0", "refresh_token": "r0", "expires_in": 0}

    def refresh(shown: jeton.Grant | None) -> Any:
        assert shown is not None
        return {"access_token": "a1", "refresh_token": "r1", "expires_in": 0}

    def end(shown: jeton.Grant | None) -> Any:
        jeton.unwrap(acme.revoke_where(grant=agent))
        return refresh(shown)

    vault.put(name, old, roots=jeton.Roots(subject="alice", grant=agent))
    # A refresh keeps the entry's roots, and does not restore a revoked entry.
    assert vault.get(name, refresh).refresh_token == "r1"

    with pytest.raises(jeton.RefreshFailed) as error:
        vault.get(name, end)
    assert error.value.unsaved is not None

    request: list[jeton.Grant | None] = []
    while not request:
        with pytest.raises(jeton.RefreshFailed):
            vault.get(name, lambda shown: request.append(shown) or {})
    assert request == [None]
