"""The monotonic clock for lease expiry and view staleness."""

from __future__ import annotations

import time


def uptime() -> float:
    """Returns monotonic seconds, including time during which the machine was suspended.

    Leases keep expiring in the cluster while this machine is suspended, so that time must count. On
    a system without `CLOCK_BOOTTIME`, the result may omit that time.
    """
    if hasattr(time, "CLOCK_BOOTTIME"):
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()
