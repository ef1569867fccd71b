"""One node with access control. The operator has a certificate, and each driver an API key."""

from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from lib.dev import DevCluster

from .operator import Operator


class Node:
    def __init__(self, cleanup: ExitStack, binary: Path) -> None:
        self._cluster = cleanup.enter_context(DevCluster(1, ["access_control=true"], binary=binary))
        self._operator = Operator(binary, self._cluster)
        self.address = self._cluster.clients[0]

    def create_tenant(self, tenant: str, grace_s: int) -> Operator:
        self._operator.jeton("tenant", "create", tenant, f"--grace={grace_s}s")
        return replace(self._operator, tenant=tenant)

    def create_api_key(self, tenant: str) -> str:
        """Returns a key that has only the role auth-server, for this tenant."""
        self._operator.jeton("access", "grant", tenant, "auth-server", f"--tenant={tenant}")
        return str(self._operator.jeton("access", "key", "add", tenant)["key"])

    def kill_and_restart(self) -> None:
        self._cluster.kill(self.address)
        self._cluster.restart()
