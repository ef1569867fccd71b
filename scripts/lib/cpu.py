"""CPU time of processes, as the kernel counts it."""

import os
import resource
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

TICKS_PER_S = os.sysconf("SC_CLK_TCK")


def used_by(roots: Iterable[int]) -> float:
    """Seconds that these processes, and all that they started, have used so far."""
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
        # Its own, and that of those that it has seen end; user and system each.
        ticks[int(entry.name)] = sum(map(int, fields[11:15]))
    members = set(roots)
    while more := {pid for pid, parent in parents.items() if parent in members} - members:
        members |= more
    return sum(ticks.get(pid, 0) for pid in members) / TICKS_PER_S


@dataclass(frozen=True)
class Usage:
    """Of the whole machine, and of this program with all that it started and saw end."""

    at: float
    all_s: float
    ours_s: float

    @classmethod
    def now(cls) -> "Usage":
        # user, nice, system, idle, iowait, irq, softirq, steal: what the host took was not ours.
        ticks = [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
        busy = sum(ticks) - ticks[3] - ticks[4]
        ours = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
        ours_s = sum(usage.ru_utime + usage.ru_stime for usage in ours)
        return cls(time.monotonic(), busy / TICKS_PER_S, ours_s)

    def others_since(self, before: "Usage") -> float:
        """Cores that others kept busy, the kernel's own threads among them."""
        others = (self.all_s - before.all_s) - (self.ours_s - before.ours_s)
        return max(0.0, others / (self.at - before.at))
