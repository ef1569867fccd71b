"""Prints what griffe finds broken between two copies of the Python client, and then fails.

    python.py RELEASED_SRC CURRENT_SRC

`griffe check` would do the same, but it adds a work tree to the repository.
"""

import contextlib
import re
import sys

import griffe

# Their names lack an underscore, but no released package exported them, and no manual named them.
INTERNAL = ["client.Core", "fastapi.cookies", "fastapi.keys"]


def load(source: str) -> griffe.Object | griffe.Alias:
    package = griffe.load(
        "jeton", search_paths=[source], allow_inspection=False, resolve_aliases=True
    )
    for name in INTERNAL:
        with contextlib.suppress(KeyError):
            package[name].public = False
    return package


def main(released: str, current: str) -> int:
    # griffe compares defaults as text, so naming a constant would count as a break. The stories
    # check the values in conformance/defaults.json.
    breakages = [
        breakage
        for breakage in griffe.find_breaking_changes(load(released), load(current))
        if breakage.kind is not griffe.BreakageKind.PARAMETER_CHANGED_DEFAULT
    ]
    for breakage in breakages:
        print(re.sub(r"\x1b\[\d+m", "", breakage.explain()))  # It always adds colours.
    return 1 if breakages else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
