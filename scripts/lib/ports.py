"""Finds ports for the servers that a script starts."""

import random
import socket
from collections.abc import Sequence

# Below those that the kernel gives to outgoing connections.
PORTS = range(20_000, 32_000)


def free_ports(count: int, hosts: Sequence[str] = ("127.0.0.1",)) -> list[int]:
    """Returns ports that are free at each of these addresses."""
    free: list[int] = []
    for port in random.sample(PORTS, len(PORTS)):
        try:
            for host in hosts:
                socket.create_server((host, port)).close()
        except OSError:
            continue
        free.append(port)
        if len(free) == count:
            return free
    raise SystemExit(f"fewer than {count} ports of {PORTS} are free")
