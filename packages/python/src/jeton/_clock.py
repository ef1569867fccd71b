"""The monotonic clock for lease expiry and view staleness."""

from __future__ import annotations

import time


def uptime() -> float:
    """Returns monotonic seconds, including time during which the machine was suspended.

    Leases keep expiring in the cluster while this machine is suspended, so that time must count.
    Without `CLOCK_BOOTTIME`, whether it counts depends on the operating system.
    """
    if hasattr(time, "CLOCK_BOOTTIME"):
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()
