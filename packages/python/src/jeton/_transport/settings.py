"""How a client is set up: where the nodes are, how it gets there, how long it waits."""

from __future__ import annotations

import ssl
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from jeton._transport.failure import NotSent
from jeton._transport.identity import ApiKey, Encryption, File, Shown, Tls, is_near
from jeton.errors import InvalidRequest, Violation
from jeton.model import Seconds, listed

ENDPOINTS_MAX = 64
"""Most endpoints that a client is given, and most members that it learns."""
PORT = 7401


@dataclass(frozen=True, slots=True)
class Address:
    """Where a node is."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> Address:
        """`host`, `host:port`, `[v6]:port`.

        Raises `ValueError` with the reason.
        """
        host, port = text, ""
        if text.startswith("["):
            host, bracket, port = text[1:].partition("]")
            if not bracket or (port and not port.startswith(":")):
                raise ValueError("is no address: write [host]:port")
            port = port[1:]
        elif text.count(":") > 1:
            raise ValueError("is an IPv6 address without brackets: write [address]:port")
        elif ":" in text:
            host, _, port = text.partition(":")
            if not port:
                raise ValueError("has no port behind its colon")
        number = int(port) if port.isascii() and port.isdigit() else PORT
        if port and (not port.isascii() or not port.isdigit() or not 0 < number < 65536):
            raise ValueError("has no good port: write host:port")
        if not host or any(letter in host for letter in "/?#@ \t\r\n"):
            raise ValueError("is no address: write host:port")
        return cls(host, number)

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(slots=True)
class Settings:
    """See `jeton.Client`, which takes the same."""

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
    """The id that a configured endpoint reported last. Nodes at learned addresses must have it."""

    def shown(self, address: Address) -> Shown:
        """What a connection to this address is made with now.

        Raises `NotSent` if a file can't be read any more, or a key would travel in clear.
        """
        if self.api_key is not None and self.encryption is None and not is_near(address.host):
            raise NotSent("the API key would be sent unencrypted: set TLS, too")
        try:
            return Shown(
                None if self.encryption is None else self.encryption.context(),
                (self.encryption and self.encryption.server_name) or address.host,
                None if self.api_key is None else self.api_key.header(),
            )
        except ValueError as error:
            raise NotSent(str(error)) from None

    @classmethod
    def of(
        cls,
        endpoints: str | Iterable[str],
        tls: bool | Tls | ssl.SSLContext | None,
        api_key: str | None,
        api_key_file: File | None,
        **durations: Seconds,
    ) -> Settings:
        """All that is given, checked.

        Raises `InvalidRequest` that names everything that is wrong.
        """
        wrong: list[Violation] = []
        named = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        texts = [it.strip() if isinstance(it, str) else "" for it in listed(named, "endpoints")]
        if not 0 < len(texts) <= ENDPOINTS_MAX:
            wrong.append(Violation("endpoints", f"has {len(texts)}: give 1 to {ENDPOINTS_MAX}"))
        addresses = []
        encrypted = tls not in (False, None) or any(it.startswith("https://") for it in texts)
        for place, text in enumerate(texts):
            scheme, separator, bare = text.partition("://")
            if not separator:
                scheme, bare = "https" if encrypted else "http", scheme
            try:
                if scheme not in ("http", "https"):
                    raise ValueError("has another scheme than http and https")
                if scheme == "http" and encrypted:
                    raise ValueError("says http, and the settings ask for TLS")
                addresses.append(Address.parse(bare.removesuffix("/")))
            except ValueError as error:
                wrong.append(Violation(f"endpoints[{place}]", str(error)))
        key = None
        if api_key is not None and api_key_file is not None:
            wrong.append(Violation("api_key", "is given together with api_key_file: choose one"))
        elif api_key is not None or api_key_file is not None:
            name = "api_key" if api_key_file is None else "api_key_file"
            try:
                key = ApiKey(api_key, api_key_file)
            except ValueError as error:
                wrong.append(Violation(name, str(error)))
            if not encrypted and not all(is_near(it.host) for it in addresses):
                wrong.append(Violation(name, "would travel in clear: it needs TLS"))
        encryption = None
        if encrypted:
            try:
                encryption = Encryption(Tls() if tls is None or isinstance(tls, bool) else tls)
            except ValueError as error:
                wrong.append(Violation("tls", str(error)))
        seconds: dict[str, Any] = {}
        for name, given in durations.items():
            seconds[name] = it = given.total_seconds() if isinstance(given, timedelta) else given
            if not isinstance(it, int | float) or not 0.001 <= it <= 600:
                wrong.append(Violation(name, f"is {it!r} s: give 0.001 to 600"))
        if wrong:
            raise InvalidRequest(wrong)
        return cls(addresses, encryption, key, **seconds)
