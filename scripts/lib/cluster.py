"""Three nodes on ports of their own, ended with the test, and callers of them over HTTP."""

import base64
import http.client
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from peers.sandbox import free_ports

START_SECONDS = 60
Answer = tuple[int, dict[str, object]]
NO_ANSWER = (OSError, http.client.HTTPException)


class Caller:
    """Calls a node over one connection, which is made anew when it was lost."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.http: http.client.HTTPConnection | None = None

    def call(self, method: str, body: dict[str, object], timeout: float = 5.0) -> Answer:
        """The answer's status and body."""
        if self.http is None:
            self.http = http.client.HTTPConnection("127.0.0.1", self.port, timeout=timeout)
        deadline = str(int(timeout * 1_000))
        headers = {"Content-Type": "application/json", "Jeton-Deadline-Ms": deadline}
        try:
            self.http.request("POST", method, json.dumps(body), headers)
            answer = self.http.getresponse()
            return answer.status, json.loads(answer.read() or b"{}")
        except NO_ANSWER:
            self.close()
            raise

    def put(self, number: int, timeout: float = 5.0) -> bool:
        """Writes a record; whether that was acknowledged."""
        asked = record(number) | {"value": "AAAA", "lifetimeMs": "86400000"}
        try:
            return self.call("/v1/RecordService/PutRecord", asked, timeout)[0] == 200
        except NO_ANSWER:
            return False

    def close(self) -> None:
        """Ends the connection."""
        if self.http is not None:
            self.http.close()
        self.http = None


def record(number: int) -> dict[str, object]:
    """Names a record."""
    key = base64.b64encode(number.to_bytes(16, "big")).decode()
    return {"tenant": "soak", "kind": "soak", "key": key}


class Cluster:
    """Three nodes, each started by the words of `under`: `nice -n 5`, for example."""

    def __init__(self, directory: Path, under: Sequence[str] = ()) -> None:
        ports = free_ports(6)
        self.clients, peers = ports[:3], ports[3:]
        join = ",".join(f"127.0.0.1:{port}" for port in peers)
        self.nodes = []
        for place, (client, peer) in enumerate(zip(self.clients, peers, strict=True)):
            words = [*under, os.environ.get("JETON", "jeton"), "server", "--join", join]
            words += ["--bootstrap-expect", "3", "--data-dir", str(directory / str(place))]
            words += ["--client-listen", f"127.0.0.1:{client}"]
            words += ["--peer-listen", f"127.0.0.1:{peer}", "--log-segment-bytes", str(4 << 20)]
            log = (directory / f"{place}.log").open("wb")
            self.nodes.append(subprocess.Popen(words, stderr=log))

    def begin(self) -> None:
        """Waits until it takes writes, and makes the tenant."""
        until = time.monotonic() + START_SECONDS
        while time.monotonic() < until:
            try:
                made = Caller(self.clients[0]).call(
                    "/admin/v1/TenantService/CreateTenant", {"tenant": "soak"}
                )
                if made[0] == 200:
                    return
            except OSError:
                pass
            time.sleep(0.1)
        sys.exit("the cluster did not start")

    def ended(self) -> list[int]:
        """The nodes whose process is gone."""
        return [place + 1 for place, node in enumerate(self.nodes) if node.poll() is not None]

    def end(self) -> None:
        """Stops the nodes."""
        for node in self.nodes:
            if node.poll() is None:
                node.send_signal(signal.SIGTERM)
        for node in self.nodes:
            node.wait(60)
