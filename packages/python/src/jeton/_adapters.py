"""The rules that adapters share: whose fault a refusal is, and how long anything can last."""

from __future__ import annotations

from time import time
from typing import Any, TypeVar

from jeton.model import Record, Refusal, RefusalCode, Refused, Seconds, Superseded, ms

T = TypeVar("T")

LIFETIME_MAX = 400 * 86_400
"""The longest lifetime that the cluster accepts, in seconds."""


def accepted(answer: T | Refusal | Superseded) -> T | None:
    """The answer of a strict tenant. None: `invalid_grant`, the user has to sign in again.

    Raises `Refused` for a limit of the cluster, which signing in again doesn't cure.
    """
    if isinstance(answer, Refusal) and answer.code is RefusalCode.LIMIT_REACHED:
        raise Refused(answer)
    return None if isinstance(answer, (Refusal, Superseded)) else answer


def is_replayed(code: Record, grace: float) -> bool:
    """Whether a code was exchanged so long ago that this is no client that asks twice."""
    return code.consumed_at is not None and time() - code.consumed_at.timestamp() >= grace


def shortened(duration: Seconds) -> float:
    """Applications may be set to more than the cluster accepts: ten years, for example."""
    return min(ms(duration) / 1000, LIFETIME_MAX)


def family_lifetimes(lifetime: Seconds | None, idle: Seconds | None) -> dict[str, Any]:
    """The arguments of `create_family`. Without a lifetime, a family has the tenant's longest."""
    is_longest = lifetime is None or shortened(lifetime) == LIFETIME_MAX
    return {"lifetime": None if is_longest else lifetime, "idle": idle and shortened(idle)}
