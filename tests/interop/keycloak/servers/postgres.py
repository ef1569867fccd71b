"""One PostgreSQL server, with a database for each deployment of Keycloak."""

import shutil
import signal
from pathlib import Path

from lib.ports import free_ports
from lib.sandbox import Sandbox

from .builds import run
from .program import Program


def programs() -> Path | None:
    """Returns the folder of PostgreSQL's programs, if they are installed."""
    if initdb := shutil.which("initdb"):
        return Path(initdb).resolve().parent
    debian = Path("/usr/lib/postgresql").glob("*/bin/initdb")
    return max((initdb.parent for initdb in debian), default=None)


class Postgres:
    def __init__(self, sandbox: Sandbox) -> None:
        self._programs = programs()
        (self.port,) = free_ports(1)
        account = ["--auth=trust", "--username=keycloak"]
        sandbox.run(self._programs / "initdb", "-D", "data", "--no-sync", *account)
        command = [
            self._programs / "postgres",
            "-Ddata",
            f"--port={self.port}",
            "--listen_addresses=127.0.0.1",
            "--unix_socket_directories=",
            "--max_connections=500",
            "--fsync=off",
        ]
        server = Program(sandbox, "postgres", command, ends_by=signal.SIGQUIT)
        server.wait_for(lambda: "ready to accept connections" in server.log())

    def create(self, database: str, dump: Path | None) -> None:
        self._run("createdb", database)
        if dump:
            self._run("psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", f"--file={dump}", database)

    def dump(self, database: str, file: Path) -> None:
        self._run("pg_dump", f"--file={file}", database)

    def _run(self, program: str, *arguments: str) -> None:
        connection = ["--host=127.0.0.1", f"--port={self.port}", "--username=keycloak"]
        run(Path("/"), self._programs / program, *connection, *arguments)
