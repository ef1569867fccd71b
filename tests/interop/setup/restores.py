"""The stories of a second cluster: a drill, restores, and a recovery whose old nodes return."""

import json
import re
import shutil
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from applications import NEW_URL, Applications
from bucket import Bucket
from cluster import (
    LOG_IN,
    assert_healthy,
    form_cluster,
    join_others,
    log_in,
    member,
    only_at,
    status,
)
from hosts import CLIENT_PORT, PEER_PORT, SMALL_LOG, USER_ID, Host, ip, wait_for
from page import Page

RECEIVER = ("10.0.0.254", 8080)


def start_receiver() -> list[bytes]:
    """Starts a receiver of Shared Signals. Returns the list to which it adds the events."""
    events: list[bytes] = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            events.append(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(202)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    threading.Thread(
        target=ThreadingHTTPServer(RECEIVER, Receiver).serve_forever, daemon=True
    ).start()
    return events


def drill() -> None:
    """A restore refuses beside its cluster, a drill leaves that alone, and a disaster restores."""
    bucket = Bucket()
    events = start_receiver()
    receiver = "{}:{}".format(*RECEIVER)
    flags = f"--backup-to {bucket.place} --receiver-hosts {receiver}"
    first, second, _ = hosts = form_cluster(flags, **bucket.variables())
    url = first.jeton(NEW_URL)
    first.jeton("issuer set --tenant acme https://id.example --algorithm ES256")
    first.jeton(f"stream set siem --tenant acme --push http://{receiver}/events")
    tokens = {user: log_in(first, url, user) for user in ("alice", "bob", "carol")}
    wait_until_backed_up(hosts)
    cluster = status(first)["cluster"]
    secret = (first.home / "secret").read_text()

    spare = Host(4)
    spare.write("recovery.txt", secret)
    restore = f"init --restore {bucket.place} --recovery-file recovery.txt"
    spare.assert_fails(restore, "--drill", **bucket.variables())
    # Behind a firewall, only the new files show that the cluster runs.
    for host in hosts:
        ip(f"-n {spare.name} route add unreachable {host.address}")
    with Applications(first).load():
        spare.assert_fails(restore, "stored a new file", **bucket.variables())
    ip(f"-n {spare.name} route flush type unreachable")

    spare.assert_fails(
        f"{restore} --drill --backup-to {bucket.place}", "as a drill", **bucket.variables()
    )
    spare.jeton(f"profile login --endpoint {first.endpoint}", secret)
    spare.variables |= bucket.variables("reader")
    Page("back-up.md", []).run_block_with("--drill", spare)
    copy_url = only_at(url, spare)
    spare.assert_fails(f"token validate {tokens['alice']}", "", JETON_URL=copy_url)
    log_in(spare, copy_url, "dave")
    spare.jeton("revoke --subject dave", JETON_URL=copy_url)
    spare.stop()
    spare.assert_fails(f"init --backup-to {bucket.place}/", "as a drill", **bucket.variables())
    spare.assert_prints("init", "This copy is a drill")
    join = f"join {spare.jeton('invite --profile operator')} --backup-to {bucket.place}"
    Host(5).assert_fails(join, "as a drill", **bucket.variables())
    assert spare.json("cluster status")["cluster"] == cluster

    # The original's event comes later than any from the copy would have.
    second.jeton("revoke --subject bob", JETON_URL=url)
    wait_for(lambda: events)
    wait_until_backed_up(hosts)
    assert len(events) == 1, events
    assert all(cluster in name for name in bucket.files()), bucket.files()
    assert_healthy(hosts)

    for host in hosts:
        host.erase()
    first.write("recovery.txt", secret)
    first.variables |= bucket.variables()
    merge = f"backup merge {bucket.place} --to latest.backup --passphrase-file recovery.txt"
    Page("back-up.md", []).run_block_with(
        "--keep-logins-as-of", first, {"TIME": backup_time(first, merge)}
    )
    join_others(hosts)
    first.jeton(f"token validate {tokens['alice']}", JETON_URL=url)
    first.assert_fails(f"token validate {tokens['bob']}", "REVOKED", JETON_URL=url)


def wait_until_backed_up(hosts: list[Host]) -> None:
    now_ms = time.time() * 1000
    wait_for(lambda: any((member(hosts[0], h)["backup_at_unix_ms"] or 0) > now_ms for h in hosts))


def backup_time(host: Host, command: str) -> str:
    """Returns the time of the backup about which `command` reports."""
    return str(re.findall(r"\d{4}-\d\d-\d\dT[\d:]+Z", host.jeton(command))[0])


def backup_by_hand() -> None:
    """A file and the recovery secret bring a cluster back, with its connection strings."""
    first, second, _ = hosts = form_cluster()
    url = first.jeton(NEW_URL)
    token = log_in(first, url, "alice")
    first.write("backup.passphrase", "correct horse battery staple\n")
    passphrase = "--passphrase-file backup.passphrase"
    first.jeton("access grant backups backup")
    first.jeton("access key add backups --to backups.key")
    first.jeton(f"backup create --to monday.backup {passphrase} --api-key-file backups.key")
    made_at = backup_time(first, f"backup verify monday.backup {passphrase}")
    shutil.move(first.home / "secret", first.home / "recovery.txt")

    first.kill()
    shutil.rmtree(first.dir)
    restore = "init --restore monday.backup --recovery-file recovery.txt"
    first.assert_fails(restore, "--passphrase-file")
    first.assert_fails(f"{restore} {passphrase}", "a node still runs")
    for host in hosts[1:]:
        host.erase()
    Page("back-up.md", []).run_block_with("--restore monday.backup", first, {"TIME": made_at})
    join_others(hosts)
    second.jeton(f"token validate {token}", JETON_URL=url)


def conversion() -> None:
    """An unprotected cluster becomes a protected one. Its logins and logouts stay."""
    first, second, _ = hosts = [Host(number) for number in (1, 2, 3)]
    peers = ",".join(f"{host.address}:{PEER_PORT}" for host in hosts)
    for host in hosts:
        host.dir.mkdir()
        shutil.chown(host.dir, USER_ID)
        listen = f"--client-listen {host.endpoint} --peer-listen {host.address}:{PEER_PORT}"
        host.start(
            f"server --data-dir data {listen} --bootstrap-expect 3 --join {peers} {SMALL_LOG}"
        )
    old = f"--endpoint {first.address}:{CLIENT_PORT}"
    wait_for(lambda: first.jeton(f"tenant create acme {old}"))
    logins = [
        first.json(f"token create --subject {user} --client web --tenant acme {old}")
        for user in ("alice", "bob")
    ]
    first.jeton(f"revoke --subject bob --tenant acme {old}")
    first.jeton(f"backup create --to monday.backup {old}")
    made_at = backup_time(first, "backup verify monday.backup")

    first.stop()
    first.dir.rename(first.home / "old-node")
    restore = (
        f"init --restore monday.backup --recovery-file recovery.txt --keep-logins-as-of {made_at}"
    )
    first.assert_fails(restore, "a node still runs")
    assert not (first.home / "recovery.txt").exists()
    for host in hosts[1:]:
        host.erase()
    first.jeton(restore)
    join_others(hosts)
    assert_healthy(hosts)

    url = first.jeton(NEW_URL)
    first.jeton(f"token rotate {logins[0]['token']} --client web", JETON_URL=url)
    first.assert_fails(f"token validate {logins[1]['token']}", "REVOKED", JETON_URL=url)
    anonymous = f"--tenant acme {old} --tls-ca {second.ca_file}"
    second.assert_fails(f"{LOG_IN} {anonymous}", "access control")
    Host(4).jeton(f"profile login {old}", (first.home / "recovery.txt").read_text())


def old_majority_returns() -> None:
    """A recovered cluster confirms no logout while the old one serves, and the old one goes on."""
    first, *old_hosts = form_cluster()
    url = first.jeton(NEW_URL)
    token = log_in(first, url, "alice")
    first.jeton("revoke --subject nobody --wait-all", JETON_URL=url)
    for host in (*old_hosts, first):
        host.kill()

    addresses = f"--peer-address {first.address}:{PEER_PORT} --client-address {first.endpoint}"
    keys = f"--encryption-keys file:{first.dir}/keys/disk.key"
    first.jeton(f"recover {first.dir}/data --data-dir {first.dir}/new {keys} {addresses}")
    settings = first.dir / "jeton.toml"
    data_dir = f"data_dir = {json.dumps(str(first.dir / 'new'))}"
    settings.write_text(re.sub(r"(?m)^data_dir = .*", data_dir, settings.read_text()))
    recovered = first.json("init")["cluster"]
    assert recovered == status(first)["cluster"]
    new_hosts = [first, Host(4), Host(5)]
    join_others(new_hosts)
    # Only nodes that have joined later are left, and they must know the old addresses, too.
    first.kill()

    for host in old_hosts:
        host.start()
    old_url = only_at(url, old_hosts[0])
    wait_for(lambda: first.jeton(f"token validate {token}", JETON_URL=old_url))
    for host in new_hosts[1:]:
        wait_for(lambda host=host: "older cluster" in host.attempt("cluster check").stdout)
        new_url = only_at(url, host)
        for command in ("revoke --subject alice", LOG_IN):
            host.assert_fails(f"{command} --timeout 3s", "older cluster", JETON_URL=new_url)
    log_in(first, old_url, "bob")

    for host in old_hosts:
        host.kill()
    first.restart()
    assert_healthy(new_hosts)
    wait_for(lambda: first.jeton("revoke --subject alice", JETON_URL=only_at(url, first)))


STORIES = (drill, backup_by_hand, conversion, old_majority_returns)
