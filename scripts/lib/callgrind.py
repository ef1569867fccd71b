"""Runs programs under valgrind's callgrind, and reads the profiles that it writes."""

import re
from dataclasses import dataclass
from pathlib import Path

from .sandbox import Failed

# The entry points of Rust's global allocator.
ALLOCATOR = r"\S*__rust_(?:alloc|alloc_zeroed|realloc)"


@dataclass(frozen=True)
class Profile:
    """The work of one process. Without symbols, it shows no allocations."""

    instructions: int
    allocations: int


def command(folder: Path) -> list[str]:
    """Returns a command prefix that writes a profile of each process into `folder`."""
    output = f"--callgrind-out-file={folder}/%p"
    # Valgrind runs one thread at a time, and its default scheduler can starve a thread.
    flags = ["--quiet", "--tool=callgrind", "--trace-children=yes", "--fair-sched=yes"]
    return ["valgrind", *flags, output]


def read_all(folder: Path) -> dict[int, Profile]:
    """Returns the profiles in `folder` by process id."""
    return {int(file.name): read(file) for file in folder.iterdir()}


def read(file: Path) -> Profile:
    text = file.read_text()
    totals = re.search(r"^totals: (\d+)", text, re.MULTILINE)
    if totals is None:
        raise Failed(f"process {file.name} has left an incomplete profile")
    # Only the first mention of a function has its name. Later ones have just its number.
    allocators = set(re.findall(rf"^c?fn=\((\d+)\) {ALLOCATOR}$", text, re.MULTILINE))
    calls = re.findall(r"^cfn=\((\d+)\).*\ncalls=(\d+)", text, re.MULTILINE)
    allocations = sum(int(count) for function, count in calls if function in allocators)
    return Profile(int(totals[1]), allocations)
