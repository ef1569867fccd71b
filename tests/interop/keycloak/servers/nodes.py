"""Three nodes that require TLS and an identity, and their operator's command line."""

import secrets
import shutil
import signal
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from adapter_test.operator import Operator

from lib.dev import DevCluster
from lib.sandbox import Sandbox

from .program import Program

SETTINGS = ["access_control=true", "log_filter=info"]
NUMBERS = frozenset(range(3))


class Nodes:
    def __init__(self, cleanup: ExitStack, sandbox: Sandbox, binary: Path) -> None:
        self._sandbox = sandbox
        self._binary = binary
        cluster = DevCluster(len(NUMBERS), SETTINGS, tls=True, binary=binary)
        self._cluster = cleanup.enter_context(cluster)
        self._clients = cluster.clients
        self.jeton("access", "grant", "keycloak", "auth-server")
        self.jeton("access", "key", "add", "keycloak", f"--to={sandbox.path}/keycloak.key")

    def connection(self) -> dict[str, object]:
        """Returns the extension's settings for these nodes."""
        return {
            "endpoints": ",".join(self._clients),
            "ca": self._cluster.credentials["JETON_TLS_CA"],
            "api-key-file": self._sandbox.path / "keycloak.key",
        }

    def operator(self, tenant: str) -> Operator:
        return Operator(self._binary, self._cluster, tenant)

    def jeton(self, *arguments: str) -> Any:
        return Operator(self._binary, self._cluster).jeton(*arguments)

    @contextmanager
    def watcher(self, tenant: str) -> Iterator[Program]:
        """Runs `jeton watch`. The block begins once the watcher receives events."""
        name = f"watcher-{secrets.token_hex(4)}"
        command = [self._binary, "watch", f"--tenant={tenant}"]
        watcher = Program(self._sandbox, name, command, self.operator(tenant).environment())
        probe = ["revoke", f"--tenant={tenant}", f"--subject={name}"]
        try:
            watcher.wait_for(lambda: self.jeton(*probe) and name in watcher.log())
            yield watcher
        finally:
            watcher.stop()

    def leader(self) -> int:
        return self._clients.index(self._cluster.leader())

    def kill(self, number: int) -> None:
        self._cluster.kill(self._clients[number])

    def recover(self) -> None:
        """Restarts the killed nodes, and waits until all nodes serve."""
        self._cluster.restart()

    @contextmanager
    def frozen(self, numbers: Iterable[int]) -> Iterator[None]:
        try:
            for number in numbers:
                self._cluster.send_signal(self._clients[number], signal.SIGSTOP)
            yield
        finally:
            for address in self._clients:
                self._cluster.send_signal(address, signal.SIGCONT)

    def copy_logs(self, folder: Path) -> None:
        for log in self._cluster.directory.glob("node-*/log"):
            shutil.copy(log, folder / f"{log.parent.name}.log")
