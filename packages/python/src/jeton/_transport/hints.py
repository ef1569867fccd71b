"""Tracks the node addresses that the client may connect to.

A node can redirect the client to the leader's address, but such a hint could be forged. So the
client follows a hint only to a configured address, or to an address in the member list of a
connected node.
"""

from __future__ import annotations

from collections.abc import Iterable

from jeton._transport.settings import ENDPOINTS_MAX, Address, Settings

UNREACHABLE_BACKOFF = 5.0
"""Seconds for which an unreachable address is skipped."""
_STATUS_REQUEST_INTERVAL = 1.0
"""Minimum seconds between two fetches of the member list to verify an unknown address."""


class Hints:
    """The known node addresses, and their recent connection failures."""

    def __init__(self, settings: Settings) -> None:
        self._configured = settings.addresses
        self._discovers_members = settings.members
        self._members: list[Address] = []
        self._status_requested_at = float("-inf")
        self._unreachable: dict[Address, float] = {}

    def knows(self, address: Address) -> bool:
        """Returns whether the address is configured, or is in the latest list of members."""
        return address in self._configured or address in self._members

    @property
    def addresses(self) -> list[Address]:
        """The configured addresses, followed by the addresses of the other cluster members."""
        return list(dict.fromkeys([*self._configured, *self._members]))

    def may_call(self, address: Address, now: float) -> bool:
        """Returns whether the address is known and has not failed recently."""
        return self.knows(address) and now >= self._unreachable.get(address, now)

    def should_confirm(self, address: Address, now: float) -> bool:
        """Returns whether to fetch the member list to check that `address` is a member.

        Returns True only for an unknown address, and at most once a second.
        """
        if (
            self.knows(address)
            or not self._discovers_members
            or now - self._status_requested_at < _STATUS_REQUEST_INTERVAL
        ):
            return False
        self._status_requested_at = now
        return True

    def set_members(self, addresses: Iterable[Address]) -> None:
        """Replaces the list of member addresses."""
        self._members = list(addresses)[:ENDPOINTS_MAX] if self._discovers_members else []

    def unreachable(self, address: Address, now: float) -> None:
        """Marks an address as temporarily unreachable."""
        self._unreachable = {
            candidate: until for candidate, until in self._unreachable.items() if now < until
        }
        self._unreachable[address] = now + UNREACHABLE_BACKOFF
