"""Builds the extension's jars and Keycloak's installations, and keeps them below target/."""

import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import zipfile
from collections.abc import Callable
from pathlib import Path
from xml.etree import ElementTree

from lib.sandbox import Failed

VERSION = "26.7.3"
ROOT = Path(__file__).resolve().parents[4]
CACHE = ROOT / f"target/keycloak-{VERSION}"
# No server runs long enough for the optimizing compiler to pay off.
JAVA = {"JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"}
# Keycloak's script would choose a second garbage collector.
KEYCLOAK_JAVA = JAVA | {"JAVA_OPTS": "-Xms256m -Xmx768m -Djava.net.preferIPv4Stack=true"}
MAVEN = ["mvn", "--quiet", "--batch-mode", "--no-transfer-progress"]
PACKAGES = ["packages/java", "packages/keycloak"]
# Builds the client and the extension together, so that neither is installed into ~/.m2.
REACTOR = """<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>test</groupId><artifactId>reactor</artifactId><version>0</version>
  <packaging>pom</packaging>
  <modules><module>packages/java/client</module><module>packages/keycloak</module></modules>
</project>"""


def cached(name: str, fill: Callable[[Path], object], version: str = "") -> Path:
    """Returns a cache directory, and rebuilds it first unless it has this version."""
    folder, stamp = CACHE / name, CACHE / name / "complete"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != version:
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            fill(folder)
            stamp.write_text(version)
    return folder


def run(folder: Path, *command: str | Path) -> None:
    environment = os.environ | KEYCLOAK_JAVA
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    if done.returncode != 0:
        raise Failed(f"{command[0]} failed in {folder}:\n{(done.stdout + done.stderr)[-4000:]}")


def build_jar(name: str, copy_sources: Callable[[Path], None], version: str) -> Path:
    def build(folder: Path) -> None:
        copy_sources(folder)
        (folder / "pom.xml").write_text(REACTOR)
        run(folder, *MAVEN, "package", "-DskipTests")

    package = cached(name, build, version) / "packages/keycloak"
    release = ElementTree.parse(package / "pom.xml").findtext("{*}parent/{*}version")
    return package / f"target/jeton-keycloak-{release}.jar"


def current_jar() -> Path:
    """Builds a copy of the working tree's extension, which other builds can't disturb."""
    paths = sorted(path.relative_to(ROOT) for it in PACKAGES for path in (ROOT / it).rglob("*"))
    files = [path for path in paths if "target" not in path.parts and (ROOT / path).is_file()]

    def copy_sources(folder: Path) -> None:
        for file in files:
            (folder / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / file, folder / file)

    content = b"".join(bytes(file) + (ROOT / file).read_bytes() for file in files)
    return build_jar("current-jar", copy_sources, hashlib.sha256(content).hexdigest())


def released_jar(release: str) -> Path:
    table = (ROOT / "docs/reference/releases.md").read_text()
    (commit,) = re.findall(rf"(?m)^\| {re.escape(release)} \|[^|]*`([0-9a-f]+)` \|", table)

    def copy_sources(folder: Path) -> None:
        run(ROOT, "git", "archive", "--output", folder / "sources.tar", commit, *PACKAGES)
        run(folder, "tar", "--extract", "--file", "sources.tar")

    return build_jar("released-jar", copy_sources, commit)


def distribution() -> Path:
    artifact = f"-Dartifact=org.keycloak:keycloak-quarkus-dist:{VERSION}:zip"

    def unpack(folder: Path) -> None:
        run(folder, *MAVEN, "dependency:unpack", artifact, f"-DoutputDirectory={folder}")

    return cached("distribution", unpack) / f"keycloak-{VERSION}"


def installation(name: str, jar: Path | None = None) -> Path:
    """Returns the folder of a Keycloak with this jar, ready for `start --optimized`."""
    options = ["--db=postgres", "--health-enabled=true"]

    def link_or_copy(source: str, target: str) -> None:
        # The build leaves the libraries unchanged, and they are most of the bytes.
        (os.link if "/lib/lib/" in source else shutil.copy2)(source, target)

    def build(folder: Path) -> None:
        shutil.copytree(distribution(), folder, copy_function=link_or_copy, dirs_exist_ok=True)
        if jar:
            shutil.copy(jar, folder / "providers/jeton-keycloak.jar")
        run(folder, "bin/kc.sh", "build", *options)

    return cached(name, build, f"{options} {checksums(jar) if jar else ''}")


def checksums(jar: Path) -> list[tuple[str, int]]:
    """Returns checksums of a jar's entries, which don't depend on the build time."""
    with zipfile.ZipFile(jar) as archive:
        return sorted((entry.filename, entry.CRC) for entry in archive.infolist())
