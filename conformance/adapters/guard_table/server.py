"""Starts the test server of a framework, and sends requests to its guards."""

import asyncio
import json
import os
import sys
import time
from asyncio.subprocess import DEVNULL, Process
from pathlib import Path

from lib.ports import free_ports
from runner.stories import Json

FOLDER = Path(__file__).parent
NAMES: dict[str, list[str | Path]] = {
    "express": [FOLDER / "javascript/run", "express"],
    "fastify": [FOLDER / "javascript/run", "fastify"],
    "fastapi": [sys.executable, "-B", FOLDER / "python/server.py"],
    "spring": [FOLDER / "spring/run"],
}
# Each server runs one guard per setup. With a staleness bound of 1 ms, a view is almost always
# stale.
SETUPS = {
    "view": {"tenant": "default", "staleness_ms": 3000},
    "asking": {"tenant": "default", "staleness_ms": 1},
    "misspelt": {"tenant": "defualt", "staleness_ms": 3000},
}
SERVER_TIMEOUT_S = 300


class Guard:
    """A guard, served on its own port of a test server."""

    def __init__(self, framework: str, setup: str, port: int) -> None:
        self.framework, self.setup, self.port = framework, setup, port
        self._turn = asyncio.Semaphore(4)

    def takes_part(self, scene: Json, row: Json) -> bool:
        """Returns whether the row applies to this guard."""
        is_in_scene = self.setup in scene.get("guards", ("view", "asking"))
        return is_in_scene and self.framework not in row.get("except", ())

    async def status(self, path: str, token: str | None) -> int:
        """Returns the status of a GET request. A 401 must name the scheme, or it counts as 0."""
        field = "" if token is None else f"authorization: Bearer {token}\r\n"
        async with self._turn, asyncio.timeout(SERVER_TIMEOUT_S):
            reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
            head = f"GET {path} HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: close\r\n{field}\r\n"
            writer.write(head.encode())
            response = await reader.read()
            writer.close()
        status = int(response.split()[1]) if response else 0
        return (
            0 if status == 401 and b"www-authenticate: bearer" not in response.lower() else status
        )


class Server:
    """A process with the guards of one framework."""

    def __init__(self, name: str, folder: Path) -> None:
        self._name, self._log = name, folder / f"{name}.log"
        self._guards: list[Guard] = []
        self._process: Process | None = None

    async def build(self) -> None:
        process = await asyncio.create_subprocess_exec(*NAMES[self._name], "--build")
        if await process.wait():
            raise SystemExit(f"the server for {self._name} can't be built")

    async def start(self, endpoint: str, keys_url: str) -> list[Guard]:
        ports = zip(SETUPS, free_ports(len(SETUPS)), strict=True)
        self._guards = [Guard(self._name, setup, port) for setup, port in ports]
        guards = [{**SETUPS[it.setup], "port": it.port} for it in self._guards]
        env = {"JETON_ENDPOINTS": endpoint, "KEYS_URL": keys_url, "GUARDS": json.dumps(guards)}
        env["PYTHONPATH"] = str(FOLDER.parents[2] / "packages/python/src")
        with self._log.open("wb") as log:
            self._process = await asyncio.create_subprocess_exec(
                *NAMES[self._name], env=os.environ | env, stdin=DEVNULL, stdout=log, stderr=log
            )
        return self._guards

    async def wait_until_ready(self) -> None:
        assert self._process
        deadline = time.monotonic() + SERVER_TIMEOUT_S
        for guard in self._guards:
            while True:
                try:
                    await guard.status("/", None)
                    break
                except OSError:
                    if self._process.returncode is not None or time.monotonic() > deadline:
                        raise SystemExit(f"a server did not start\n{self.end_of_log()}") from None
                    await asyncio.sleep(0.1)

    async def stop(self) -> None:
        if self._process and self._process.returncode is None:
            self._process.kill()
            await self._process.wait()

    def end_of_log(self) -> str:
        lines = [it for it in self._log.read_text().splitlines() if not it.startswith("\t")]
        return "\n".join(f"{self._name}: {line[:200]}" for line in lines[-10:])
