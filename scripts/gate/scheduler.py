"""Runs parts side by side as their kinds and locks allow, and records how each one ended.

A part can't run if a program is missing, or if its command exits with status 77. That is a
failure if CI is set, and is reported as skipped otherwise. It never counts as passed.
"""

import os
import signal
import subprocess
import time
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

from .part import Kind, Part
from .tools import missing_tools

CANNOT_RUN_STATUS = 77
POLL_INTERVAL_S = 0.1
PROGRESS_INTERVAL_S = 120
STOP_TIMEOUT_S = 15
# A stage starts when the previous one has finished. Each number limits the parts of one kind
# that run at the same time. The limits suit two cores: a second test with tight deadlines would
# starve the first one, and the static checks use what the tests leave.
STAGES = [{Kind.BUILD: 4}, {Kind.EXCLUSIVE: 1, Kind.TEST: 1, Kind.LIGHT_TEST: 1, Kind.STATIC: 2}]


class Outcome(Enum):
    PASSED = "passed"
    SKIPPED = "SKIPPED"
    FAILED = "FAILED"


@dataclass(frozen=True)
class Result:
    """How a part ended. The CPU time includes the child processes that the part waited for."""

    outcome: Outcome
    reason: str = ""
    wall_s: float = 0
    cpu_s: float = 0

    def line(self, name: str) -> str:
        times = f"{minutes(self.wall_s):>6}, CPU {minutes(self.cpu_s):>5}"
        return f"{self.outcome.value:7} {name:28} {times}  {self.reason}".rstrip()


@dataclass(frozen=True)
class RunningPart:
    part: Part
    process: subprocess.Popen[bytes]
    started_at: float


def minutes(seconds: float) -> str:
    return f"{round(seconds) // 60}:{round(seconds) % 60:02}"


def cannot_run(reason: str) -> Result:
    if os.environ.get("CI"):
        return Result(Outcome.FAILED, f"{reason} (CI is set, so no part may be skipped)")
    return Result(Outcome.SKIPPED, reason)


class Scheduler:
    """Runs parts in stages. A failure stops only the parts that depend on it."""

    def __init__(self, logs: Path, serial: bool) -> None:
        self.results: dict[str, Result] = {}
        self._logs = logs
        self._serial = serial
        self._running: list[RunningPart] = []
        self._started_at = self._printed_at = time.monotonic()

    def run(self, parts: list[Part]) -> None:
        self._logs.mkdir(parents=True, exist_ok=True)
        for part in parts:
            self._log(part.name).unlink(missing_ok=True)
        try:
            for limits in STAGES:
                self._run_stage([part for part in parts if part.kind in limits], limits)
        finally:
            self._stop_all()

    def elapsed(self) -> str:
        return minutes(time.monotonic() - self._started_at)

    def output(self, name: str) -> str:
        log = self._log(name)
        return log.read_text(errors="replace").rstrip() if log.exists() else ""

    def _log(self, name: str) -> Path:
        return self._logs / f"{name}.log"

    def _run_stage(self, pending: list[Part], limits: dict[Kind, int]) -> None:
        # Tests get a lock before static parts, which would hold it for long at their low priority.
        # Parts with locks form the longest chains, so they start as early as they can.
        pending.sort(key=lambda part: (part.kind.value, not part.locks))
        while pending or self._running:
            ready = next((part for part in pending if self._may_start(part, limits)), None)
            if ready:
                pending.remove(ready)
                self._start(ready)
            elif self._running:
                time.sleep(POLL_INTERVAL_S)
                self._reap()
            else:
                raise SystemExit(f"{pending[0].name} waits for a part that can't run before it")

    def _may_start(self, part: Part, limits: dict[Kind, int]) -> bool:
        others = [running.part for running in self._running]
        held_locks = {lock for other in others for lock in other.locks.split()}
        tests = {other.kind for other in (part, *others)} - {Kind.STATIC}
        return (
            all(name in self.results for name in part.after.split())
            and held_locks.isdisjoint(part.locks.split())
            and sum(other.kind is part.kind for other in others) < limits[part.kind]
            and (Kind.EXCLUSIVE not in tests or len(tests) == 1)
            and not (self._serial and others)
        )

    def _obstacle(self, part: Part) -> Result | None:
        """Returns the result of a part that can't start."""
        for name in part.after.split():
            outcome = self.results[name].outcome
            if outcome is not Outcome.PASSED:
                return Result(outcome, f"not run: it needs the part {name}")
        if missing := missing_tools(part):
            return cannot_run(f"not run: it needs {', '.join(missing)}")
        return None

    def _start(self, part: Part) -> None:
        if result := self._obstacle(part):
            self._record(part, result)
            return
        self._print(f"started {part.name}")
        priority = ["nice", "-n", "19"] if part.kind is Kind.STATIC and not self._serial else []
        with self._log(part.name).open("wb") as log:
            process = subprocess.Popen(
                [*priority, "bash", "-euo", "pipefail", "-c", part.command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
            )
        self._running.append(RunningPart(part, process, time.monotonic()))

    def _reap(self) -> None:
        for running in list(self._running):
            pid, wait_status, usage = os.wait4(running.process.pid, os.WNOHANG)
            if not pid:
                continue
            self._running.remove(running)
            status = running.process.returncode = os.waitstatus_to_exitcode(wait_status)
            if status == 0:
                result = Result(Outcome.PASSED)
            elif status == CANNOT_RUN_STATUS:
                result = cannot_run(self.output(running.part.name).rpartition("\n")[2])
            else:
                result = Result(Outcome.FAILED, f"exit status {status}")
            wall_s = time.monotonic() - running.started_at
            cpu_s = usage.ru_utime + usage.ru_stime
            self._record(running.part, Result(result.outcome, result.reason, wall_s, cpu_s))
        if time.monotonic() - self._printed_at > PROGRESS_INTERVAL_S:
            self._print(f"running {', '.join(running.part.name for running in self._running)}")

    def _record(self, part: Part, result: Result) -> None:
        self.results[part.name] = result
        if output := self.output(part.name):
            print(f"\n== {part.name}\n{output}\n")
        self._print(result.line(part.name))

    def _print(self, message: str) -> None:
        print(f"[{self.elapsed():>5}] {message}", flush=True)
        self._printed_at = time.monotonic()

    def _stop_all(self) -> None:
        """Stops the process groups of the parts that an interrupt has left running."""
        for running in self._running:
            with suppress(ProcessLookupError):
                os.killpg(running.process.pid, signal.SIGTERM)
        for running in self._running:
            try:
                running.process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                os.killpg(running.process.pid, signal.SIGKILL)
