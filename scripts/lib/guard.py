"""Ends what a measurement started and removes its directory, whatever ends the measurement.

A process of its own that reads from a pipe which processes were started. When the pipe closes,
because all is done or because its holder was killed, it kills them, and nothing else: a process
that has their id by now, but began later, is left alone. Run by sandbox.py.
"""

import os
import shutil
import signal
import sys
import time
from pathlib import Path
from typing import NamedTuple

# PostgreSQL frees its shared memory within this time of SIGQUIT; the others need none.
GRACE_S = 10.0


class Started(NamedTuple):
    """The first process of a session of its own."""

    pid: int
    # Empty if it was over before that could be read; what it started may still run.
    began: str
    ends_by: int

    def is_alive(self) -> bool:
        state, began = state_of(self.pid)
        return began == self.began and state not in ("", "Z")

    def end(self, signal_number: int) -> None:
        """Signals it and what it started. Its id is not given again while one of them lives."""
        if state_of(self.pid)[1] in (self.began, ""):
            try:
                os.killpg(self.pid, signal_number)
            except ProcessLookupError:
                pass


def state_of(pid: int) -> tuple[str, str]:
    """A process' state, and when it began in the kernel's ticks; empty if there is none."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return "", ""
    return fields[0], fields[19]


def main(directory: Path) -> None:
    # The terminal's signals are for those who are guarded.
    for ignored in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ignored, signal.SIG_IGN)
    started: list[Started] = []
    for line in sys.stdin:
        pid, ends_by = map(int, line.split())
        started.append(Started(pid, state_of(pid)[1], ends_by))
    # Clients before servers.
    for process in reversed(started):
        process.end(process.ends_by)
    deadline = time.monotonic() + GRACE_S
    while any(process.is_alive() for process in started) and time.monotonic() < deadline:
        time.sleep(0.01)
    for process in started:
        process.end(signal.SIGKILL)
    # What is dying may still write.
    while directory.exists() and time.monotonic() < deadline + GRACE_S:
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
