"""Finds the programs that parts need, and installs missing ones from Debian's packages."""

import os
import shutil
from dataclasses import replace
from glob import glob

from .part import Kind, Part

DEBIAN_PACKAGES = {
    "buildah": "buildah",
    "chromium": "chromium",
    "curl": "curl",
    "faketime": "faketime",
    "haproxy": "haproxy",
    "help2man": "help2man",
    "initdb": "postgresql",
    "ip": "iproute2",
    "jq": "jq",
    "mmdebstrap": "mmdebstrap",
    "mvn": "maven openjdk-17-jdk-headless",
    "nginx": "nginx",
    "spin": "spin",
    "strip": "binutils",
    "systemd-analyze": "systemd",
    "systemd-nspawn": "systemd-container",
    "valgrind": "valgrind",
}


def missing_tools(part: Part) -> list[str]:
    """Returns the programs that the part needs and that are not installed."""
    folders = [os.environ["PATH"], "/usr/sbin", *glob("/usr/lib/postgresql/*/bin")]
    path = os.pathsep.join(folders)
    return [tool for tool in part.needs.split() if not shutil.which(tool, path=path)]


def with_installation(parts: list[Part]) -> list[Part]:
    """Adds a part that installs the missing programs, and makes their users wait for it."""
    packages: set[str] = set()
    adjusted = []
    for part in parts:
        wanted = {DEBIAN_PACKAGES[tool] for tool in missing_tools(part) if tool in DEBIAN_PACKAGES}
        packages |= wanted
        adjusted.append(replace(part, after=f"{part.after} install-debian") if wanted else part)
    if not packages:
        return parts
    apt = "DEBIAN_FRONTEND=noninteractive apt-get -qq -o Acquire::Retries=3"
    install = f"{apt} -o DPkg::Lock::Timeout=300 install --no-install-recommends"
    command = f"{apt} update; {install} {' '.join(sorted(packages))} >/dev/null"
    return [Part("install-debian", Kind.BUILD, command, needs="apt-get", locks="apt"), *adjusted]
