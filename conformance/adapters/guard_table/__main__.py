"""Presents the tokens of guards.json to guards over HTTP, and compares the statuses."""

import argparse
import asyncio
import json
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path

from runner.node import Node

from . import introspection
from .issuer import Issuer
from .scene import Scene
from .server import NAMES, Guard, Server

TABLE = json.loads((Path(__file__).parents[1] / "guards.json").read_text())


async def run(names: list[str], folder: Path) -> int:
    """Returns how many responses were wrong."""
    servers = [Server(name, folder) for name in names if name in NAMES]
    await asyncio.gather(*(server.build() for server in servers))
    async with AsyncExitStack() as stack:
        issuer = await stack.enter_async_context(Issuer())
        node = await stack.enter_async_context(Node(introspection.node_flag(issuer, folder)))
        guards: list[Guard] = []
        if introspection.NAME in names:
            guards.append(await introspection.Introspection.register(node, folder))
        for server in servers:
            stack.push_async_callback(server.stop)
            guards += await server.start(node.proxy.address, issuer.keys_url)
        for server in servers:
            await server.wait_until_ready()
        wrong = 0
        for title, scene in TABLE["scenes"].items():
            if not any(guard.takes_part(scene, {}) for guard in guards):
                continue
            begun = time.monotonic()
            failures = await Scene(scene, TABLE["claims"], node, issuer, guards).run()
            took = f"{len(scene['rows'])} rows, {time.monotonic() - begun:.1f} s"
            print(f"{'FAILED' if failures else 'ok':8} {title} ({took})", flush=True)
            for failure in failures:
                print(f"    {failure}")
            wrong += len(failures)
        if wrong:
            print(*(server.end_of_log() for server in servers), sep="\n")
        return wrong


def main() -> None:
    all_names = [*NAMES, introspection.NAME]
    parser = argparse.ArgumentParser(prog="conformance/adapters/guards", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(all_names))
    names = parser.parse_args().names or all_names
    if unknown := set(names) - set(all_names):
        parser.error(f"there is no guard {', '.join(unknown)}")
    with tempfile.TemporaryDirectory() as folder:
        wrong = asyncio.run(run(names, Path(folder)))
    print(f"{', '.join(names)}: {wrong} wrong responses")
    sys.exit(wrong > 0)


main()
