"""Parses and validates the client's endpoints, credentials and timeouts."""

from __future__ import annotations

import ssl
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from jeton._transport.failure import NotSent
from jeton._transport.identity import ApiKey, Credentials, Encryption, File, Tls, is_loopback
from jeton.errors import InvalidRequest, Violation
from jeton.model import Seconds, listed

ENDPOINTS_MAX = 64
"""Maximum number of configured endpoints, and of discovered members."""
PORT = 7401


@dataclass(frozen=True, slots=True)
class Address:
    """The host and port of a node."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> Address:
        """Parses `host`, `host:port` or `[v6]:port`. Raises `ValueError` if malformed."""
        host = text
        port = ""
        if text.startswith("["):
            host, bracket, port = text[1:].partition("]")
            if not bracket or (port and not port.startswith(":")):
                raise ValueError("is not an address: write [host]:port")
            port = port[1:]
        elif text.count(":") > 1:
            raise ValueError("is an IPv6 address without brackets: write [address]:port")
        elif ":" in text:
            host, _, port = text.partition(":")
            if not port:
                raise ValueError("has no port after its colon")

        number = int(port) if port.isascii() and port.isdigit() else PORT
        if port and (not port.isascii() or not port.isdigit() or not 0 < number < 65536):
            raise ValueError("has an invalid port: write host:port")
        if not host or any(letter in host for letter in "/?#@ \t\r\n"):
            raise ValueError("is not an address: write host:port")
        return cls(host, number)

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(slots=True)
class Settings:
    """The validated options of `jeton.Client`."""

    addresses: list[Address]
    encryption: Encryption | None = field(repr=False)
    api_key: ApiKey | None
    timeout: float
    connect_timeout: float
    attempt_timeout: float
    keep_alive: float
    members: bool = True
    prefer_leader: bool | None = None
    cluster: bytes = b""
    """The cluster ID that a configured endpoint last reported.

    A node that the client has discovered from the member list must have the same cluster ID.
    """

    def credentials(self, address: Address) -> Credentials:
        """Returns the current credentials for a connection to `address`.

        Raises `NotSent` if a file is unreadable, or the API key would be sent unencrypted.
        """
        if self.api_key is not None and self.encryption is None and not is_loopback(address.host):
            raise NotSent("the API key would be sent unencrypted: set TLS, too")
        try:
            return Credentials(
                None if self.encryption is None else self.encryption.context(),
                (self.encryption and self.encryption.server_name) or address.host,
                None if self.api_key is None else self.api_key.header(),
            )
        except ValueError as error:
            raise NotSent(str(error)) from None

    @classmethod
    def from_options(
        cls,
        endpoints: str | Iterable[str],
        tls: bool | Tls | ssl.SSLContext | None,
        api_key: str | None,
        api_key_file: File | None,
        **durations: Seconds,
    ) -> Settings:
        """Validates the options. Raises `InvalidRequest`, listing every invalid option."""
        violations: list[Violation] = []
        named = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        texts = [
            endpoint.strip() if isinstance(endpoint, str) else ""
            for endpoint in listed(named, "endpoints")
        ]
        if not 0 < len(texts) <= ENDPOINTS_MAX:
            violations.append(
                Violation("endpoints", f"has {len(texts)}: give 1 to {ENDPOINTS_MAX}")
            )

        addresses = []
        encrypted = tls not in (False, None) or any(
            endpoint.startswith("https://") for endpoint in texts
        )
        for index, text in enumerate(texts):
            scheme, separator, bare = text.partition("://")
            if not separator:
                scheme, bare = "https" if encrypted else "http", scheme
            try:
                if scheme not in ("http", "https"):
                    raise ValueError("has another scheme than http and https")
                if scheme == "http" and encrypted:
                    raise ValueError("uses http, but TLS is enabled")
                addresses.append(Address.parse(bare.removesuffix("/")))
            except ValueError as error:
                violations.append(Violation(f"endpoints[{index}]", str(error)))

        key = None
        if api_key is not None and api_key_file is not None:
            violations.append(
                Violation("api_key", "is given together with api_key_file: choose one")
            )
        elif api_key is not None or api_key_file is not None:
            name = "api_key" if api_key_file is None else "api_key_file"
            try:
                key = ApiKey(api_key, api_key_file)
            except ValueError as error:
                violations.append(Violation(name, str(error)))
            if not encrypted and not all(is_loopback(candidate.host) for candidate in addresses):
                violations.append(Violation(name, "would be sent unencrypted: enable TLS"))

        encryption = None
        if encrypted:
            try:
                encryption = Encryption(Tls() if tls is None or isinstance(tls, bool) else tls)
            except ValueError as error:
                violations.append(Violation("tls", str(error)))

        seconds: dict[str, Any] = {}
        for name, given in durations.items():
            seconds[name] = duration = (
                given.total_seconds() if isinstance(given, timedelta) else given
            )
            if not isinstance(duration, int | float) or not 0.001 <= duration <= 600:
                violations.append(Violation(name, f"is {duration!r} s: give 0.001 to 600"))

        if violations:
            raise InvalidRequest(violations)
        return cls(addresses, encryption, key, **seconds)
