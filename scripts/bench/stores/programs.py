"""Debian's packages that a comparison needs, and the load programs that are built with them."""

import os
import shutil
import subprocess
from pathlib import Path

from lib.sandbox import Failed

SOURCES = Path(__file__).parent / "load"
# A file from each package, used to detect whether the package is installed.
PACKAGES = {
    "etcd": {
        "etcd-server": "/usr/bin/etcd",
        "golang-go": "/usr/bin/go",
        "golang-etcd-server-dev": "/usr/share/gocode/src/go.etcd.io/etcd/clientv3",
    },
    "postgresql": {"postgresql": "/usr/lib/postgresql"},
    "redis": {
        "redis-server": "/usr/bin/redis-server",
        "gcc": "/usr/bin/gcc",
        "libc6-dev": "/usr/include/stdio.h",
        "libhiredis-dev": "/usr/include/hiredis/hiredis.h",
    },
}
PACKAGES["redis-synced"] = PACKAGES["redis"]
# The services that these packages start on installation.
SERVICES = ("etcd", "postgresql", "redis-server")


def missing(peers: list[str]) -> list[str]:
    """The packages that these peers still need."""
    return [
        package
        for peer in peers
        for package, file in PACKAGES[peer].items()
        if not Path(file).exists()
    ]


def install(packages: list[str]) -> None:
    """Installs the packages, and stops the unneeded services that they start."""
    before = running_services()
    command = ["apt-get", "install", "--yes", "--no-install-recommends", *packages]
    env = os.environ | {"DEBIAN_FRONTEND": "noninteractive"}
    if subprocess.run(command, check=False, env=env).returncode:
        raise Failed(f"{' '.join(command)} failed; run it as root, after `apt-get update`")
    for service in running_services() - before:
        subprocess.run(["systemctl", "stop", service], check=True)


def running_services() -> set[str]:
    if shutil.which("systemctl") is None:
        return set()
    ask = ["systemctl", "is-active", "--quiet"]
    return {
        service
        for service in SERVICES
        if subprocess.run([*ask, service], check=False).returncode == 0
    }


def build(peers: list[str], into: Path) -> None:
    """Builds the peers' load generators incrementally."""
    into.mkdir(parents=True, exist_ok=True)
    if "etcd" in peers:
        # Debian's packages provide all dependencies, so nothing is downloaded.
        paths = {"GOPATH": "/usr/share/gocode", "GOCACHE": str(into / "go-cache")}
        env = os.environ | paths | {"GO111MODULE": "off", "GOFLAGS": "", "CGO_ENABLED": "0"}
        compile_one(["go", "build", "-o", into / "etcd-load", SOURCES / "etcd.go"], env)
    if "redis" in peers or "redis-synced" in peers:
        flags = ["-std=c11", "-D_GNU_SOURCE", "-O2", "-Wall", "-Wextra", "-Wconversion", "-Werror"]
        source = SOURCES / "redis.c"
        compile_one(
            ["gcc", *flags, "-o", into / "redis-load", source, "-lhiredis"], dict(os.environ)
        )


def compile_one(command: list[str | Path], env: dict[str, str]) -> None:
    if subprocess.run(command, check=False, env=env).returncode:
        raise Failed(f"could not build {command[-1]}")


def version(peer: str) -> str:
    """Returns the version that the peer's binary reports."""
    program = {"etcd": "etcd", "postgresql": "pgbench"}.get(peer, "redis-server")
    ask = [program, "--version"]
    answer = subprocess.run(ask, check=False, capture_output=True, text=True)
    return answer.stdout.partition("\n")[0]
