"""Runs the commands of an operators' page on hosts without the package, systemd and ssh."""

import re
import shlex
from pathlib import Path

from hosts import Host, output, run

FOLDER = Path(__file__).absolute().parents[3] / "docs/operate"
# The package's paths, and their counterparts in a node's folder.
PATHS = {"/var/lib/jeton-keys": "keys", "/var/lib/jeton": "data", "/etc/jeton.toml": "jeton.toml"}


class Page:
    """The shell blocks of a page that have not run yet. Their `ssh` reaches the `remote_hosts`."""

    def __init__(self, name: str, remote_hosts: list[Host]) -> None:
        text = (FOLDER / name).read_text().replace("\\\n", "")
        self.blocks: list[str] = re.findall(r"```sh\n(.*?)```", text, re.DOTALL)
        self._remote_hosts = {host.address: host for host in remote_hosts}

    def run_next_block(self, host: Host, typed: str = "") -> None:
        self._run_block(self.blocks.pop(0), host, typed)

    def run_block_with(self, text: str, host: Host, values: dict[str, str] | None = None) -> None:
        """Runs the first block that contains `text`, with `values` for its placeholders."""
        block = next(block for block in self.blocks if text in block)
        for name, value in (values or {}).items():
            block = block.replace(name, value)
        self._run_block(block, host, "")

    def _run_block(self, block: str, host: Host, typed: str) -> None:
        for path, name in PATHS.items():
            block = block.replace(path, str(host.dir / name))
        for line in re.split(r"\n| && ", block.strip()):
            piped = typed
            for command in line.split(" | "):
                piped = self._run(host, shlex.split(command, comments=True), piped)

    def _run(self, host: Host, words: list[str], stdin: str) -> str:
        match words:
            case ["systemctl", "stop", "jeton"]:
                host.stop()
            case ["systemctl", "start", "jeton"]:
                host.restart()
            case ["ssh", address, "sudo", *command]:
                return self._run(self._remote_hosts[address], command, stdin)
            case ["jeton", *arguments]:
                return host.jeton(" ".join(arguments), stdin)
            case _:
                return output(run(*host.enter(), *words))
        return ""
