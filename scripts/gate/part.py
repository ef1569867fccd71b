"""One command of the gate, and the conditions under which it runs."""

from dataclasses import dataclass
from enum import Enum, auto


class Kind(Enum):
    """Decides which other parts may run at the same time."""

    # Downloads or compiles. All of these finish before the first test starts.
    BUILD = auto()
    # Keeps both cores busy, and has deadlines. Only static parts run beside it.
    EXCLUSIVE = auto()
    # Starts nodes, and has deadlines. Static parts and one light test run beside it.
    TEST = auto()
    # Starts nodes, but has only generous deadlines.
    LIGHT_TEST = auto()
    # Has no deadlines. It runs at the lowest priority, on the CPU time that the tests leave.
    STATIC = auto()


@dataclass(frozen=True)
class Part:
    """A shell command that runs in the repository's root. Lists are separated by spaces."""

    name: str
    kind: Kind
    command: str
    # The programs without which the part can't run.
    needs: str = ""
    # The parts that must pass first. Selecting this part selects them, too.
    after: str = ""
    # Parts that name the same lock never run at the same time.
    locks: str = ""
