"""The stories of a cluster that has run for a while: checks, repeated setups and their messages."""

import re
import shutil
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from applications import NEW_URL
from bucket import Bucket
from cluster import (
    INIT,
    LOG_IN,
    assert_healthy,
    form_cluster,
    log_in,
    make_leader,
    member,
    only_at,
    status,
)
from hosts import PEER_PORT, TIMEOUT_S, USER_ID, Host, all_text, output, run, wait_for
from page import Page

SECRET_FILE = "recovery.secret"
WARNING, CRITICAL, UNKNOWN = 1, 2, 3
# A cluster that was switched off for days warns of its clock for so long.
JUMP_WARNING_S = 600


def repeated_script() -> None:
    """The manual's script runs again: unchanged, two days later, and with each host rebuilt."""
    first, second, third = hosts = [Host(number) for number in (1, 2, 3)]
    # An S3 server would refuse the requests of hosts whose clocks are ahead.
    folder = create_shared_folder()
    page = Page("start-a-cluster.md", hosts)

    def run_script() -> None:
        page.run_block_with(SECRET_FILE, first, {Bucket.place: str(folder)})

    def assert_script_keeps_the_cluster() -> None:
        run_script()
        assert_healthy(hosts)
        for host in hosts:
            host.jeton(f"token validate {token}", JETON_URL=only_at(url, host))

    run_script()
    secret = (first.home / SECRET_FILE).read_text()
    url = first.jeton(NEW_URL)
    token = log_in(first, url, "alice")
    assert_script_keeps_the_cluster()

    let_days_pass(hosts, 2)
    (first.home / SECRET_FILE).unlink()
    failure = failure_of(run_script)
    assert "jeton profile login" in failure, failure
    first.write(SECRET_FILE, secret)
    assert_script_keeps_the_cluster()

    for host in (second, third):
        rebuild(host, "+2d")
        replace = re.findall(r"jeton (invite --replace \d+)", failure_of(run_script))[0]
        host.jeton("join -", wait_for(lambda replace=replace: first.jeton(replace)))
        assert_script_keeps_the_cluster()

    rebuild(first, "+2d")
    first.assert_prints(
        f"init --backup-to {folder} --recovery-file {SECRET_FILE}", "second cluster"
    )
    failure = failure_of(run_script)
    replace = re.findall(rf"jeton (invite --replace \d+) \| ssh {first.address} ", failure)[0]
    rebuild(first, "+2d")
    second.jeton("profile login", secret)
    first.jeton("join -", wait_for(lambda: second.jeton(replace)))
    first.write(SECRET_FILE, secret)
    assert_script_keeps_the_cluster()


def create_shared_folder() -> Path:
    folder = Path("backups").absolute()
    folder.mkdir()
    shutil.chown(folder, USER_ID)
    return folder


def failure_of(commands: Callable[[], None]) -> str:
    """Returns what the first command that fails has printed."""
    try:
        commands()
    except AssertionError as error:
        return all_text(error.args[0])
    raise AssertionError("no command has failed")


def let_days_pass(hosts: list[Host], days: int) -> None:
    """Switches the hosts off, and on again later."""
    for host in hosts:
        host.stop()
    for host in hosts:
        host.set_clock(f"+{days}d")
        host.start()
    wait_for(lambda: hosts[-1].jeton("cluster check"), 5, timeout_s=JUMP_WARNING_S + TIMEOUT_S)


def rebuild(host: Host, clock_offset: str) -> None:
    host.erase()
    host.set_clock(clock_offset)


def foreign_invitation() -> None:
    """A member refuses another cluster's invitation, but starts with it in a container."""
    first, second, stranger = (Host(number) for number in (1, 2, 3))
    first.jeton(INIT)
    second.jeton("join -", first.jeton("invite"))
    stranger.jeton(INIT)
    invitation = stranger.jeton("invite")
    second.assert_fails(f"join {invitation}", "another cluster")

    second.stop()
    second.start(f"join {invitation} --run --dir .")
    assert_healthy([stranger])
    wait_for(lambda: second.jeton("health"))
    assert "another cluster" in (second.dir / "jeton.log").read_text()
    assert second.json("cluster status")["cluster"] == status(first)["cluster"]


def at_3_am() -> None:
    """After 40 days, each host checks its node without a profile, and can do nothing else."""
    first, second, third = hosts = form_cluster()
    laptop, fourth = Host(9), Host(4)
    laptop.jeton(f"profile login --endpoint {first.endpoint}", (first.home / "secret").read_text())
    for host in (laptop, fourth):
        host.set_clock("+40d")
    let_days_pass(hosts, 40)
    assert_healthy(hosts)
    for host in (*hosts, laptop):
        Page("at-3-am.md", []).run_next_block(host)
    for host in hosts:
        node = host.json("cluster status")["node_id"]
        host.assert_prints("cluster check --can-stop", f"node {node} can be stopped")
        for command in ("invite", "access list", "cluster transfer-leader", LOG_IN):
            assert host.attempt(f"{command} --timeout 2s").returncode != 0, command

    # These callers lack access, which says nothing about the cluster.
    first.assert_prints("cluster check --profile operator", "UNKNOWN", UNKNOWN)
    fourth.assert_prints(f"cluster check --endpoint {first.endpoint}", "UNKNOWN", UNKNOWN)
    keys = second.dir / "keys"
    keys.chmod(0)
    second.assert_prints("cluster check", "can't read the keys", UNKNOWN)
    keys.chmod(0o700)

    lost = third.json("cluster status")["node_id"]
    third.erase()
    wait_for(lambda: second.attempt("cluster check").returncode == WARNING)
    second.assert_prints("cluster check", f"invite --replace {lost}", WARNING)
    second.assert_prints("cluster check --can-stop", "don't stop", CRITICAL)
    fourth.jeton("join -", wait_for(lambda: laptop.jeton(f"invite --replace {lost}")))
    assert_healthy([first, second, fourth])
    laptop.assert_prints("cluster check", "OK: 3 members")
    explicit = "cluster check --profile operator --timeout 2s --endpoint"
    laptop.assert_prints(f"{explicit} {first.endpoint},{third.endpoint}", "not answer", WARNING)
    laptop.assert_prints(f"{explicit} {third.endpoint}", "not answer", CRITICAL)

    first.kill()
    fourth.kill()
    wait_for(lambda: second.attempt("cluster check").returncode == CRITICAL)
    assert "no_answer" not in second.attempt("cluster check -o json").stdout
    second.assert_prints("health", "the node is not ready: ", 1)


def new_bucket_key() -> None:
    """A cluster gets a bucket, and later a new key for it, without a rekey."""
    bucket = Bucket()
    first, second, _ = hosts = form_cluster()
    url = first.jeton(NEW_URL)
    init = f"init --backup-to {bucket.place}"
    first.assert_fails(init, "while the node runs", **bucket.variables())

    # Neither a key that can't write nor a crash leaves a node that can't start.
    first.stop()
    first.assert_fails(init, "credentials")
    first.assert_fails(init, "nothing was changed", **bucket.variables("reader"))
    first.crash_after("credentials", init, **bucket.variables())
    first.restart()

    for key in ("first", "second"):
        for host in hosts:
            wait_for(lambda host=host: host.jeton("cluster check --can-stop"))
            host.variables |= bucket.variables(key)
            Page("back-up.md", []).run_block_with("--can-stop", host)
        assert_healthy(hosts)
    for host in hosts:
        host.variables = {name: host.variables[name] for name in ("PATH", "HOME")}
        host.restart()

    bucket.revoke("first")
    for host in hosts:
        make_leader(first, host)
        log_in(second, url, "alice")
        now_ms = time.time() * 1000
        wait_for(lambda host=host, ms=now_ms: (member(first, host)["backup_at_unix_ms"] or 0) > ms)
    assert first.json(init, **bucket.variables("second"))["backup"] == "verified"


def moved_data() -> None:
    """A repeated init follows data that has moved, but never returns to an older copy."""
    host = Host(1)
    host.jeton(INIT)
    url = host.jeton(NEW_URL)
    token = log_in(host, url, "alice")
    host.stop()
    host.assert_fails("init --data-dir moved", f"data is in {host.dir}/data")

    output(run("cp", "--archive", host.dir / "data", host.home / "moved"))
    host.jeton("init --data-dir moved")
    host.jeton("revoke --subject alice", JETON_URL=url)
    host.stop()
    host.assert_fails(f"init --data-dir {host.dir}/data", "an older copy")
    host.jeton("init")
    host.assert_fails(f"token validate {token}", "REVOKED", JETON_URL=url)


def backups_on_the_same_disk() -> None:
    """The status and join say when the backups would be lost with a host."""
    first, second, third = (Host(number) for number in (1, 2, 3))
    folder = create_shared_folder()
    first.jeton(f"{INIT} --backup-to {folder}")
    wait_for(lambda: "same disk" in " ".join(first.jeton("status").split()))
    shared = second.attempt("join -", first.jeton("invite"))
    assert shared.returncode == 0 and "don't share" not in all_text(shared), shared

    # An empty file system now hides the backups, as on a host with a folder of its own.
    first.stop()
    first.jeton(f"{INIT} --backup-every-s 86400 --backup-changes-every-s 0")
    wait_for(lambda: member(first, first)["backup_at_unix_ms"])
    output(run("mount", "-t", "tmpfs", "-o", f"uid={USER_ID}", "tmpfs", folder))
    third.assert_prints(f"join {first.jeton('invite')}", "don't share that folder")
    assert "same disk" not in all_text(third.attempt("status"))
    assert "same disk" in all_text(second.attempt("cluster check"))


def messages() -> None:
    """Each failure names the node's own reason, and the remedy."""
    first, second, third = form_cluster()
    for _ in range(16):
        first.jeton(NEW_URL)
    first.assert_fails(NEW_URL, "jeton access key remove web")

    first.assert_prints("cluster rekey --recovery-file new-secret", "ca.pem")
    wait_for(lambda: "rekey is unfinished" in second.jeton("status"))
    first.jeton("cluster rekey --finish")
    wait_for(lambda: "rekey" not in second.jeton("status"))

    # A join that waits for a dead member receives no keys, so it leaves no reason for a rekey.
    fourth = Host(4)
    lost = status(first, third)["node_id"]
    third.kill()
    fourth.assert_fails(f"join {first.jeton('invite')} --timeout 15s", f"node {lost}")
    fourth.jeton("join -", wait_for(lambda: first.jeton(f"invite --replace {lost}")))
    assert_healthy([first, second, fourth])
    assert "rekey" not in first.jeton("cluster check")

    third.assert_fails("join --timeout 30s", "it was removed")
    third.kill()

    hosts = [first, second, fourth]
    for host in hosts:
        host.kill()
    for number, host in enumerate(hosts, start=11):
        host.move_to(number)
    second.assert_fails(f"join --address {second.address} --timeout 10s", "the setting join")
    second.stop()
    peers = ",".join(f"{host.address}:{PEER_PORT}" for host in hosts)
    with ThreadPoolExecutor() as pool:
        list(
            pool.map(
                lambda host: host.jeton(f"init --address {host.address} --join {peers}"), hosts
            )
        )
    assert_healthy(hosts)


STORIES = (
    repeated_script,
    foreign_invitation,
    at_3_am,
    new_bucket_key,
    moved_data,
    backups_on_the_same_disk,
    messages,
)
