"""Refusal handling and lifetime limits shared by the framework adapters."""

from __future__ import annotations

from time import time
from typing import Any, TypeVar

from jeton.model import Record, Refusal, RefusalCode, Refused, Seconds, Superseded, ms

T = TypeVar("T")

LIFETIME_MAX = 400 * 86_400
"""The longest lifetime that the cluster accepts, in seconds."""


def accepted(result: T | Refusal | Superseded) -> T | None:
    """Returns a successful result, or None if the adapter should respond with `invalid_grant`.

    Raises `Refused` if a cluster limit was reached. `invalid_grant` would make the user sign in
    again, which would not help in that case.
    """
    if isinstance(result, Refusal) and result.code is RefusalCode.LIMIT_REACHED:
        raise Refused(result)
    return None if isinstance(result, (Refusal, Superseded)) else result


def is_replayed(code: Record, grace: float) -> bool:
    """Returns whether an authorization code was consumed at least `grace` seconds ago.

    Such a late second use counts as a replay attack instead of a client's retry.
    """
    return code.consumed_at is not None and time() - code.consumed_at.timestamp() >= grace


def clamp_lifetime(duration: Seconds) -> float:
    """Returns a duration in seconds, capped at the longest lifetime that the cluster accepts."""
    return min(ms(duration) / 1000, LIFETIME_MAX)


def family_lifetimes(lifetime: Seconds | None, idle: Seconds | None) -> dict[str, Any]:
    """Returns lifetime arguments for `create_family`. None selects the tenant's maximum."""
    is_longest = lifetime is None or clamp_lifetime(lifetime) == LIFETIME_MAX
    return {"lifetime": None if is_longest else lifetime, "idle": idle and clamp_lifetime(idle)}
