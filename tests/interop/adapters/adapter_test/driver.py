"""Runs a driver, and exchanges lines of JSON with it."""

import contextlib
import json
import os
import signal
import subprocess
import threading
from pathlib import Path
from typing import Any

from lib.sandbox import Failed

from .framework import Framework

# All drivers start at once, and some compile the page's code first.
START_TIMEOUT_S = 600
RESPONSE_TIMEOUT_S = 120


class Driver:
    def __init__(self, framework: Framework, variables: dict[str, str]) -> None:
        """Writes the page's code to PAGE_DIR, and starts the driver."""
        page_dir = Path(variables["PAGE_DIR"])
        for name, code in framework.page_files(variables).items():
            (page_dir / name).parent.mkdir(parents=True, exist_ok=True)
            (page_dir / name).write_text(code)
        self.log = page_dir.with_suffix(".log")
        with self.log.open("wb") as log:
            self._process = subprocess.Popen(
                framework.command,
                cwd=framework.folder,
                env=os.environ | variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                start_new_session=True,
            )

    def wait_until_ready(self) -> None:
        self._read_response(START_TIMEOUT_S)

    def send(self, action: str, **fields: object) -> dict[str, Any]:
        print(json.dumps({"do": action, **fields}), file=self._process.stdin, flush=True)
        response = self._read_response(RESPONSE_TIMEOUT_S)
        for result in response.get("results", [response]):
            if "error" in result:
                raise Failed(f"{action}: {result['error']}")
        return response

    def stop(self) -> None:
        """Kills the driver and its children."""
        if self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()

    def _read_response(self, timeout_s: int) -> dict[str, Any]:
        watchdog = threading.Timer(timeout_s, self.stop)
        watchdog.start()
        line = self._process.stdout.readline()
        watchdog.cancel()
        if not line:
            raise Failed(f"the driver has exited, or didn't respond within {timeout_s} s")
        try:
            return json.loads(line)
        except ValueError:
            raise Failed(f"the driver printed {line!r}, which is not JSON") from None
