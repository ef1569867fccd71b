"""Three nodes that require TLS and an identity, and their operator's command line."""

import json
import secrets
import signal
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from adapter_test.operator import Operator

from lib.cluster import server_commands
from lib.ports import free_ports
from lib.sandbox import Failed, Sandbox

from .program import Program

SECURITY = [
    "--client-tls=require",
    "--client-tls-certificate=node/cert.pem",
    "--client-tls-key=node/key.pem",
    "--client-tls-authorities=node/ca.pem",
    "--access-control=true",
    "--access-operators=operator.test",
]
NUMBERS = frozenset(range(3))


class Nodes:
    def __init__(self, sandbox: Sandbox, binary: Path) -> None:
        self._sandbox, self._binary = sandbox, binary
        addresses = [f"127.0.0.1:{port}" for port in free_ports(6)]
        self._clients = addresses[:3]
        self._commands = server_commands(binary, sandbox.path, self._clients, addresses[3:])
        self._environment = {
            "JETON_ENDPOINTS": ",".join(self._clients),
            "JETON_TLS_CA": "operator/ca.pem",
            "JETON_TLS_CERT": "operator/cert.pem",
            "JETON_TLS_KEY": "operator/key.pem",
            "JETON_OUTPUT": "json",
            "JETON_TIMEOUT": "60s",
        }
        sandbox.run(binary, "pki", "authority")
        sandbox.run(binary, "pki", "node", "node.test", "127.0.0.1", "--to=node")
        sandbox.run(binary, "pki", "client", "operator.test", "--to=operator")
        self._nodes = [self._start(number) for number in sorted(NUMBERS)]
        self._wait_until_ready()
        self.jeton("access", "grant", "staff", "auth-server", "--certificate=operator.test")
        self.jeton("access", "grant", "staff", "support")
        self.jeton("access", "grant", "keycloak", "auth-server")
        self.jeton("access", "key", "add", "keycloak", "--to=keycloak.key")

    def connection(self) -> dict[str, object]:
        """Returns the extension's settings for these nodes."""
        return {
            "endpoints": ",".join(self._clients),
            "ca": self._sandbox.path / "node/ca.pem",
            "api-key-file": self._sandbox.path / "keycloak.key",
        }

    def operator(self, tenant: str) -> Operator:
        return Operator(self._binary, self._sandbox.path, self._clients[0], tenant)

    def jeton(self, *arguments: str) -> Any:
        done = self._run(*arguments)
        if done.returncode != 0:
            raise Failed(f"jeton {' '.join(arguments)}: {done.stdout}{done.stderr}")
        return json.loads(done.stdout)

    @contextmanager
    def watcher(self, tenant: str) -> Iterator[Program]:
        """Runs `jeton watch`. The block begins once the watcher receives events."""
        name = f"watcher-{secrets.token_hex(4)}"
        command = [self._binary, "watch", f"--tenant={tenant}"]
        watcher = Program(self._sandbox, name, command, self._environment)
        probe = ["revoke", f"--tenant={tenant}", f"--subject={name}"]
        try:
            watcher.wait_for(lambda: self.jeton(*probe) and name in watcher.log())
            yield watcher
        finally:
            watcher.stop()

    def leader(self) -> int:
        members = self.jeton("cluster", "status")["members"]
        (leader,) = (member for member in members if member["role"] == "leader")
        return self._clients.index(leader["client_address"])

    def kill(self, number: int) -> None:
        self._nodes[number].stop(signal.SIGKILL)

    def recover(self) -> None:
        """Restarts the killed nodes, and waits until all nodes serve."""
        for number, node in enumerate(self._nodes):
            if not node.process.is_running():
                self._nodes[number] = self._start(number)
        self._wait_until_ready()

    @contextmanager
    def frozen(self, numbers: Iterable[int]) -> Iterator[None]:
        try:
            for number in numbers:
                self._nodes[number].send(signal.SIGSTOP)
            yield
        finally:
            for node in self._nodes:
                node.send(signal.SIGCONT)

    def _start(self, number: int) -> Program:
        return Program(self._sandbox, f"node-{number + 1}", self._commands[number] + SECURITY)

    def _wait_until_ready(self) -> None:
        for node, address in zip(self._nodes, self._clients, strict=True):
            node.wait_for(lambda at=address: self._run("health", "--endpoint", at).returncode == 0)

    def _run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [self._binary, *arguments],
            cwd=self._sandbox.path,
            env=self._environment,
            capture_output=True,
            text=True,
            check=False,
        )
