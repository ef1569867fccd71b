"""Which servers a client trusts, and how it authenticates itself.

Files are reread for each connection: renewed ones count from the next one on.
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
    """How a connection is encrypted and authenticated.

    For everything else give an `ssl.SSLContext` instead.
    """

    ca: File | None = None
    """File of the authorities that nodes' certificates are checked against. None: the system's."""
    certificate: File | None = None
    """File of the client's own certificate, with its chain. None: it shows none."""
    key: File | None = None
    """File of that certificate's key, if it isn't in the same one."""
    server_name: str | None = None
    """Name that nodes' certificates must have. None: the host of the address."""
    or_1_2: bool = False
    """Allows TLS 1.2, for servers without a later version."""

    def context(self) -> ssl.SSLContext:
        """The same for Python's `ssl`.

        Raises `ValueError` that names the file that is wrong.
        """
        if self.key is not None and self.certificate is None:
            raise ValueError("has a key and no certificate: name both")
        for file in self._files():
            _read(file)
        try:
            context = ssl.create_default_context(cafile=self.ca)
        except ssl.SSLError as error:
            words = f"{self.ca}: contains no certificate in PEM ({error.reason})"
            raise ValueError(words) from None
        context.minimum_version = ssl.TLSVersion.TLSv1_2 if self.or_1_2 else ssl.TLSVersion.TLSv1_3
        context.set_alpn_protocols(["h2"])
        if self.certificate is not None:
            try:
                context.load_cert_chain(self.certificate, self.key, _no_passphrase)
            except ssl.SSLError as error:
                files = f"{self.certificate}, {self.key or 'key in it'}"
                words = f"{files}: are no certificate and its key in PEM ({error.reason})"
                raise ValueError(words) from None
        return context

    def _files(self) -> list[File]:
        return [file for file in (self.ca, self.certificate, self.key) if file is not None]

    def _digest(self) -> bytes:
        """Of what the files hold now."""
        return b"".join(hashlib.sha256(_read(file)).digest() for file in self._files())


def _no_passphrase() -> NoReturn:
    # Else OpenSSL asks for it at the terminal.
    raise ValueError("the key is under a passphrase: give an ssl.SSLContext that has loaded it")


def _read(file: File) -> bytes:
    try:
        return Path(file).read_bytes()
    except OSError as error:
        raise ValueError(f"{os.fspath(file)}: {error.strerror}") from None


class Shown(NamedTuple):
    """What one connection is encrypted with, and what its calls show."""

    context: ssl.SSLContext | None
    server_name: str
    """What the node's certificate must have."""
    authorization: bytes | None


class Encryption:
    """What the next connection is encrypted with."""

    def __init__(self, tls: Tls | ssl.SSLContext) -> None:
        """Raises `ValueError` with what is wrong with the files."""
        self._tls = tls if isinstance(tls, Tls) else None
        self.server_name = self._tls.server_name if self._tls else None
        if isinstance(tls, ssl.SSLContext):
            tls.set_alpn_protocols(["h2"])
            self._made = b"", tls
        elif isinstance(tls, Tls):
            self._made = tls._digest(), tls.context()
        else:
            raise ValueError("must be True, a jeton.Tls or an ssl.SSLContext")

    def context(self) -> ssl.SSLContext:
        """As the files are now. Raises `ValueError`."""
        if self._tls is not None:
            digest = self._tls._digest()
            if digest != self._made[0]:
                self._made = digest, self._tls.context()
        return self._made[1]


class ApiKey:
    """The key that a client shows. It doesn't print itself."""

    __slots__ = ("_file", "_text")

    def __init__(self, text: str | None, file: File | None) -> None:
        """Raises `ValueError` if there is none that a header can hold."""
        self._text = _as_pasted(text) if isinstance(text, str) else None
        self._file = file
        self.header()

    def __repr__(self) -> str:
        return "ApiKey(…)"

    def header(self) -> bytes:
        """What shows it. Raises `ValueError`."""
        text = self._text
        if self._file is not None:
            try:
                text = _as_pasted(_read(self._file).decode())
            except UnicodeDecodeError:
                text = ""
        if not text or len(text) > _KEY_CHARS_MAX or not all("!" <= it <= "~" for it in text):
            where = "" if self._file is None else f"{os.fspath(self._file)}: "
            raise ValueError(f"{where}has letters that no header can hold, or none")
        return b"Bearer " + text.encode()


def _as_pasted(text: str) -> str:
    """A key as files, variables and headers hold it."""
    text = text.removeprefix("\ufeff").strip().strip("\"'`")
    return text[7:].strip() if text[:7].lower() == "bearer " else text


def is_near(host: str) -> bool:
    """Whether nothing leaves this machine on the way there."""
    try:
        address = ip_address(host)
    except ValueError:
        return host.lower() == "localhost"
    mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
    return (mapped or address).is_loopback
