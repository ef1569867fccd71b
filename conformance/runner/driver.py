"""Starts drivers, sends them questions, and keeps what they log."""

import asyncio
import contextlib
import itertools
import json
import os
import signal
from asyncio.subprocess import PIPE, Process

from .stories import Json

_ids = itertools.count(1)


class Driver:
    """One process of a driver. Its questions run concurrently."""

    def __init__(self, process: Process) -> None:
        self.process = process
        self.log: list[str] = []
        self._asked: dict[int, asyncio.Future[Json]] = {}
        self._readers = asyncio.gather(self._read_responses(), self._read_log())

    @classmethod
    async def start(cls, command: list[str], endpoints: list[str]) -> "Driver":
        env = os.environ | {"JETON_ENDPOINTS": ",".join(endpoints)}
        process = await asyncio.create_subprocess_exec(
            *command, stdin=PIPE, stdout=PIPE, stderr=PIPE, env=env, limit=1 << 24
        )
        return cls(process)

    def ask(self, question: Json) -> tuple[int, asyncio.Future[Json]]:
        """Returns the question's id, and its response."""
        assert self.process.stdin
        number = next(_ids)
        response = self._asked[number] = asyncio.get_running_loop().create_future()
        self.process.stdin.write(json.dumps({**question, "id": number}).encode() + b"\n")
        if self.process.returncode is not None:
            response.set_result({"outcome": "exited"})
        return number, response

    async def stop(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            self.process.send_signal(signal.SIGKILL)
        await self._readers

    async def _read_responses(self) -> None:
        assert self.process.stdout
        async for line in self.process.stdout:
            response = json.loads(line)
            if not (waiting := self._asked.pop(response["id"])).done():
                waiting.set_result(response)
        await self.process.wait()
        for waiting in self._asked.values():
            if not waiting.done():
                waiting.set_result({"outcome": "exited"})

    async def _read_log(self) -> None:
        assert self.process.stderr
        async for line in self.process.stderr:
            self.log.append(line.decode(errors="replace").rstrip())


class Drivers:
    """The process that all stories share, and the commands that start more."""

    def __init__(
        self, command: list[str], other: list[str], nodes: list[str], unsupported: dict[str, str]
    ) -> None:
        self.unsupported = unsupported
        self._command, self._other, self._nodes = command, other, nodes
        self._shared: asyncio.Task[Driver] | None = None

    async def shared(self) -> Driver:
        self._shared = self._shared or asyncio.create_task(self.start("shared"))
        return await self._shared

    async def start(self, name: str) -> Driver:
        """The process with the name `other` is in another language, if one was named."""
        return await Driver.start(self._other if name == "other" else self._command, self._nodes)

    async def close(self) -> None:
        if self._shared:
            await (await self._shared).stop()
