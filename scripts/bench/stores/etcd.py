"""Three nodes of etcd with its defaults."""

import http.client
import json
from pathlib import Path
from typing import Any

from lib.ports import free_ports
from lib.sandbox import Process

from .peer import Load, Peer


class Etcd(Peer):
    name = "etcd"
    worth = "synced on 2 of 3 nodes"
    worth_of_read = "linearizable: confirmed by 2 of 3 nodes"

    writes_per_s_max = 10_000

    def start(self, callers: int) -> None:
        ports = free_ports(6)
        clients = [f"http://127.0.0.1:{port}" for port in ports[:3]]
        peers = [f"http://127.0.0.1:{port}" for port in ports[3:]]
        members = ",".join(f"n{number}={peer}" for number, peer in enumerate(peers))
        for number, (client, peer) in enumerate(zip(clients, peers, strict=True)):
            flags = {
                "name": f"n{number}",
                "data-dir": self.box.path / f"n{number}",
                "listen-client-urls": client,
                "advertise-client-urls": client,
                "listen-peer-urls": peer,
                "initial-advertise-peer-urls": peer,
                "initial-cluster": members,
                "logger": "zap",
                "log-level": "warn",
            }
            words = [f"--{flag}={value}" for flag, value in flags.items()]
            self.servers.append(self.box.start("etcd", *words))
        self.wait_until("a leader that all know", lambda: self.find_leader(ports[:3]))

    def find_leader(self, ports: list[int]) -> bool:
        """Selects the leader as the target. Returns whether all nodes know the leader."""
        leaders = set()
        for port in ports:
            status = status_of(port)
            leaders.add(status.get("leader"))
            if status.get("leader") == status.get("header", {}).get("member_id"):
                self.leader = port
        return len(leaders) == 1 and None not in leaders

    def fill(self, keys: int) -> None:
        self.load(Load("fill", callers=1, keys=keys), Path("/dev/null")).succeeded()

    def load(self, load: Load, log: Path) -> Process:
        flags = {
            "endpoint": f"127.0.0.1:{self.leader}",
            "operation": load.operation,
            "callers": load.callers,
            "keys": load.keys,
            "first-turn": load.first_turn,
            "log": log,
        }
        if load.seconds is not None:
            flags["seconds"] = load.seconds
        if load.turns is not None:
            flags["turns"] = load.turns
        words = [f"-{flag}={value}" for flag, value in flags.items()]
        return self.box.start(self.programs / "etcd-load", *words)

    def count(self) -> tuple[int, int]:
        counted = self.load(Load("count", callers=1, keys=1), Path("/dev/null")).succeeded()
        keys, rotations = map(int, counted.split())
        return keys, rotations


def status_of(port: int) -> dict[str, Any]:
    """Returns a node's status, or an empty dict if it is not ready."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=5)
    try:
        connection.request("POST", "/v3/maintenance/status", "{}")
        status = json.load(connection.getresponse())
    except (OSError, ValueError, http.client.HTTPException):
        return {}
    finally:
        connection.close()
    return status if isinstance(status, dict) else {}
