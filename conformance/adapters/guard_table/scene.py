"""Runs one scene of the table. Its rows share an issuer and a cluster."""

import asyncio
import json
import re
import secrets
import time
from dataclasses import dataclass
from string import Template

from runner.node import Node
from runner.stories import DEFAULTS, Json, filled

from .issuer import Issuer
from .server import Guard

# How long a revocation may take to arrive, and a guard to recover, on a busy machine.
CONVERGENCE_TIMEOUT_S = 15
HEADER = {"alg": "ES256", "kid": "p256", "typ": "JWT"}
LOG_IN = (
    "session create $session --subject $subject",
    "token create --subject $subject --client $client --device $device --session $session",
)


@dataclass(frozen=True)
class Row:
    """A row of the table, with the token and the command for its own login."""

    name: str
    fields: Json
    token: str | None
    command: str | None


class Scene:
    """See guards.md for the fields of scenes and rows."""

    def __init__(
        self, scene: Json, claims: Json, node: Node, issuer: Issuer, guards: list[Guard]
    ) -> None:
        self._scene, self._claims, self._node, self._issuer = scene, claims, node, issuer
        self._guards = guards

    async def run(self) -> list[str]:
        """Returns a line for each wrong response."""
        self._issuer.mode = self._scene.get("issuer", "publishes")
        login = await self._node.command("token create --subject anybody --client any")
        preparing = (self._prepare(name, it, login) for name, it in self._scene["rows"].items())
        rows = await asyncio.gather(*preparing)
        self._node.proxy.switch(mode := self._scene.get("proxy", "pass"))
        if mode != "pass":
            # Wait out the staleness bound, within which a view may still decide locally.
            await asyncio.sleep(DEFAULTS["view_staleness_ms"] / 1000 + 0.2)
        failures = await self._check(rows, "status")
        # To prove that a token survived its command, the guards must have received a later
        # revocation.
        spared = [it for it in rows if it.fields.get("then") == 200]
        others = [it for it in rows if it not in spared]
        for part in (spared, others):
            await asyncio.gather(*(self._node.command(it.command) for it in part if it.command))
        return failures + await self._check(others, "then") + await self._check(spared, "then")

    async def _prepare(self, name: str, fields: Json, login: Json) -> Row:
        """Signs a new user's token. Most rows only need the position of a recent `login`."""
        number = secrets.randbelow(10**12)
        known: Json = {it: f"{it}-{number}" for it in ("subject", "client", "device", "jti")}
        known |= {"session": f"session-{number}", "number": number, "now": int(time.time())}
        if re.search(r"\$(session|family|refresh_token)", json.dumps(fields)):
            for words in LOG_IN:
                login = await self._node.command(Template(words).substitute(known))
        known |= {"family": login["family"], "refresh_token": login["token"]}
        known |= {"position": str(login["position"]), "position_number": int(login["position"])}
        known |= {"family_in_capitals": login["family"].upper()}
        header = _present(HEADER | fields.get("header", {}))
        claims = _present(filled(self._claims | fields.get("claims", {}), known))
        token = self._issuer.sign(header, claims, fields.get("key") or header["kid"])
        command = Template(fields["command"]).substitute(known) if "command" in fields else None
        return Row(name, fields, fields.get("token", token), command)

    async def _check(self, rows: list[Row], field: str) -> list[str]:
        deadline = time.monotonic() + CONVERGENCE_TIMEOUT_S

        async def present(row: Row, guard: Guard) -> str | None:
            expected, path = row.fields[field], row.fields.get("path", "/")
            # A busy guard may return 503, and a revocation takes a moment to reach a view.
            meanwhile = (200, 503) if (field, expected) == ("then", 401) else (503,)
            while (status := await guard.status(path, row.token)) != expected:
                if status not in meanwhile or time.monotonic() > deadline:
                    where = f"{guard.framework} ({guard.setup})"
                    return (
                        f"{row.name}: `{field}` is {expected}, but {where} responds with {status}"
                    )
                await asyncio.sleep(0.1)
            return None

        results = await asyncio.gather(
            *(
                present(row, guard)
                for row in rows
                for guard in self._guards
                if field in row.fields and guard.takes_part(self._scene, row.fields)
            )
        )
        return [it for it in results if it]


def _present(members: Json) -> Json:
    return {name: it for name, it in members.items() if it != "absent"}
