"""Hosts on one bridge. Each has a network namespace, and the home folder of an ordinary user.

Use this module only in the private namespaces that `check` creates. Their end stops all processes.
"""

import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

# A copy of the program, which an ordinary user can run.
JETON = "/run/jeton"
BRIDGE = "hosts"
CLIENT_PORT = 7401
PEER_PORT = 7402
USER_ID = 65534
TIMEOUT_S = 120
CRASH_EXIT_CODE = 137
# A node fills each segment with zeros before it starts.
SMALL_LOG = f"--log-segment-bytes {4 << 20}"


def run(*command: object, **options: Any) -> subprocess.CompletedProcess[str]:
    words = list(map(str, command))
    options = {"input": "", "timeout": TIMEOUT_S} | options
    return subprocess.run(words, check=False, capture_output=True, text=True, **options)


def output(result: subprocess.CompletedProcess[str]) -> str:
    """Returns the output of a command that must have succeeded."""
    assert result.returncode == 0, result
    return result.stdout.strip()


def all_text(result: subprocess.CompletedProcess[str]) -> str:
    """Returns all that a command has printed, on one line."""
    return " ".join(f"{result.stdout} {result.stderr}".split())


def ip(command: str) -> None:
    output(run("ip", *command.split()))


def wait_for(
    condition: Callable[[], Any], interval_s: float = 0.3, timeout_s: float = TIMEOUT_S
) -> Any:
    """Returns the first true result of `condition`. A failed assertion counts as false."""
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            result = condition()
            assert result, "timed out"
            return result
        except AssertionError:
            if time.monotonic() > deadline:
                raise
        time.sleep(interval_s)


def create_site() -> None:
    """Creates the bridge, and enters a folder in memory for the hosts' files."""
    assert os.getppid() == 1, "run tests/interop/setup/check"
    # This also hides systemd, so that no command touches the machine's own service.
    output(run("mount", "-t", "tmpfs", "tmpfs", "/run"))
    shutil.copy(os.environ["JETON"], JETON)
    os.chdir("/run")
    # libfaketime leaves files here.
    output(run("mount", "-t", "tmpfs", "tmpfs", "/dev/shm"))
    ip("link set lo up")
    ip(f"link add {BRIDGE} address 02:00:00:00:00:01 up type bridge")
    ip(f"address add 10.0.0.254/24 dev {BRIDGE}")


class Host:
    """An empty host at 10.0.0.`number`."""

    def __init__(self, number: int) -> None:
        self.name = f"host{number}"
        self.home = Path(self.name).absolute()
        self.dir = self.home / "jeton-node"
        self.ca_file = self.dir / "keys/ca.pem"
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(self.home)}
        self.clock_variables: list[str] = []
        self.erase()
        ip(f"netns add {self.name}")
        ip(f"link add {self.name} up master {BRIDGE} type veth peer eth0 netns {self.name}")
        for link in ("lo", "eth0"):
            ip(f"-n {self.name} link set {link} up")
        self.move_to(number)

    @property
    def endpoint(self) -> str:
        return f"{self.address}:{CLIENT_PORT}"

    def move_to(self, number: int) -> None:
        self.address = f"10.0.0.{number}"
        ip(f"-n {self.name} address flush dev eth0")
        ip(f"-n {self.name} address add {self.address}/24 dev eth0")

    def enter(self, user_id: int = USER_ID) -> list[str]:
        """Returns the start of a command that runs on this host."""
        nsenter = ["nsenter", f"--net=/run/netns/{self.name}", f"-S{user_id}", f"-G{user_id}"]
        return [*nsenter, "env", *self.clock_variables]

    def attempt(self, args: str, stdin: str = "", **env: str) -> subprocess.CompletedProcess[str]:
        """Runs `jeton`, which may fail."""
        if args.split()[0] in ("init", "join"):
            args += f" {SMALL_LOG}"
            args += "" if "--timeout" in args else f" --timeout {TIMEOUT_S - 20}s"
        command = [*self.enter(), JETON, *args.split()]
        return run(*command, input=stdin, cwd=self.home, env=self.variables | env)

    def jeton(self, args: str, stdin: str = "", **env: str) -> str:
        return output(self.attempt(args, stdin, **env))

    def at_terminal(self, args: str, typed: str = "") -> str:
        """Runs `init` or `join` at a terminal, which closes afterwards."""
        command = [*self.enter(), "script", "-qec", f"{JETON} {args} {SMALL_LOG}", "/dev/null"]
        return output(run(*command, input=typed, cwd=self.home, env=self.variables))

    def json(self, args: str, **env: str) -> Any:
        return json.loads(self.jeton(f"{args} -o json", **env))

    def assert_fails(self, args: str, reason: str, **env: str) -> None:
        result = self.attempt(args, **env)
        assert result.returncode != 0 and reason in all_text(result), result

    def assert_prints(self, args: str, text: str, exit_code: int = 0, **env: str) -> None:
        result = self.attempt(args, **env)
        assert result.returncode == exit_code and text in all_text(result), result

    def write(self, name: str, text: str) -> None:
        """Creates a private file in the home folder."""
        file = self.home / name
        file.write_text(text)
        file.chmod(0o600)
        os.chown(file, USER_ID, USER_ID)

    def crash_after(self, step: str, args: str, **env: str) -> None:
        result = self.attempt(args, SETUP_CRASH_AFTER=step, **env)
        assert result.returncode == CRASH_EXIT_CODE, (step, result)

    def start(self, args: str = "server --config jeton.toml") -> None:
        """Starts the node, as a service manager would."""
        script = f"{JETON} {args} >>jeton.log 2>&1 & echo $! >jeton.pid"
        output(run(*self.enter(), "sh", "-c", script, cwd=self.dir, env=self.variables))

    def wait_until_ready(self) -> None:
        wait_for(lambda: self.jeton(f"health --endpoint {self.endpoint} --tls-ca {self.ca_file}"))

    def kill(self, signal_number: int = signal.SIGKILL) -> None:
        """Ends the node, if it runs."""
        file = self.dir / "jeton.pid"
        if file.exists() and (process := Path("/proc", file.read_text().strip())).exists():
            os.kill(int(process.name), signal_number)
            wait_for(lambda: not process.exists(), interval_s=0.02)

    def stop(self) -> None:
        """Stops the node, as a service manager would."""
        self.kill(signal.SIGTERM)

    def restart(self) -> None:
        self.kill()
        self.start()
        self.wait_until_ready()

    def erase(self) -> None:
        self.kill()
        shutil.rmtree(self.home, ignore_errors=True)
        self.home.mkdir()
        os.chown(self.home, USER_ID, USER_ID)

    def set_clock(self, offset: str) -> None:
        """Shifts the wall clock, as in "+2h". Only the first call needs a restart of the node."""
        file = self.home / "clock"
        file.with_suffix(".new").write_text(offset)
        file.with_suffix(".new").replace(file)
        self.clock_variables = [
            "LD_PRELOAD=/usr/$LIB/faketime/libfaketimeMT.so.1",
            f"FAKETIME_TIMESTAMP_FILE={file}",
            "FAKETIME_CACHE_DURATION=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
        ]

    def connections_with(self, other: "Host") -> set[tuple[str, ...]]:
        """Returns both addresses of each open connection with `other`."""
        table = run(*self.enter(), "ss", "-Htn", "state", "established", "dst", other.address)
        return {tuple(line.split()[2:]) for line in output(table).splitlines()}
