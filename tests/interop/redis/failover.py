"""Kills the leader of three nodes while libraries for Redis use them: failover.py PROGRAM_FOR_NODE_JS

Afterwards every acknowledged session must be there. A lock must never have had two holders, and a one-time value two
winners: both claim files of a common directory, which must not exist yet.
"""

import asyncio
import contextlib
import logging
import os
import random
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from importlib.metadata import version
from pathlib import Path
from typing import ClassVar

import django
import flask
import redis
import redis.asyncio
from django.conf import settings
from flask_session import Session
from key_value.aio.stores.redis import RedisStore

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "scripts"))

from lib.cluster import Cluster, call

HOST = "jeton.test"
ADDRESSES = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
ROUNDS = int(os.environ.get("ROUNDS", "30"))
CODES = 500
PROGRESS_TIMEOUT_S = 300.0


def kill_leader(cluster: Cluster) -> str:
    """Kills the leader's process, and returns its address."""
    members = call(cluster.clients[0], "admin/v1/ClusterService/GetStatus", {})["members"]
    address = next(member["clientAddress"] for member in members if member.get("leader"))
    cluster.nodes[cluster.clients.index(address)].kill()
    return address


def resolve_like_dns() -> None:
    """Resolves the host name to all nodes' addresses, in a different order each time."""
    resolve = socket.getaddrinfo

    def resolve_nodes(host, port, *args, **kwargs):
        if host != HOST:
            return resolve(host, port, *args, **kwargs)
        found = random.sample(ADDRESSES, len(ADDRESSES))
        return [it for address in found for it in resolve(address, port, *args, **kwargs)]

    socket.getaddrinfo = resolve_nodes


class Worker(threading.Thread):
    """An app that keeps writing despite failures, and verifies its writes at the end."""

    killed = threading.Event()
    problems: ClassVar[list[str]] = []

    def __init__(self, name: str, write: Callable, read: Callable | None = None) -> None:
        super().__init__(name=name, daemon=True)
        self.write, self.read = write, read
        self.acknowledged: list[int] = []
        self.since_kill = self.failed = 0
        self.gap = 0.0

    def run(self) -> None:
        number, last = 0, time.monotonic()
        while self.since_kill < ROUNDS:
            number += 1
            try:
                self.write(number)
            except FileExistsError as error:
                self.problems.append(f"{self.name}: two have {error.filename}")
                return
            except Exception:  # noqa: BLE001 (Each library has its own. The outcome is unknown.)
                self.failed += 1
                time.sleep(0.01)
                continue
            now = time.monotonic()
            self.gap, last = max(self.gap, now - last), now
            self.acknowledged.append(number)
            self.since_kill += self.killed.is_set()
        missing = [number for number in self.acknowledged if self.read and not self.finds(number)]
        if missing:
            self.problems.append(f"{self.name}: {len(missing)} are missing, such as {missing[0]}")

    def finds(self, number: int) -> bool:
        """Looks up a write, with retries because stale connections to the killed node fail."""
        for _ in range(10):
            with contextlib.suppress(Exception):
                if self.read(number) == number:
                    return True
            time.sleep(0.1)
        return False


def workers(url: str, common: Path) -> list[Worker]:
    client = redis.Redis.from_url(url)
    loops = threading.local()

    def wait_for(action):
        """Runs an action on this thread's event loop, which owns the action's connections."""
        if not hasattr(loops, "loop"):
            loops.loop = asyncio.new_event_loop()
        return loops.loop.run_until_complete(action)

    asynchronous, store = redis.asyncio.Redis.from_url(url), RedisStore(url=url)

    app, browsers = flask.Flask("app"), {}
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.Redis.from_url(url))
    Session(app)
    # Flask logs each failed request, of which the killed node causes some.
    logging.disable()

    @app.get("/login/<int:number>")
    def login(number: int) -> str:
        flask.session["user"] = number
        return "hello"

    @app.get("/me")
    def me() -> str:
        return str(flask.session.get("user"))

    def log_in(number: int) -> None:
        browser = app.test_client()
        if browser.get(f"/login/{number}").status_code != 200:
            raise ConnectionError
        browsers[number] = browser

    settings.configure(
        CACHES={
            "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url}
        }
    )
    django.setup()
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import cache

    names: dict[int, str] = {}

    def create_session(number: int) -> None:
        session = SessionStore()
        session["user"] = number
        session.create()
        names[number] = session.session_key

    def lock(number: int) -> None:
        held = client.lock("lock", timeout=20)
        if held.acquire():
            holder = common / "holder"
            holder.touch(exist_ok=False)
            holder.unlink()
            held.release()

    def take(number: int) -> None:
        if client.getdel(f"code:{number}"):
            (common / f"code-{number}").touch(exist_ok=False)

    return [
        Worker(
            "redis-py",
            lambda n: client.set(f"py:{n}", n, ex=600),
            lambda n: int(client.get(f"py:{n}")),
        ),
        Worker(
            "redis.asyncio",
            lambda n: wait_for(asynchronous.set(f"async:{n}", n, ex=600)),
            lambda n: int(wait_for(asynchronous.get(f"async:{n}"))),
        ),
        Worker(
            "py-key-value",
            lambda n: wait_for(store.put(str(n), {"user": n}, ttl=600)),
            lambda n: wait_for(store.get(str(n)))["user"],
        ),
        Worker("Flask-Session", log_in, lambda n: int(browsers[n].get("/me").text)),
        Worker("Django session", create_session, lambda n: SessionStore(names[n]).get("user")),
        Worker(
            "Django cache", lambda n: cache.set(f"n:{n}", n, 600), lambda n: cache.get(f"n:{n}")
        ),
        Worker("redis-py Lock", lock),
        Worker("redis-py GETDEL", take),
    ]


def wait_until(what: str, is_so: Callable[[], bool]) -> None:
    until = time.monotonic() + PROGRESS_TIMEOUT_S
    while not is_so():
        if time.monotonic() > until:
            sys.exit(f"{what}: not within {PROGRESS_TIMEOUT_S:.0f} s; {Worker.problems}")
        time.sleep(0.05)


def main(program: str, cluster: Cluster, common: Path) -> None:
    common.mkdir()
    node_js = None
    try:
        resolve_like_dns()
        url = f"redis://{HOST}:{cluster.clients[0].split(':')[1]}"
        codes = {f"code:{number}": "once" for number in range(CODES)}
        redis.Redis.from_url(url).mset(codes)
        words = ["node", program, url, str(common), str(ROUNDS), *ADDRESSES]
        node_js = subprocess.Popen(words)
        all_workers = workers(url, common)
        for worker in all_workers:
            worker.start()
        wait_until("Node.js", (common / "warm").exists)
        wait_until("Python", lambda: all(len(it.acknowledged) >= ROUNDS for it in all_workers))
        print(f"killed {kill_leader(cluster)}, the leader", flush=True)
        (common / "killed").touch()
        Worker.killed.set()
        wait_until("Python's libraries", lambda: not any(it.is_alive() for it in all_workers))
        for it in all_workers:
            print(f"{it.name:16} {len(it.acknowledged):5} acknowledged, longest gap {it.gap:.1f} s")
        if node_js.wait(PROGRESS_TIMEOUT_S) != 0:
            Worker.problems.append("Node.js: see above")
    finally:
        if node_js is not None:
            node_js.kill()
    names = ["redis", "Flask-Session", "Django", "py-key-value-aio"]
    print("Python:", ", ".join(f"{name} {version(name)}" for name in names))
    sys.exit("\n".join(Worker.problems) or 0)


with (
    tempfile.TemporaryDirectory() as directory,
    Cluster(Path(directory), "default", hosts=ADDRESSES) as cluster,
):
    main(sys.argv[1], cluster, Path(directory) / "common")
