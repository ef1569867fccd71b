"""Runs one story, with its own tenant and proxies."""

import asyncio
import base64
import itertools
import json
import os
import signal
import time
from collections import Counter
from contextlib import AsyncExitStack
from tempfile import TemporaryDirectory

from lib.cluster import call
from lib.dev import DevCluster

from .driver import Driver, Drivers
from .node import Node
from .proxy import Proxy
from .stories import DEFAULTS, Json, Story, filled, matches
from .upstream import Upstream

STEP_TIMEOUT_S = 60
# Step fields that the runner handles and doesn't send to drivers.
RUNNER_FIELDS = ("expect", "until", "while", "later", "times", "process")
_tenants = itertools.count(1)


class Failed(Exception):
    """The client library did not do what the story expects."""


class Performance:
    """The state of a story while it runs."""

    def __init__(self, story: Story, cluster: DevCluster, drivers: Drivers) -> None:
        self._story, self._cluster, self._drivers = story, cluster, drivers
        self._tenant = f"story-{next(_tenants)}"
        self._proxies = [Proxy(node) for node in cluster.clients]
        self._upstream = Upstream()
        self._nodes = AsyncExitStack()
        self._processes: dict[str, Driver] = {}
        self._later: dict[str, asyncio.Future[Json]] = {}
        self._known: Json = {"defaults": DEFAULTS, "tenant": self._tenant, "row": story.row}

    async def run(self) -> None:
        settings = {"rotationsPerS": 0, "rotationBurst": 1_000_000}
        new = {"settings": settings, "requestId": base64.b64encode(os.urandom(16)).decode()}
        await self._call("admin/v1/TenantService/CreateTenant", new)
        proxies = [(await proxy.start()).address for proxy in self._proxies]
        self._known |= {"proxies": ",".join(proxies), "proxy": proxies[0]}
        self._known["proxy_with_underscore"] = proxies[0].replace("127.0.0.1", "a_b.localhost")
        self._known |= {"nodes": ",".join(self._cluster.clients)}
        self._known |= {"upstream": (await self._upstream.start()).url}
        try:
            for number, step in enumerate(self._story.steps, 1):
                try:
                    await self._step(filled(step, self._known))
                except Failed as failure:
                    log = (await self._driver(step)).log[-8:]
                    lines = [f"step {number}: {json.dumps(step)}", *map(str, failure.args)]
                    lines += [*self._later_responses(), *log]
                    raise Failed("\n".join(f"    {line[:400]}" for line in lines)) from None
        finally:
            await self._clean_up()

    def _later_responses(self) -> list[str]:
        """Returns the responses of background steps, which often explain a later failure."""
        done = {name: it for name, it in self._later.items() if it.done() and not it.cancelled()}
        return [f"`{name}` got {json.dumps(it.result())}" for name, it in done.items()]

    async def _clean_up(self) -> None:
        self._upstream.stop()
        for driver in self._processes.values():
            await driver.stop()
        # An open view would keep reconnecting to its proxies.
        for step in self._story.steps:
            if (
                step["do"] in ("view", "watch", "connect")
                and "process" not in step
                and "as" in step
            ):
                self._ask(await self._driver(step), {"do": "close", "handle": step["as"]})
        for proxy in self._proxies:
            proxy.stop()
        await self._nodes.aclose()

    async def _step(self, step: Json) -> None:
        """Runs a step, checks its response, and saves the response under the step's name."""
        if step.get("later") and "times" in step:
            self._later[step["as"]] = asyncio.create_task(self._together(step))
            return
        if step.get("later"):
            number, self._later[step["as"]] = self._ask(await self._driver(step), step)
            self._known[step["as"]] = {"id": number}
            return
        expected = step.get("expect", {"outcome": {"not": "error"}, "is_refusal": False})
        expected = {"outcome": expected} if isinstance(expected, str) else expected
        deadline = time.monotonic() + STEP_TIMEOUT_S
        while not matches(expected, response := await self._attempt(step)):
            may_wait = step.get("until") and time.monotonic() < deadline
            if not may_wait or not matches(
                step.get("while", response["outcome"]), response["outcome"]
            ):
                raise Failed(f"expected {json.dumps(expected)}", f"got {json.dumps(response)}")
            await asyncio.sleep(0.1)
        self._known[step.get("as", "")] = response

    async def _attempt(self, step: Json) -> Json:
        begun = time.monotonic()
        try:
            waiting = self._together(step) if "times" in step else self._perform(step)
            response = await asyncio.wait_for(waiting, STEP_TIMEOUT_S + step.get("ms", 0) / 1000)
        except TimeoutError:
            raise Failed(f"there was no response within {STEP_TIMEOUT_S} s") from None
        if (outcome := response["outcome"]) == "unsupported":
            raise Failed("the driver doesn't support that, and unsupported.json doesn't list it")
        if outcome == "exited":
            raise Failed("the driver has exited")
        times = {"took_ms": (time.monotonic() - begun) * 1000, "at_ms": time.time() * 1000}
        return {**response, **times, "is_refusal": outcome.isupper()}

    async def _together(self, step: Json) -> Json:
        """Sends concurrent requests, round-robin across the clients in `via`."""
        clients = itertools.cycle(step.get("via", [None]))
        steps = [{**step, "via": next(clients)} for _ in range(step["times"])]
        responses = await asyncio.gather(*map(self._perform, steps))
        merged: Json = {"outcome": "together", **Counter(it["outcome"] for it in responses)}
        for name in ("token", "access_token", "result", "value"):
            if found := {it[name] for it in responses if it.get(name)}:
                if len(found) > 1:
                    raise Failed(f"the responses differ in `{name}`: {found}")
                merged[name] = found.pop()
        return merged

    async def _perform(self, step: Json) -> Json:
        """Performs the steps of the runner itself, and passes the others to a driver."""
        match step["do"]:
            case "await":
                return await asyncio.shield(self._later[step["for"]])
            case "is_waiting":
                return {"outcome": "done" if self._later[step["for"]].done() else "waiting"}
            case "wait":
                await asyncio.sleep(step["ms"] / 1000)
            case "proxy":
                for proxy in [self._proxies[step["only"]]] if "only" in step else self._proxies:
                    proxy.switch(step["mode"])
                    proxy.delay(step.get("delay_ms", 0) / 1000, step.get("nth"))
            case "replace_cluster":
                await self._replace_cluster(step)
            case "reuse_address":
                stranger = await self._nodes.enter_async_context(Node())
                self._replacement.proxy.switch("cut")
                self._replacement.proxy.node = stranger.address
                self._replacement.proxy.switch("pass")
            case "step_clock":
                self._replacement.step_clock(step["offset_ms"])
            case "upstream":
                self._upstream.behave(step)
            case "upstream_saw":
                return {"outcome": "saw", "tokens": list(self._upstream.presented)}
            case "log":
                log = (await self._driver(step)).log
                return {"outcome": "logged", "lines": sum(step["with"] in line for line in log)}
            case "signal":
                (await self._driver(step)).process.send_signal(signal.Signals[step["signal"]])
            case "exit":
                await (await self._driver(step)).process.wait()
            case "call":
                await self._call(step["path"], step["message"])
            case "lease_end":
                return await asyncio.to_thread(self._lease_end, step["lock"])
            case "kill":
                # If this story fails before its `restart`, the next story still needs all nodes.
                self._nodes.push_async_callback(asyncio.to_thread, self._cluster.restart)
                await asyncio.to_thread(self._kill, step["nodes"])
            case "restart":
                await asyncio.to_thread(self._cluster.restart)
            case _:
                return await self._ask(await self._driver(step), step)[1]
        return {"outcome": "done"}

    def _kill(self, which: str) -> None:
        leader = self._cluster.leader()
        followers = [node for node in self._cluster.clients if node != leader]
        groups = {"leader": [leader], "followers": followers, "all": [leader, *followers]}
        for node in groups[which]:
            self._cluster.kill(node)

    def _lease_end(self, lock: str) -> Json:
        """Returns a lock's fence, and the earliest time at which its lease can expire."""
        leader = self._cluster.leader()
        asked_at_ms = time.time() * 1000
        response = call(leader, "v1/LockService/GetLock", {"tenant": self._tenant, "lock": lock})
        if not (lease := response["lock"].get("held")):
            raise Failed("the lock is free")
        ends_at_ms = asked_at_ms + int(lease.get("remainingMs", 0))
        return {"outcome": "found", "fence": int(lease["fence"]), "ends_at_ms": ends_at_ms}

    async def _replace_cluster(self, step: Json) -> None:
        if step.get("restored"):
            node = await Node.restored(self._nodes.enter_context(TemporaryDirectory()))
        else:
            node = Node(*(f"--set={setting}" for setting in step.get("settings", ())))
        self._replacement: Node = await self._nodes.enter_async_context(node)
        if "command" in step:
            await node.command(step["command"])
        for proxy in self._proxies:
            proxy.node = node.address

    def _ask(self, driver: Driver, step: Json) -> tuple[int, asyncio.Future[Json]]:
        question = {name: it for name, it in step.items() if name not in RUNNER_FIELDS}
        # Stories share a process, so the names of their handles must differ.
        for name in ("as", "via", "handle"):
            if handle := question.pop(name, None):
                question[name] = f"{self._tenant}/{handle}"
        return driver.ask({"tenant": self._tenant, **question})

    async def _driver(self, step: Json) -> Driver:
        if not (name := step.get("process")):
            return await self._drivers.shared()
        if name not in self._processes:
            self._processes[name] = await self._drivers.start(name)
        return self._processes[name]

    async def _call(self, path: str, message: Json) -> None:
        """Calls a node for the story's tenant. A busy machine may need several attempts."""
        message = {"tenant": self._tenant, **message}
        await asyncio.to_thread(
            self._cluster.call_when_ready, self._cluster.clients[0], path, message
        )
