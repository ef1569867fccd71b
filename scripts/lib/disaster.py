"""Three nodes with continuous backups in a real S3 server, and the steps of their worst day."""

import json
import os
import secrets
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from .cluster import call, server_command, server_commands
from .ports import free_ports
from .sandbox import Failed, Process, Sandbox

PLACE = "s3://backups/nodes"
BEHIND = "backup_changes_behind"
STEP_TIMEOUT_S = 180
POLL_INTERVAL_S = 0.5


def wait_for(description: str, find: Callable[[], Any]) -> Any:
    """Returns the first true result of `find`, which may fail until then."""
    deadline = time.monotonic() + STEP_TIMEOUT_S
    last_error = None
    while time.monotonic() < deadline:
        try:
            if result := find():
                return result
        except (Failed, OSError) as error:
            last_error = error
        time.sleep(POLL_INTERVAL_S)
    raise Failed(f"timed out waiting until {description}; the last error was {last_error}")


def install_weed() -> Path:
    """Installs SeaweedFS from conda-forge once, and returns its program."""
    command = ["bash", "-c", "source scripts/lib/install.sh; install_conda seaweedfs"]
    folder = subprocess.check_output(command, cwd=Path(__file__).resolve().parents[2], text=True)
    return Path(folder.strip()) / "bin/weed"


def start_bucket(sandbox: Sandbox) -> tuple[Process, dict[str, str]]:
    """Starts SeaweedFS on loopback. Returns its process, and the variables for its callers."""
    folder = sandbox.path / "weed"
    folder.mkdir()
    credentials = [{"accessKey": "jeton", "secretKey": "secret"}]
    identity = {"name": "jeton", "credentials": credentials, "actions": ["Admin"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))

    parts = ("s3", "master", "volume", "filer")
    names = [f"{part}.{port}" for part in parts for port in ("port", "port.grpc")]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    flags = [f"-{name}={port}" for name, port in ports.items()]
    flags += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", f"-dir={folder}"]
    flags += ["-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]
    weed = sandbox.start(install_weed(), "server", "-s3", f"-s3.config={folder}/s3.json", *flags)

    url = f"http://127.0.0.1:{ports['s3.port']}"
    put = f"curl --fail --aws-sigv4 aws:amz:us-east-1:s3 --user jeton:secret -X PUT {url}/backups"
    wait_for("the bucket exists", lambda: sandbox.start(*put.split()).exit_code() == 0)
    keys = {"AWS_ACCESS_KEY_ID": "jeton", "AWS_SECRET_ACCESS_KEY": "secret"}
    return weed, keys | {"AWS_ENDPOINT_URL": url}


class Disaster:
    """Starts the bucket and the nodes in `sandbox`. JETON names the default `binary`."""

    def __init__(
        self,
        sandbox: Sandbox,
        tenant: str,
        flags: Sequence[str] = (),
        *,
        is_encrypted: bool,
        binary: Path | None = None,
    ) -> None:
        program = shutil.which(binary or os.environ.get("JETON", "jeton"))
        if not program:
            raise Failed("set JETON to the jeton binary")
        self._program = Path(program).resolve()
        self._sandbox = sandbox
        self._weed, self._variables = start_bucket(sandbox)

        key = sandbox.path / "disk.key"
        key.touch(mode=0o600)
        key.write_text(secrets.token_hex())
        self._key_flags = [f"--encryption-keys=file:{key}"] if is_encrypted else []
        self._flags = [*flags, *self._key_flags]

        addresses = [f"127.0.0.1:{port}" for port in free_ports(6)]
        self.clients, self._peers = addresses[:3], addresses[3:]
        self._disks = sandbox.path / "disks"
        self._nodes = [self._start_node(number) for number in range(3)]
        self._wait_for_nodes()
        self._jeton("tenant", "create", tenant)
        self.wait_until_backed_up()

    def change_leaders(self) -> None:
        """Changes the leader three times: by a crash, by a stop, and by another crash."""
        for cause in (signal.SIGKILL, signal.SIGTERM, signal.SIGKILL):
            number = self.clients.index(wait_for("a node leads", self._leader))
            os.kill(self._nodes[number].pid, cause)
            self._nodes[number].exit_code()
            self.wait_until_backed_up()
            self._nodes[number] = self._start_node(number)
            self._wait_for_nodes()

    def pause_bucket(self) -> tuple[float, float]:
        """Freezes the S3 server until the cluster reports that, which takes over a minute. Then
        lets the backups catch up. Returns when the pause began and ended."""
        os.kill(self._weed.pid, signal.SIGSTOP)
        paused_at = time.time()
        wait_for(f"{BEHIND} is reported", lambda: BEHIND in self._problems())
        resumed_at = time.time()
        os.kill(self._weed.pid, signal.SIGCONT)
        self.wait_until_backed_up()
        wait_for(f"{BEHIND} has ended", lambda: BEHIND not in self._problems())
        return paused_at, resumed_at

    def wait_until_backed_up(self) -> None:
        """Waits until the cluster reports that it has backed up all earlier writes."""
        now_ms = time.time() * 1000

        def is_backed_up() -> bool:
            members = self._jeton("cluster", "status")["members"]
            return any((member["backup_at_unix_ms"] or 0) > now_ms for member in members)

        wait_for("the backups have caught up", is_backed_up)

    def destroy(self) -> float:
        """Kills all nodes, and deletes their disks. Returns the time of the kill."""
        for node in self._nodes:
            os.kill(node.pid, signal.SIGKILL)
        killed_at = time.time()
        for node in self._nodes:
            node.exit_code()
        shutil.rmtree(self._disks)
        return killed_at

    def restore(self) -> float:
        """Restores the first node from the bucket. Returns the time until which it is complete."""
        merged = self._jeton("backup", "merge", PLACE, "--to=latest.backup", *self._key_flags)
        if not merged["change_files"]:
            raise Failed(f"the restore has used no change file: {merged}")
        until_ms = int(merged["complete_until_unix_ms"])

        client, peer = self.clients[0], self._peers[0]
        restore = ["backup", "restore", "latest.backup", f"--keep-logins-as-of={until_ms}"]
        restore += ["--data-dir=restored", f"--client-address={client}", f"--peer-address={peer}"]
        self._jeton(*restore, *self._key_flags)
        self._sandbox.start(*server_command(self._program, "restored", client, peer), *self._flags)
        wait_for("the restored node serves", lambda: call(client, "readyz"))
        return until_ms / 1000

    def _start_node(self, number: int) -> Process:
        command = server_commands(self._program, self._disks, self.clients, self._peers)[number]
        command += [f"--backup-to={PLACE}", "--backup-changes-every-s=5", *self._flags]
        return self._sandbox.start(*command, env=self._variables)

    def _wait_for_nodes(self) -> None:
        wait_for("all nodes serve", lambda: all(call(client, "readyz") for client in self.clients))

    def _leader(self) -> str | None:
        members = self._jeton("cluster", "status")["members"]
        leaders = (member["client_address"] for member in members if member["role"] == "leader")
        return next(leaders, None)

    def _problems(self) -> list[str]:
        return [problem["kind"] for problem in self._jeton("cluster", "status")["problems"]]

    def _jeton(self, *arguments: str) -> Any:
        variables = self._variables | {"JETON_ENDPOINTS": ",".join(self.clients)}
        output = self._sandbox.run(self._program, *arguments, "--output=json", env=variables)
        return json.loads(output)
