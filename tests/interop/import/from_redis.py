"""Moves keys from real servers of Redis: no session is lost, none returns, or the import says why.

JETON and REDIS name the programs. Each test has its own servers, and a tenant of one shared node.
"""

import json
import os
import signal
import subprocess
import tempfile
import time
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from lib.ports import free_ports
from lib.sandbox import Sandbox

JETON, REDIS = os.environ["JETON"], os.environ["REDIS"]
NODE = free_ports(1)[0]
HOUR = 3600
# Only a failing test waits this long.
PATIENCE_S = 60


def until(condition):
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        with suppress(redis.ConnectionError, redis.ResponseError):
            if condition():
                return
        time.sleep(0.05)
    raise AssertionError("it did not happen in time")


def connect(port, **options):
    return redis.Redis("127.0.0.1", port, protocol=2, retry=Retry(NoBackoff(), 0), **options)


def session(user, **more):
    return json.dumps({"user": user, **more})


def fill(server, count):
    with server.pipeline(transaction=False) as pipeline:
        for number in range(count):
            pipeline.set(f"sess:{number}", session(f"user{number}"), ex=HOUR)
        pipeline.execute()


class Move(unittest.TestCase):
    def setUp(self):
        self.stack = ExitStack()
        self.addCleanup(self.stack.close)
        self.box = self.stack.enter_context(Sandbox(Path(tempfile.gettempdir())))
        self.tenant = f"t{uuid.uuid4().hex}"
        self.jeton("tenant", "create", self.tenant)
        self.new = connect(NODE, username=self.tenant, password="none")

    def jeton(self, *words):
        return self.box.run(JETON, *words, "--endpoint", f"127.0.0.1:{NODE}")

    def server(self, *flags, port=None):
        """Starts a Redis. Its client has the attributes `port` and `process`."""
        port = port or free_ports(1)[0]
        own = ["--bind", "127.0.0.1", "--port", port, "--save", "", "--dbfilename", f"{port}.rdb"]
        client = connect(port)
        client.port, client.process = port, self.box.start(REDIS, *own, *flags)
        until(client.ping)
        return client

    def cluster(self):
        shards = []
        for first, last in ((0, 5000), (5001, 10000), (10001, 16383)):
            bus = free_ports(1)[0]
            flags = ["--cluster-port", bus, "--cluster-config-file", f"{bus}.conf"]
            shard = self.server("--cluster-enabled", "yes", *flags)
            shard.execute_command("CLUSTER", "ADDSLOTSRANGE", first, last)
            for other in shards:
                other.execute_command("CLUSTER", "MEET", "127.0.0.1", shard.port, bus)
            shards.append(shard)
        until(lambda: all(it.cluster("info")["cluster_state"] == "ok" for it in shards))
        return redis.RedisCluster("127.0.0.1", shards[0].port, protocol=2), shards

    def begin(self, server, *flags, url="redis://{}"):
        url = url.format(f"127.0.0.1:{server.port}")
        words = ["--tenant", self.tenant, "--endpoint", f"127.0.0.1:{NODE}", "-o", "json", *flags]
        command, pipe = [JETON, "import", "redis", url, *words], subprocess.PIPE
        run = subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True)
        self.stack.enter_context(run)
        self.stack.callback(run.kill)
        return run

    def follow(self, server, **options):
        run = self.begin(server, **options)
        self.assertIn("copied", json.loads(run.stdout.readline()))
        return run

    def ends(self, run, result, stop=False):
        """Returns the last report."""
        if stop:
            run.send_signal(signal.SIGINT)
        output, errors = run.communicate(timeout=PATIENCE_S)
        report = json.loads(output.splitlines()[-1]) if output else {}
        self.assertEqual(report.get("result"), result, output + errors)
        is_complete = result == "IMPORTED" or (result == "DRY_RUN" and not report["refused"])
        self.assertEqual(run.returncode, 0 if is_complete else 1)
        return report

    def fails(self, run, words):
        said = "".join(run.communicate(timeout=PATIENCE_S))
        self.assertIn(words, said)
        self.assertEqual(run.returncode, 3)

    def test_every_type_arrives_whole_up_to_the_limit(self):
        old = self.server()
        old.set(b"\xff\x00", b"\x00\xfe", px=HOUR * 1000)
        old.set("empty", "")
        old.hset("hash", mapping={str(n): n for n in range(9000)})
        old.sadd("set", *range(20_000))
        old.rpush("list", *[n % 7 for n in range(28_000)])
        old.zadd("zset", {str(n): n / 4 for n in range(12_000)} | {"a": "-inf", "b": 1e300})
        old.hset("small", "a", 1)
        old.expire("small", HOUR)
        self.ends(self.begin(old, "--once"), "IMPORTED")
        for read in (
            lambda it: sorted(it.keys()),
            lambda it: it.mget(b"\xff\x00", "empty"),
            lambda it: (it.hgetall("hash"), it.smembers("set"), it.lrange("list", 0, -1)),
            lambda it: it.zrange("zset", 0, -1, withscores=True),
            lambda it: [round(it.ttl(name) / HOUR) for name in ("small", "set", b"\xff\x00")],
        ):
            self.assertEqual(read(self.new), read(old))

    def test_logouts_on_either_side_last(self):
        old = self.server()
        fill(old, 20)
        self.jeton("revoke", "--tenant", self.tenant, "--subject", "user0")
        run = self.follow(old)
        old.delete("sess:1")
        self.new.delete("sess:2")
        self.new.set("sess:3", session(None))
        self.jeton("revoke", "--tenant", self.tenant, "--subject", "user4")
        for number in (0, 2, 3, 4, 5):
            old.set(f"sess:{number}", session(f"user{number}", cart=1), ex=HOUR)
        report = self.ends(run, "IMPORTED", stop=True)
        values = self.new.mget(f"sess:{number}" for number in range(6))
        kept = [session(None).encode(), None, session("user5", cart=1).encode()]
        self.assertEqual(values, [None, None, None, *kept])
        self.assertEqual((report["in_redis"], report["in_jeton"]), (19, 16))

    def test_changes_during_a_suspension_are_not_lost(self):
        old = self.server()
        old.mset({f"sess:{number}": session("ann") for number in range(3)})
        run, ann = self.follow(old), ("--tenant", self.tenant, "--subject", "ann")
        self.jeton("suspend", *ann)
        old.mset({"sess:0": session(None), "sess:1": session("ann", cart=1)})
        until(lambda: self.new.exists("sess:0"))
        self.jeton("resume", *ann)
        self.ends(run, "IMPORTED", stop=True)
        self.assertEqual(self.new.mget(old.keys()), old.mget(old.keys()))

    def test_of_the_copies_that_expire_before_their_renewal_no_session_returns(self):
        old, values = self.server(), {"sess:1": session("ann"), "counter": 1}
        old.mset(values)
        run = self.follow(old)
        for name in values:
            old.expire(name, 5)
        until(lambda: all(self.new.ttl(name) != -1 for name in values))
        run.send_signal(signal.SIGSTOP)
        for name, value in values.items():
            old.set(name, value, ex=HOUR)
        old.client_kill_filter(_type="normal", skipme=True)
        until(lambda: not self.new.exists(*values))
        run.send_signal(signal.SIGCONT)
        self.assertEqual(self.ends(run, "UNCERTAIN", stop=True)["lapsed"], 1)
        self.assertEqual(self.ends(self.begin(old, "--once"), "UNCERTAIN")["doubted"], 1)
        self.assertEqual(self.new.keys(), [b"counter"])

    def test_a_change_of_user_on_either_side_is_not_undone(self):
        old = self.server()
        old.mset({"sess:a": session(None), "sess:b": session(None), "sess:c": session("cy")})
        run = self.follow(old)
        run.send_signal(signal.SIGSTOP)
        old.set("sess:a", session("ann"))
        self.jeton("revoke", "--tenant", self.tenant, "--subject", "ann")
        self.new.mset({"sess:b": session("bob"), "sess:c": session("di")})
        old.mset({"sess:b": session(None, cart=1), "sess:c": session("cy", cart=1)})
        run.send_signal(signal.SIGCONT)
        self.ends(run, "IMPORTED", stop=True)
        values = self.new.mget("sess:a", "sess:b", "sess:c")
        self.assertEqual([json.loads(value)["user"] for value in values], [None, "bob", "di"])

    def test_a_replica_that_lags_is_waited_for(self):
        primary = self.server("--repl-diskless-sync-delay", 0)
        fill(primary, 2)
        replica = self.server("--replicaof", "127.0.0.1", primary.port)
        until(lambda: replica.dbsize() == 2)
        run = self.follow(replica)
        replica.execute_command("CLIENT", "PAUSE", 2000, "WRITE")
        primary.delete("sess:1")
        self.ends(run, "IMPORTED", stop=True)
        self.assertEqual(self.new.keys(), [b"sess:0"])

    def test_a_collection_that_outgrows_the_limit_keeps_its_copy(self):
        old = self.server()
        old.sadd("revoked", *(uuid.uuid4().hex for _ in range(6500)))
        run = self.follow(old)
        old.sadd("revoked", *(uuid.uuid4().hex for _ in range(100)))
        self.ends(run, "INCOMPLETE", stop=True)
        self.assertEqual(self.new.scard("revoked"), 6500)

    def test_fields_that_expire_are_refused(self):
        old = self.server()
        old.hset("tokens", mapping={"short": 1, "long": 1})
        try:
            old.hexpire("tokens", HOUR, "short")
        except redis.ResponseError:
            self.skipTest("this release has no HEXPIRE")
        self.ends(self.begin(old, "--once"), "INCOMPLETE")
        self.assertEqual(self.new.exists("tokens"), 0)

    def test_a_dry_run_shows_by_prefix_what_stands_in_the_way(self):
        old = self.server()
        fill(old, 3)
        old.mset({"sess:a1": "{}", "sess:a2": "zip", "big:1": "x" * 300_000})
        old.set("big:2", "x" * 250_000)
        old.xadd("queue:1", {"a": 1})
        report = self.ends(self.begin(old, "--dry-run"), "DRY_RUN")
        found = {row.pop("prefix"): list(row.values()) for row in report["prefixes"]}
        self.assertEqual(found["big:"], [2, 1, 1, 0, 0, 0, 0])
        self.assertEqual(found["queue:"], [1, 0, 0, 1, 0, 0, 0])
        self.assertEqual(found["sess:"], [5, 0, 0, 0, 3, 2, 1])
        self.assertEqual(self.new.dbsize(), 0)
        self.ends(self.begin(old, "--once", "--prefix", "sess:"), "IMPORTED")

    def test_the_database_is_that_of_the_url(self):
        old = self.server()
        fill(connect(old.port, db=2), 3)
        self.ends(self.begin(old, "--once"), "EMPTY")
        self.ends(self.begin(old, "--once", url="redis://{}?db=2"), "IMPORTED")
        self.assertEqual(connect(NODE, username=self.tenant, password="none", db=2).dbsize(), 3)

    def evict(self, server, write):
        server.config_set("maxmemory-policy", "volatile-lru")
        server.config_set("maxmemory", server.info()["used_memory"] + 50_000)
        while server.info()["evicted_keys"] < 50:
            with suppress(redis.OutOfMemoryError):
                write(f"cache:{uuid.uuid4()}", "x" * 4000, ex=HOUR)
        server.config_set("maxmemory", 0)

    def test_evictions_are_no_logouts(self):
        old = self.server()
        fill(old, 1000)
        old.set("lasting", 1)
        run = self.follow(old)
        self.evict(old, old.set)
        old.delete("lasting")
        self.ends(run, "UNCERTAIN", stop=True)
        self.assertEqual((len(self.new.keys("sess:*")), self.new.exists("lasting")), (1000, 0))

    def test_a_flush_is_no_logout_even_if_apps_write_on(self):
        old = self.server()
        fill(old, 5)
        run = self.follow(old)
        old.pipeline().flushall().set("sess:0", session("user0")).execute()
        self.fails(run, "was emptied")
        self.assertEqual(self.new.dbsize(), 5)

    def test_a_restart_stops_the_import_and_a_second_run_goes_on(self):
        old = self.server()
        fill(old, 30)
        run = self.follow(old)
        os.kill(old.process.pid, signal.SIGKILL)
        old.process.exit_code()
        old = self.server(port=old.port)
        self.fails(run, "lost the connection")
        old.set("sess:new", session("new"))
        report = self.ends(self.begin(old, "--once"), "UNCERTAIN")
        self.assertEqual((report["vanished"], report["after_restart"]), (30, 1))
        self.assertEqual(self.new.dbsize(), 31)

    def test_a_second_run_undoes_no_logout_and_copies_what_has_changed(self):
        old = self.server()
        fill(old, 2500)
        old.sadd("denied", "a")
        old.save()
        self.follow(old).kill()
        self.new.delete("sess:0")
        self.new.set("sess:1", session("user1", cart=1))
        old.set("sess:2", session(None))
        old.sadd("denied", "b")
        self.assertEqual(self.ends(self.begin(old, "--once"), "IMPORTED")["ended"], 1)
        old.delete("sess:3")
        self.assertEqual(self.ends(self.begin(old, "--once"), "UNCERTAIN")["vanished"], 1)
        self.ends(self.begin(old, "--once", "--delete-vanished"), "IMPORTED")
        os.kill(old.process.pid, signal.SIGKILL)
        old.process.exit_code()
        old = self.server(port=old.port)
        self.assertEqual(self.ends(self.begin(old, "--once"), "UNCERTAIN")["doubted"], 3)
        kept = [session("user1", cart=1).encode(), session(None).encode()]
        self.assertEqual(self.new.mget(f"sess:{n}" for n in range(4)), [None, *kept, None])
        self.assertEqual(self.new.scard("denied"), 2)

    def test_no_copy_of_an_interrupted_run_is_forgotten(self):
        old = self.server()
        for stop in (signal.SIGINT, signal.SIGKILL):
            self.new.flushdb()
            fill(old, 1500)
            run = self.begin(old)
            until(self.new.dbsize)
            run.send_signal(stop)
            run.wait(PATIENCE_S)
            ended = self.new.keys()
            old.delete(*ended)
            self.begin(old, "--once", "--delete-vanished").communicate(timeout=PATIENCE_S)
            self.assertFalse(set(ended) & set(self.new.keys()))
            if stop == signal.SIGINT:
                self.assertEqual(self.new.dbsize(), old.dbsize())

    def test_two_runs_end_as_one_would(self):
        old, suspended = self.server(), ("--tenant", self.tenant, "--subject", "user1")
        fill(old, 3)
        old.set("blocked", 1)
        run = self.follow(old)
        old.delete("blocked")
        self.ends(run, "IMPORTED", stop=True)
        old.set("blocked", 1)
        old.expire("sess:0", HOUR // 2)
        self.jeton("suspend", *suspended)
        self.ends(self.begin(old, "--once"), "IMPORTED")
        self.jeton("resume", *suspended)
        self.assertEqual(sorted(self.new.keys()), sorted(old.keys()))
        self.assertLess(self.new.ttl("sess:0"), HOUR * 0.6)

    def test_sessions_of_a_suspended_user_are_copied_unless_the_user_was_also_revoked(self) -> None:
        old = self.server()
        self.jeton("revoke", "--tenant", self.tenant, "--subject", "bob")
        for user in ("ann", "bob"):
            old.set(f"sess:{user}1", session(user))
            old.hset(f"sess:{user}2", "user", user)
            self.jeton("suspend", "--tenant", self.tenant, "--subject", user)
        self.assertEqual(self.ends(self.begin(old, "--once"), "IMPORTED")["in_jeton"], 2)
        self.assertEqual(self.new.keys(), [])
        for user in ("ann", "bob"):
            self.jeton("resume", "--tenant", self.tenant, "--subject", user)
        self.assertEqual(sorted(self.new.keys()), [b"sess:ann1", b"sess:ann2"])

    def test_a_logout_between_two_runs_is_found_while_its_user_is_suspended(self):
        old, user = self.server(), ("--tenant", self.tenant, "--subject", "user1")
        old.mset({"sess:0": session("user1"), "sess:1": session("user1")})
        self.ends(self.begin(old, "--once"), "IMPORTED")
        old.delete("sess:1")
        self.jeton("suspend", *user)
        self.assertEqual(self.ends(self.begin(old, "--once"), "UNCERTAIN")["vanished"], 1)
        self.ends(self.begin(old, "--once", "--delete-vanished"), "IMPORTED")
        self.jeton("resume", *user)
        self.assertEqual(self.new.keys(), [b"sess:0"])

    def test_neither_a_rehearsal_nor_another_redis_hinders_an_import(self):
        old, other = self.server(), self.server()
        fill(old, 3)
        other.set("sess:other", session("ann"))
        self.ends(self.begin(old, "--once"), "IMPORTED")
        self.new.flushdb()
        for server in (old, other):
            self.ends(self.begin(server, "--once"), "IMPORTED")
        self.new.delete("sess:0")
        self.ends(self.begin(old, "--once", "--again"), "IMPORTED")
        self.assertEqual(self.new.dbsize(), 4)

    def test_a_user_needs_the_rights_in_the_manual_and_is_told_so(self):
        old = self.server()
        fill(old, 10)
        old.hset("hash", "a", 1)
        url = "redis://mover:secret@{}"

        def grant(rights):
            old.execute_command(
                "ACL", "SETUSER", "mover", "reset", "on", ">secret", *rights.split()
            )

        for rights in ("~* +@read +@connection -type", "~* +@read +@connection -hgetall"):
            grant(rights)
            self.fails(self.begin(old, "--once", url=url), "+@read")
        grant("~sess:* +@read +@connection")
        self.fails(self.begin(old, "--once", url=url), "--prefix")
        self.fails(self.begin(old, url=url), "+info")
        self.ends(self.begin(old, "--once", "--prefix", "sess:", url=url), "IMPORTED")
        self.fails(self.begin(old, url="redis://mover:wrong@{}"), "WRONGPASS")

    def test_a_replica_counts_only_with_its_primary(self):
        primary = self.server("--repl-diskless-sync-delay", 0)
        fill(primary, 1000)
        replica = self.server("--replicaof", "127.0.0.1", primary.port)
        until(lambda: replica.info()["master_link_status"] == "up")
        run = self.follow(replica)
        self.evict(primary, primary.set)
        until(lambda: replica.dbsize() == primary.dbsize())
        self.ends(run, "UNCERTAIN", stop=True)
        self.assertEqual(len(self.new.keys("sess:*")), 1000)
        os.kill(primary.process.pid, signal.SIGKILL)
        until(lambda: replica.info()["master_link_status"] == "down")
        self.fails(self.begin(replica, "--once"), "cut off")

    def test_all_shards_of_a_cluster_are_followed_by_a_restricted_user(self):
        old, shards = self.cluster()
        fill(old, 3000)
        manual = Path("docs/reference/import-redis.md").read_text()
        rights = next(line for line in manual.splitlines() if "ACL SETUSER" in line).split()
        for shard in shards:
            shard.execute_command(*rights)
        url = "redis://mover:PASSWORD@{}"
        run = self.follow(shards[1], url=url)
        old.delete(*(f"sess:{number}" for number in range(30)))
        self.assertEqual(self.ends(run, "IMPORTED", stop=True)["in_jeton"], 2970)
        run = self.follow(shards[1], url=url)
        self.evict(shards[2], old.set)
        self.ends(run, "UNCERTAIN", stop=True)
        run = self.follow(shards[1], url=url)
        os.kill(shards[2].process.pid, signal.SIGKILL)
        self.fails(run, "lost the connection")
        self.fails(self.begin(shards[0], "--once"), "a shard of the cluster is missing")
        self.assertEqual(len(self.new.keys("sess:*")), 2970)

    def test_keys_that_change_their_shard_are_no_logouts(self):
        old, (first, second, _) = self.cluster()
        old.set("sess:{b}", session("b"))
        run, slot = self.follow(first), old.keyslot("b")
        for shard, state, other in ((second, "IMPORTING", first), (first, "MIGRATING", second)):
            other = other.execute_command("CLUSTER", "MYID")
            shard.execute_command("CLUSTER", "SETSLOT", slot, state, other)
        first.migrate("127.0.0.1", second.port, "sess:{b}", 0, PATIENCE_S * 1000)
        self.fails(run, "Redis at")
        self.fails(self.begin(second, "--once"), "being resharded")
        self.assertEqual(self.new.dbsize(), 1)


def run_test(test):
    result = unittest.TestResult()
    test.run(result)
    problems = [text for _, text in result.errors + result.failures]
    state = "FAILED" if problems else "skipped" if result.skipped else "ok"
    print(f"{state}: {test.id().rpartition('.test_')[2]}", *problems, sep="\n", flush=True)
    return not problems


def main():
    with Sandbox(Path(tempfile.gettempdir())) as box:
        flags = ["--listen", f"127.0.0.1:{NODE}", "--data-dir", box.path / "node"]
        box.start(JETON, "dev", *flags, "--set", "redis_subjects=prefix=sess: names=unique user")
        until(lambda: connect(NODE).dbsize() == 0)
        # The tests mostly wait for the import's next pass.
        with ThreadPoolExecutor(3) as pool:
            passed = list(pool.map(run_test, unittest.TestLoader().loadTestsFromTestCase(Move)))
    raise SystemExit(not all(passed))


if __name__ == "__main__":
    main()
