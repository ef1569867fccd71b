"""A process that exits during a vault refresh.

Arguments: runtime, exit mode, Jeton endpoint, upstream address, entry name.
"""

from __future__ import annotations

import asyncio
import json
import multiprocessing
import sys
import threading
import time
import urllib.request
from typing import Any

import jeton
import jeton.sync

runtime, exit_mode, node, upstream, name = sys.argv[1:]
KEY = bytes(range(32))
Answer = dict[str, Any]
refresh_started = threading.Event()


def fetch(old: jeton.Grant | None) -> Answer:
    assert old is not None
    refresh_started.set()
    request = urllib.request.Request(upstream, str(old.refresh_token).encode())
    with urllib.request.urlopen(request, timeout=60) as response:
        return dict(json.load(response))


async def refresh(old: jeton.Grant | None) -> Answer:
    """Refreshes the upstream token with asyncio streams.

    The test checks that the vault lets a refresh finish when the event loop shuts down. A request
    in a thread would finish anyway, and so would prove nothing.
    """
    assert old is not None
    refresh_started.set()
    host, _, port = upstream.removeprefix("http://").partition(":")
    token = str(old.refresh_token).encode()
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(b"POST / HTTP/1.0\r\ncontent-length: %d\r\n\r\n%s" % (len(token), token))
    response = await reader.read()
    writer.close()
    return dict(json.loads(response.partition(b"\r\n\r\n")[2]))


def leave() -> None:
    print("ending", flush=True)
    if exit_mode == "exception":
        raise RuntimeError("something else went wrong")


async def main() -> None:
    client = jeton.Client(node, timeout=60)
    vault = client.tenant("acme").vault(KEY)
    get_task = asyncio.create_task(vault.get(name, refresh))
    while not refresh_started.is_set():
        await asyncio.sleep(0.01)

    if exit_mode == "sigterm":
        await asyncio.sleep(60)

    # The caller stops waiting while the refresh continues.
    get_task.cancel()
    leave()
    if exit_mode == "closed":
        await client.close()


def threads() -> None:
    client = jeton.sync.Client(node, timeout=60)
    vault = client.tenant("acme").vault(KEY)
    threading.Thread(target=vault.get, args=(name, fetch), daemon=True).start()
    refresh_started.wait()
    if exit_mode == "sigterm":
        time.sleep(60)
    leave()
    if exit_mode == "closed":
        client.close()


def run() -> None:
    if runtime == "asyncio":
        asyncio.run(main())
    else:
        threads()


if exit_mode == "worker":
    worker = multiprocessing.get_context("fork").Process(target=run)
    worker.start()
    worker.join()
    sys.exit(worker.exitcode)
run()
