"""Starts nodes for the tests, from the binary that the environment variable JETON names."""

from __future__ import annotations

import json
import os
import random
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

_READY_TIMEOUT_S = 60.0
# Choose ports below the ephemeral range. Otherwise, the kernel could assign a chosen port to an
# outgoing connection before the test server binds it.
_PORTS = iter(random.sample(range(15_000, 31_000), 16_000))


def free_port() -> int:
    """Returns a free loopback port that this process has not returned before."""
    for port in _PORTS:
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            return port
    raise RuntimeError("no loopback port is free")


def binary() -> str:
    path = os.environ.get("JETON", "")
    if not path:
        raise RuntimeError("set JETON to the jeton binary")
    return path


def pki(folder: Path, *arguments: str) -> None:
    """Runs `jeton pki` in a folder."""
    command = [binary(), "pki", *arguments]
    result = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr


@dataclass
class Node:
    cluster: Cluster
    endpoint: str
    folder: Path
    pid: int | None
    """The process ID, or None after the node was killed."""

    def signal(self, number: int) -> None:
        assert self.pid is not None
        os.kill(self.pid, number)

    def kill(self) -> None:
        self.cluster.control(f"kill {self.endpoint}")


class Cluster:
    """Controls the nodes of a test cluster, and runs `jeton` commands against them."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        self._lock = threading.Lock()
        self.nodes: list[Node] = []
        self.environment = dict(os.environ)
        """The environment variables for the `jeton` commands that the tests run."""

    @property
    def endpoints(self) -> list[str]:
        return [node.endpoint for node in self.nodes]

    def control(self, command: str) -> Any:
        """Sends a command to `jeton dev --control`, and returns the response."""
        with self._lock:
            print(command, file=self._process.stdin, flush=True)
            response = _read_response(self._process)
            for node, description in zip(self.nodes, response["nodes"], strict=True):
                node.pid = description["pid"]
        return response

    def start(self) -> None:
        """Restarts the killed nodes, and waits until all nodes are ready."""
        self.control("restart")

    def leader(self) -> Node:
        """Waits until a majority agrees on a leader, and returns the leader."""
        return self.nodes[self.endpoints.index(self.control("leader")["leader"])]

    def replace_leader(self) -> None:
        """Kills the leader, and restarts it after another node was elected."""
        self.leader().kill()
        self.leader()
        self.start()

    def cli(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        environment = {**self.environment, "JETON_ENDPOINTS": ",".join(self.endpoints)}
        command = [binary(), *arguments]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    def expect(self, *arguments: str) -> str:
        """Runs a command that must succeed, and returns its output."""
        result = self.cli(*arguments)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def wait_ready(self) -> None:
        """Waits until every node is ready."""
        deadline = time.monotonic() + _READY_TIMEOUT_S
        for endpoint in self.endpoints:
            while self.cli("health", "--endpoint", endpoint).returncode != 0:
                assert self._process.poll() is None, "jeton has exited: see its standard error"
                assert time.monotonic() < deadline, f"{endpoint} is not ready"
                time.sleep(0.05)


@contextmanager
def _run_dev(*flags: str) -> Iterator[subprocess.Popen[str]]:
    command = [binary(), "dev", "--control", "--listen=127.0.0.1:0", *flags]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


def _read_response(process: subprocess.Popen[str]) -> Any:
    assert process.stdout is not None
    line = process.stdout.readline()
    assert line, "jeton dev has exited: see its standard error"
    return json.loads(line)


@contextmanager
def cluster(size: int, *flags: str) -> Iterator[Cluster]:
    """Runs `jeton dev` with `flags`, temporary data, and the tenants `default` and `acme`."""
    with _run_dev(f"--nodes={size}", *flags) as process:
        nodes = Cluster(process)
        description = _read_response(process)
        for field in ("tls_ca", "tls_cert", "tls_key"):
            if description.get(field):
                nodes.environment[f"JETON_{field.upper()}"] = description[field]
        for node in description["nodes"]:
            nodes.nodes.append(Node(nodes, node["address"], Path(node["log"]).parent, node["pid"]))
        nodes.expect("tenant", "create", "acme", "--rotations-per-s", "0")
        yield nodes


@contextmanager
def dev_node() -> Iterator[str]:
    """Runs one node with the tenant `default`, and yields its address."""
    with _run_dev() as process:
        yield _read_response(process)["nodes"][0]["address"]
