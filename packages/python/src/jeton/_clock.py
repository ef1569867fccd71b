"""The monotonic clock for lease expiry and view staleness."""

from __future__ import annotations

import time


def uptime() -> float:
    """Returns monotonic seconds, including time during which the machine was suspended.

    Leases expire and tokens are revoked during that time, too. Without `CLOCK_BOOTTIME`, whether
    suspended time counts depends on the operating system.
    """
    if hasattr(time, "CLOCK_BOOTTIME"):
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()
