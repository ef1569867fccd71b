"""Prints each place that names another version of a package than Cargo.toml has, and then fails.

It does the same for the latest release, which is the last one in the manual's table.
Run it in the repository's root.
"""

import re
import sys
from pathlib import Path

MAVEN = r"jeton-store</groupId>\s*<artifactId>jeton-[\w-]+</artifactId>\s*<version>([^$<]+)<"
NPM = r'jeton-client"(?:,|: \{)\s*"version": "(.+?)"'
FILE_NAME = r"jeton-(?:client|keycloak|spring-boot-starter)[-:/](\d+\.\d+\.\d+(?:-dev)?)"
PYTHON_FILE = "packages/python/src/jeton/_version.py"

# Files, and the pattern whose group is the version. Each entry must find at least one version.
PLACES = [
    ("package.json", NPM),
    ("packages/typescript/package*.json", NPM),
    ("examples/*/package-lock.json", NPM),
    (PYTHON_FILE, r'__version__ = "(.+)"'),
    ("packages/*/pom.xml", MAVEN),
    ("packages/java/*/pom.xml", MAVEN),
    ("packages/java/check", MAVEN),
    ("examples/spring/pom.xml", MAVEN),
    ("examples/spring/run", FILE_NAME),
    ("deploy/chart/Chart.yaml", r"(?m)^(?:version|appVersion): (.+)"),
    ("deploy/README.md", r"- name: jeton\s+version: (.+)"),
    ("docs/**/*.md", MAVEN),
    ("docs/**/*.md", FILE_NAME),
]
# Files, and the pattern whose first match names the latest release.
RELEASE_PLACES = [
    ("README.md", r"The latest release is (\d+\.\d+\.\d+)"),
    ("CHANGELOG.md", r"(?m)^## (\d+\.\d+\.\d+)$"),
    ("scripts/releases", r'echo "(\S+) \w+"\n}'),
    ("tests/cluster/released.rs", r'LATEST: &str = "(.+)"'),
]


def find_outdated_releases() -> list[str]:
    table = Path("docs/reference/releases.md").read_text()
    latest = re.findall(r"(?m)^\| (\d+\.\d+\.\d+) \|", table)[-1]
    return [
        f"{path}: the latest release is not {latest}"
        for path, pattern in RELEASE_PLACES
        if re.findall(pattern, Path(path).read_text())[:1] != [latest]
    ]


def main() -> int:
    (version,) = re.findall(r'(?m)^version = "(.+)"$', Path("Cargo.toml").read_text())
    faults = find_outdated_releases()
    for files, pattern in PLACES:
        expected = version.replace("-dev", ".dev0") if files == PYTHON_FILE else version
        found = [
            (path, named)
            for path in sorted(Path().glob(files))
            for named in re.findall(pattern, path.read_text())
        ]
        if not found:
            faults.append(f"{files} names no version: adapt {__file__}")
        faults += [f"{path}: {named}, not {expected}" for path, named in found if named != expected]
    print("\n".join(faults) or f"all packages have version {version}")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
