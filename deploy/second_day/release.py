"""Operator actions on one Helm release, as described in deploy/README.md."""

import json
from dataclasses import dataclass
from pathlib import Path

from .commands import Failed, run, wait_until
from .control_plane import api, ready_endpoints
from .https import Json
from .kubelet import Kubelet
from .name_server import DOMAIN


@dataclass
class Release:
    kubelet: Kubelet
    chart: Path
    name: str = "jeton"
    # The name of the StatefulSet and its service.
    nodes: str = "jeton"

    def install(self, values: Json, *flags: str) -> None:
        text = json.dumps(values).encode()
        run("helm", "install", self.name, self.chart, "--values=-", *flags, stdin=text)

    def upgrade(self, *values: str, reuse: str = "--reuse-values") -> None:
        run("helm", "upgrade", self.name, self.chart, reuse, *(f"--set={it}" for it in values))

    def refuses(self, value: str, reason: str) -> None:
        """Checks that an upgrade fails and leaves the StatefulSet unchanged."""
        before = self.stateful_set()["spec"]
        try:
            self.upgrade(value)
        except Failed as error:
            assert reason in str(error), error
        else:
            raise Failed(f"the upgrade to {value} was accepted")
        assert self.stateful_set()["spec"] == before

    def uninstall(self) -> None:
        run("helm", "uninstall", self.name)
        run("kubectl", "delete", "job,pvc", f"--selector=app.kubernetes.io/instance={self.name}")

    def stateful_set(self) -> Json:
        return api("GET", f"statefulsets/{self.nodes}", group="apis/apps/v1")

    def pod(self, number: int) -> str:
        return f"{self.nodes}-{number}"

    def host(self, number: int) -> str:
        return f"{self.pod(number)}.{self.nodes}-peers.{DOMAIN}"

    def jeton(self, words: str, at: int = 0, stdin: bytes = b"") -> bytes:
        return self.kubelet.execute(self.pod(at), "jeton", *words.split(), stdin=stdin)

    def status(self, at: int) -> Json:
        return json.loads(self.jeton("cluster status -o json", at))

    def wait_for_rollout(self) -> None:
        run("kubectl", "rollout", "status", f"statefulset/{self.nodes}", "--timeout=5m")
        self.wait_for_ready(*range(self.stateful_set()["spec"]["replicas"]))

    def wait_for_ready(self, *numbers: int) -> None:
        pods = set(map(self.pod, numbers))
        wait_until(
            f"exactly {pods} are ready",
            lambda: {it["targetRef"]["name"] for it in ready_endpoints(self.nodes)} == pods,
        )

    def wait_for_start(self, number: int) -> None:
        path = f"pods/{self.pod(number)}"
        wait_until(
            f"{path} responds",
            lambda: "podIP" in api("GET", path)["status"] and self.status(number),
        )

    def add(self, *numbers: int, at: int = 0) -> None:
        for number in numbers:
            self.wait_for_start(number)
            self.change_members(f"add {self.host(number)}:7402 --voter", at)
        self.wait_for_rollout()

    def remove(self, number: int, at: int = 0) -> None:
        ids = {it["peer_address"]: it["node_id"] for it in self.status(at)["members"]}
        self.change_members(f"remove {ids[f'{self.host(number)}:7402']}", at)

    def change_members(self, words: str, at: int) -> None:
        """Changes the membership, with retries because the leader refuses while a node lags."""
        wait_until(f"{words} succeeds", lambda: self.jeton(f"cluster {words} --timeout 1m", at))

    def delete_pods(self, *numbers: int) -> None:
        recreate(*(f"pods/{self.pod(number)}" for number in numbers))

    def delete_volume(self, number: int) -> None:
        recreate(f"persistentvolumeclaims/data-{self.pod(number)}", f"pods/{self.pod(number)}")

    def crash(self, *numbers: int) -> None:
        """Crashes pods. They stay down, and out of DNS, while `kubelet.down` lists them."""
        self.kubelet.down.update(map(self.pod, numbers))
        self.delete_pods(*numbers)


def recreate(*paths: str) -> None:
    """Deletes objects, and waits for their successors, which have the same names."""

    def uids() -> set[str]:
        return {api("GET", path)["metadata"]["uid"] for path in paths}

    old = uids()
    run("kubectl", "delete", "--wait=false", *paths)
    wait_until(f"{paths} are created again", lambda: old.isdisjoint(uids()))
