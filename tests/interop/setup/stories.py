"""The stories that `check` runs: stories.py STORY. Without arguments, lists their names.

The Rust tests `setup` and `access_policy` of the command line search logs and backups for keys, and
cover the policy. packaging/try-manual and packaging/try-image cover the package and the image.
"""

import ipaddress
import json
import re
import socket
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import certificates
import restores
import second_day
from applications import NEW_URL, Applications
from bucket import Bucket
from cluster import (
    INIT,
    LOG_IN,
    assert_one_cluster,
    form_cluster,
    join_others,
    leader,
    make_leader,
    member,
    status,
)
from cryptography import x509
from hosts import BRIDGE, CLIENT_PORT, PEER_PORT, Host, create_site, ip, output, run, wait_for
from page import Page

INIT_STEPS = ("secret", "profile", "keys", "settings", "start", "formed", "backup")
RESTORE_STEPS = ("profile", "keys", "restored", "settings", "start", "formed", "backup")
JOIN_STEPS = ("keys", "enrolled", "shared", "settings", "start", "added")
DAY_S = 86_400


def at_a_terminal() -> None:
    """Three commands form a cluster. An operator who has lost the secret gets a new one."""
    first, second, third = hosts = [Host(number) for number in (1, 2, 3)]
    screen = first.at_terminal("init")
    lines = [f"{invitation}\n" for invitation in re.findall(r"jinv_\S+", screen)]
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda host, line: host.at_terminal("join", line), (second, third), lines))
    assert_one_cluster(hosts)

    laptop = Host(4)
    laptop.jeton(f"profile login --endpoint {first.endpoint}", re.findall(r"jrec_\w+", screen)[0])
    laptop.jeton("status")
    identity = laptop.home / ".config/jeton/operator.pem"
    third.jeton(f"cluster rekey --tls-cert {identity} --tls-key {identity} --recovery-file secret")
    assert laptop.attempt("status --timeout 3s").returncode != 0

    third.jeton("access grant backups backup")
    third.jeton("access key add backups --to backups.key")
    backup = "backup create --to manual.backup --api-key-file backups.key"
    third.assert_fails(backup, "--passphrase-file")
    third.jeton(f"{backup} --passphrase-file secret")


def connect_and_restore() -> None:
    """All libraries connect with one string, also after the loss of all hosts, and a rekey."""
    credentials = Bucket().variables()
    first, second, _ = hosts = [Host(number) for number in (1, 2, 3)]
    assert "verified" in first.jeton(
        f"{INIT} --backup-to {Bucket.place} --backup-every-s 20", **credentials
    )
    join_others(hosts)
    applications = Applications(first)
    strings_at_ms = time.time() * 1000
    # The second host has the bucket's credentials only from its invitation.
    make_leader(first, second)
    applications.connect_all()
    applications.assert_strangers_are_refused()
    anonymous = f"--tenant acme --endpoint {second.endpoint} --tls-ca {second.ca_file}"
    second.assert_fails(f"{LOG_IN} {anonymous}", "access control")
    wait_for(lambda: (member(first, second)["backup_at_unix_ms"] or 0) > strings_at_ms + 5000, 2)

    secret = (first.home / "secret").read_text()
    old_cluster = status(first)["cluster"]
    for host in hosts:
        host.erase()
    restore = f"init --restore {Bucket.place}"
    for step in RESTORE_STEPS:
        first.crash_after(step, restore, stdin=secret, **credentials)
        first.kill()
    first.jeton(restore, secret, **credentials)
    join_others(hosts)
    applications.connect_all()

    # The bucket now has the backups of two clusters.
    spare = Host(4)
    spare.assert_fails(restore, "--cluster", stdin=secret, **credentials)
    spare.jeton(f"{restore} --cluster {old_cluster} --drill", secret, **credentials)
    spare.kill()

    first.jeton("cluster rekey --recovery-file new-secret")
    old_url = applications.url
    applications = Applications(first)
    first.jeton("cluster rekey --finish")
    applications.connect_all()
    second.assert_fails(f"{LOG_IN} --timeout 3s", "certificate", JETON_URL=old_url)


def crashed_setup() -> None:
    """Init, join and a replacement can be repeated after a crash at each step."""
    first, second, third, fourth = (Host(number) for number in (1, 2, 3, 4))
    init = f"{INIT} --backup-to backups"
    for step in INIT_STEPS:
        first.crash_after(step, init)
        first.kill()
    first.jeton(init)

    join = f"join {first.jeton('invite')}"
    for step in JOIN_STEPS:
        second.crash_after(step, join)
        second.kill()
    second.jeton(join)
    join_while_leaders_crash([first, second, third], first.jeton("invite"))

    replace = f"invite --replace {status(first, third)['node_id']}"
    third.kill()
    wait_for(lambda: first.jeton(replace))
    leader([first, second]).restart()
    join_while_leaders_crash([first, second, fourth], first.jeton(replace))


def join_while_leaders_crash(hosts: list[Host], invitation: str) -> None:
    for step in JOIN_STEPS:
        hosts[-1].crash_after(step, f"join {invitation}")
        leader(hosts).restart()
    hosts[-1].jeton(f"join {invitation}")
    assert_one_cluster(hosts)


def crashed_rekey() -> None:
    """A rekey can be repeated after a crash of the command, or of the leader during the call."""
    first, second, third = hosts = form_cluster()
    for command, steps in (
        ("cluster rekey --recovery-file new-secret", ("secret", "rekeyed", "profile")),
        ("cluster rekey --finish", ("rekeyed", "profile")),
    ):
        victim = leader(hosts)
        for step in steps:
            first.crash_after(step, command)
            victim.kill()
            victim.start()
            third.wait_until_ready()
            wait_for(lambda host=victim: certificate_is_valid(host, time.time()))
        wait_for(lambda command=command: first.jeton(command))

    # A node writes its keys three times: for the new version, the staged keys, and the switch.
    for writes in (1, 2, 3):
        rekey = f"cluster rekey --recovery-file secret-{writes}"
        victim = leader(hosts)
        with ThreadPoolExecutor() as pool:
            call = pool.submit(first.attempt, rekey)
            for _ in range(writes):
                wait_for_change(third.dir / "keys/keys", call)
            victim.kill()
            victim.start()
        wait_for(lambda rekey=rekey: first.jeton(rekey))
        wait_for(lambda: first.jeton("cluster rekey --finish"))
        assert_one_cluster(hosts)

    second.jeton(LOG_IN, JETON_URL=first.jeton(NEW_URL))
    second.assert_fails("profile login", "login failed", stdin=(first.home / "secret").read_text())
    second.jeton("profile login", (first.home / "secret-3").read_text())


def wait_for_change(file: Path, call: Future[Any]) -> None:
    """Waits until the file changes, or the call ends."""
    content = file.read_bytes()
    wait_for(lambda: call.done() or file.read_bytes() != content, interval_s=0.005)


def invitations() -> None:
    """An invitation admits one host, once, in time, and its secret goes only to a member."""
    first, *others = (Host(number) for number in (1, 2, 3))
    first.jeton(INIT)
    cancelled = first.jeton("invite")
    first.jeton("invite --cancel")
    others[0].assert_fails(f"join {cancelled}", "unknown, expired or cancelled")

    expired = first.jeton("invite")
    for host in (first, *others):
        host.set_clock("+61m")
    first.restart()
    others[0].assert_fails(f"join {expired}", "unknown, expired or cancelled")

    join = f"join {first.jeton('invite')}"
    with ThreadPoolExecutor() as pool:
        results = list(pool.map(lambda host: host.attempt(join), others))
    assert sorted(result.returncode == 0 for result in results) == [False, True], results
    winner, loser = others if results[0].returncode == 0 else reversed(others)
    loser.assert_fails(join, f"was used by {winner.address}")
    winner.erase()
    winner.assert_fails(join, "was used by")
    assert len(status(first)["members"]) == 2

    # A server with a valid certificate, but another key, takes the first host's address.
    address = first.address
    identity = certificates.issue(first, x509.IPAddress(ipaddress.ip_address(address)))
    first.kill()
    first.move_to(11)
    ip(f"address add {address}/24 dev {BRIDGE}")
    handshakes: list[bool] = []
    arguments = (socket.create_server((address, CLIENT_PORT)), identity, handshakes)
    threading.Thread(target=certificates.serve_handshakes, args=arguments, daemon=True).start()
    Host(4).assert_fails(join, "key")
    assert not any(wait_for(lambda: handshakes))


def years_later() -> None:
    """Certificates renew after two years, at new addresses, and without a majority."""
    first, second, third = hosts = form_cluster()
    url = first.jeton(NEW_URL)
    for host in hosts:
        host.kill()
    peers = json.dumps([f"10.0.0.{number}:{PEER_PORT}" for number in (11, 12, 13)])
    for number, host in enumerate(hosts, start=11):
        old = f"{host.address}:"
        host.move_to(number)
        new = f"{host.address}:"
        url = url.replace(old, new)
        settings = host.dir / "jeton.toml"
        settings.write_text(f"join = {peers}\n" + settings.read_text().replace(old, new))
        host.set_clock("+730d")
        host.start()

    second.wait_until_ready()
    first.assert_fails("status --profile operator --timeout 1s", "jeton profile login")
    first.jeton("profile login --recovery-file secret")
    assert_one_cluster(hosts)
    second.jeton(LOG_IN, JETON_URL=url)

    second.kill()
    third.kill()
    later_s = time.time() + 790 * DAY_S
    assert not certificate_is_valid(first, later_s)
    first.set_clock("+790d")
    wait_for(lambda: certificate_is_valid(first, later_s))


def certificate_is_valid(host: Host, at_s: float) -> bool:
    checks = f"-verify_return_error -verify_ip {host.address} -attime {at_s:.0f}".split()
    command = ["openssl", "s_client", "-connect", host.endpoint, "-CAfile", host.ca_file]
    return run(*command, *checks).returncode == 0


def replacement() -> None:
    """Hosts are replaced under load. Nothing is lost, and a removed node's keys are worthless."""
    first, second, third = hosts = form_cluster()
    fourth = Host(4)
    applications = Applications(first)
    token = first.json(LOG_IN, JETON_URL=applications.url)["token"]
    with applications.load() as keys:
        node = status(first, second)["node_id"]
        first.assert_fails(f"invite --replace {node}", "still responds")
        make_leader(first, second)
        second.erase()
        second.jeton("join -", first.jeton(f"invite --replace {node}"))
        assert_one_cluster(hosts)

        # The third node keeps running, so only the removal can close its connections.
        connections = first.connections_with(third) | second.connections_with(third)
        assert connections
        first.jeton(f"cluster remove {status(first, third)['node_id']}")
        fourth.jeton("join -", first.jeton("invite"))
        assert_one_cluster([first, second, fourth])
        wait_for(lambda: all(connections.isdisjoint(h.connections_with(third)) for h in hosts[:2]))

    for host in (first, second, fourth):
        reader = applications.redis(applications.redis_url.replace(first.endpoint, host.endpoint))
        assert all(reader.exists(key) for key in keys)
    first.jeton(f"token validate {token}", JETON_URL=applications.url)
    assert_keys_are_worthless(third, first, second)


def assert_keys_are_worthless(removed: Host, first: Host, second: Host) -> None:
    """The removed node signs a new certificate for its key when it starts."""
    removed.kill()
    removed.start()
    wait_for(lambda: certificate_is_valid(removed, time.time()))
    removed_status = status(first, removed)
    assert not removed_status["ready"], removed_status

    assert certificates.is_accepted(first, CLIENT_PORT, first.home / ".config/jeton/operator.pem")
    names = {CLIENT_PORT: "urn:jeton:operator", PEER_PORT: member(first, second)["name"]}
    for port, name in names.items():
        identity = certificates.issue(first, x509.UniformResourceIdentifier(name))
        assert not certificates.is_accepted(first, port, identity), port


def two_data_centres() -> None:
    """The manual's commands add a learner, and fail over to it. Logins and logouts stay."""
    first, second, _ = voters = [Host(number) for number in (1, 2, 3)]
    first.jeton(f"{INIT} --timing regions")
    join_others(voters)
    learner, *_ = survivors = [Host(number) for number in (4, 5, 6)]
    page = Page("two-data-centres.md", survivors)
    page.run_next_block(first)
    url = first.jeton(NEW_URL)
    make_leader(first, second)

    learner.kill()
    wait_for(lambda: first.attempt("cluster check").returncode != 0)
    ended = first.json(LOG_IN, JETON_URL=url)["token"]
    first.jeton("revoke --subject alice", JETON_URL=url)
    active = first.json(LOG_IN, JETON_URL=url)["token"]
    learner.restart()
    wait_for(lambda: first.jeton("cluster check"))
    first.jeton("revoke --subject bob --wait-all", JETON_URL=url)
    assert member(first, learner)["role"] == "learner"

    for host in voters:
        ip(f"link set {host.name} down")
    page.run_next_block(learner)
    learner.jeton(f"token rotate {active} --client web", JETON_URL=url)
    learner.assert_fails(f"token validate {ended}", "REVOKED", JETON_URL=url)
    page.run_next_block(learner, typed=(first.home / "secret").read_text())
    page.run_next_block(learner)
    assert not page.blocks
    assert_one_cluster(survivors)

    first.erase()
    ip(f"link set {first.name} up")
    first.jeton("join -", learner.jeton("invite --learner"))
    assert member(learner, first)["role"] == "learner"
    wait_for(lambda: learner.jeton(f"cluster promote {status(learner, first)['node_id']}"))


STORIES = (
    at_a_terminal,
    connect_and_restore,
    crashed_setup,
    crashed_rekey,
    invitations,
    years_later,
    replacement,
    two_data_centres,
    *second_day.STORIES,
    *restores.STORIES,
)


def main() -> None:
    stories = {story.__name__: story for story in STORIES}
    if len(sys.argv) == 1:
        print(*stories)
        return

    name = sys.argv[1]
    create_site()
    began = time.monotonic()
    try:
        stories[name]()
    except Exception:
        logs = sorted(Path().glob("*/jeton-node/jeton.log"))
        print(f"{name}: FAILED", output(run("tail", "-v", "-n", 12, *logs)), sep="\n", flush=True)
        raise
    print(f"{name}: ok, {time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    main()
