"""Starts the processes of one provider."""

import asyncio
import os
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from lib.ports import free_ports
from runner.proxy import Proxy
from runner.stories import Json

from .oauth import Failed

LAUNCHER = Path(__file__).with_name("server")
START_TIMEOUT_S = 180


class Deployment:
    """A provider's replicas behind one proxy to the node, and a replica with a misspelt tenant."""

    def __init__(self, name: str, table: Json, node: str, home: Path) -> None:
        self.name, self.node = name, node
        self.settings: Json = table["providers"][name]
        self.grace_s: int = table["grace_s"]
        self.proxy = Proxy(node)
        self.log = home / f"{name}.log"
        self._lifetime_s: int = table["lifetime_s"]
        self._ports = free_ports(self.settings["replicas"] + 1)
        *self.replicas, self.misspelt = (f"http://127.0.0.1:{port}" for port in self._ports)

    async def start(self, stack: ExitStack) -> None:
        """Starts all processes and waits until they are ready. Closing `stack` stops them."""
        await self.proxy.start()
        stack.callback(self.proxy.stop)
        tenants = [self.name] * len(self.replicas) + ["misspelt"]
        processes = [self._launch(*it, stack) for it in zip(self._ports, tenants, strict=True)]
        deadline = time.monotonic() + START_TIMEOUT_S
        for port, process in zip(self._ports, processes, strict=True):
            while not await _is_open(port):
                if process.poll() is not None or time.monotonic() > deadline:
                    raise Failed(f"it did not start; its exit status is {process.poll()}")
                await asyncio.sleep(0.1)

    def _launch(self, port: int, tenant: str, stack: ExitStack) -> subprocess.Popen[bytes]:
        variables = {
            "PORT": str(port),
            "ISSUER": self.replicas[0],
            "NODE": self.proxy.address,
            "TENANT": tenant,
            "GRACE_S": str(self.grace_s),
            "LIFETIME_S": str(self._lifetime_s),
        }
        with self.log.open("ab") as log:
            command, environment = [str(LAUNCHER), self.name], os.environ | variables
            process = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
        stack.callback(process.wait)
        stack.callback(process.kill)
        return process


async def _is_open(port: int) -> bool:
    try:
        _, writer = await asyncio.open_connection("127.0.0.1", port)
    except OSError:
        return False
    writer.close()
    return True
