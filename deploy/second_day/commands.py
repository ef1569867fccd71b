"""Runs commands, and waits for conditions."""

import subprocess
import time
from collections.abc import Callable
from pathlib import Path

DEADLINE_S = 180


class Failed(Exception):
    """A command or a wait has failed."""


def run(*words: str | Path, stdin: bytes = b"") -> bytes:
    """Returns a command's standard output."""
    done = subprocess.run(words, input=stdin, capture_output=True, check=False, timeout=600)
    if done.returncode:
        output = (done.stdout + done.stderr).decode(errors="replace")
        raise Failed(f"{words[0]} … {' '.join(map(str, words[1:][-5:]))}:\n{output}")
    return done.stdout


def spawn(name: str, *words: str | Path) -> subprocess.Popen[bytes]:
    """Starts a command, and appends its output to the log `name`."""
    with Path(f"logs/{name}.log").open("ab") as log:
        return subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def wait_until(what: str, condition: Callable[[], object]) -> None:
    """Polls until the condition holds. A failure of the condition counts as false."""
    deadline, failure = time.monotonic() + DEADLINE_S, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except (Failed, OSError) as error:
            failure = error
        time.sleep(0.5)
    raise Failed(f"waited {DEADLINE_S} s until {what}") from failure
