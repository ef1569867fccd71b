"""A mock authorization server that signs tokens and publishes its keys."""

import asyncio
import contextlib
import json
from typing import Any, Self

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from jwt.utils import base64url_encode

from runner.stories import Json


class Issuer:
    """The mock issuer. The field `issuer` in guards.md describes its modes."""

    def __init__(self) -> None:
        self.keys_url = ""
        self.mode = "publishes"
        self._keys: dict[str, Any] = {
            "rsa": rsa.generate_private_key(65537, 2048),
            **{name: ec.generate_private_key(ec.SECP256R1()) for name in ("p256", "second")},
            **{name: ec.generate_private_key(ec.SECP256R1()) for name in ("sealing", "stranger")},
            "p384": ec.generate_private_key(ec.SECP384R1()),
            "p521": ec.generate_private_key(ec.SECP521R1()),
            "ed25519": ed25519.Ed25519PrivateKey.generate(),
        }
        self.published = [
            self._public("rsa", "RS256"),
            self._public("p256", "ES256", alg="ES256", use="sig"),
            self._public("second", "ES256"),
            self._public("sealing", "ES256", use="enc"),
            self._public("p384", "ES384"),
            self._public("p521", "ES512"),
            self._public("ed25519", "EdDSA"),
            self._public("rsa", "RS256", alg="RS256", kid="rs256-only"),
        ]
        self._keys |= {"public": json.dumps(self.published[0]).encode(), "none": None}

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.keys_url = f"http://127.0.0.1:{self._server.sockets[0].getsockname()[1]}/jwks"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()

    def sign(self, header: Json, claims: Json, key: str) -> str:
        """Signs any header and claims, including values that `jwt.encode` rejects."""
        signed = b".".join(base64url_encode(json.dumps(it).encode()) for it in (header, claims))
        signature = jwt.get_algorithm_by_name(header["alg"]).sign(signed, self._keys[key])
        return (signed + b"." + base64url_encode(signature)).decode()

    def _public(self, name: str, algorithm: str, **members: str) -> Json:
        key = jwt.get_algorithm_by_name(algorithm).to_jwk(self._keys[name].public_key(), True)
        return {**key, "kid": name, **members}

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, EOFError):
            request = await reader.readuntil(b"\r\n\r\n")
            status, content = {
                "publishes": (200, {"keys": self.published}),
                "fails": (500, {}),
                "sends_nonsense": (200, {"error": "busy"}),
            }[self.mode]
            # Reject urllib's default user agent, as the firewalls of some real issuers do.
            if b"Python-urllib" in request:
                status, content = 403, {}
            body = json.dumps(content)
            fields = f"content-type: application/json\r\ncontent-length: {len(body)}"
            head = f"HTTP/1.1 {status} -\r\n{fields}\r\nconnection: close\r\n\r\n"
            writer.write((head + body).encode())
        writer.close()
