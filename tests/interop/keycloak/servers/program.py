"""A program that runs in the background, and its log."""

import os
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from lib.sandbox import Failed, Sandbox

WAIT_TIMEOUT_S = 600


class Program:
    def __init__(
        self,
        sandbox: Sandbox,
        name: str,
        command: Sequence[str | Path],
        env: Mapping[str, str] | None = None,
        ends_by: signal.Signals = signal.SIGKILL,
    ) -> None:
        self._log = sandbox.path / f"{name}.log"
        logged = ["sh", "-c", 'exec "$@" >>"$0" 2>&1', self._log, *command]
        self.process = sandbox.start(*logged, env=env, ends_by=ends_by)

    def log(self) -> str:
        return self._log.read_text(errors="replace") if self._log.exists() else ""

    def reaches(self, condition: Callable[[], object]) -> bool:
        """Waits for a condition. Returns False if the program ends first."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while self.process.is_running():
            if condition():
                return True
            if time.monotonic() > deadline:
                raise Failed(f"{self._log.stem} hangs:\n{self.log()[-3000:]}")
            time.sleep(0.2)
        return False

    def wait_for(self, condition: Callable[[], object]) -> None:
        if not self.reaches(condition):
            raise Failed(f"{self._log.stem} has ended:\n{self.log()[-3000:]}")

    def send(self, number: signal.Signals) -> None:
        if self.process.is_running():
            os.killpg(self.process.pid, number)

    def stop(self, number: signal.Signals = signal.SIGTERM) -> None:
        self.send(number)
        self.reaches(lambda: False)
