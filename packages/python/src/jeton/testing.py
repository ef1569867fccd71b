"""Starts Jeton nodes for your application's tests.

pytest discovers these fixtures automatically:

| Fixture | Value |
|---|---|
| `jeton_endpoint` | the address of a node that runs for the whole test session |
| `jeton_tenant` | the name of a new tenant on that node, for one test |

```python
def test_refresh(jeton_endpoint: str, jeton_tenant: str) -> None:
    with jeton.sync.Client(jeton_endpoint) as client:
        acme = client.tenant(jeton_tenant).strict()
```

Without fixtures, use `with start_jeton() as endpoint:`. That node has the tenant `default`.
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

_tenant_numbers = count(1)
_NODE_START_TIMEOUT_S = 60.0


def binary() -> str:
    """Returns the path of the `jeton` binary.

    Tries the variable `JETON`, then this Python environment's scripts, then `PATH`. Raises
    `FileNotFoundError` if none of them has the binary.
    """
    scripts = sysconfig.get_path("scripts")
    found = os.environ.get("JETON") or shutil.which("jeton", path=scripts) or shutil.which("jeton")
    if found is None:
        raise FileNotFoundError("the program jeton is missing: put it on the PATH, or set JETON")
    return found


@contextmanager
def start_jeton() -> Iterator[str]:
    """Runs a node with temporary data and the tenant `default`, and yields its address.

    Raises `FileNotFoundError` if the binary is missing, and `RuntimeError` if the node exits or
    is not ready within 60 seconds.
    """
    command = [binary(), "dev", "--listen", "127.0.0.1:0"]
    # Log to a file, because a full pipe would block the node.
    with tempfile.NamedTemporaryFile() as log:
        node = subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=log)
        try:
            yield _wait_for_address(node, Path(log.name))
        finally:
            node.terminate()
            node.wait()


def _wait_for_address(node: subprocess.Popen[bytes], log: Path) -> str:
    """Waits for a node's startup message, and returns the address in that message.

    The function parses the text of the log, because binaries before release 0.4 print no JSON.
    """
    deadline = monotonic() + _NODE_START_TIMEOUT_S
    while True:
        has_ended = node.poll() is not None
        text = log.read_text()
        if found := re.search(r"serves at (\S+);", text):
            return found[1]
        if has_ended or monotonic() > deadline:
            raise RuntimeError(f"the node did not start: {text[-2000:]}")
        sleep(0.01)


@pytest.fixture(scope="session")
def jeton_endpoint() -> Iterator[str]:
    """Yields the address of a node that runs for the whole test session."""
    with start_jeton() as endpoint:
        yield endpoint


@pytest.fixture
def jeton_tenant(jeton_endpoint: str) -> str:
    """Creates a tenant for one test, and returns its name."""
    name = f"test-{next(_tenant_numbers)}"
    command = [binary(), "tenant", "create", name, "--endpoint", jeton_endpoint]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return name
