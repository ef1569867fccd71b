"""Runs three Jeton nodes, three instances of the application and a load balancer on 127.0.0.1.

No child outlives this process, even after SIGKILL. A shell then deletes the temporary data.
"""

import json
import os
import random
import secrets
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.request import urlopen

HERE = Path(__file__).parent
HOST = "127.0.0.1"
JETON = os.environ["JETON"]
READY_TIMEOUT_S = 60
"""Timeout for each server to become ready on a busy machine."""


@dataclass
class Server:
    """A server process and its address."""

    address: str
    process: subprocess.Popen[bytes]
    log: Path

    def wait(self, path: str) -> None:
        """Waits until the server responds to `path` with status 200."""
        deadline = time.monotonic() + READY_TIMEOUT_S
        while True:
            try:
                with urlopen(f"http://{self.address}{path}", timeout=5):
                    return
            except OSError:
                if self.process.poll() is not None or time.monotonic() > deadline:
                    log_tail = self.log.read_text()[-2000:]
                    raise RuntimeError(f"{self.log.stem} does not start:\n{log_tail}") from None
                time.sleep(0.05)


class Deployment:
    """Starts and stops the processes of the example."""

    def __init__(self, folder: Path, port: int) -> None:
        self.folder = folder
        """Contains the data, and the log of each process."""
        self.port = port
        self.issuer = f"http://{HOST}:{port}"
        self.nodes: list[str] = []
        """The nodes' client addresses."""
        self.instances: list[Server] = []
        self._servers: list[Server] = []
        self._dev = subprocess.Popen(
            [JETON, "dev", "--control", "--nodes=3", f"--listen={HOST}:0"],
            env={**os.environ, "TMPDIR": str(folder)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def start(self) -> None:
        """Starts the instances and the balancer, and waits until all processes are ready."""
        self.nodes = [node["address"] for node in self._read_response()["nodes"]]
        self._start_instances(3)
        # Reusing a refresh token after the grace period counts as theft. The default is 30 s.
        create = [JETON, "tenant", "create", "oauth", "--grace", "10s"]
        environment = {**os.environ, "JETON_ENDPOINTS": self._endpoints()}
        subprocess.run(create, env=environment, check=True, stdout=subprocess.DEVNULL)
        for instance in self.instances:
            instance.wait("/health")
        self._start_balancer().wait("/health")

    def _endpoints(self) -> str:
        return ",".join(self.nodes)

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

    def _start_instances(self, count: int) -> None:
        """Starts instances of the application that differ only in their names."""
        shared = {
            "ISSUER": self.issuer,
            "JETON_ENDPOINTS": self._endpoints(),
            "KEY": secrets.token_hex(32),
        }
        for number in range(1, count + 1):
            port, name = free_port(), f"instance-{number}"
            command = [sys.executable, "-m", "oauth_server", HOST, str(port)]
            self.instances.append(self._run(name, port, command, INSTANCE=name, **shared))

    def _start_balancer(self) -> Server:
        """Starts HAProxy, which reads the addresses from its environment."""
        addresses = {f"INSTANCE_{n}": it.address for n, it in enumerate(self.instances, 1)}
        command = ["haproxy", "-db", "-f", str(HERE / "haproxy.cfg")]
        return self._run("balancer", self.port, command, PORT=str(self.port), **addresses)

    def _run(self, name: str, port: int, command: list[str], **environment: str) -> Server:
        """Runs a process that is killed when this one ends."""
        log = self.folder / f"{name}.log"
        with log.open("wb") as output:
            process = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", *command],
                cwd=HERE,
                env={**os.environ, **environment},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,  # Ctrl-C is for this process alone.
            )
        server = Server(f"{HOST}:{port}", process, log)
        self._servers.append(server)
        return server

    def stop(self) -> None:
        """Kills all processes. The data is temporary, so they need no clean shutdown."""
        for server in self._servers:
            server.process.kill()
        for server in self._servers:
            server.process.wait()
        self._dev.communicate()


@contextmanager
def deployment(port: int) -> Iterator[Deployment]:
    """Runs the whole system, with the balancer at `port`."""
    with temporary_folder() as folder:
        system = Deployment(folder, port)
        try:
            system.start()
            yield system
        finally:
            system.stop()


@contextmanager
def temporary_folder() -> Iterator[Path]:
    """Yields a folder that is deleted afterwards, even if this process is killed."""
    folder = tempfile.mkdtemp(prefix="oauth-server-")
    remove = ["sh", "-c", 'cat; until rm -rf "$0"; do :; done', folder]
    remover = subprocess.Popen(remove, stdin=subprocess.PIPE, start_new_session=True)
    try:
        yield Path(folder)
    finally:
        remover.communicate()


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
