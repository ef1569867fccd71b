"""A PostgreSQL primary with two standbys. Each commit waits for an fsync on one standby."""

import secrets
import signal
from pathlib import Path

from lib.ports import free_ports
from lib.sandbox import Failed, Process

from .peer import Load, Peer

SCRIPTS = Path(__file__).parent / "load"
STANDBYS = ("standby1", "standby2")
# Free space in the pages allows HOT updates, which skip the indexes.
FILL = """
DROP TABLE IF EXISTS family, lock;
CREATE TABLE family (id bigint PRIMARY KEY, token text, spent text, expires_at timestamptz)
  WITH (fillfactor = 50);
CREATE TABLE lock (id bigint PRIMARY KEY, holder bigint, expires_at timestamptz)
  WITH (fillfactor = 50);
INSERT INTO family SELECT id, lpad((id << 32)::text, 32, '0'), '', now()
  FROM generate_series(0::bigint, {keys} - 1) id;
INSERT INTO lock SELECT id, 0, '-infinity' FROM family;
VACUUM ANALYZE family, lock;
"""
COUNT = "SELECT count(*), sum(token::numeric - id * 4294967296) FROM family"


class PostgreSQL(Peer):
    name = "postgresql"
    worth = "synced on the primary and 1 of 2 standbys"
    worth_of_read = "committed on the primary, which asks nobody: old after a failover"
    # PostgreSQL refuses to run as root. Debian's package creates this user.
    user = "postgres"
    writes_per_s_max = 40_000

    def start(self, callers: int) -> None:
        self.programs = newest_programs()
        self.ports = free_ports(3)
        self.env = {
            "PGPASSWORD": secrets.token_hex(16),
            "PGHOST": "127.0.0.1",
            "PGPORT": str(self.ports[0]),
            "PGUSER": "postgres",
        }
        password = self.box.path / "password"
        password.write_text(self.env["PGPASSWORD"])
        words = ["--username=postgres", f"--pwfile={password}", "--auth=md5", "--no-sync"]
        self.box.run(self.programs / "initdb", *words, "--encoding=UTF8", "--pgdata=primary")
        self.servers.append(self.serve("primary", self.ports[0], callers))
        self.wait_until("the primary", lambda: self.ask("pg_isready", "--quiet").exit_code() == 0)
        for standby, port in zip(STANDBYS, self.ports[1:], strict=True):
            words = ["--checkpoint=fast", "--write-recovery-conf", "--no-sync"]
            self.ask("pg_basebackup", *words, f"--pgdata={standby}").succeeded()
            self.servers.append(self.serve(standby, port, callers))
        self.wait_until("both standbys", self.has_standbys)

    def serve(self, name: str, port: int, callers: int) -> Process:
        settings = {
            "port": port,
            "listen_addresses": "127.0.0.1",
            "unix_socket_directories": "",
            # A standby identifies itself to the primary by this name.
            "cluster_name": name,
            "max_connections": callers + 20,
            "shared_buffers": "256MB",
            "max_wal_size": "4GB",
            # These three durability settings are the defaults.
            "fsync": "on",
            "full_page_writes": "on",
            "synchronous_commit": "on",
            "synchronous_standby_names": f"ANY 1 ({', '.join(STANDBYS)})",
        }
        flags = [f"--{setting}={value}" for setting, value in settings.items()]
        # On SIGQUIT, PostgreSQL exits immediately and frees its shared memory.
        program = self.programs / "postgres"
        return self.box.start(program, "-D", name, *flags, ends_by=signal.SIGQUIT)

    def ask(self, program: str, *words: str | Path) -> Process:
        """Starts a client of the primary."""
        return self.box.start(self.programs / program, *words, env=self.env)

    def has_standbys(self) -> bool:
        quorum = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
        return self.query(quorum).strip() == str(len(STANDBYS))

    def query(self, sql: str) -> str:
        script = self.box.path / "query.sql"
        script.write_text(sql)
        words = ["-XAtq", "--field-separator= ", "--set=ON_ERROR_STOP=1", f"--file={script}"]
        return self.ask("psql", *words).succeeded()

    def fill(self, keys: int) -> None:
        self.query(FILL.format(keys=keys))

    def load(self, load: Load, log: Path) -> Process:
        # Copy the script, because the postgres user may not be able to read this directory.
        script = self.box.path / "load.sql"
        script.write_text((SCRIPTS / f"{load.operation}.sql").read_text())
        if load.turns is None:
            end = f"--time={load.seconds}"
        else:
            end = f"--transactions={load.turns}"
        variables = {"turn": load.first_turn - 1, "keys": load.keys, "callers": load.callers}
        flags = [f"--define={name}={value}" for name, value in variables.items()]
        flags += [f"--client={load.callers}", end, f"--file={script}"]
        flags += ["--protocol=prepared", "--no-vacuum", "--log", f"--log-prefix={log}"]
        return self.ask("pgbench", *flags, "postgres")

    def count(self) -> tuple[int, int]:
        keys, rotations = map(int, self.query(COUNT).split())
        return keys, rotations


def newest_programs() -> Path:
    """Returns Debian's binary directory for the newest installed version."""
    versions = list(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
    if not versions:
        raise Failed("PostgreSQL's server is not installed")
    return max(versions, key=lambda path: int(path.parts[-3])).parent
