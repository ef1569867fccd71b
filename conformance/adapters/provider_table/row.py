"""Runs one row of the table with one provider."""

import asyncio
import itertools
import json
import os
import subprocess
from collections import Counter

from runner.stories import Json

from . import oauth
from .deployment import Deployment
from .oauth import Failed, Response

DEFAULT_OUTCOMES = {
    "log_in": "tokens",
    "exchange": "tokens",
    "refresh": "tokens",
    "me": "active",
    "revoke": "ok",
}
COMMANDS = {"log_out": "revoke", "suspend": "suspend", "resume": "resume"}
LOCAL_READ_ATTEMPTS = 20


def jeton(node: str, *arguments: str) -> None:
    """Runs a `jeton` command against the node."""
    command = [os.environ["JETON"], *arguments, "--endpoint", node]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def _count_local_reads(node: str) -> float:
    lines = oauth.send(f"http://{node}/metrics", {}).text.splitlines()
    counter = 'jeton_checks_total{answered="locally"}'
    return sum(float(line.split()[-1]) for line in lines if line.startswith(counter))


class Row:
    """The state of a running row.

    A provider's rows run one at a time, and yield only while they wait. A row therefore never
    delays another row beyond a grace period, or disconnects the cluster during its steps.
    """

    def __init__(self, deployment: Deployment, clients: dict[str, str], turn: asyncio.Lock) -> None:
        self._deployment, self._clients, self._turn = deployment, clients, turn
        self._paths: dict[str, str] = deployment.settings["paths"]
        self._replicas = itertools.cycle(deployment.replicas)
        self._code, self._user = "", ""
        self._logins: dict[str, Json] = {}

    async def run(self, steps: list[Json]) -> None:
        async with self._turn:
            for step in steps:
                await self._step(step)

    async def _step(self, step: Json) -> None:
        step = step | step.get("differs", {}).get(self._deployment.name, {})
        match step["do"]:
            case "wait_for_grace":
                self._turn.release()
                await asyncio.sleep(self._deployment.grace_s + 1)
                await self._turn.acquire()
            case "without_cluster":
                await self._without_cluster(step["steps"])
            case "locally":
                await self._locally(step["step"])
            case verb if verb in COMMANDS:
                subject = ("--tenant", self._deployment.name, "--subject", step["user"])
                await asyncio.to_thread(jeton, self._deployment.node, COMMANDS[verb], *subject)
            case "authorize":
                await self._authorize(step)
            case _:
                await self._run_request(step)

    async def _without_cluster(self, steps: list[Json]) -> None:
        self._deployment.proxy.switch("cut")
        results = await asyncio.gather(*map(self._step, steps), return_exceptions=True)
        self._deployment.proxy.switch("pass")
        if failures := [str(it) for it in results if it is not None]:
            raise Failed("\n".join(failures))

    async def _locally(self, step: Json) -> None:
        before = await asyncio.to_thread(_count_local_reads, self._deployment.node)
        # Retry, because a busy node occasionally needs a quorum round trip.
        for _ in range(LOCAL_READ_ATTEMPTS):
            await self._step(step)
            if await asyncio.to_thread(_count_local_reads, self._deployment.node) > before:
                return
        raise Failed(f"{json.dumps(step)}: the node has answered nothing locally")

    async def _authorize(self, step: Json) -> None:
        url = self._deployment.replicas[0] + self._paths["authorize"]
        parameters = self._deployment.settings["asks"] | {"client_id": self._clients["own"]}
        self._user = step.get("user", "alice")
        self._code = await asyncio.to_thread(oauth.authorize, url, parameters, self._user)

    async def _run_request(self, step: Json) -> None:
        if step["do"] == "log_in":
            await self._authorize(step)
        is_misspelt = step.get("at") == "misspelt"
        replicas = itertools.repeat(self._deployment.misspelt) if is_misspelt else self._replicas
        targets = itertools.islice(replicas, step.get("times", 1))
        responses = await asyncio.gather(
            *(asyncio.to_thread(self._send, step, it) for it in targets)
        )
        if problem := self._problem(step, responses):
            shown = {name: value for name, value in step.items() if name != "differs"}
            raise Failed(f"{json.dumps(shown)}: {problem}")
        if "as" in step:
            user = self._logins[step["of"]]["user"] if "of" in step else self._user
            self._logins[step["as"]] = responses[-1].body | {"user": user}

    def _send(self, step: Json, replica: str) -> Response:
        if step["do"] == "me":
            bearer = f"Bearer {self._logins[step['of']]['access_token']}"
            headers = {"authorization": bearer, "accept": "application/json"}
            return oauth.send(replica + self._paths["me"], headers)
        if step["do"] == "refresh":
            token = self._logins[step["of"]]["refresh_token"]
            form = {"grant_type": "refresh_token", "refresh_token": token}
        elif step["do"] == "revoke":
            # The MCP SDK requires this field even from a public client.
            form = {"token": self._logins[step["of"]][step["token"]], "client_secret": ""}
        else:
            form = {"grant_type": "authorization_code", "code": self._code}
            form["redirect_uri"] = oauth.REDIRECT_URI
            if verifier := step.get("verifier", "right"):
                form["code_verifier"] = oauth.VERIFIERS[verifier]
        if client := step.get("client", "own"):
            form["client_id"] = self._clients[client]
            if secret := self._deployment.settings.get("secrets", {}).get(client):
                form["client_secret"] = secret
        path = self._paths["revoke" if step["do"] == "revoke" else "token"]
        return oauth.post(replica + path, form)

    def _problem(self, step: Json, responses: list[Response]) -> str | None:
        """Describes how a step's responses differ from the expectation, or returns None."""
        expected, last = step.get("expect", DEFAULT_OUTCOMES[step["do"]]), responses[-1]
        outcomes = dict(Counter(it.outcome for it in responses))
        is_refused = expected == "refused" and 400 <= last.status < 500
        if not is_refused and outcomes != (expected if "times" in step else {expected: 1}):
            return f"got {outcomes}, the last as {last.status} {last.text[:200]}"
        successors = len({it.body.get("refresh_token") for it in responses})
        if successors != step.get("successors", successors):
            return f"got {successors} different refresh tokens"
        if last.body.get("expires_in", 0) < step.get("expires_in_min", 0):
            return f"the access token expires in {last.body.get('expires_in')} s"
        if expected == "active" and str(last.body["sub"]) != self._logins[step["of"]]["user"]:
            return f"the token belongs to another user: {last.text}"
        return None
