"""What the framework adapters share: refusal handling, client addresses and lifetime limits."""

from __future__ import annotations

from collections.abc import Callable
from ipaddress import IPv6Address, ip_address
from time import time
from typing import Any, TypeVar

from jeton.errors import mistyped
from jeton.model import Origin, Record, Refusal, RefusalCode, Refused, Seconds, Superseded, ms

T = TypeVar("T")

LIFETIME_MAX = 400 * 86_400
"""The longest lifetime that the cluster accepts, in seconds."""
_DEVICE_BYTES_MAX = 256

OriginOption = bool | Callable[[Any], Origin | None]
"""The type of an adapter's option `origin`, which says where a request came from.

If the option is True, the adapter stores the client's IP address. If it is False, the adapter
stores nothing. If it is a function, the adapter passes it the request, and stores the `Origin` that
it returns.
"""


def origin_of(option: OriginOption, request: Any) -> Origin:
    """Returns the IP address and device of a web request. An invalid value is left empty."""
    if not option or request is None:
        return Origin()
    origin = option(request) if callable(option) else Origin(ip=_client_address(request))
    if origin is None:
        return Origin()
    if not isinstance(origin, Origin):
        raise mistyped("origin", origin, "a function that returns a jeton.Origin")
    return Origin(ip=_usable_address(origin.ip), device=_usable_device(origin.device))


def _client_address(request: Any) -> str:
    """Returns the client's address as Django, Flask or Starlette reports it."""
    if hasattr(request, "META"):
        return str(request.META.get("REMOTE_ADDR", ""))
    if hasattr(request, "remote_addr"):
        return request.remote_addr or ""
    return request.client.host if request.client else ""


def _usable_address(ip: object) -> str:
    try:
        address = ip_address(str(ip).partition("%")[0])
    except ValueError:
        return ""
    if isinstance(address, IPv6Address) and address.ipv4_mapped:
        return str(address.ipv4_mapped)
    return str(address)


def _usable_device(device: object) -> str:
    if not isinstance(device, str) or not device.isprintable():
        return ""
    return device if len(device.encode()) <= _DEVICE_BYTES_MAX else ""


def accepted(result: T | Refusal | Superseded) -> T | None:
    """Returns a successful result, or None if the adapter should respond with `invalid_grant`.

    If a cluster limit was reached, raises `Refused` instead. The response `invalid_grant` would
    make the user sign in again, and a new login doesn't help against a limit.
    """
    if isinstance(result, Refusal) and result.code is RefusalCode.LIMIT_REACHED:
        raise Refused(result)
    return None if isinstance(result, (Refusal, Superseded)) else result


def is_replayed(code: Record, grace: float) -> bool:
    """Returns whether an authorization code was consumed at least `grace` seconds ago.

    A second use of the code within `grace` counts as the client's retry. A later use counts as a
    replay attack.
    """
    return code.consumed_at is not None and time() - code.consumed_at.timestamp() >= grace


def clamp_lifetime(duration: Seconds) -> float:
    """Returns a duration in seconds, capped at the longest lifetime that the cluster accepts."""
    return min(ms(duration) / 1000, LIFETIME_MAX)


def family_lifetimes(lifetime: Seconds | None, idle: Seconds | None) -> dict[str, Any]:
    """Returns the arguments `lifetime` and `idle` for `create_family`.

    A `lifetime` of None selects the tenant's maximum lifetime.
    """
    is_longest = lifetime is None or clamp_lifetime(lifetime) == LIFETIME_MAX
    return {"lifetime": None if is_longest else lifetime, "idle": idle and clamp_lifetime(idle)}
