"""TLS settings and API keys.

Files are reread for each connection, so renewed credentials need no restart.
"""

from __future__ import annotations

import hashlib
import os
import ssl
from dataclasses import dataclass
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import NamedTuple, NoReturn

_KEY_CHARS_MAX = 4096
File = str | os.PathLike[str]


@dataclass(frozen=True, slots=True)
class Tls:
    """TLS settings for connections to the cluster.

    For other options, pass an `ssl.SSLContext` to the client instead.
    """

    ca: File | None = None
    """The CA file that verifies node certificates. Default: the system's CAs."""
    certificate: File | None = None
    """The file with the client certificate and its chain. Default: no client certificate."""
    key: File | None = None
    """The private key file, unless the certificate file contains the key."""
    server_name: str | None = None
    """The expected name in node certificates. Default: the host being connected to."""
    or_1_2: bool = False
    """Whether to allow TLS 1.2, for servers that support no later version."""

    def context(self) -> ssl.SSLContext:
        """Returns an `ssl.SSLContext` with these settings.

        Raises `ValueError`, naming the file, if a file is unreadable or invalid.
        """
        if self.key is not None and self.certificate is None:
            raise ValueError("has a key and no certificate: name both")
        for file in self._files():
            _read(file)

        try:
            context = ssl.create_default_context(cafile=self.ca)
        except ssl.SSLError as error:
            message = f"{self.ca}: contains no certificate in PEM ({error.reason})"
            raise ValueError(message) from None

        context.minimum_version = ssl.TLSVersion.TLSv1_2 if self.or_1_2 else ssl.TLSVersion.TLSv1_3
        context.set_alpn_protocols(["h2"])
        if self.certificate is not None:
            try:
                context.load_cert_chain(self.certificate, self.key, _no_passphrase)
            except ssl.SSLError as error:
                files = f"{self.certificate}, {self.key or 'key in it'}"
                message = f"{files}: are not a certificate and its key in PEM ({error.reason})"
                raise ValueError(message) from None
        return context

    def _files(self) -> list[File]:
        return [file for file in (self.ca, self.certificate, self.key) if file is not None]

    def _digest(self) -> bytes:
        """Hashes the current contents of the files, to detect renewals."""
        return b"".join(hashlib.sha256(_read(file)).digest() for file in self._files())


def _no_passphrase() -> NoReturn:
    # OpenSSL calls this function if the private key is encrypted. Without it, OpenSSL would prompt
    # for the passphrase on the terminal.
    raise ValueError(
        "the key is protected by a passphrase: pass an ssl.SSLContext that has loaded it"
    )


def _read(file: File) -> bytes:
    try:
        return Path(file).read_bytes()
    except OSError as error:
        raise ValueError(f"{os.fspath(file)}: {error.strerror}") from None


class Credentials(NamedTuple):
    """The TLS context and authorization header of one connection."""

    context: ssl.SSLContext | None
    server_name: str
    """The expected name in the node's certificate."""
    authorization: bytes | None


class Encryption:
    """Caches a TLS context, and rebuilds it when its files change."""

    def __init__(self, tls: Tls | ssl.SSLContext) -> None:
        """Loads the TLS files. Raises `ValueError` if they are invalid."""
        self._tls = tls if isinstance(tls, Tls) else None
        self.server_name = self._tls.server_name if self._tls else None
        if isinstance(tls, ssl.SSLContext):
            tls.set_alpn_protocols(["h2"])
            self._cached = b"", tls
        elif isinstance(tls, Tls):
            self._cached = tls._digest(), tls.context()
        else:
            raise ValueError("must be True, a jeton.Tls or an ssl.SSLContext")

    def context(self) -> ssl.SSLContext:
        """Returns a context for the current files. Raises `ValueError` if they are invalid."""
        if self._tls is not None:
            digest = self._tls._digest()
            if digest != self._cached[0]:
                self._cached = digest, self._tls.context()
        return self._cached[1]


class ApiKey:
    """An API key, redacted when printed."""

    __slots__ = ("_file", "_text")

    def __init__(self, text: str | None, file: File | None) -> None:
        """Raises `ValueError` if the key is empty or not a valid header value."""
        self._text = _normalize_key(text) if isinstance(text, str) else None
        self._file = file
        self.header()

    def __repr__(self) -> str:
        return "ApiKey(…)"

    def header(self) -> bytes:
        """Returns the authorization header's value. Raises `ValueError` for an invalid key."""
        text = self._text
        if self._file is not None:
            try:
                text = _normalize_key(_read(self._file).decode())
            except UnicodeDecodeError:
                text = ""
        if not text or len(text) > _KEY_CHARS_MAX or not all("!" <= char <= "~" for char in text):
            where = "" if self._file is None else f"{os.fspath(self._file)}: "
            raise ValueError(f"{where}is empty, too long or not printable ASCII")
        return b"Bearer " + text.encode()


def _normalize_key(text: str) -> str:
    """Strips a byte order mark, whitespace, quotes and a `Bearer` prefix from a key."""
    text = text.removeprefix("\ufeff").strip().strip("\"'`")
    return text[7:].strip() if text[:7].lower() == "bearer " else text


def is_loopback(host: str) -> bool:
    """Returns whether the host is `localhost` or a loopback address."""
    try:
        address = ip_address(host)
    except ValueError:
        return host.lower() == "localhost"
    mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
    return (mapped or address).is_loopback
