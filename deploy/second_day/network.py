"""The pods' network: a bridge, and for each pod a namespace that is named after its address."""

import itertools
from pathlib import Path

from .commands import run

HOST = "10.74.0.1"
NUMBERS = itertools.count(2)


def create() -> None:
    # The names of the namespaces stay in this process's own mounts.
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    run("ip", "link", "set", "lo", "up")
    # Without a hardware address of its own, a bridge changes it when pods come and go.
    run("ip", "link", "add", "name", "pods", "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "address", "add", f"{HOST}/24", "dev", "pods")
    Path("resolv.conf").write_text(f"nameserver {HOST}\n")
    Path("resolv.conf").chmod(0o644)


def attach() -> str:
    """Returns the address of a new pod."""
    number = next(NUMBERS)
    address, link = f"10.74.0.{number}", f"pod{number}"
    run("ip", "netns", "add", address)
    run("ip", "link", "add", "name", link, "type", "veth", "peer", "name", "eth0", "netns", address)
    run("ip", "link", "set", link, "master", "pods", "up")
    run("ip", "-n", address, "address", "add", f"{address}/24", "dev", "eth0")
    for device in ("lo", "eth0"):
        run("ip", "-n", address, "link", "set", device, "up")
    return address


def detach(address: str) -> None:
    run("ip", "netns", "delete", address)
