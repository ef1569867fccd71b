"""The members and the leader that nodes report, and which of them a client may call.

A failure names the leader, and an attacker might forge one. So a hint alone opens no connection:
its address must be configured, or be a member's in the status of a connected node.
"""

from __future__ import annotations

from collections.abc import Iterable

from jeton._transport.settings import ENDPOINTS_MAX, Address, Settings

UNREACHABLE_FOR = 5.0
"""How long an address that didn't answer is skipped."""
_ASK_EVERY = 1.0
"""How often a status is requested because of an unconfirmed address."""


class Hints:
    """The addresses that one client may call, and those that have just failed to answer."""

    def __init__(self, settings: Settings) -> None:
        self._configured = settings.addresses
        self._learns = settings.members
        self._members: list[Address] = []
        self._asked = float("-inf")
        self._unreachable: dict[Address, float] = {}

    def knows(self, address: Address) -> bool:
        """Whether it was given to the client, or is a member's by the newest status."""
        return address in self._configured or address in self._members

    @property
    def addresses(self) -> list[Address]:
        """The configured nodes, and then the other members."""
        return list(dict.fromkeys([*self._configured, *self._members]))

    def may_call(self, address: Address, now: float) -> bool:
        """Whether it is known, and has not just failed to answer."""
        return self.knows(address) and now >= self._unreachable.get(address, now)

    def should_confirm(self, address: Address, now: float) -> bool:
        """Whether to look for an unknown address in a status. Only now and then: that is a call."""
        if self.knows(address) or not self._learns or now - self._asked < _ASK_EVERY:
            return False
        self._asked = now
        return True

    def name_members(self, addresses: Iterable[Address]) -> None:
        """Keeps where the members are, in place of what was known of them."""
        self._members = list(addresses)[:ENDPOINTS_MAX] if self._learns else []

    def unreachable(self, address: Address, now: float) -> None:
        """That address doesn't answer."""
        self._unreachable = {it: until for it, until in self._unreachable.items() if now < until}
        self._unreachable[address] = now + UNREACHABLE_FOR
