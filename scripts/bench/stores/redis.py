"""A Redis primary with two replicas, without persistence or with an fsync for each write."""

import re
from pathlib import Path
from typing import ClassVar

from lib.ports import free_ports
from lib.sandbox import Process

from .peer import Load, Peer

FILL = """
for key = ARGV[1], ARGV[2] - 1 do
  redis.call('HSET', 'family:' .. key, 'token', string.format('%032d', key * 4294967296))
end
"""
# The batch size of the initial fill, which bounds the replication buffer.
FILL_BATCH_SIZE = 100_000
# Returns text, because Redis truncates numeric replies to integers. Exact below two million keys.
COUNT = """
local keys, rotations = redis.call('KEYS', 'family:*'), 0
for _, key in ipairs(keys) do
  local family = string.sub(key, 8)
  rotations = rotations + redis.call('HGET', key, 'token') - family * 4294967296
end
return #keys .. ' ' .. string.format('%d', rotations)
"""


class Redis(Peer):
    name = "redis"
    worth = "in memory of 2 of 3 nodes (WAIT 1): lost with their processes, or in a failover"
    worth_of_read = "in memory of the primary: may be lost later, or old after a failover"

    writes_per_s_max = 100_000
    persistence: ClassVar[tuple[str, ...]] = ("--appendonly", "no")

    def start(self, callers: int) -> None:
        self.ports = free_ports(3)
        for number, port in enumerate(self.ports):
            directory = self.box.path / f"n{number}"
            directory.mkdir()
            # Disable snapshots, and the delay before a replica's sync.
            words = ["--save", "", *self.persistence, "--repl-diskless-sync-delay", "0"]
            words += ["--port", str(port), "--bind", "127.0.0.1", "--dir", str(directory)]
            if number > 0:
                words += ["--replicaof", f"127.0.0.1 {self.ports[0]}"]
            self.servers.append(self.box.start("redis-server", *words))
        self.wait_until("both replicas", self.has_replicas)

    def has_replicas(self) -> bool:
        ask = self.ask_replication()
        return ask.exit_code() == 0 and ask.succeeded().count("state=online") == 2

    def ask_replication(self) -> Process:
        return self.box.start("redis-cli", "-p", self.ports[0], "INFO", "replication")

    def is_level(self) -> bool:
        """Returns whether both replicas have caught up with the primary."""
        replication = self.ask_replication().succeeded()
        return len(set(re.findall(r"(?:,offset=|master_repl_offset:)(\d+)", replication))) == 1

    def evaluate(self, script: str, *arguments: int) -> str:
        return self.box.run("redis-cli", "-e", "-p", self.ports[0], "EVAL", script, 0, *arguments)

    def fill(self, keys: int) -> None:
        for first in range(0, keys, FILL_BATCH_SIZE):
            self.evaluate(FILL, first, min(first + FILL_BATCH_SIZE, keys))
        # Otherwise the first measured writes would wait for the fill to replicate.
        self.wait_until("level replicas", self.is_level)

    def load(self, load: Load, log: Path) -> Process:
        seconds = 3600 if load.seconds is None else load.seconds
        turns = -1 if load.turns is None else load.turns
        numbers = (load.callers, load.keys, seconds, turns, load.first_turn)
        program = self.programs / "redis-load"
        return self.box.start(program, self.ports[0], load.operation, *numbers, log)

    def count(self) -> tuple[int, int]:
        keys, rotations = map(int, self.evaluate(COUNT).split())
        return keys, rotations


class SyncedRedis(Redis):
    name = "redis-synced"
    worth = "appendfsync always on all nodes, and WAIT 1: may still be lost in a failover"
    worth_of_read = "on the primary's disk: may be old after a failover"

    persistence = ("--appendonly", "yes", "--appendfsync", "always")
