"""Reads the intended differences from the manual's table."""

import re

from servers.builds import ROOT

PAGE = "docs/frameworks/keycloak.md"
HEADING = "## Differences from Keycloak's own storage"


def listed_stories() -> set[str]:
    """Returns the names in the table's last column."""
    section = (ROOT / PAGE).read_text().partition(f"\n{HEADING}\n")[2].partition("\n#")[0]
    cells = re.findall(r"(?m)^\|.*\|([^|\n]*)\| *$", section)
    return {name for cell in cells for name in re.findall(r"`([^`]+)`", cell)}
