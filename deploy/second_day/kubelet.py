"""Stands in for the scheduler and the kubelet: starts, probes, restarts and stops pods."""

import contextlib
import os
import signal
import subprocess
import threading
import time
from pathlib import Path
from urllib.error import HTTPError

from . import container, network
from .commands import run, spawn
from .control_plane import MACHINE, api
from .https import Json, call

POLL_S = 1
RESTART_AFTER_S = 3


class Kubelet:
    def __init__(self) -> None:
        # These pods crash when they are deleted, and their replacements stay unscheduled.
        self.down: set[str] = set()
        self.pods: dict[str, Json] = {}
        threading.Thread(target=self._watch, daemon=True).start()

    def execute(self, name: str, *words: str, stdin: bytes = b"") -> bytes:
        """Runs a command in a pod, like `kubectl exec`."""
        pod = api("GET", f"pods/{name}")
        return run(*container.command(pod, pod["status"]["podIP"], list(words)), stdin=stdin)

    def _watch(self) -> None:
        while True:
            self.pods = {it["metadata"]["uid"]: it for it in api("GET", "pods")["items"]}
            for pod in self.pods.values():
                name = pod["metadata"]["name"]
                if "nodeName" not in pod["spec"] and name not in self.down:
                    # The pod may have been deleted meanwhile.
                    with contextlib.suppress(HTTPError):
                        binding = {"metadata": pod["metadata"], "target": {"name": MACHINE}}
                        api("POST", f"pods/{name}/binding", binding)
                        PodWorker(self, pod).start()
            time.sleep(POLL_S)


class PodWorker(threading.Thread):
    """Runs one pod until it is deleted."""

    def __init__(self, kubelet: Kubelet, pod: Json) -> None:
        super().__init__(name=pod["metadata"]["name"], daemon=True)
        self.kubelet, self.pod, self.uid = kubelet, pod, pod["metadata"]["uid"]
        [self.container] = pod["spec"]["containers"]
        self.address = network.attach()
        self.status: Json = {}

    def run(self) -> None:
        while not self.is_deleted():
            try:
                words = container.command(self.pod, self.address, self.container["command"])
            except HTTPError:
                # A secret or a ConfigMap is missing.
                time.sleep(RESTART_AFTER_S)
                continue
            process = spawn(self.name, *words)
            if self.pod["spec"]["restartPolicy"] == "Never":
                self.report("Failed" if process.wait() else "Succeeded")
                network.detach(self.address)
                return
            self.supervise(process)
        network.detach(self.address)
        with contextlib.suppress(HTTPError):
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
            api("DELETE", f"pods/{self.name}", options)

    def supervise(self, process: subprocess.Popen[bytes]) -> None:
        has_started = False
        while process.poll() is None:
            if self.is_deleted():
                self.stop(process)
                return
            has_started = has_started or self.passes("startupProbe")
            self.report("Running", has_started and self.passes("readinessProbe"))
            time.sleep(POLL_S)
        self.report("Running")
        time.sleep(RESTART_AFTER_S)

    def stop(self, process: subprocess.Popen[bytes]) -> None:
        crashes = self.name in self.kubelet.down
        if not crashes:
            time.sleep(self.container["lifecycle"]["preStop"]["sleep"]["seconds"])
        # bwrap passes no signals on to its child.
        for child in Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(child), signal.SIGKILL if crashes else signal.SIGTERM)
        process.wait(self.pod["spec"]["terminationGracePeriodSeconds"])

    def is_deleted(self) -> bool:
        pod = self.kubelet.pods.get(self.uid)
        return pod is None or "deletionTimestamp" in pod["metadata"]

    def passes(self, probe: str) -> bool:
        get, timeout_s = self.container[probe]["httpGet"], self.container[probe]["timeoutSeconds"]
        ports = {it["name"]: it["containerPort"] for it in self.container["ports"]}
        url = f"{get['scheme']}://{self.address}:{ports[get['port']]}{get['path']}"
        try:
            call("GET", url, timeout_s=timeout_s)
        except OSError:
            return False
        return True

    def report(self, phase: str, ready: bool = False) -> None:
        conditions = [{"type": "Ready", "status": str(ready)}]
        status = {"phase": phase, "podIP": self.address, "conditions": conditions}
        if status != self.status:
            api("PATCH", f"pods/{self.name}/status", {"status": status})
            self.status = status
