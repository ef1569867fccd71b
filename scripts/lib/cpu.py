"""CPU time of processes, as the kernel counts it."""

import os
import resource
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

TICKS_PER_S = os.sysconf("SC_CLK_TCK")


def used_by(roots: Iterable[int]) -> float:
    """Returns the CPU seconds used by these processes and their descendants."""
    parents: dict[int, int] = {}
    ticks: dict[int, int] = {}
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            fields = (entry / "stat").read_text().rpartition(")")[2].split()
        except (FileNotFoundError, ProcessLookupError):
            continue
        parents[int(entry.name)] = int(fields[1])
        # User and system time of the process and of its reaped children.
        ticks[int(entry.name)] = sum(map(int, fields[11:15]))
    members = set(roots)
    while more := {pid for pid, parent in parents.items() if parent in members} - members:
        members |= more
    return sum(ticks.get(pid, 0) for pid in members) / TICKS_PER_S


@dataclass(frozen=True)
class Usage:
    """CPU usage of the whole machine, and of this process with its reaped children."""

    at: float
    all_s: float
    ours_s: float

    @classmethod
    def now(cls) -> "Usage":
        # user, nice, system, idle, iowait, irq, softirq, steal. Steal time counts as background
        # load.
        ticks = [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
        busy = sum(ticks) - ticks[3] - ticks[4]
        ours = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
        ours_s = sum(usage.ru_utime + usage.ru_stime for usage in ours)
        return cls(time.monotonic(), busy / TICKS_PER_S, ours_s)

    def others_since(self, before: "Usage") -> float:
        """Returns the number of cores used by other processes, including kernel threads."""
        others = (self.all_s - before.all_s) - (self.ours_s - before.ours_s)
        return max(0.0, others / (self.at - before.at))
