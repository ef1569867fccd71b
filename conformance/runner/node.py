"""One node behind a proxy, and the commands that an operator gives it."""

import asyncio
import json
import os
from asyncio.subprocess import PIPE
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Self

from lib.ports import free_ports

from .proxy import Proxy
from .stories import Json


class Node:
    """A node that runs inside an `async with` block, and advertises its proxy's address."""

    def __init__(self, *flags: str) -> None:
        self._flags = flags
        self.address = f"127.0.0.1:{free_ports(1)[0]}"
        self.proxy = Proxy(self.address)

    async def __aenter__(self) -> Self:
        await self.proxy.start()
        self._folder = TemporaryDirectory()
        self._clock_file = Path(self._folder.name, "clock")
        flags = (
            f"--listen={self.address}",
            f"--set=client_advertise={self.proxy.address}",
            f"--set=chaos_clock_offset_file={self._clock_file}",
            "--log-filter=error",
            "--output=json",
            *self._flags,
        )
        self._process = await asyncio.create_subprocess_exec(
            os.environ["JETON"], "dev", *flags, stdout=PIPE, stderr=PIPE
        )
        assert self._process.stdout
        if not await self._process.stdout.readline():
            _, errors = await self._process.communicate()
            raise SystemExit(f"the node did not start\n{errors.decode()}")
        return self

    async def __aexit__(self, *_: object) -> None:
        self.proxy.stop()
        self._process.terminate()
        await self._process.communicate()
        self._folder.cleanup()

    def step_clock(self, offset_ms: int) -> None:
        """Sets how far the clock of the node's host is ahead of this machine's."""
        draft = self._clock_file.with_suffix(".new")
        draft.write_text(str(offset_ms))
        draft.replace(self._clock_file)

    @classmethod
    async def restored(cls, folder: str) -> Self:
        """Returns a node that will start from the backup of an empty cluster, in this folder."""
        node = cls(f"--data-dir={folder}/data")
        async with cls() as source:
            await source.command(f"backup create --to={folder}/backup")
        peer = f"127.0.0.1:{free_ports(1)[0]}"
        addresses = f"--client-address={node.proxy.node} --peer-address={peer}"
        await node.command(f"backup restore {folder}/backup --data-dir={folder}/data {addresses}")
        return node

    async def command(self, words: str) -> Json:
        """Runs `jeton WORDS`, bypassing the proxy, and returns its JSON output."""
        flags = f"--endpoint={self.address}", "--output=json"
        process = await asyncio.create_subprocess_exec(
            os.environ["JETON"], *words.split(), *flags, stdout=PIPE, stderr=PIPE
        )
        output, errors = await process.communicate()
        if process.returncode:
            raise SystemExit(f"jeton {words} failed: {(output + errors).decode()}")
        return dict(json.loads(output))
