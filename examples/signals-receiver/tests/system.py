"""Runs three nodes and a receiver on this machine, for tests that kill them."""

import json
import os
import random
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar
from urllib.request import Request, urlopen

HOST = "127.0.0.1"
JETON = os.environ["JETON"]
TENANT = "default"
WAIT_TIMEOUT_S = 30
"""Timeout for any condition on a busy machine."""

Found = TypeVar("Found")


def until(poll: Callable[[], Found]) -> Found:
    """Returns the first truthy result of `poll`. Retries after connection errors."""
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while True:
        try:
            found = poll()
            if found:
                return found
        except OSError as error:
            found = error  # type: ignore[assignment]
        if time.monotonic() > deadline:
            raise TimeoutError(f"last seen: {found!r}")
        time.sleep(0.02)


def fetch_json(url: str, body: object = None) -> Any:
    """Sends a request, and returns the decoded JSON response."""
    data = None if body is None else json.dumps(body).encode()
    with urlopen(Request(url, data, {"Content-Type": "application/json"}), timeout=5) as response:
        return json.load(response)


class System:
    """The processes of a test. Their data and logs are in `folder`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._processes: list[subprocess.Popen[bytes]] = []
        self._dev = subprocess.Popen(
            [JETON, "dev", "--control", "--nodes=3", f"--listen={HOST}:0"],
            env={**os.environ, "TMPDIR": str(folder)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.nodes = [node["address"] for node in self._read_response()["nodes"]]
        """The nodes' client addresses."""
        self.issuer = f"http://{self.nodes[0]}"

    def run(self, name: str, *command: str) -> subprocess.Popen[bytes]:
        """Runs a process that is killed when this one ends."""
        with (self.folder / f"{name}.log").open("ab") as log:
            killed_with_this = ["setpriv", "--pdeathsig", "KILL", *command]
            self._processes.append(subprocess.Popen(killed_with_this, stdout=log, stderr=log))
        return self._processes[-1]

    def stop(self) -> None:
        """Kills all processes."""
        for process in self._processes:
            process.kill()
            process.wait()
        self._dev.communicate()

    def call(self, operation: str, **parameters: object) -> Any:
        """Calls the JSON API, trying each node until one succeeds."""

        if parameters:
            parameters["tenant"] = TENANT

        def try_each_node() -> Any:
            for address in self.nodes:
                try:
                    return fetch_json(f"http://{address}/{operation}", parameters)
                except OSError as error:
                    last = error
            raise last

        return until(try_each_node)

    def kill_leader(self) -> None:
        """Kills the leader of the nodes with SIGKILL."""
        print("leader", file=self._dev.stdin, flush=True)
        print("kill", self._read_response()["leader"], file=self._dev.stdin, flush=True)
        self._read_response()

    def _read_response(self) -> Any:
        line = self._dev.stdout.readline() if self._dev.stdout else ""
        if not line:
            raise RuntimeError("jeton dev has exited: see its standard error")
        return json.loads(line)


class Receiver:
    """The service under test, which is killed and started again."""

    def __init__(self, system: System, name: str, pushed: bool) -> None:
        self.database = system.folder / f"{name}.sqlite"
        self.log = system.folder / f"{name}.log"
        self.address = f"{HOST}:{free_port()}"
        self._system = system
        self._name = name
        push = ["--push", f"http://{self.address}/events"] if pushed else []
        own = ["--listen", self.address, "--database", str(self.database), "--name", name]
        self._flags = [system.issuer, "--nodes", ",".join(system.nodes), *own, *push]
        self.start()

    def start(self) -> None:
        """Starts the receiver without waiting for it."""
        self._log_offset = self.log.stat().st_size if self.log.exists() else 0
        command = [sys.executable, "-m", "signals_receiver", *self._flags]
        self.process = self._system.run(self._name, *command)

    def kill(self) -> None:
        """Kills the receiver with SIGKILL."""
        self.process.kill()
        self.process.wait()

    def has_received(self) -> bool:
        """Returns whether the receiver has received an event since it started."""
        return b" received " in self.log.read_bytes()[self._log_offset :]

    def is_active(self, **claims: object) -> bool:
        """Whether the receiver accepts a token with these claims."""
        parameters = "&".join(f"{name}={value}" for name, value in claims.items())
        return bool(fetch_json(f"http://{self.address}/active?{parameters}")["active"])


_PORTS = iter(random.sample(range(15_000, 31_000), 1_000))
"""Below the ephemeral range, where no outgoing connection can take them."""


def free_port() -> int:
    """Returns a free loopback port."""
    return next(filter(is_free, _PORTS))


def is_free(port: int) -> bool:
    """Whether a server could listen at this port."""
    try:
        socket.create_server((HOST, port)).close()
    except OSError:
        return False
    return True
