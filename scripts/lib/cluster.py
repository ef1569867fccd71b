"""Runs three `jeton server` processes, configured as an operator would configure them.

Use this module for measurements, released binaries, and nodes with their own hosts or limits.
Other tests use `lib.dev`.
"""

import json
import os
import subprocess
import time
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

from .ports import free_ports

NODE_TIMEOUT_S = 60


def server_command(program: str | Path, data_dir: str | Path, client: str, peer: str) -> list[str]:
    """Returns the command line of one node."""
    addresses = [f"--client-listen={client}", f"--peer-listen={peer}"]
    return [str(program), "server", f"--data-dir={data_dir}", *addresses]


def server_commands(
    program: str | Path, directory: Path, clients: Sequence[str], peers: Sequence[str]
) -> list[list[str]]:
    """Returns the command lines of nodes that form a new cluster at these addresses."""
    return [
        [
            *server_command(program, directory / f"node-{number}", client, peer),
            f"--bootstrap-expect={len(peers)}",
            f"--join={','.join(peers)}",
        ]
        for number, (client, peer) in enumerate(zip(clients, peers, strict=True), 1)
    ]


def call(address: str, path: str, message: dict[str, Any] | None = None) -> Any:
    """Posts `message` as JSON and decodes the response. Without it, returns the body of a GET."""
    body = None if message is None else json.dumps(message).encode()
    headers = {"Content-Type": "application/json"}
    request = urllib.request.Request(f"http://{address}/{path}", body, headers)
    with urllib.request.urlopen(request, timeout=NODE_TIMEOUT_S) as response:
        content = response.read()
    return content if message is None else json.loads(content)


class Cluster:
    """Three nodes of the binary that JETON names. They serve inside a `with` block."""

    def __init__(
        self,
        directory: Path,
        tenant: str,
        *,
        flags: Sequence[str] = (),
        wrapper: Sequence[str] = (),
        hosts: Sequence[str] = (),
    ) -> None:
        """`wrapper` is a command that starts each node, such as `nice -n 5`. With `hosts`, each
        node has its own address, and all have the same ports."""
        if hosts:
            addresses = [f"{host}:{port}" for port in free_ports(2, hosts) for host in hosts]
        else:
            addresses = [f"127.0.0.1:{port}" for port in free_ports(6)]
        self.clients, peers = addresses[:3], addresses[3:]
        self.nodes: list[subprocess.Popen[bytes]] = []
        commands = server_commands(os.environ.get("JETON", "jeton"), directory, self.clients, peers)
        self._commands = [[*wrapper, *command, *flags] for command in commands]
        self._logs = [directory / f"node-{number}.log" for number in (1, 2, 3)]
        self._tenant = tenant

    def __enter__(self) -> Self:
        try:
            for command, log in zip(self._commands, self._logs, strict=True):
                with log.open("wb") as file:
                    self.nodes.append(subprocess.Popen(command, stderr=file))
            for client in self.clients:
                self.call_when_ready(client, "readyz")
            tenant = {"tenant": self._tenant}
            self.call_when_ready(self.clients[0], "admin/v1/TenantService/CreateTenant", tenant)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.nodes:
            node.terminate()
        for node in self.nodes:
            node.wait(NODE_TIMEOUT_S)

    def ended(self) -> list[int]:
        """Returns the numbers of the nodes whose process has ended, counted from 1."""
        return [number for number, node in enumerate(self.nodes, 1) if node.poll() is not None]

    def call_when_ready(
        self, address: str, path: str, message: dict[str, Any] | None = None
    ) -> None:
        """Retries a request until it succeeds. Exits on timeout, or if a node has exited."""
        deadline = time.monotonic() + NODE_TIMEOUT_S
        while time.monotonic() < deadline and not self.ended():
            try:
                call(address, path, message)
                return
            except OSError:
                time.sleep(0.1)
        logs = "\n".join(f"{log.name}:\n{log.read_text()[-2000:]}" for log in self._logs)
        raise SystemExit(f"the cluster did not start\n{logs}")
