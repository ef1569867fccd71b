"""Prints each line of a document that doesn't install from the reader's clone, and then fails.

The project doesn't own the repository that the packages' names suggest, and has no package in a
public registry. Run this in the repository's root.
"""

import re
import subprocess
import sys
from pathlib import Path

# An address with a scheme or for SSH, or a command that resolves the Go module's path. Imports and
# `replace` lines only use that path as a name.
FETCHES = re.compile(
    r"(://|@)(www\.)?github\.com[/:]jeton-store|github:jeton-store|githubusercontent\.com/jeton-store"
    r"|\b(go (get|install|run)|clone|GOPRIVATE)\b[^`]*\bjeton-store/jeton"
)
PATH_IN_CLONE = re.compile(r"\$JETON_CLONE/([\w./-]+)")


def main() -> int:
    listing = [
        "git",
        "ls-files",
        "--cached",
        "--others",
        "--exclude-standard",
        "*.md",
        "*NOTES.txt",
    ]
    faults = []
    for name in subprocess.check_output(listing, text=True).splitlines():
        lines = Path(name).read_text().splitlines() if Path(name).exists() else []
        for number, line in enumerate(lines, 1):
            if FETCHES.search(line):
                faults.append(f"{name}:{number}: use $JETON_CLONE instead: {line.strip()}")
            for path in PATH_IN_CLONE.findall(line):
                # A build makes the files below target/.
                if not Path(path.partition("/target/")[0]).exists():
                    faults.append(f"{name}:{number}: the clone has no {path}")
    print("\n".join(faults) or "the documents install from the clone")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
