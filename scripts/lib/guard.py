"""Kills a measurement's processes and removes its directory, however the measurement ends.

sandbox.py runs this module as a separate process, which reads process IDs from a pipe. When the
pipe closes, because the measurement finished or was killed, the guard kills those processes. It
compares start times, so it never kills a process that has reused an ID.
"""

import os
import shutil
import signal
import sys
import time
from pathlib import Path
from typing import NamedTuple

# The time for PostgreSQL to free its shared memory after SIGQUIT. Other stores exit immediately.
GRACE_S = 10.0


class Started(NamedTuple):
    """A process that leads its own session."""

    pid: int
    # The start time, or empty if the process had already exited. Its children may still run.
    began: str
    ends_by: int

    def is_alive(self) -> bool:
        state, began = state_of(self.pid)
        return began == self.began and state not in ("", "Z")

    def end(self, signal_number: int) -> None:
        """Signals the process group, whose ID is not reused while any member is running."""
        if state_of(self.pid)[1] in (self.began, ""):
            try:
                os.killpg(self.pid, signal_number)
            except ProcessLookupError:
                pass


def state_of(pid: int) -> tuple[str, str]:
    """Returns a process's state and start time in ticks, or empty strings if it doesn't exist."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return "", ""
    return fields[0], fields[19]


def main(directory: Path) -> None:
    # Ignore the terminal's signals, so that the guard outlives the processes it cleans up.
    for ignored in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ignored, signal.SIG_IGN)
    started: list[Started] = []
    for line in sys.stdin:
        pid, ends_by = map(int, line.split())
        started.append(Started(pid, state_of(pid)[1], ends_by))
    # Stop clients before servers.
    for process in reversed(started):
        process.end(process.ends_by)
    deadline = time.monotonic() + GRACE_S
    while any(process.is_alive() for process in started) and time.monotonic() < deadline:
        time.sleep(0.01)
    for process in started:
        process.end(signal.SIGKILL)
    # Retry, because exiting processes may still write files.
    while directory.exists() and time.monotonic() < deadline + GRACE_S:
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
