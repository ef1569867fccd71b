"""Tests the node's introspection endpoint as one of the table's guards."""

import asyncio
import base64
import json
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Self

from runner.node import Node
from runner.stories import Json

from .issuer import Issuer
from .server import Guard

NAME = "introspection"
TIMEOUT_S = 60


def node_flag(issuer: Issuer, folder: Path) -> str:
    """Saves the issuer's keys, and returns the flag with which a node trusts them."""
    file = folder / "keys.json"
    file.write_text(json.dumps({"keys": issuer.published}))
    entry = f'tenant = "default", file = {json.dumps(str(file))}, issuer = "https://id.example.com"'
    return f"--set=access_token_keys=[{{ {entry} }}]"


class Introspection(Guard):
    """Introspects tokens at the node, as a resource server with the audience `api`."""

    def __init__(self, port: int, secret: str) -> None:
        super().__init__(NAME, "asking", port)
        self._authorization = f"Basic {base64.b64encode(f'api:{secret}'.encode()).decode()}"

    @classmethod
    async def register(cls, node: Node, folder: Path) -> Self:
        await node.command("oauth-client set api --audience api --access-token-kind at")
        await node.command(f"oauth-client secret add api --to {folder / 'secret'}")
        return cls(int(node.address.rpartition(":")[2]), (folder / "secret").read_text().strip())

    def takes_part(self, scene: Json, row: Json) -> bool:
        """Returns whether the row applies to introspection.

        The node reads its keys from a file, can't be cut off from the cluster, and leaves scope
        checks to its caller.
        """
        return scene.keys() == {"rows"} and "path" not in row and super().takes_part(scene, row)

    async def status(self, path: str, token: str | None) -> int:
        async with self._turn:
            is_active = token is not None and await asyncio.to_thread(self._is_active, token)
        return 200 if is_active else 401

    def _is_active(self, token: str) -> bool:
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.port}/oauth2/introspect",
            urllib.parse.urlencode({"token": token}).encode(),
            {"Authorization": self._authorization},
        )
        with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
            return json.load(response)["active"] is True
