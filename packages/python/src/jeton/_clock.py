"""The clock that leases and views go by."""

from __future__ import annotations

import time


def uptime() -> float:
    """Seconds since some moment, with those during which the machine was suspended.

    Other machines continued meanwhile: a lease may have ended, and tokens may be revoked. Without
    `CLOCK_BOOTTIME`, it depends on the system whether suspended time counts.
    """
    if hasattr(time, "CLOCK_BOOTTIME"):
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()
