"""Nodes for the tests of your own programs.

These are fixtures of pytest, which finds them by itself:

| fixture | is |
|---|---|
| `jeton_endpoint` | the address of a node that runs as long as the tests |
| `jeton_tenant` | the name of a new tenant there, for one test |

```python
def test_refresh(jeton_endpoint: str, jeton_tenant: str) -> None:
    with jeton.sync.Client(jeton_endpoint) as client:
        acme = client.tenant(jeton_tenant).strict()
```

In other places use `with start_jeton() as endpoint:`. Its tenant is called `default`.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sysconfig
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from time import monotonic, sleep

import pytest

_numbers = count(1)
_START = 60.0
"""How long a node may take to start."""


def binary() -> str:
    """The program: of the variable `JETON`, this environment's scripts, or the search path."""
    scripts = sysconfig.get_path("scripts")
    found = os.environ.get("JETON") or shutil.which("jeton", path=scripts) or shutil.which("jeton")
    if found is None:
        raise FileNotFoundError("the program jeton is missing: put it on the PATH, or set JETON")
    return found


@contextmanager
def start_jeton() -> Iterator[str]:
    """Runs a node with temporary data, and gives its address."""
    command = [binary(), "dev", "--listen", "127.0.0.1:0"]
    # A file takes the whole log, however long the tests run.
    with tempfile.NamedTemporaryFile() as log:
        node = subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=log)
        try:
            yield _address(node, Path(log.name))
        finally:
            node.terminate()
            node.wait()


def _address(node: subprocess.Popen[bytes], log: Path) -> str:
    """Where a node serves, once its tenant is there, too."""
    deadline = monotonic() + _START
    while True:
        has_ended = node.poll() is not None
        text = log.read_text()
        if found := re.search(r"serves at (\S+);", text):
            return found[1]
        if has_ended or monotonic() > deadline:
            raise RuntimeError(f"the node doesn't start: {text[-2000:]}")
        sleep(0.01)


@pytest.fixture(scope="session")
def jeton_endpoint() -> Iterator[str]:
    """The address of a node of Jeton that runs as long as the tests."""
    with start_jeton() as endpoint:
        yield endpoint


@pytest.fixture
def jeton_tenant(jeton_endpoint: str) -> str:
    """The name of a new tenant, for one test."""
    name = f"test-{next(_numbers)}"
    command = [binary(), "tenant", "create", name, "--endpoint", jeton_endpoint]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return name
