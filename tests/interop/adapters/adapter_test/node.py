"""One node with access control. The operator has a certificate, and each driver an API key."""

import os
import signal
import time
from dataclasses import replace
from pathlib import Path

from lib.cluster import NODE_TIMEOUT_S, call, server_commands
from lib.ports import free_ports
from lib.sandbox import Sandbox

from .operator import Operator

SECURITY = [
    "--client-tls=prefer",
    "--client-tls-certificate=node/cert.pem",
    "--client-tls-key=node/key.pem",
    "--client-tls-authorities=node/ca.pem",
    "--access-control=true",
    "--access-operators=operator.test",
]


class Node:
    def __init__(self, sandbox: Sandbox, binary: Path) -> None:
        self._sandbox = sandbox
        self.address, peer = (f"127.0.0.1:{port}" for port in free_ports(2))
        (self._command,) = server_commands(binary, sandbox.path, [self.address], [peer])
        self._operator = Operator(binary, sandbox.path, self.address)
        sandbox.run(binary, "pki", "authority")
        sandbox.run(binary, "pki", "node", "node.test", "127.0.0.1", "--to=node")
        sandbox.run(binary, "pki", "client", "operator.test", "--to=operator")
        self._start()
        for role in ("auth-server", "support"):
            self._operator.jeton("access", "grant", "staff", role, "--certificate=operator.test")

    def create_tenant(self, tenant: str, grace_s: int) -> Operator:
        self._operator.jeton("tenant", "create", tenant, f"--grace={grace_s}s")
        return replace(self._operator, tenant=tenant)

    def create_api_key(self, tenant: str) -> str:
        """Returns a key that has only the role auth-server, for this tenant."""
        self._operator.jeton("access", "grant", tenant, "auth-server", f"--tenant={tenant}")
        self._operator.jeton("access", "key", "add", tenant, f"--to={tenant}.key")
        return (self._sandbox.path / f"{tenant}.key").read_text().strip()

    def kill_and_restart(self) -> None:
        os.kill(self._process.pid, signal.SIGKILL)
        self._process.exit_code()
        self._start()

    def _start(self) -> None:
        self._process = self._sandbox.start(*self._command, *SECURITY)
        deadline = time.monotonic() + NODE_TIMEOUT_S
        while self._process.is_running() and time.monotonic() < deadline:
            try:
                call(self.address, "readyz")
                return
            except OSError:
                time.sleep(0.1)
        raise self._process.failure()
