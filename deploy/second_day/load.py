"""Generates logins and logouts through a service, and records the acknowledged writes."""

import contextlib
import itertools
import json
import random
import threading
import time

from .commands import wait_until
from .control_plane import ready_endpoints
from .https import Json, call

PAUSE_S = 0.5


class Load(threading.Thread):
    def __init__(self, service: str, key: str = "") -> None:
        """Creates the load generator, which uses TLS if an API key is given."""
        super().__init__(daemon=True)
        self.service, self.key = service, key
        # For each token, whether it must be active.
        self.tokens: dict[str, bool] = {}
        self.clusters: set[str] = set()
        self.longest_pause_s = 0.0
        self.stopping = threading.Event()
        self.start()

    def run(self) -> None:
        written = time.monotonic()
        for number in itertools.count():
            if self.stopping.wait(PAUSE_S):
                return
            with contextlib.suppress(OSError):
                self.write(f"user{number}", logs_out=number % 2 == 0)
                self.longest_pause_s = max(self.longest_pause_s, time.monotonic() - written)
                written = time.monotonic()
            with contextlib.suppress(OSError):
                status = self.post("admin/v1/ClusterService/GetStatus", {})
                self.clusters.update(filter(None, [status.get("clusterId")]))

    def stop(self) -> None:
        self.stopping.set()
        self.join()

    def post(self, path: str, body: Json) -> Json:
        if not (endpoints := ready_endpoints(self.service)):
            raise ConnectionRefusedError(f"no pod of {self.service} is ready")
        [address] = random.choice(endpoints)["addresses"]
        url = f"{'https' if self.key else 'http'}://{address}:7401/{path}"
        return json.loads(call("POST", url, body, self.key, timeout_s=3))

    def operate(self, operation: str, **fields: object) -> Json:
        return self.post(f"v1/{operation}", {"tenant": "default", "client": "web"} | fields)

    def write(self, subject: str, logs_out: bool) -> None:
        """Logs a user in, and optionally out.

        A token whose logout gets no response may be in either state, so it is not tracked.
        """
        response = self.operate("TokenService/CreateFamily", subject=subject, mint=True)
        assert "token" in response, response
        token = response["token"]
        if logs_out:
            response = self.operate("RevocationService/RevokeToken", token={"text": token})
            assert response.get("result", "").endswith("REVOKED"), response
        self.tokens[token] = not logs_out

    def verify(self, step: str) -> None:
        """Checks that writes succeed, earlier writes persist, and only one cluster has served."""
        before = len(self.tokens)
        wait_until("writes succeed", lambda: len(self.tokens) > before + 4)
        tokens = self.tokens.copy()
        wait_until("all tokens are read", lambda: self.read_back(tokens))
        assert len(self.clusters) == 1, f"the service led to the clusters {self.clusters}"
        print(
            f"  {step}: ok, {len(self.tokens)} logins, longest pause {self.longest_pause_s:.1f} s"
        )
        self.longest_pause_s = 0.0

    def read_back(self, unread: dict[str, bool]) -> bool:
        for token, is_active in list(unread.items()):
            response = self.operate("TokenService/Validate", token={"text": token})
            fault = "an acknowledged login is lost" if is_active else "a revoked login has returned"
            assert ("active" in response) == is_active, f"{fault}: {response}"
            del unread[token]
        return True
