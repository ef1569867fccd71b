"""Runs nodes for tests through `jeton dev --control`."""

import json
import os
import subprocess
import threading
import time
from collections.abc import Sequence
from typing import Any, Self

from .cluster import NODE_TIMEOUT_S, call


class DevCluster:
    """Nodes of the binary that JETON names, with temporary data and the tenant `default`.

    The nodes run inside a `with` block, and `clients` lists their client addresses.
    Each of `settings` has the form `KEY=VALUE`, and applies to all nodes.
    """

    def __init__(self, size: int = 3, settings: Sequence[str] = ()) -> None:
        self._size = size
        self._settings = settings
        self._lock = threading.Lock()

    def __enter__(self) -> Self:
        program = os.environ.get("JETON", "jeton")
        command = [program, "dev", "--control", "--listen=127.0.0.1:0", f"--nodes={self._size}"]
        command += [f"--set={setting}" for setting in self._settings]
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
        self.clients: list[str] = [node["address"] for node in self._read_response()["nodes"]]
        return self

    def __exit__(self, *_: object) -> None:
        self._process.terminate()
        self._process.communicate()

    def leader(self) -> str:
        """Waits until a majority agrees on a leader, and returns the leader's address."""
        return str(self._control("leader")["leader"])

    def kill(self, address: str) -> None:
        """Kills a node with SIGKILL, and waits until it has exited."""
        self._control(f"kill {address}")

    def restart_leader(self) -> None:
        """Kills the leader, restarts it, and waits until all nodes are ready."""
        self.kill(self.leader())
        self._control("restart")

    def call_when_ready(self, address: str, path: str, message: dict[str, Any]) -> None:
        """Retries a request until it succeeds. Raises the last error after the timeout."""
        deadline = time.monotonic() + NODE_TIMEOUT_S
        while True:
            try:
                call(address, path, message)
                return
            except OSError:
                if time.monotonic() > deadline or self._process.poll() is not None:
                    raise
                time.sleep(0.1)

    def _control(self, command: str) -> Any:
        with self._lock:
            print(command, file=self._process.stdin, flush=True)
            return self._read_response()

    def _read_response(self) -> Any:
        assert self._process.stdout
        line = self._process.stdout.readline()
        if not line:
            raise SystemExit("jeton dev has exited: see its standard error")
        return json.loads(line)
