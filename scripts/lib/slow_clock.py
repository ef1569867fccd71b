"""Slows down the clocks and timers of a program and its child processes."""

import time
from pathlib import Path

from .sandbox import Sandbox

SOURCE = Path(__file__).with_suffix(".c")
FLAGS = ("-shared", "-fPIC", "-D_GNU_SOURCE", "-O2")


def environment(box: Sandbox, slowdown: int) -> dict[str, str]:
    """Returns the variables under which a program's second lasts `slowdown` real seconds."""
    library = box.path / "slow_clock.so"
    constants = (f"-DSLOWDOWN={slowdown}", f"-DSTART_NS={time.time_ns()}")
    box.run("cc", *FLAGS, *constants, "-o", library, SOURCE, "-ldl")
    return {"LD_PRELOAD": str(library)}
